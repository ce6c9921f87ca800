"""Work that scans thousands of features or checkouts yields to the event loop regularly."""

import asyncio
from collections import Counter

import pytest

from licraft.core.log.commands import Command, Release
from licraft.schema.checkouts import Authorization, AuthorizationList, CheckoutRequest
from licraft.schema.features import FeatureList
from licraft.server.admin.views.usage_history import STEP_S, STEPS_PER_LONG_STEP
from licraft.server.consensus.proposer import Proposer
from licraft.server.seats.borrower import Borrower
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.testing import InProcessPool

FEATURES = 450


def names(count: int = FEATURES) -> list[str]:
    return [f"cad-{number:04}" for number in range(count)]


@pytest.mark.plain
@pytest.mark.gate
async def test_each_tick_processes_a_subset_of_the_features_and_soon_covers_all(monkeypatch):
    looked_at = []
    tick = Borrower._process_queue
    async with InProcessPool(1) as pool:
        await pool.install(dict.fromkeys(names(), 1))
        for name in names():
            await pool.checkout("alpha", CheckoutRequest(name))
        waits = asyncio.ensure_future(pool.checkout("alpha", CheckoutRequest("cad-0007", wait=9.0)))
        await pool.advance(0.1)

        def noted(self: Borrower, queue: FeatureQueue):
            looked_at.append(queue.feature)
            tick(self, queue)

        monkeypatch.setattr(Borrower, "_process_queue", noted)
        server = pool.server("alpha")
        for _ in range(3):
            before = len(looked_at)
            server.tick()
            assert "cad-0007" in looked_at[before:]
            assert len(looked_at) - before <= 201
        assert set(looked_at) == set(names())
        waits.cancel()


async def test_feature_listing_yields_to_the_event_loop():
    async with InProcessPool(1) as pool:
        await pool.install(dict.fromkeys(names(), 3))
        await pool.checkout("alpha", CheckoutRequest("cad-0440", 2))
        found = pool.server("alpha").admin.views.list_features()
        assert not isinstance(found, FeatureList)
        features = (await found).features
        assert [view.feature for view in features] == names()
        assert [view.in_use for view in features if view.in_use] == [2]


async def test_the_longest_held_of_many_checkouts_come_first():
    async with InProcessPool(1, ttl_s=900.0) as pool:
        await pool.install({"cad": 6_000})
        ids = []
        for number in range(6_000):
            _, seat = await pool.checkout("alpha", CheckoutRequest("cad"))
            assert isinstance(seat, Authorization)
            ids.append(seat.id)
            if number in (2, 4):
                await pool.advance(1.0)
        listing = await pool.server("alpha").admin.views.list_checkouts(None, None, None, limit=5)
        assert isinstance(listing, AuthorizationList)
        assert listing.truncated
        assert {line.id for line in listing.authorizations} == set(ids[:5])
        assert {line.id for line in listing.authorizations[:3]} == set(ids[:3])


@pytest.mark.gate
async def test_usage_history_covers_thousands_of_features():
    async with InProcessPool(1) as pool:
        await pool.install(dict.fromkeys(names(1200), 3))
        await pool.checkout("alpha", CheckoutRequest("cad-1100", 2))
        await pool.advance(STEP_S * STEPS_PER_LONG_STEP + 5.0)
        for hours, steps in ((1.0, 10), (24.0, 1)):
            features = pool.server("alpha").admin.history.recent_history(hours).features
            assert len(features) == 1200
            assert features["cad-1100"].in_use == [2] + [0] * (steps - 1)
            assert features["cad-0007"].in_use == [0] * steps


@pytest.mark.gate
async def test_stopping_server_returns_its_seats_in_batches(monkeypatch):
    """Batching lets the server respond to its remaining clients between ticks."""
    returned = []
    submit = Proposer.submit

    def noted(self: Proposer, command: Command):
        if isinstance(command, Release):
            returned.append(pool.now())
        return submit(self, command)

    async with InProcessPool(2) as pool:
        await pool.install(dict.fromkeys(names(1_200), 4))
        monkeypatch.setattr(Proposer, "submit", noted)
        await pool.server("beta").stop()
        assert len(returned) == 1_200
        assert max(Counter(returned).values()) <= 500
        features = pool.server("alpha").state.table.features.values()
        assert {(seats.free, seats.allocations["beta"]) for seats in features} == {(2, 0)}
