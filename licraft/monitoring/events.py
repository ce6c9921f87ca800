"""The events of a pool: their kinds and their fields."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from licraft.pool_bodies import AuditChange
from licraft.wire import ClientInfo

LINGERING = "lingering."
"""So begin the ids of checkouts that no program has: they are kept between two programs."""


class EventKind(str, Enum):
    """The kind of an event: kinds are added, never renamed.

    `docs/http.rst` has them all, and `RARE` in `licraft/web/stream.js` the kinds that the page
    still shows when there are many. A release that does not know a kind reads it as OTHER.
    """

    __str__ = str.__str__

    GRANTED = "granted"
    RETURNED = "returned"
    EXPIRED = "expired"
    """No heartbeat came in time, so the seats are free again."""
    REVOKED = "revoked"
    WAITING = "waiting"
    REFUSED = "refused"
    """One server did not grant. It is a denial only if nobody granted soon after."""
    DENIED = "denied"
    ASKED = "asked"
    """A colleague, the `asker`, asks the holder of a checkout for its seats."""
    BORROWED = "borrowed"
    MOVED = "moved"
    """A checkout went to another server, which works as before."""
    ADOPTED = "adopted"
    """A checkout was taken over from a server that is down."""
    RECLAIMED = "reclaimed"
    OFFLINE = "offline"
    """Seats are used without a network, or are back from there: `reason` says how."""
    LEADER = "leader"
    SERVER = "server"
    LICENSE = "license"
    DISTRIBUTION = "distribution"
    ADMINISTRATION = "administration"
    TROUBLE = "trouble"
    """A trouble has lasted for a while, or is over: then `reason` is `over`."""
    SUMMED = "summed"
    """Only in the usage log: `times` brief checkouts of a looping program, held for `seconds` in
    all. At each grant, `place` fewer seats were in use than at the event's `time`."""
    MISSED = "missed"
    """There were more events than are kept: `count` are missing here."""
    OTHER = "other"
    """Something for which this release has no word."""

    @classmethod
    def _missing_(cls, value: object) -> EventKind:
        return cls.OTHER


class SeatChange(Struct, omit_defaults=True, frozen=True, gc=False):
    """How many seats of a feature there were before a change, and after it."""

    before: int = 0
    after: int = 0


class PoolEvent(Struct, omit_defaults=True, frozen=True, gc=False):
    """One event of `GET /v1/events`; `server` is where it happened, `text` tells it to people.

    `id` is the same wherever the event is read. Fields that say nothing are left out.
    """

    id: str
    time: str  # 2026-11-21T12:00:00.125000Z
    kind: EventKind
    server: str
    text: str = ""
    feature: str = ""
    count: int = 0
    checkout: str = ""
    client: ClientInfo | None = None
    reason: str = ""  # of a denial: the `code` that the client got; of a wait: a `WaitReason`
    help: str = ""  # what would have helped; of an ask: its note
    other: str = ""  # the other server of a move; for seats, their source
    seconds: float = 0.0  # for how long seats were held, or a request had waited
    place: int = 0  # of a request that begins to wait: 1 is served next
    times: int = 1  # of a denial: for how many it stands
    licensed: dict[str, SeatChange] | None = None  # of a license: the features that it changed
    # Of an ask: the colleague. In a log without names: the same for one user on one day.
    asker: str = ""
    summary: str = ""  # of a single denial: its reason, without the feature's name
    change: AuditChange | None = None  # of an audit record, without `before` and `after`


class EventList(Struct):
    """`GET /v1/denials`: the latest denials of the whole pool, the newest first."""

    events: list[PoolEvent]
