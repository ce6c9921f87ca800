"""An offline seat expires on its machine before the pool reclaims it, whatever the clocks show.

The machine's clock is as slow as the allowed drift permits. Its wall clock is set to arbitrary
times, and it is rebooted. The seat can last longer only if the wall clock is changed between the
last check of the seat and a restart; `docs/start/limits.rst` documents that.
"""

import pytest
from hypothesis import given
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

times = st.floats(0, 3 * DAY_S)
steps = st.lists(
    st.one_of(
        st.tuples(st.just("runs"), times),
        st.tuples(st.just("is off"), times),
        st.tuples(st.just("is set by"), st.floats(-400 * DAY_S, 400 * DAY_S)),
    ),
    max_size=12,
)


class Machine(ManualClock):
    """A machine whose clocks are slow."""

    def __init__(self, *, names_starts):
        super().__init__(rate=1 / (1 + DRIFT))
        self.names_starts = names_starts
        self.boots = 1

    def boot(self):
        return str(self.boots) if self.names_starts else ""

    def live(self, what, value):
        if what == "is set by":
            self.set_wall(max(0.0, self.wall() + value))
            return
        self.advance(value)
        if what == "is off":
            self._now_s -= self.now() - 30.0
            self.boots += 1


@pytest.mark.parametrize("names_starts", [True, False], ids=["Linux", "others"])
@given(lasts_s=st.integers(60, 14 * DAY_S), steps=steps)
def test_no_seat_is_used_when_the_pool_has_it_back(names_starts, lasts_s, steps):
    machine = Machine(names_starts=names_starts)
    pool = PoolState(drift=DRIFT, lease_s=3.0, clock_s=int(WALL_S))
    free_s = _earliest_safe_release_time_s(pool, int(WALL_S) + lasts_s)
    passed_s = 0.0
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trusted_time, "read_boot_id", machine.boot)
        moment = TrustedTime.from_wall_clock(machine)
        ticket = Ticket("id", "cad", 1, "", "", "", [], int(WALL_S), int(WALL_S) + lasts_s)
        seat = SavedSeat(ticket, moment.seen_s, moment)
        for what, value in steps:
            machine.live(what, value)
            passed_s += 0.0 if what == "is set by" else value
            looked = seat.moment.advance(machine)
            assert looked.seen_s >= seat.moment.seen_s
            if looked.unsure:
                continue  # The seat may not be used, and nothing is saved.
            seat.moment = looked
            assert seat.left_s <= 0 or WALL_S + passed_s < free_s
