"""Setting the clock of a machine does not make an offline seat last longer."""

import pytest

from licraft.offline import trusted_time
from licraft.offline.trusted_time import TrustedTime
from licraft.testing.clock import WALL_S, ManualClock

HOUR_S, DAY_S = 3600.0, 86_400.0


@pytest.fixture(name="clock")
def clock_fixture(monkeypatch):
    """The clocks of a machine; `start` switches it on again after some time."""

    class Machine(ManualClock):
        boots = 1

        def start(self, after_s):
            self.advance(after_s)
            self._now_s -= self.now() - 30.0
            self.boots += 1

    clock = Machine()
    monkeypatch.setattr(trusted_time, "read_boot_id", lambda: str(clock.boots))
    return clock


def since(moment):
    return moment.seen_s - WALL_S


def test_while_the_machine_runs_its_wall_clock_does_not_matter(clock):
    moment = TrustedTime.from_wall_clock(clock)
    clock.advance(HOUR_S)
    clock.set_wall(clock.wall() - DAY_S)
    moment = moment.advance(clock)
    assert (since(moment), moment.ahead_s, moment.unsure) == (HOUR_S, DAY_S, False)
    clock.advance(HOUR_S)
    clock.set_wall(clock.wall() + 400 * DAY_S)
    assert since(moment.advance(clock)) == 2 * HOUR_S


def test_time_powered_off_counts_even_if_the_clock_was_set_back(clock):
    moment = TrustedTime.from_wall_clock(clock)
    clock.set_wall(clock.wall() - DAY_S)
    moment = moment.advance(clock)
    clock.start(after_s=2 * DAY_S)
    moment = moment.advance(clock)
    assert (since(moment), moment.unsure) == (2 * DAY_S, False)


def test_clock_that_lost_its_time_is_reported(clock):
    moment = TrustedTime.from_wall_clock(clock)
    clock.start(after_s=DAY_S)
    clock.set_wall(0.0)
    after = moment.advance(clock)
    assert after.unsure
    assert since(after) == 30.0, "it runs for so long at least"
    clock.set_wall(WALL_S + DAY_S)
    assert not moment.advance(clock).unsure


def test_without_a_boot_id_the_later_time_applies(clock, monkeypatch):
    monkeypatch.setattr(trusted_time, "read_boot_id", lambda: "")
    moment = TrustedTime.from_wall_clock(clock)
    clock.advance(HOUR_S)
    clock.set_wall(clock.wall() - DAY_S)
    moment = moment.advance(clock)
    assert since(moment) == HOUR_S
    clock.start(after_s=DAY_S)
    assert since(moment.advance(clock)) == HOUR_S + DAY_S
