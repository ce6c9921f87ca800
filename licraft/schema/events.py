"""The kinds and fields of the events in a pool's event stream."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from licraft.schema.audit import AuditChange
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.demand import DeniedRequester, SharedLimit

LINGERING = "lingering."
"""The ID prefix of lingering checkouts, which keep a seat after one application exits for the
next.
"""
BOOKING_PREFIX = "booking/"
"""Starts the ID, `booking/JOB/...`, of a brief checkout that gathers the seats of a booking."""
ORDERLY = "orderly"
"""The `reason` of a server that is up again after an orderly stop, which loses no events."""


class EventKind(StrEnum):
    """The kind of an event. New kinds may be added, but existing kinds are never renamed."""

    # `docs/reference/http.rst` documents all kinds. `RARE` in `licraft/web/stream.js` lists the
    # kinds that the web UI still shows when there are many events. A release decodes any unknown
    # kind as OTHER.

    GRANTED = "granted"
    RETURNED = "returned"
    EXPIRED = "expired"
    """No heartbeat arrived in time, so the seats were freed."""
    OVERDUE = "overdue"
    """A checkout that expired during an outage is moving to another server, to be replaced."""
    REVOKED = "revoked"
    REPRICED = "repriced"
    """A leveled checkout now accounts for `count` units, because its group has changed."""
    WAITING = "waiting"
    REFUSED = "refused"
    """One server rejected a request. This becomes a denial only if no server grants it soon
    after.
    """
    DENIED = "denied"
    ASKED = "asked"
    """A user, the `asker`, asked the holder of a checkout to release its seats."""
    BORROWED = "borrowed"
    TRANSFERRED = "transferred"
    """Unused seats moved to or from the free pool, other than by borrowing."""
    MOVED = "moved"
    """A checkout moved to another server and continues to work as before."""
    ADOPTED = "adopted"
    """A checkout was taken over from a server that is down."""
    UNDELIVERED = "undelivered"
    """A checkin could not be forwarded to the checkout's server, so it is left to expire."""
    RECLAIMED = "reclaimed"
    OFFLINE = "offline"
    """Seats were checked out for offline use, or their offline use ended, in which case `reason`
    says how.
    """
    LEADER = "leader"
    SERVER = "server"
    LICENSE = "license"
    DISTRIBUTION = "distribution"
    ADMINISTRATION = "administration"
    TROUBLE = "trouble"
    """An alert was raised, or, if `reason` is `over`, resolved."""
    SUMMED = "summed"
    """A summary of `times` brief checkouts by an application in a loop. Only the usage log has this
    kind.

    The checkouts were held for `seconds` in total. At each of their grants, `place` fewer seats
    were in use than at the event's `time`.
    """
    MISSED = "missed"
    """A gap in the stream: `count` events were dropped because there were too many to keep."""
    OTHER = "other"
    """An event of a kind that this release does not know."""

    @classmethod
    def _missing_(cls, value: object) -> EventKind:
        return cls.OTHER


class SeatChange(Struct, omit_defaults=True, frozen=True, gc=False):
    """The number of seats or named-user places of a feature before and after a change."""

    before: int = 0
    """The number of seats before the change; one billion for no limit."""
    after: int = 0
    """The number of seats after the change; one billion for no limit."""
    uncounted: bool = False
    """Whether the feature is uncounted after the change."""


class SeatTransfer(Struct, frozen=True, gc=False):
    """From where to where seats moved, and why."""

    source: str
    """The server that had the seats; empty for the free pool."""
    target: str
    """The server that got the seats; empty for the free pool."""
    reason: str
    """The reason, as in `GET /v1/transfers`."""


class PoolEvent(Struct, omit_defaults=True, frozen=True, gc=False):
    """One event of `GET /v1/events`.

    An event has the same `id` on every server. Fields with default values are omitted.
    """

    id: str
    """The id of the event, which is the same on every server."""
    time: str
    """When it happened, as 2026-11-21T12:00:00.125000Z."""
    kind: EventKind
    """The kind of event."""
    server: str
    """The server that reported the event."""
    text: str = ""
    """A description for people; most events of checkouts have none."""
    feature: str = ""
    """The feature that the event is about; for a product, the feature that pays."""
    count: int = 0
    """The number of seats, units or missed events."""
    checkout: str = ""
    """The id of the checkout."""
    client: ClientInfo | None = None
    """The client that the event is about."""
    reason: str = ""
    """For refused and denied, the error code. For waiting and borrowed, the reason. For revoked,
    time_limit, idle, released, removed, no_seats or nothing. For offline, how it ended. For
    trouble, over if it is resolved. For server, orderly if it is up after an orderly stop.
    """
    help: str = ""
    """For a denial, a suggested remedy; for a release request, the requester's note."""
    other: str = ""
    """The other server that the event is about, or the source of borrowed seats."""
    seconds: float = 0.0
    """How long the seats were held or the request waited; for waiting, how long it may wait."""
    place: int = 0
    """The queue position of a request that starts to wait; 1 is served next. For summed, how many
    fewer seats were in use at each grant than at `time`.
    """
    times: int = 1
    """The number of denials or summed checkouts that this entry represents."""
    licensed: dict[str, SeatChange] | None = None
    """The features whose licensed seat counts have changed, by name; omitted at a site."""
    asker: str = ""
    """Who made a release request. In an anonymized usage log, a pseudonym for a denied user and
    host that lasts at most a day.
    """
    summary: str = ""
    """The human-readable reason for a denial, without the feature's name."""
    change: AuditChange | None = None
    """The structured form of an audit record, without `before` and `after`."""
    product: FeatureCount | None = None
    """The product and the number of its seats that these units pay for."""
    previous: int = 0
    """The units that a repriced checkout had before."""
    at_cap: bool = False
    """Whether the denial, or the wait before the grant, was due to a product's cap."""
    silent: float = 0.0
    """The seconds since an expired checkout's last heartbeat, or a server's last lease renewal."""
    no_place: bool = False
    """Whether the denial was for lack of a named-user place."""
    places: dict[str, SeatChange] | None = None
    """The features whose number of named-user places has changed."""
    transfer: SeatTransfer | None = None
    """For borrowed and transferred, the source, target and reason; omitted by earlier releases."""
    blocked: float = 0.0
    """The first part of a wait of `seconds` that more seats would not have shortened."""
    no_demand: bool = False
    """Whether more seats would not have prevented a `no_seats` denial."""
    limit: SharedLimit | None = None
    """The smallest policy limit on `feature` that a granted or denied request counts against."""
    requesters: list[DeniedRequester] | None = None
    """Who was denied, if the event sums up several denials for lack of seats or places."""
    version: str = ""
    """The application version of a granted or denied request."""
    options: list[str] | None = None
    """The license options that a denied request needed, each as NAME=VALUE."""
    alternatives: list[str] | None = None
    """The other features that a denied request would have accepted."""
    booking: str = ""
    """The job whose booked seats a denied request wanted to use."""
    other_limits: tuple[SharedLimit, ...] = ()
    """The request's policy limits other than `limit`."""
    groups: tuple[str, ...] = ()
    """The policy's groups that the client of a granted or denied request was in, in their order."""
    project: str = ""
    """The project of a granted or denied request."""
    ttl: float = 0.0
    """After how many of the `silent` seconds the checkout, or all on the server, had expired.
    Omitted for a checkout that ended in time.
    """

    def is_about(self, feature: str) -> bool:
        """Return whether `feature` is the event's feature or its product. "" matches any event."""
        return feature in ("", self.feature, self.product and self.product.feature)


class EventList(Struct):
    """Response of `GET /v1/denials`: the most recent denials in the whole pool, newest first."""

    events: list[PoolEvent]
    """The denials, newest first."""
