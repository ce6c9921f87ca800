"""The order in which servers lend seats to a borrower: example traces, and a reference
implementation.
"""

from hypothesis import given
from hypothesis import strategies as st
from support.state.pools import CAD, Pool, licensed

from licraft.core.seats.allocation_table import FeatureSeats, PendingBorrow
from licraft.core.seats.borrow_types import BorrowReason, LendLevel
from licraft.core.seats.borrowing import next_lender

FOUR = ("alpha", "beta", "gamma", "delta")
SPARE, UNUSED = LendLevel.SPARE, LendLevel.UNUSED


def hunt(
    pool: Pool, borrower: str, leader: str, gives: dict[tuple[str, LendLevel], int | None]
) -> list[str]:
    """Run a borrow to completion. `gives` has each server's response, or None if it does not
    respond.
    """
    spare = {name: gives.get((name, SPARE)) or 0 for name in FOUR}
    passed = set()
    trace = []
    while (borrow := pool.feature().pending.get(borrower)) is not None:
        found = next_lender(pool.feature(), borrow, leader, spare, passed)
        if found is None:
            pool.end(borrower, exhausted=True)
            return [*trace, f"exhausted, lacks {borrow.wanted_seats}"]
        giver, level = found
        count = gives.get(found, 0)
        if giver != leader:
            pool.solicit(giver, borrower, level)
        if count is None:
            trace.append(f"{giver} is silent")
            passed.add(found)
        else:
            trace.append(f"{giver} gives {count} {level}")
            pool.give(giver, count, borrower, level=level, leader=giver == leader)
    return [*trace, "served"]


def test_servers_give_spare_seats_first_and_then_all_that_are_unused():
    pool = licensed(40, "alpha:10^beta:10^gamma:10^delta:10", FOUR)
    pool.borrow("delta", want=12)
    gives = {
        ("alpha", SPARE): 1,
        ("beta", SPARE): 2,
        ("gamma", SPARE): 4,
        ("alpha", UNUSED): 1,
        ("beta", UNUSED): 1,
        ("gamma", UNUSED): 1,
    }
    assert hunt(pool, "delta", "alpha", gives) == [
        "alpha gives 1 spare",
        "gamma gives 4 spare",
        "beta gives 2 spare",
        "alpha gives 1 unused",
        "gamma gives 1 unused",
        "beta gives 1 unused",
        "exhausted, lacks 2",
    ]
    assert pool.seats() == {"alpha": 8, "beta": 7, "gamma": 5, "delta": 20}


def test_the_leader_stops_when_the_borrow_has_all_it_wants():
    pool = licensed(40, "alpha:10^beta:10^gamma:10^delta:10", FOUR)
    pool.borrow("delta", want=3)
    gives = {("alpha", SPARE): 0, ("beta", SPARE): 5}
    assert hunt(pool, "delta", "alpha", gives) == [
        "alpha gives 0 spare",
        "beta gives 5 spare",
        "served",
    ]
    assert pool.seats() == {"alpha": 10, "beta": 7, "gamma": 10, "delta": 13}


def test_without_waiting_requests_servers_give_only_spare_seats():
    pool = licensed(40, "alpha:10^beta:10^gamma:10^delta:10", FOUR)
    pool.borrow("delta", want=3, need=0)
    assert hunt(pool, "delta", "alpha", {}) == [
        "alpha gives 0 spare",
        "beta gives 0 spare",
        "gamma gives 0 spare",
        "exhausted, lacks 3",
    ]


def test_unresponsive_servers_are_skipped_and_servers_without_seats_are_not_solicited():
    pool = licensed(30, "alpha:10^gamma:10^delta:10", FOUR)
    pool.borrow("delta", want=2)
    gives = {
        ("gamma", SPARE): None,
        ("gamma", UNUSED): None,
    }
    assert hunt(pool, "delta", "alpha", gives) == [
        "alpha gives 0 spare",
        "gamma is silent",
        "alpha gives 0 unused",
        "gamma is silent",
        "exhausted, lacks 2",
    ]


def test_a_leader_that_borrows_asks_the_others():
    pool = licensed(30, "beta:10^gamma:10^delta:10", FOUR)
    pool.borrow("alpha", want=2)
    gives = {("delta", SPARE): 1, ("beta", UNUSED): 9}
    assert hunt(pool, "alpha", "alpha", gives) == [
        "delta gives 1 spare",
        "beta gives 0 spare",
        "gamma gives 0 spare",
        "delta gives 0 unused",
        "beta gives 9 unused",
        "served",
    ]


def test_a_leader_without_seats_answers_once_so_that_free_seats_follow():
    pool = licensed(20, "beta:10", FOUR)
    pool.borrow("delta", want=15, reason=BorrowReason.FAILOVER)
    assert hunt(pool, "delta", "alpha", {("beta", SPARE): 5}) == [
        "alpha gives 0 spare",
        "beta gives 5 spare",
        "served",
    ]
    assert pool.seats() == {"beta": 5, "delta": 15}


def test_a_leader_that_borrows_for_a_fail_over_gets_free_seats_too():
    pool = licensed(20, "beta:10", FOUR)
    pool.borrow("alpha", want=3, reason=BorrowReason.FAILOVER)
    assert hunt(pool, "alpha", "alpha", {}) == ["alpha gives 0 spare", "served"]
    assert pool.seats() == {"free": 7, "alpha": 3, "beta": 10}


def test_a_new_leader_continues_where_the_old_one_stopped():
    pool = licensed(40, "alpha:10^beta:10^gamma:10^delta:10", FOUR)
    pool.borrow("delta", want=20)
    assert pool.give("alpha", 1, "delta", leader=True).count == 1
    pool.solicit("gamma", "delta")
    assert pool.give("gamma", 2, "delta").count == 2
    pool.solicit("beta", "delta")
    spare = {"beta": 3, "gamma": 9}  # alpha, the old leader, is not functioning now
    assert next_lender(pool.feature(), pool.pending("delta"), "beta", spare) == ("beta", SPARE)
    assert pool.give("beta", 3, "delta", leader=True).count == 3
    assert next_lender(pool.feature(), pool.pending("delta"), "beta", spare) == ("beta", UNUSED)


def plan(
    pool: FeatureSeats, borrow: PendingBorrow, leader: str, spare: dict[str, int]
) -> list[tuple[str, LendLevel]]:
    """Return all possible solicitations in order, regardless of earlier requests and responses."""
    others = [s for s in spare if s not in (leader, borrow.server) and pool.allocations.get(s, 0)]
    others = sorted(others, key=lambda s: -spare[s])
    first = [leader] if borrow.server != leader else []
    levels = [SPARE, UNUSED] if borrow.need else [SPARE]
    return [
        (server, level)
        for level in levels
        for server in first + others
        if server != leader or pool.allocations.get(leader, 0) or not borrow.leader_gave
    ]


def oracle(
    pool: FeatureSeats,
    borrow: PendingBorrow,
    leader: str,
    spare: dict[str, int],
    passed: set[tuple[str, LendLevel]],
) -> tuple[str, LendLevel] | None:
    """Return the first step of the plan that has been neither answered nor skipped."""
    if (
        borrow.reason is BorrowReason.FAILOVER
        and borrow.server == leader
        and not borrow.leader_gave
    ):
        return leader, SPARE  # The leader comes first, even if it is the one that borrows.
    answers = {s: [lv] if lv is SPARE else [SPARE, UNUSED] for s, lv in borrow.answered.items()}
    left = (
        (server, level)
        for server, level in plan(pool, borrow, leader, spare)
        if level not in answers.get(server, []) and (server, level) not in passed
    )
    return next(left, None)


levels = st.dictionaries(st.sampled_from(FOUR), st.sampled_from([SPARE, UNUSED]))


@given(
    allocations=st.dictionaries(st.sampled_from(FOUR), st.integers(0, 5)),
    spare=st.dictionaries(st.sampled_from(FOUR), st.integers(0, 5)),
    leader=st.sampled_from(FOUR),
    need=st.integers(0, 2),
    reason=st.sampled_from(BorrowReason),
    gave=st.booleans(),
    asked=levels,
    answered=levels,
    passed=st.sets(st.tuples(st.sampled_from(FOUR), st.sampled_from([SPARE, UNUSED]))),
)
def test_against_the_oracle(
    allocations, spare, leader, need, reason, gave, asked, answered, passed
):
    borrow = PendingBorrow(
        "delta-1", "delta", 2, need, reason, 1, False, gave, False, asked, answered
    )
    pool = FeatureSeats(CAD, allocations=allocations)
    found = next_lender(pool, borrow, leader, spare, passed)
    assert found == oracle(pool, borrow, leader, spare, passed)
