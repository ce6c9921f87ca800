"""Public client IDs, which lists and events show in place of the secret `client.id`.

The ID that a client sends is a secret, because repeating a request with that ID returns the
original checkout. Lists and events therefore show a hash of the ID, which is stable for each
client.
"""

from __future__ import annotations

import re
from functools import lru_cache

from msgspec.structs import replace

from licraft.core.client_identity import ClientIdentity
from licraft.schema.checkouts import ClientInfo
from licraft.util.blake2 import blake2b
from licraft.util.text_input import sanitize_name

GENERATED_ID_PREFIX = "\n"
"""The prefix of the IDs that a server generates for clients that send no `client.id`."""
_BYTES = 8
_NAME = re.compile("[0-9a-f]{16}")


@lru_cache(maxsize=1024)
def hash_client_id(id: str) -> str:
    """Derive a client's public ID from its secret ID with a one-way hash."""
    return blake2b(id.encode(), digest_size=_BYTES, person=b"licraft client").hexdigest()


def public_client_id(id: str) -> str:
    """Return the `client.id` to show in lists and events, or "" if the client sent no ID."""
    return hash_client_id(id) if id and not id.startswith(GENERATED_ID_PREFIX) else ""


def is_public_id(id: str) -> bool:
    """Return whether a client ID looks like a hashed public ID rather than a secret one."""
    return not id or _NAME.fullmatch(id) is not None


def public_client_info(client: ClientIdentity) -> ClientInfo:
    """Convert a stored client identity to the form that lists and events show.

    The input is (ID, user, host, process ID, application). The ID is hashed and the names are
    sanitized. Requests are already sanitized when they are decoded, but these names may have been
    stored by an earlier release.
    """
    id, user, host, pid, app = client
    return ClientInfo(
        public_client_id(id), sanitize_name(user), sanitize_name(host), pid, sanitize_name(app)
    )


def with_public_id(client: ClientInfo) -> ClientInfo:
    """Return a copy of `client` with its secret ID replaced by its public ID."""
    return replace(client, id=public_client_id(client.id))
