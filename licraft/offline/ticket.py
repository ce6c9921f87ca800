"""The offline ticket: a signed grant that lets a machine use seats without a server.

    OFF1.<base64url content>.<base64url signature>

The content is unencrypted JSON, signed with the pool's private key. It includes a license code in
which the vendor has licensed that key (see `licraft.client.proofs`). If that code expires during
the period, the member `period` has its renewals.
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Callable, Sequence
from datetime import date
from typing import Any, TypeVar

import msgspec
from msgspec import Struct

from licraft.errors import TextError
from licraft.schema.offline import MAX_TICKET_CHARS
from licraft.util.base64url import decode_base64url

T = TypeVar("T")

PREFIX = "OFF1"
_SIGNATURE_CHARS = 86
_TICKET_PATTERN = re.compile(rf"{PREFIX}\.([A-Za-z0-9_-]+)\.([A-Za-z0-9_-]*)")


class Ticket(Struct, omit_defaults=True, frozen=True):
    """The pool's grant of offline seats. `taken` and `until` are Unix timestamps.

    `key` is the secret that is required to return or renew the seats.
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

    @property
    def is_activation(self) -> bool:
        """Whether a vendor's activation service issued the ticket. `pool` is then its URL."""
        return "://" in self.pool


class TicketRenewal(Struct, frozen=True):
    """A license code that continues the code before it in a ticket."""

    code: str
    signature: str
    """The pool's signature on the ticket that `advance_ticket` makes for this code."""


class TicketPeriod(Struct, omit_defaults=True, frozen=True):
    """The member `period` of a signed ticket.

    It is not part of `Ticket`, because earlier releases drop unknown members from the copy in a
    seat file, which must stay equal to the signed one.
    """

    shortened: str = ""
    """Why the period is shorter than `requested_s`. Both are set only if it is."""
    requested_s: int = 0
    renewals: list[TicketRenewal] = []
    last_day: date | None = None
    """The last day of an activation's key. It is only shown, because `until` enforces it."""


class _PeriodMember(Struct):
    period: TicketPeriod = TicketPeriod()


def sign_ticket(
    ticket: Ticket,
    sign: Callable[[bytes], str],
    period: TicketPeriod | None = None,
    renewals: Sequence[str] = (),
) -> str:
    """Encode and sign a ticket. `sign` returns the pool's signature in base64url."""
    content = msgspec.to_builtins(ticket)
    details = msgspec.to_builtins(period or TicketPeriod())

    def encode(code: str, later: list[TicketRenewal]) -> str:
        if renewals:
            return _encode({**content, "code": code, "period": {**details, "renewals": later}})
        return _encode({**content, "period": details} if details else content)

    later: list[TicketRenewal] = []
    for code in reversed(renewals):
        later.insert(0, TicketRenewal(code, sign(encode(code, later).encode())))
    signed = encode(ticket.code, later)
    return f"{signed}.{sign(signed.encode())}"


def advance_ticket(text: str) -> str:
    """Return the same signed ticket with its first renewal as its `code`.

    Clients up to 0.5.1 verify only that code.
    """
    content = decode_content(text, dict[str, Any])
    renewal = content["period"]["renewals"].pop(0)
    content["code"] = renewal["code"]
    return f"{_encode(content)}.{renewal['signature']}"


def read_period(text: str) -> TicketPeriod:
    """Return the `period` of a signed ticket, without verifying it. It is empty if unreadable."""
    try:
        return decode_content(text, _PeriodMember).period
    except TextError:
        return TicketPeriod()


def decode_content(text: str, kind: type[T]) -> T:
    """Decode a ticket or one of its license codes, without verifying it. Raises TextError."""
    try:
        content = "".join(text.split()).split(".")[1]
        return msgspec.json.decode(decode_base64url(content), type=kind)
    except (IndexError, ValueError, RecursionError):
        raise TextError("the offline seat is damaged") from None


def _encode(content: dict[str, Any]) -> str:
    return f"{PREFIX}.{urlsafe_b64encode(msgspec.json.encode(content)).rstrip(b'=').decode()}"


def extract_ticket_text(text: str) -> str:
    """Extract a signed offline ticket from surrounding text, such as an email.

    Return "" if there is none.
    """
    whole = re.sub(r"[\s>=]+", "", text)
    begin = whole.find(f"{PREFIX}.")
    found = _TICKET_PATTERN.match(whole, begin) if begin >= 0 else None
    if found is None:
        return whole[begin:] if begin >= 0 else ""
    return whole[begin : found.start(2) + _SIGNATURE_CHARS]


def parse_ticket(text: str) -> tuple[Ticket, bytes, str]:
    """Parse ticket text into the ticket, the signed bytes and the signature.

    Whitespace and line breaks, which email clients insert into long lines, are ignored. Raises
    TextError if the text is malformed.
    """
    whole = "".join(text.split())
    if len(whole) > MAX_TICKET_CHARS:
        raise TextError(f"an offline seat has at most {MAX_TICKET_CHARS} characters")
    parts = _TICKET_PATTERN.fullmatch(whole)
    if parts is None:
        begins = whole.startswith(PREFIX)
        raise TextError(
            "the offline seat is damaged" if begins else "this text is not an offline seat"
        )
    if len(parts[2]) != _SIGNATURE_CHARS:
        raise TextError("the offline seat is truncated")
    return decode_content(whole, Ticket), f"{PREFIX}.{parts[1]}".encode(), parts[2]
