"""The requests that wait for seats in the whole pool, in the order in which they are served."""

from __future__ import annotations

from msgspec import Struct

from licraft.wire import ClientInfo


class QueuedView(Struct, omit_defaults=True):
    """A request that waits for `count` seats; of each feature the one at `place` 1 is next.

    `id` is the client's, and stays while it waits. A lower `priority` is served first.
    """

    place: int
    id: str
    feature: str
    count: int
    client: ClientInfo
    server: str
    since: str
    priority: int = 100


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
