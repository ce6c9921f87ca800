"""Which waits and denials are demand for seats: those that more seats would have prevented.

Servers mark their events by this rule, and both usage reports and the advice in `licraft status`
read them with it. `NON_COMPETING_REASONS` lists the waits that more seats would not shorten.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Annotated, Protocol, TypedDict

from msgspec import Meta, Struct

MIN_WAIT_S = 1.0
"""The shortest delay that counts as a wait. Borrowing seats from a peer takes less time."""

_Count = Annotated[int, Meta(ge=0, le=2**31)]


class LimitHolder(Struct, frozen=True, omit_defaults=True, gc=False):
    """A checkout that counts against a policy limit."""

    id: Annotated[int, Meta(ge=0, lt=2**32)]
    """The CRC-32 of the checkout's ID."""
    seats: _Count = 0
    """Its seats of the product, if the limit is on a product."""


class SharedLimit(Struct, frozen=True, omit_defaults=True, gc=False):
    """A policy limit that a request counts against.

    All requests with the same `key` together are demand for at most `seats` seats.
    """

    key: str
    """Identifies the user, host or group that is limited; may be a pseudonym."""
    seats: _Count
    """The most seats that they may hold at once."""
    subject: str = ""
    """The text "everyone", "group NAME" or "project NAME", if they share the limit."""
    product_seats: _Count = 0
    """If `seats` are those of a product, rather than its units: how many the request needs."""
    holders: tuple[LimitHolder, ...] = ()
    """In the usage log, earlier checkouts whose grants may omit the limit if they have no names."""


class DeniedRequester(Struct, frozen=True, omit_defaults=True, gc=False):
    """One user on one host, among the denials that an event sums up."""

    user: str = ""
    """The user's name."""
    host: str = ""
    """The host's name."""
    count: Annotated[int, Meta(ge=0, lt=2**20)] = 1
    """The most seats or units that one of the requests needed."""
    times: Annotated[int, Meta(ge=1, le=2**31)] = 1
    """The number of denials."""
    seconds: Annotated[float, Meta(ge=0, le=1e10)] = 0.0
    """The time from when the first request needed seats until the event."""
    limit: SharedLimit | None = None
    """The smallest policy limit on the feature that the first request counted against."""
    asker: str = ""
    """In an anonymized usage log, a pseudonym for the user and host."""
    other_limits: tuple[SharedLimit, ...] = ()
    """The other policy limits that the first request counted against."""
    groups: tuple[str, ...] = ()
    """The policy's groups that the client was in, in the policy's order."""
    project: str = ""
    """The project of the first request."""
    version: str = ""
    """The application version of the first request."""


class Attribution(TypedDict, total=False):
    """The fields of an event or a requester that say what its seats count against."""

    limit: SharedLimit | None
    other_limits: tuple[SharedLimit, ...]
    groups: tuple[str, ...]
    project: str
    version: str


class _Denial(Protocol):
    @property
    def reason(self) -> str: ...
    @property
    def at_cap(self) -> bool: ...
    @property
    def no_demand(self) -> bool: ...


class _Limited(Protocol):
    @property
    def limit(self) -> SharedLimit | None: ...
    @property
    def other_limits(self) -> tuple[SharedLimit, ...]: ...


def list_limits(request: _Limited) -> tuple[SharedLimit, ...]:
    """Return all policy limits of an event or a requester."""
    return (request.limit, *request.other_limits) if request.limit else request.other_limits


def split_limits(limits: Sequence[SharedLimit]) -> Attribution:
    """Do the reverse of `list_limits`. Release 1.2 reads only `limit`, and only as units."""
    if limits and not limits[0].product_seats:
        return {"limit": limits[0], "other_limits": tuple(limits[1:])}
    return {"limit": None, "other_limits": tuple(limits)}


def hash_checkout_id(id: str) -> int:
    """Return the number that stands for a checkout in `SharedLimit.holders`."""
    return zlib.crc32(id.encode())


def is_seat_shortage(denial: _Denial) -> bool:
    """Return whether more seats would have prevented the denial or refusal in an event."""
    return denial.reason == "no_seats" and not (denial.at_cap or denial.no_demand)
