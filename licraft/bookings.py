"""The bodies of the calls for bookings: seats that a job takes before its steps need them."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct, field

from licraft.wire import (
    MAX_COUNT,
    MAX_FEATURES,
    MAX_WAIT_S,
    ClientInfo,
    Name,
    RequestId,
    Waited,
)

USUAL_S = 86_400.0
MAX_TIME_S = 366 * 86_400.0

Moment = Annotated[str, Meta(pattern=r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ$(?!\n)")]


class BookingRequest(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings`: seats for the job `id`, of all these features or of none.

    The pool frees them after `seconds`, if nobody has done so before. `from` is when the job
    begins, by the pool's clock; without it, that is now. Safe to repeat.
    """

    id: RequestId
    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=1, le=MAX_COUNT)]],
        Meta(min_length=1, max_length=MAX_FEATURES),
    ]
    seconds: Annotated[float, Meta(ge=1, le=MAX_TIME_S)] = USUAL_S
    begins: Moment | None = field(default=None, name="from")
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    waited: Waited = 0.0
    client: ClientInfo | None = None


class BookingChange(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings/{id}/change`: have a job book other seats, or `until` another time.

    `features` has new numbers of seats, and 0 for a feature that the job does not need any more.
    The others stay as they are. `client` names the user of the booking. Safe to repeat.
    """

    features: Annotated[
        dict[Name, Annotated[int, Meta(ge=0, le=MAX_COUNT)]], Meta(max_length=MAX_FEATURES)
    ] = {}
    until: Moment | None = None
    wait: Annotated[float, Meta(ge=0, le=MAX_WAIT_S)] = 0.0
    waited: Waited = 0.0
    client: ClientInfo | None = None


class BookingEnd(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """`POST /v1/bookings/{id}/end`: `client` names the user of the booking."""

    client: ClientInfo | None = None


class BookedFeature(Struct):
    """Booked seats of one feature; steps of the job have `used` of them now."""

    name: str
    count: int
    used: int


class BookingView(Struct):
    """A booking.

    It is planned until its time has come, then it waits until all its seats are there.
    """

    id: str
    state: str  # planned | waiting | booked
    features: list[BookedFeature]
    client: ClientInfo
    until: str
    begins: str | None = field(default=None, name="from")


class BookingList(Struct):
    """`GET /v1/bookings`: all bookings, the first to end first."""

    bookings: list[BookingView]
