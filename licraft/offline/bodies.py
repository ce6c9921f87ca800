"""The bodies of the calls for seats that are used offline."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from licraft.wire import ClientInfo, Name, RequestId, ShortText

MAX_TIME_S = 366 * 86_400.0
MAX_TICKET_CHARS = 16 * 1024
MAX_SEATS = 100
"""The seats that one machine takes at once: each that is in use there keeps a file open."""

Trait = Annotated[str, Meta(min_length=4, max_length=32, pattern=r"^[A-Za-z0-9_.:-]+$(?!\n)")]
Traits = Annotated[list[Trait], Meta(min_length=1, max_length=16)]


class OfflineRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline`: seats for a machine that will have no network.

    `seconds` is for how long; without it, for as long as is usual. `machine` has the traits of
    the machine, of which most must still fit when the seats are used. `id` makes the request safe
    to repeat: the same machine gets the same seats again.
    """

    feature: Name
    id: RequestId
    machine: Traits
    count: Annotated[int, Meta(ge=1, le=MAX_SEATS)] = 1
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None
    version: ShortText | None = None
    client: ClientInfo | None = None


Key = Annotated[str, Meta(min_length=4, max_length=64)]


class OfflineRenewal(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline/{id}/renewal`: seats for so many seconds from now.

    Their machine shows the `key` of their ticket.
    """

    key: Key
    machine: Traits
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None


class OfflineReturn(Struct, forbid_unknown_fields=True):
    """`POST /v1/offline/{id}/return`: gives seats back before their time; safe to repeat."""

    key: Key


class OfflineSeat(Struct):
    """Seats that may be used without a server until `until`; `ticket` is the signed text."""

    id: str
    feature: str
    count: int
    until: str
    ticket: str


class OfflineView(Struct, omit_defaults=True):
    """Seats that are away, in `GET /v1/offline`.

    `written_off` seats count as free again, and somebody may use them until `until`.
    """

    id: str
    feature: str
    count: int
    client: ClientInfo
    until: str
    written_off: int = 0
    since: str = ""


class OfflineList(Struct, omit_defaults=True):
    """`GET /v1/offline`: the offline seats, the first to end first."""

    seats: list[OfflineView]
    truncated: bool = False
