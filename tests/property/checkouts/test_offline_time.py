"""An offline seat expires on its machine before the pool reclaims it, whatever the clocks show.

The machine's clock is as slow as the allowed drift permits. Its wall clock is set to arbitrary
times, and it is rebooted. The seat can last longer only if the wall clock is changed between the
last check of the seat and a restart; `docs/start/limits.rst` documents that.
"""

from contextlib import contextmanager

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from licraft.core.pool.state import PoolState
from licraft.core.rules.pool_held_seats import _earliest_safe_release_time_s
from licraft.offline import trusted_time
from licraft.offline.saved_seats import SavedSeat
from licraft.offline.ticket import Ticket
from licraft.offline.trusted_time import TrustedTime
from licraft.testing.clock import WALL_S, ManualClock

DAY_S = 86_400
DRIFT = 0.01
SYSTEMS = ["Linux", "macOS", "Windows", "no boot ID"]

times = st.floats(0, 3 * DAY_S)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("runs"), times),
        st.tuples(st.just("is off"), times),
        st.tuples(st.just("hibernates"), times),
        st.tuples(st.just("runs an earlier release"), times),
        st.tuples(st.just("is set by"), st.floats(-400 * DAY_S, 400 * DAY_S)),
    ),
    max_size=12,
)


class Machine(ManualClock):
    """A machine whose clocks are slow."""

    def __init__(self, system):
        super().__init__(rate=1 / (1 + DRIFT))
        self.system = system
        self.boots = 1
        self.passed_s = 0.0

    def boot(self):
        return str(self.boots) if self.system == "Linux" else ""

    def session(self):
        return str(self.boots) if self.system in ("macOS", "Windows") else ""

    def live(self, what, value):
        if what == "is set by":
            self.set_wall(max(0.0, self.wall() + value))
            return
        self.advance(value)
        self.passed_s += value
        if what == "is off":
            self._now_s -= self.now() - 30.0
        if what == "is off" or (what, self.system) == ("hibernates", "Windows"):
            self.boots += 1

    def check_with_wrong_date(self, seat, error_s):
        wall_s = self.wall()
        self.set_wall(wall_s + error_s)
        seat.moment = seat.moment.advance(self)
        self.set_wall(wall_s)


@contextmanager
def take_seat(machine, lasts_s):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trusted_time, "read_boot_id", machine.boot)
        patch.setattr(trusted_time, "read_boot_session", machine.session)
        moment = TrustedTime.from_wall_clock(machine)
        ticket = Ticket("id", "cad", 1, "", "", "", [], int(WALL_S), int(WALL_S) + lasts_s)
        yield SavedSeat(ticket, moment.seen_s, moment)


def is_freed(machine, lasts_s):
    pool = PoolState(drift=DRIFT, lease_s=3.0, clock_s=int(WALL_S))
    return WALL_S + machine.passed_s >= _earliest_safe_release_time_s(pool, int(WALL_S) + lasts_s)


@pytest.mark.parametrize("system", SYSTEMS)
@given(lasts_s=st.integers(60, 14 * DAY_S), steps=steps)
@example(lasts_s=DAY_S, steps=[("is off", 0), ("is set by", -9 * DAY_S), ("is off", 2 * DAY_S)])
def test_no_seat_is_used_when_the_pool_has_it_back(system, lasts_s, steps):
    machine = Machine(system)
    with take_seat(machine, lasts_s) as seat:
        for what, value in steps:
            machine.live(what, value)
            if what == "runs an earlier release":  # It drops the fields that it does not know.
                seat.moment = msgspec.structs.replace(seat.moment, session="")
            looked = seat.moment.advance(machine)
            assert looked.seen_s >= seat.moment.seen_s
            if looked.unsure:
                continue  # The seat may not be used, and nothing is saved.
            seat.moment = looked
            assert seat.left_s <= 0 or not is_freed(machine, lasts_s)


@pytest.mark.parametrize("system", SYSTEMS[1:])
@given(lasts_s=st.integers(60, 14 * DAY_S), ahead_s=times, off_s=times)
@example(lasts_s=DAY_S, ahead_s=2 * DAY_S, off_s=2.5 * DAY_S)
def test_a_date_corrected_just_before_a_reboot_extends_no_seat(system, lasts_s, ahead_s, off_s):
    machine = Machine(system)
    with take_seat(machine, lasts_s) as seat:
        machine.check_with_wrong_date(seat, ahead_s)
        machine.live("is off", off_s)
        seat.moment = seat.moment.advance(machine)
        assert seat.left_s <= 0 or not is_freed(machine, lasts_s)


@pytest.mark.parametrize("system", SYSTEMS[:3])
@given(
    rounds=st.lists(
        st.tuples(
            st.floats(-400 * DAY_S, 400 * DAY_S),
            st.sampled_from(["runs", "hibernates", "is off"]),
            times,
        ),
        max_size=4,
    )
)
def test_a_briefly_wrong_date_costs_no_time(system, rounds):
    machine = Machine(system)
    with take_seat(machine, 14 * DAY_S) as seat:
        for error_s, what, value in rounds:
            machine.check_with_wrong_date(seat, error_s)
            seat.moment = seat.moment.advance(machine)
            machine.live(what, 60 + value)
            seat.moment = seat.moment.advance(machine)
            assert not seat.moment.unsure
            assert seat.left_s >= 14 * DAY_S - machine.passed_s - 1
