"""HTTP bodies for bookings. A booking reserves seats for a batch job before its steps need them."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType, field

from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.fields import MAX_COUNT, MAX_FEATURES, MAX_WAIT_S, JobName, Name, Waited

USUAL_S = 86_400.0
MAX_TIME_S = 366 * 86_400.0
CONFIRM_INTERVAL_S = 3600
"""A request that leaves a booking unchanged is recorded as activity at most this often."""

Moment = Annotated[str, Meta(pattern=r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$(?!\n)")]


class BookingRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings`: book seats for the job `id`. Either all features are booked or none.

    The booking ends after `seconds`, unless it is ended earlier. `from` is the start time of the
    job by the pool clock, and defaults to now. The request is idempotent.
    """

    id: JobName
    """The name of the job."""
    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=1, le=MAX_COUNT)]],
        Meta(min_length=1, max_length=MAX_FEATURES),
    ]
    """The number of seats, by feature."""
    seconds: Annotated[float, Meta(ge=1, le=MAX_TIME_S)] = USUAL_S
    """The duration of the booking. Steps that are running at its end keep their seats."""
    begins: Moment | None = field(default=None, name="from")
    """The start by the pool clock, as 2026-12-24T09:00:00Z; null for immediately."""
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    """How many seconds to wait for seats; 0 responds immediately."""
    waited: Waited = 0.0
    """How many seconds the client has already waited for these seats."""
    client: ClientInfo | None = None
    """The client that makes the request."""


class BookingChange(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings/{id}/change`: change a booking's seat counts or end time.

    `until` is the new end time. `features` maps features to their new seat counts; 0 removes a
    feature from the booking. Features that are not listed stay unchanged. `client` identifies the
    user who owns the booking. The request is idempotent.
    """

    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=0, le=MAX_COUNT)]], Meta(max_length=MAX_FEATURES)
    ] = {}
    """The new seat counts, by feature; 0 removes a feature."""
    until: Moment | None = None
    """The new end of the booking."""
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    """How many seconds to wait for seats; 0 responds immediately."""
    waited: Waited = 0.0
    """How many seconds the client has already waited for these seats."""
    client: ClientInfo | None = None
    """The owner of the booking."""


class BookingEnd(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings/{id}/end`: end a booking."""

    client: ClientInfo | None = None
    """The owner of the booking."""


class BookedFeature(Struct):
    """The booked seats of one feature."""

    name: str
    """The feature's name."""
    count: int
    """The number of booked seats."""
    used: int
    """The seats of a booking that its job's steps are using now."""
    paid: FeatureCount | UnsetType = UNSET
    """The units that are held for a product."""
    units_used: int | UnsetType = UNSET
    """The units of a booked product that its job's steps are using now."""


class BookingView(Struct):
    """A booking, which reserves seats for a batch job, and its current state."""

    id: str
    """The name of the job."""
    state: str
    """It is planned until the start, waiting until it has all its seats, then booked."""
    features: list[BookedFeature]
    """The booked seats of each feature."""
    client: ClientInfo
    """The owner of the booking."""
    until: str
    """When the booking ends."""
    begins: str | None = field(default=None, name="from")
    """When the booking starts, as 2026-12-24T09:00:00Z; null for immediately."""
    last_active: str | UnsetType = UNSET
    """In the state booked: when it was last changed or confirmed, or a step ended."""


class BookingList(Struct):
    """`GET /v1/bookings`: all bookings, sorted by end time, earliest first."""

    bookings: list[BookingView]
    """The bookings of all jobs."""
