"""HTTP bodies for offline checkouts."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.fields import Name, RequestId, RequiredOptions, ShortText

MAX_TIME_S = 366 * 86_400.0
MAX_TICKET_CHARS = 16 * 1024
MAX_OFFLINE_SEATS = 100
"""The maximum number of seats in one offline checkout. Each seat in use keeps a lock file open."""

Trait = Annotated[str, Meta(min_length=4, max_length=32, pattern=r"^[A-Za-z0-9_.:-]+$(?!\n)")]
Traits = Annotated[list[Trait], Meta(min_length=1, max_length=16)]


class OfflineRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline`: check out seats for a machine that will be offline."""

    feature: Name
    """The requested feature."""
    id: RequestId
    """An idempotency key: a retry from the same machine returns the same seats."""
    machine: Traits
    """The machine's hardware hashes; over half must still match when the seats are used."""
    count: Annotated[int, Meta(ge=1, le=MAX_OFFLINE_SEATS)] = 1
    """The requested number of seats."""
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None
    """The requested duration; if omitted, the default duration."""
    version: ShortText | None = None
    """The application's version, which the license must cover."""
    client: ClientInfo | None = None
    """The client that makes the request."""
    options: RequiredOptions | UnsetType = UNSET
    """The options that the license code must have, each as NAME=VALUE."""
    accepts_renewals: bool = False
    """Whether the client verifies a ticket with the license renewals in it. If not, a seat with a
    license proof gets at most 12 hours beyond the last day of its license code.
    """


Key = Annotated[str, Meta(min_length=4, max_length=64)]


class OfflineRenewal(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/offline/{id}/renewal`: extend an offline checkout to `seconds` from now.

    The machine authenticates with the `key` from its ticket, the signed grant that it received with
    the offline checkout.
    """

    key: Key
    """The secret that proves ownership of the offline seats; it is in the `ticket`."""
    machine: Traits
    """The machine's hardware hashes; over half must still match when the seats are used."""
    seconds: Annotated[float, Meta(gt=0, le=MAX_TIME_S)] | None = None
    """The requested duration from now; if omitted, the default. The seats never end sooner than
    before, but may get less time than requested.
    """
    accepts_renewals: bool = False
    """Whether the client verifies a ticket with the license renewals in it. If not, a seat with a
    license proof gets at most 12 hours beyond the last day of its license code.
    """


class ActivationRequest(Struct):
    """`POST /v1/activations` at a vendor's activation service."""

    key: Annotated[str, Meta(max_length=4096)]
    """The activation key, as the user has pasted it."""
    feature: Name
    machine: Traits
    host: Annotated[str, Meta(max_length=1024)] = ""
    machine_id: Annotated[str, Meta(max_length=128)] = ""
    """As for a node-locked license. Clients of 1.0 send none."""


class ActivationRenewal(Struct, omit_defaults=True):
    """`POST /v1/offline/{id}/renewal` at a vendor's activation service.

    A service of 1.0 rejects `host` and `machine_id`, and clients of 1.0 send neither.
    """

    key: Key
    """The secret in the ticket."""
    machine: Traits
    host: Annotated[str, Meta(max_length=1024)] = ""
    machine_id: Annotated[str, Meta(max_length=128)] = ""


class OfflineReturn(Struct, forbid_unknown_fields=True):
    """`POST /v1/offline/{id}/return`: return offline seats before they expire. Idempotent."""

    key: Key
    """The secret that proves ownership of the offline seats; it is in the `ticket`."""


class OfflineSeat(Struct):
    """An offline checkout, usable without a server until `until`."""

    id: str
    """The id of the offline checkout."""
    feature: str
    """The feature's name."""
    count: int
    """The number of seats."""
    until: str
    """When the seats expire."""
    ticket: str
    """The signed ticket that authorizes use of the seats without a server."""
    paid: FeatureCount | UnsetType = UNSET
    """The units that the seats of a product cost."""
    shortened: str | UnsetType = UNSET
    """Why the seats expire earlier than requested, if they do."""
    older_clients_until: str | UnsetType = UNSET
    """Set if the period needs a license renewal. After this time, an application that verifies its
    license with a client of 0.5.1 or earlier needs `licraft offline refresh` or a new ticket.
    """


class OfflineView(Struct, omit_defaults=True):
    """One offline checkout in `GET /v1/offline`."""

    id: str
    """The id of the offline checkout."""
    feature: str
    """The feature's name; for a product, the feature that pays for it."""
    count: int
    """The number of seats."""
    client: ClientInfo
    """The holder."""
    until: str
    """When the seats expire."""
    written_off: int = 0
    """Seats that an administrator has freed, although the machine can still use them."""
    since: str = ""
    """When the seats were checked out, by the pool clock."""
    product: FeatureCount | None = None
    """The product and the number of its seats that these units pay for."""
    shortened: str = ""
    """Why the seats expire earlier than their holder last requested, if they do."""


class OfflineList(Struct, omit_defaults=True):
    """`GET /v1/offline`: the offline checkouts, sorted by expiry, earliest first."""

    seats: list[OfflineView]
    """The seats that are checked out for offline use."""
    truncated: bool = False
    """Whether the list omits further results."""
