"""Generation of checkout ids and client ids for requests that do not supply them."""

import os
from typing import Final

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.events import LINGERING
from licraft.schema.public_client_ids import GENERATED_ID_PREFIX, hash_client_id

_BYTES: Final = 16
_BATCH_SIZE: Final = 256
_MARK: Final = ":"
_MARK_AFTER: Final = 8
_CHARS: Final = 2 * _BYTES + len(_MARK)
_LINGERING_STEM: Final = LINGERING.removesuffix(".")
"""The parts of a multi-feature checkout add a dot and a number to the request's id."""


class IdGenerator:
    """Generates random 128-bit hexadecimal ids, in batches for speed.

    Each id has a colon in the middle, by which `is_generated_id` recognizes it.
    """

    def __init__(self) -> None:
        self._ready: list[str] = []

    def next_id(self) -> str:
        """Return a new, unique id."""
        if not self._ready:
            bits = os.urandom(_BYTES * _BATCH_SIZE).hex(_MARK, _MARK_AFTER)
            self._ready = [bits[i : i + _CHARS] for i in range(0, len(bits), _CHARS + 1)]
        return self._ready.pop()

    def make_checkout_id(self, id: str | None, client_id: str) -> str:
        """Derive a checkout id from the request's `id`, or generate one if it sent none."""
        return (
            self.next_id()
            if id is None or is_generated_id(id)
            else public_checkout_id(id, client_id)
        )

    def ensure_client_id(self, client: ClientIdentity, secret: str = "") -> ClientIdentity:
        """Return `client`, with an unguessable `client.id` filled in if it has none.

        Without a client ID, two clients that happen to send the same request ID would be mistaken
        for one. The new ID is random, or a hash of `secret` if that is given.
        """
        if client.id:
            return client
        return client._replace(
            id=GENERATED_ID_PREFIX + (hash_client_id(secret) if secret else self.next_id())
        )


def is_generated_id(id: str) -> bool:
    """Return whether a server generated `id`.

    A request with such an id is never treated as a retry.
    """
    return len(id) == _CHARS and id[2 * _MARK_AFTER] == _MARK


def strip_generated_id(request: CheckoutRequest) -> CheckoutRequest:
    """Return a checkout request without its id if a server, not the client, chose the id.

    Ids serve to recognize retries, and a client cannot retry with an id that it never sent.
    """
    made = request.id is not None and is_generated_id(request.id)
    return structs.replace(request, id=None) if made else request


def public_checkout_id(id: str, client_id: str) -> str:
    """Derive the checkout id from the `id` that the request sent.

    Checkout ids appear in listings, so the id is hashed if it equals the secret `client.id`.
    Released versions of `licraft exec` send the same value for both.

    An id that looks like that of a lingering seat is hashed too, because the server would free
    such a checkout while its client is still running.
    """
    if id in (client_id, _LINGERING_STEM) or id.startswith(LINGERING):
        return hash_client_id(id)
    return id
