"""One client checks out every seat through one server, and the seat totals always balance."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support.real.processes import ServerPool, wait_for

from licraft.client import AsyncClient, AsyncSeat, NoSeatsAvailable, PoolUnavailable

pytest_plugins = ["support.real.pool_fixtures"]

PAUSE_S = 0.02
CONCURRENT_FEATURES = 5


class Auditor(threading.Thread):
    """A thread that polls every server's features and collects the totals that do not balance."""

    def __init__(self, pool: ServerPool):
        super().__init__(daemon=True)
        self._pool = pool
        self._ending = threading.Event()
        self.rounds = 0
        self.wrong: list[str] = []
        self.fault: BaseException | None = None

    def run(self):
        try:
            while not self._ending.is_set():
                self.wrong += self._pool.unbalanced()
                self.rounds += 1
                # This thread competes with the client for the GIL.
                self._ending.wait(PAUSE_S)
        except BaseException as fault:  # noqa: BLE001  # reported by `end`
            self.fault = fault

    def end(self):
        self._ending.set()
        self.join(30)
        assert self.fault is None, self.fault
        assert self.rounds > 1
        assert self.wrong == []


@contextmanager
def audited(pool: ServerPool) -> Iterator[None]:
    """Assert that every server's seat totals balance throughout the block."""
    auditor = Auditor(pool)
    auditor.start()
    try:
        yield
    finally:
        auditor.end()


async def check_out_all(pool: ServerPool, server: str, counts: dict[str, int]):
    """Check out every seat of every feature through `server`, and then check them in.

    The seats of a feature are checked out sequentially, so that each borrow is awaited; several
    features run concurrently. One extra request for each feature is denied.
    """
    left = list(counts.items())
    seats = []

    async def take(client: AsyncClient):
        while left:
            feature, count = left.pop()
            seats.extend([await take_one(client, feature) for _ in range(count)])

    async def take_one(client: AsyncClient, feature: str) -> AsyncSeat:
        # A server that stalls for a second loses its lease, and soon regains it.
        while True:
            try:
                return await client.checkout(feature)
            except PoolUnavailable:
                await asyncio.sleep(0.1)

    async with AsyncClient([pool.urls[server]], pool.client) as client:
        await asyncio.gather(*(take(client) for _ in range(CONCURRENT_FEATURES)))
        assert {seat.server for seat in seats} == {server}
        assert all(seat.valid for seat in seats)
        for feature, count in counts.items():
            with pytest.raises(NoSeatsAvailable, match=f"{count} of {count}"):
                await client.checkout(feature)
            assert pool.feature(server, feature)["servers"][server]["in_use"] == count


@pytest.mark.parametrize("features", [1, 50])
def test_one_client_checks_out_all_seats_through_one_server(make_pool, features):
    each = 100 if features == 1 else 2
    counts = {f"feature{i:02}" if i else "cad": each for i in range(features)}
    pool = make_pool(counts, ttl_s=300.0)  # No seat comes back by expiring.
    through = pool.followers()[0]
    with audited(pool):
        asyncio.run(check_out_all(pool, through, counts))
    wait_for(
        lambda: all(pool.feature(through, f)["in_use"] == 0 for f in counts), 20, "all given back"
    )
