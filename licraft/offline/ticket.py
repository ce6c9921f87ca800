"""The signed text that stands for seats without a server.

    OFF1.<base64url content>.<base64url signature>

The content is JSON. The pool's private key signs it, and it holds a license code by which the
vendor has licensed that key (see `licraft.client.proof`). It is not encrypted.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable

import msgspec
from msgspec import Struct

from licraft.errors import TextError
from licraft.offline.bodies import MAX_TICKET_CHARS

PREFIX = "OFF1"
_SIGNATURE_CHARS = 86
_PARTS = re.compile(rf"{PREFIX}\.([A-Za-z0-9_-]+)\.([A-Za-z0-9_-]*)")


class Ticket(Struct, omit_defaults=True, frozen=True):
    """The pool's grant of offline seats; `taken` and `until` are seconds since 1970.

    A return or a renewal of the seats needs the `key`.
    """

    id: str
    feature: str
    count: int
    pool: str
    pool_key: str
    key: str
    machine: list[str]
    taken: int
    until: int
    user: str = ""
    host: str = ""
    version: str = ""
    options: dict[str, str] = {}
    code: str = ""


def sealed(ticket: Ticket, sign: Callable[[bytes], str]) -> str:
    """The text of a ticket; `sign` returns the pool's signature in base64url."""
    content = urlsafe_b64encode(msgspec.json.encode(ticket)).rstrip(b"=").decode()
    signed = f"{PREFIX}.{content}"
    return f"{signed}.{sign(signed.encode())}"


def pasted_ticket(text: str) -> str:
    """The text of a ticket without a mail around it; empty if there is none."""
    whole = re.sub(r"[\s>=]+", "", text)
    begin = whole.find(f"{PREFIX}.")
    found = _PARTS.match(whole, begin) if begin >= 0 else None
    if found is None:
        return whole[begin:] if begin >= 0 else ""
    return whole[begin : found.start(2) + _SIGNATURE_CHARS]


def opened(text: str) -> tuple[Ticket, bytes, str]:
    """A ticket, its signed part and the signature; raises TextError for a damaged text.

    White space and line ends, which mail puts into long texts, do no harm.
    """
    whole = "".join(text.split())
    if len(whole) > MAX_TICKET_CHARS:
        raise TextError(f"an offline seat has at most {MAX_TICKET_CHARS} characters")
    parts = _PARTS.fullmatch(whole)
    if parts is None:
        begins = whole.startswith(PREFIX)
        raise TextError("the offline seat is damaged" if begins else "this is no offline seat")
    if len(parts[2]) != _SIGNATURE_CHARS:
        raise TextError("the offline seat is cut short")
    try:
        content = urlsafe_b64decode(parts[1] + "=" * (-len(parts[1]) % 4))
        ticket = msgspec.json.decode(content, type=Ticket)
    except (ValueError, RecursionError):
        raise TextError("the offline seat is damaged") from None
    return ticket, f"{PREFIX}.{parts[1]}".encode(), parts[2]
