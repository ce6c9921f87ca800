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
    monkeypatch.setattr(trusted_time, "read_boot_session", lambda: "")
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


def test_a_date_that_was_ahead_and_is_corrected_before_a_reboot_blocks_nothing(clock):
    moment = TrustedTime.from_wall_clock(clock)
    clock.set_wall(WALL_S + 365 * DAY_S)
    moment = moment.advance(clock)
    clock.set_wall(WALL_S)
    clock.start(after_s=DAY_S)
    moment = moment.advance(clock)
    assert (since(moment), moment.unsure) == (DAY_S, False)


@pytest.mark.parametrize(
    ("boot", "counter_ahead_s"), [("", 30), ("1", 0)], ids=["other counter", "hidden /proc"]
)
def test_another_view_of_the_same_boot_does_not_cost_the_uptime(
    clock, monkeypatch, boot, counter_ahead_s
):
    clock.advance(20 * DAY_S)
    saved = TrustedTime(clock.wall(), clock.now() + counter_ahead_s, boot)
    monkeypatch.setattr(trusted_time, "read_boot_id", lambda: "")
    assert saved.advance(clock).seen_s == saved.seen_s


def test_a_session_is_not_saved_where_earlier_releases_would_see_a_reboot(clock, monkeypatch):
    monkeypatch.setattr(trusted_time, "read_boot_id", lambda: "")
    monkeypatch.setattr(trusted_time, "read_boot_session", lambda: "mac")
    moment = TrustedTime.from_wall_clock(clock).advance(clock)
    assert (moment.boot, moment.session) == ("", "mac")
