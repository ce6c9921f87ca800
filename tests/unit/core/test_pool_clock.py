"""The pool clock advances with the median of the server clocks, and can be set back only as far as
it has jumped.
"""

from datetime import timedelta

import pytest
from support.state.pools import ALPHA, BETA, CAD, GAMMA, TODAY, Pool, code, licensed, noon

from licraft.core.codec import decode_state, encode_state, state_digest
from licraft.core.command_outcomes import DONE, NO_EFFECT, CommandEffect, CommandOutcome
from licraft.core.log.commands import Audited, RenewLease, SetClock
from licraft.core.log.events import LicenseChanged
from licraft.core.rules.pool_clock import JUMP_UNDO_WINDOW_S
from licraft.core.state_version import LATEST_STATE_VERSION

DAY = timedelta(days=1)
NOON_S = noon(TODAY)
DAY_S = 86_400
YEAR_S = 365 * DAY_S


def test_the_pool_clock_is_the_median_and_never_goes_back():
    pool = Pool()
    for server, wall_s, clock_s in [
        (ALPHA, 1000, 1000),
        (BETA, 5000, 1000),  # the lower of two clocks
        (GAMMA, 2000, 2000),
        (BETA, 9000, 2000),
        (ALPHA, 3000, 3000),
        (ALPHA, 10, 3000),
        (GAMMA, 20, 3000),
        (BETA, 4000, 3000),
        (GAMMA, 4000, 4000),
    ]:
        pool.renew(server, wall_s)
        assert pool.state.clock_s == clock_s


def test_the_clock_of_a_server_that_is_down_does_not_count():
    pool = Pool()
    pool.renew(ALPHA, 1000)
    pool.renew(BETA, 5000)
    pool.down(ALPHA)
    assert pool.state.clock_s == 1000
    pool.renew(BETA, 5000)
    assert pool.state.clock_s == 5000


@pytest.mark.parametrize("wall_s", [0, -1, 10**18, -(10**18)])
def test_a_lease_is_renewed_with_an_absurd_clock_too(wall_s):
    pool = Pool(("solo",))
    assert pool.now(RenewLease("solo", 1, 1, {}, wall_s)).outcomes == (DONE,)
    assert pool.state.pool_day.year >= 1970
    state_digest(pool.state)


def test_a_code_starts_and_expires_by_the_pool_clock():
    pool = Pool()
    for server in pool.state.servers:
        pool.renew(server)
    pool.install(code(9, starts=TODAY + DAY, expires=TODAY + 2 * DAY))
    assert pool.feature().desired_seats_in_service == 0
    for days, goal in [(1, 9), (2, 9), (3, 0), (1, 0)]:
        changed = []
        for server in pool.state.servers:
            applied = pool.renew(server, noon(TODAY + days * DAY))
            changed.append(LicenseChanged(1) in applied.events)
        assert any(changed) is ((days, goal) != (1, 0))  # The clock does not go back to day 1.
        assert pool.feature().desired_seats_in_service == goal


def test_one_wrong_clock_neither_ends_nor_extends_a_license():
    pool = licensed(30)
    pool.install(code(30, expires=TODAY))
    pool.renew(ALPHA, noon(TODAY + 400 * DAY))
    assert pool.feature().desired_seats_in_service == 30
    for server in (BETA, GAMMA):
        pool.renew(server, noon(TODAY + DAY))
    assert pool.feature().desired_seats_in_service == 0
    pool.renew(ALPHA, noon(TODAY - 400 * DAY))
    assert pool.feature().desired_seats_in_service == 0


def test_a_newer_version_takes_over_the_seats_of_the_older_one():
    pool = licensed(30)
    pool.install(code(30, version="1"), code(36, version="2", starts=TODAY + DAY))
    assert (pool.feature().version, pool.feature().deployed) == ("1", 30)
    for server in (ALPHA, BETA, GAMMA):
        pool.renew(server, noon(TODAY + DAY))
    assert (pool.feature().version, pool.feature().deployed) == ("2", 36)
    assert pool.seats() == {ALPHA: 12, BETA: 12, GAMMA: 12}


# An administrator sets it back


@pytest.fixture
def solo():
    """Return a pool of one server whose license expires in a month."""
    pool = Pool(("solo",), knows=LATEST_STATE_VERSION)
    pool.renew("solo")
    pool.install(code(30, expires=TODAY + 30 * DAY))
    return pool


def works(pool: Pool, days: float):
    """Run the pool for this long: leases are renewed and the clock advances."""
    begin_s = pool.state.clock_s
    for passed_s in range(0, int(days * DAY_S), 60):
        pool.renew("solo", begin_s + passed_s)


def test_undoing_a_clock_jump_makes_the_license_valid_again(solo):
    solo.renew("solo", NOON_S + YEAR_S)
    assert solo.feature(CAD).entitled == 0
    (outcome,) = solo.now(Audited("admin", "::1", SetClock(NOON_S + 100))).outcomes
    assert outcome == CommandOutcome(CommandEffect.DONE, YEAR_S - 100)
    assert (solo.state.time_s, solo.state.pool_day) == (NOON_S + 100, TODAY)
    assert solo.feature(CAD).entitled == 30
    record = solo.state.audit.recent[-1]
    assert (record.before, record.after) == (
        "clock 2027-11-21T12:00:00Z",
        "clock 2026-11-21T12:01:40Z",
    )
    # What a server reported before it knew does not bring the year back.
    solo.renew("solo", NOON_S + YEAR_S + 1)
    assert solo.state.time_s == NOON_S + 101
    assert decode_state(encode_state(solo.state)) == solo.state


@pytest.mark.gate
def test_time_during_which_the_pool_ran_cannot_be_undone(solo):
    works(solo, 1.0)
    worked_s = solo.state.time_s
    assert solo.now(SetClock(NOON_S)).outcomes == (NO_EFFECT,)
    solo.renew("solo", solo.state.clock_s + YEAR_S)
    works(solo, 0.5)
    solo.now(SetClock(NOON_S - YEAR_S))
    assert worked_s + DAY_S // 2 - 120 <= solo.state.time_s <= worked_s + DAY_S // 2 + 120
    assert solo.now(SetClock(NOON_S)).outcomes == (NO_EFFECT,)


@pytest.mark.gate
def test_a_clock_jump_can_be_undone_in_parts_and_for_some_days(solo):
    solo.renew("solo", NOON_S + 10 * DAY_S)
    solo.renew("solo", NOON_S + 30 * DAY_S)
    for day in (25, 5):
        solo.now(SetClock(NOON_S + day * DAY_S))
        assert solo.state.time_s == NOON_S + day * DAY_S
    works(solo, JUMP_UNDO_WINDOW_S / DAY_S + 0.1)
    assert solo.now(SetClock(NOON_S)).outcomes == (NO_EFFECT,)


def test_the_first_clock_reading_of_a_pool_is_not_a_jump(solo):
    assert solo.now(SetClock(1)).outcomes == (NO_EFFECT,)


def test_no_jump_is_recorded_while_the_pool_has_a_server_of_the_last_release(solo):
    solo.state.version = 1
    solo.renew("solo", NOON_S + YEAR_S)
    assert solo.state.jumps == ()
