"""The recent usage of each feature, as `GET /v1/history` reports it."""

from collections import deque
from types import SimpleNamespace

import pytest
from support.state.pools import CAD, CAM, code, licensed
from support.virtual.scenario_helpers import must_checkout

from licraft.core.counting.seat_counting import count_seats
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.admin.views.usage_history import STEP_S, UsageHistory
from licraft.testing import InProcessPool
from licraft.testing.clock import ManualClock

HOUR_S = 3600


class Seen:
    """A server's usage history, with seats in use and denials controlled by the test."""

    def __init__(self) -> None:
        self.pool = licensed(10)
        self.clock = ManualClock()
        self.used = {name: {CAD: 0} for name in self.pool.state.servers}
        self.recent: deque[PoolEvent] = deque(maxlen=1000)
        grants = SimpleNamespace(wait_queue=SimpleNamespace(queues={}))
        denials = SimpleNamespace(recent=self.recent)
        replicated = SimpleNamespace(state=self.pool.state)
        counter = SimpleNamespace(count=self.count_seats)
        self.history = UsageHistory("alpha", replicated, grants, denials, self.clock, counter)

    def count_seats(self, seats):
        use = {name: used.get(seats.feature, 0) for name, used in self.used.items()}
        return count_seats(self.pool.state, seats, use)

    def minutes(self, count: int, **used: int) -> None:
        """Let minutes pass, while servers have so many seats in use."""
        for name, seats in used.items():
            self.used[name] = {CAD: seats}
        for _ in range(count):
            self.clock.advance(STEP_S)
            self.history.tick()

    def denied(self, feature: str = CAD) -> None:
        """Deny a request."""
        self.recent.append(PoolEvent("", "", EventKind.DENIED, "beta", feature=feature))
        self.history.tick()


@pytest.fixture
def seen():
    return Seen()


def test_the_use_of_all_servers_is_added_up_each_minute(seen):
    seen.minutes(2, alpha=1, beta=2)
    seen.minutes(1, gamma=4)
    told = seen.history.recent_history(1)
    assert (told.step_s, told.features[CAD].in_use) == (60, [3, 3, 7])
    assert told.features[CAD].in_service == [10, 10, 10]


def test_history_reports_its_start_time(seen):
    seen.minutes(30)
    told = seen.history.recent_history(1)
    assert (told.begin, told.end) == ("2026-11-21T12:00:00Z", "2026-11-21T12:30:00Z")


def test_many_hours_come_in_long_steps_with_the_most_seats_of_each(seen):
    seen.minutes(4, alpha=1)
    seen.minutes(1, alpha=9)
    seen.minutes(7, alpha=2)
    told = seen.history.recent_history(8)
    assert (told.step_s, told.features[CAD].in_use) == (600, [9, 2])


def test_each_denial_counts_in_its_own_step(seen):
    seen.denied()
    seen.denied()
    seen.denied("unknown")
    seen.minutes(1)
    seen.denied()
    seen.minutes(2)
    assert seen.history.recent_history(1).features[CAD].denied == [2, 1, 0]
    assert seen.history.recent_history(8).features[CAD].denied == [3]


def test_waiting_seats_count_on_every_server(seen):
    seen.pool.borrow("beta", 12, 9, hold=True)
    seen.minutes(1)
    assert seen.history.recent_history(1).features[CAD].waiting == [9]


def test_a_feature_that_is_licensed_later_had_no_seats_before(seen):
    seen.minutes(2)
    seen.pool.install(code(10), code(5, feature=CAM))
    seen.minutes(1)
    assert seen.history.recent_history(1).features[CAM].in_service == [0, 0, 5]


def test_history_is_retained_for_one_day(seen):
    seen.minutes(26 * 60)
    lengths = {
        hours: len(seen.history.recent_history(hours).features[CAD].in_use) for hours in (1, 8, 24)
    }
    assert lengths == {1: 60, 8: 48, 24: 144}
    assert {len(numbers) for numbers in seen.history._short_term.values()} == {4 * 120}


def test_after_a_pause_of_the_process_the_steps_are_still_minutes(seen):
    seen.minutes(1, alpha=1)
    seen.clock.advance(10 * STEP_S)
    for _ in range(15):  # One step each tick, so that no tick takes long.
        seen.history.tick()
    assert len(seen.history.recent_history(1).features[CAD].in_use) == 11


@pytest.mark.gate
async def test_each_server_knows_the_use_of_the_whole_pool():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "alpha", 2)
        await pool.advance(STEP_S + 5)
        assert pool.server("gamma").admin.history.recent_history(1).features["cad"].in_use == [2]


def test_after_a_month_of_sleep_a_day_is_caught_up(seen):
    seen.clock.advance(30 * 86400)
    for _ in range(2000):
        seen.history.tick()
    assert len(seen.history.recent_history(24).features[CAD].in_use) == 144


async def test_denials_from_before_a_restart_are_not_counted_again():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        pool.server("alpha").events.emit(EventKind.DENIED, feature="cad")
        await pool.stop("alpha")
        pool.start("alpha")
        await pool.advance(STEP_S + 5)
        assert len(pool.server("alpha").activity.denials.recent) == 1
        assert pool.server("alpha").admin.history.recent_history(1).features["cad"].denied == [0]
