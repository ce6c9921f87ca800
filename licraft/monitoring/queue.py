"""The requests that wait for seats in the whole pool, in the order in which they are served."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from licraft.wire import ClientInfo


class WaitReason(StrEnum):
    """What a request in the queue waits for."""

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


class QueuedView(Struct, omit_defaults=True):
    """A request that waits for `count` seats; `place` is its position in the feature's queue.

    `id` is the client's, and stays while it waits. A lower `priority` is served first. `reason` is
    a `WaitReason`; earlier releases send none.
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


class QueueList(Struct):
    """`GET /v1/queue`: the first 1,000 requests that wait.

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
