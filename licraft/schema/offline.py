"""HTTP bodies for offline checkouts."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.fields import Name, RequestId, RequiredOptions, ShortText

MAX_TIME_S = 366 * 86_400.0
MAX_TICKET_CHARS = 16 * 1024
MAX_SEATS = 100
"""The maximum number of seats in one offline checkout. Each seat in use keeps a lock file open."""

Trait = Annotated[str, Meta(min_length=4, max_length=32, pattern=r"^[A-Za-z0-9_.:-]+$(?!\n)")]
Traits = Annotated[list[Trait], Meta(min_length=1, max_length=16)]


class OfflineRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline`: check out seats for a machine that will be offline.

    `seconds` is the duration; if it is omitted, the default duration applies. `machine` is the
    machine's fingerprint, a list of hardware hashes of which more than half must still match when
    the seats are used. `id` makes the request idempotent: the same machine gets the same seats
    again.
    """

    feature: Name
    id: RequestId
    machine: Traits
    count: Annotated[int, Meta(ge=1, le=MAX_SEATS)] = 1
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None
    version: ShortText | None = None
    client: ClientInfo | None = None
    options: RequiredOptions | UnsetType = UNSET


Key = Annotated[str, Meta(min_length=4, max_length=64)]


class OfflineRenewal(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline/{id}/renewal`: extend an offline checkout to `seconds` from now.

    The machine authenticates with the `key` from its ticket, the signed grant that it received with
    the offline checkout.
    """

    key: Key
    machine: Traits
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None


class OfflineReturn(Struct, forbid_unknown_fields=True):
    """`POST /v1/offline/{id}/return`: return offline seats before they expire. Idempotent."""

    key: Key


class OfflineSeat(Struct):
    """An offline checkout, usable without a server until `until`. `ticket` is the signed grant."""

    id: str
    feature: str
    count: int
    until: str
    ticket: str
    paid: FeatureCount | UnsetType = UNSET


class OfflineView(Struct, omit_defaults=True):
    """One offline checkout in `GET /v1/offline`.

    `written_off` is the number of seats that an administrator has freed in the pool, although the
    machine can still use them until `until`.
    """

    id: str
    feature: str
    count: int
    client: ClientInfo
    until: str
    written_off: int = 0
    since: str = ""
    product: FeatureCount | None = None  # what the seats pay for, if they are units


class OfflineList(Struct, omit_defaults=True):
    """`GET /v1/offline`: the offline checkouts, sorted by expiry, earliest first."""

    seats: list[OfflineView]
    truncated: bool = False
