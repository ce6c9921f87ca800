"""The requests that wait for seats in the whole pool, in the order in which they are served."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from licraft.wire import ClientInfo


class WaitReason(str, Enum):
    """What a request in the queue waits for."""

    __str__ = str.__str__

    SEATS = "seats"
    """Free seats, which go to earlier requests first."""
    LIMIT = "limit"
    """Room in a limit of the policy."""
    RESERVATION = "reservation"
    """Seats that are not reserved for others."""
    HOURS = "hours"
    """The opening hours of the feature."""
    BOOKING = "booking"
    """Seats of its job's booking."""
    VERSION = "version"
    """Seats that are licensed for the version that it needs."""


HELD_BACK = frozenset({WaitReason.LIMIT, WaitReason.HOURS, WaitReason.BOOKING})
"""The reasons for which a request does not compete for seats: more seats would not help it."""


class QueuePlace(int):
    """A position in a queue, from 1 on, with the `reason` and `ahead` of its `QueuedView`."""

    reason: str
    ahead: int | None

    def __new__(cls, place: int, reason: str = "", ahead: int | None = None) -> QueuePlace:
        """Earlier releases send neither `reason` nor `ahead`."""
        self = super().__new__(cls, place)
        self.reason, self.ahead = reason, ahead
        return self


class QueuedView(Struct, omit_defaults=True):
    """A request that waits for `count` seats; `place` is its position in the feature's queue.

    `id` is the client's, and stays while it waits. A lower `priority` is served first. `reason` is
    what it waits for. `ahead` counts the requests before it that compete for seats. Earlier
    releases send neither.
    """

    place: int
    id: str
    feature: str
    count: int
    client: ClientInfo
    server: str
    since: str
    priority: int = 100
    reason: str = ""
    ahead: int | None = None


class QueueList(Struct):
    """`GET /v1/queue`: the first 1,000 requests that wait, or as many as `limit` asks for.

    `usual` says how many seconds people have waited of late, by feature: half of them waited for
    less. A feature that nobody waited for is left out. The requests at a `silent` server are
    missing. `pace` and `held` are only told for one feature.
    """

    waiting: list[QueuedView]
    total: int
    usual: dict[str, float]
    silent: list[str]
    pace: float | None = None
    held: list[float] = []
