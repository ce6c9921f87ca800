"""An administrator distributes seats, retires seats, and limits borrowing."""

from datetime import timedelta

import pytest
from support.state.pools import ALPHA, BETA, CAD, CAM, GAMMA, TODAY, Pool, code, licensed, noon

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DONE, CommandEffect, CommandOutcome, DenialCode
from licraft.core.log.commands import (
    AddAllocations,
    AddServer,
    DropServer,
    HandOver,
    Member,
    PromoteServer,
    Release,
    RemoveServer,
    SetBorrowing,
    SetDistribution,
)
from licraft.core.log.events import AllocationsChanged, BorrowEnded
from licraft.core.seat_distribution import parse_distribution
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrow_types import BorrowingLimits, BorrowReason, LendLevel
from licraft.core.state_version import LATEST_STATE_VERSION

NOBODY = ClientIdentity("", "", "", 0, "")


def distribute(pool: Pool, text: str) -> CommandOutcome:
    target = parse_distribution(text) if text else ()
    (outcome,) = pool.now(SetDistribution(CAD, target)).outcomes
    return outcome


def add(pool: Pool, count: int, to: str = "") -> CommandOutcome:
    (outcome,) = pool.now(AddAllocations(CAD, count, to)).outcomes
    return outcome


def bound(
    pool: Pool,
    server: str = "",
    defaults: tuple[str, ...] = (),
    *,
    enabled: bool | None = None,
    threshold: float | None = None,
    floor: int | None = None,
    cap: int | None = None,
) -> CommandOutcome:
    limits = BorrowingLimits(enabled, threshold, floor, cap)
    (outcome,) = pool.now(SetBorrowing(CAD, server, limits, defaults)).outcomes
    return outcome


def refused(code: DenialCode, count: int = 0) -> CommandOutcome:
    return CommandOutcome(CommandEffect.REFUSED, count, code)


# Distribution


def test_free_seats_move_at_once_and_the_others_as_they_come_back():
    pool = licensed(30, "alpha:20^beta:5")
    applied = pool.now(SetDistribution(CAD, (("beta", 12), ("gamma", 15))))
    assert applied.outcomes == (DONE,)
    assert AllocationsChanged(CAD) in applied.events
    assert pool.seats() == {ALPHA: 20, BETA: 10}
    assert pool.feature().above_target == {ALPHA: 20}
    pool.give(ALPHA, 9, "")
    assert pool.seats() == {ALPHA: 11, BETA: 12, GAMMA: 7}
    assert pool.feature().above_target == {ALPHA: 11}
    pool.give(ALPHA, 11, "")
    assert pool.seats() == {"free": 3, BETA: 12, GAMMA: 15}
    assert pool.feature().above_target == {}
    assert not pool.feature().changing


def test_seats_of_servers_that_never_came_up_or_were_reclaimed_move_at_once():
    pool = licensed(30)
    pool.down(ALPHA)
    distribute(pool, "beta:15^gamma:15")
    assert pool.seats() == {ALPHA: 10, BETA: 10, GAMMA: 10}
    pool.reclaim(ALPHA)
    assert pool.seats() == {BETA: 15, GAMMA: 15}
    distribute(pool, "alpha:4^beta:13^gamma:13")
    pool.give(BETA, 2, "")
    assert pool.seats() == {ALPHA: 2, BETA: 13, GAMMA: 15}
    distribute(pool, "beta:15^gamma:15")
    assert pool.seats() == {BETA: 15, GAMMA: 15}


def test_seats_that_the_distribution_leaves_out_go_to_the_free_pool():
    pool = licensed(30)
    distribute(pool, "alpha:5^beta:5")
    for name in (ALPHA, BETA, GAMMA):
        pool.give(name, pool.feature().above_target[name], "")
    assert pool.seats() == {"free": 20, ALPHA: 5, BETA: 5}


def test_a_distribution_of_too_many_seats_is_refused_with_the_number():
    pool = licensed(30)
    assert distribute(pool, "alpha:31") == refused(DenialCode.EXCEEDS_ENTITLEMENT, 30)
    assert distribute(pool, "alpha:30") == DONE
    add(pool, -4)
    assert distribute(pool, "alpha:27") == refused(DenialCode.EXCEEDS_ENTITLEMENT, 26)
    assert pool.feature().target == {ALPHA: 30}


def test_unknown_names_repeated_names_and_negative_numbers_are_refused():
    pool = licensed(30)
    assert distribute(pool, "delta:3") == refused(DenialCode.NOT_FOUND)
    twice = SetDistribution(CAD, (("alpha", 1), ("alpha", 2)))
    assert pool.now(twice).outcomes == (refused(DenialCode.INVALID_REQUEST),)
    negative = SetDistribution(CAD, (("alpha", -1), ("beta", 2)))
    assert pool.now(negative).outcomes == (refused(DenialCode.INVALID_REQUEST),)
    for command in (
        SetDistribution("nope", ()),
        AddAllocations("nope", 1, ""),
        SetBorrowing("nope", "", BorrowingLimits()),
    ):
        assert pool.now(command).outcomes == (refused(DenialCode.UNKNOWN_FEATURE),)
    assert pool.feature().target is None


def test_seats_that_are_lent_count_as_given_up():
    pool = licensed(30)
    distribute(pool, "alpha:4^beta:13^gamma:13")
    pool.borrow(GAMMA, 5)
    pool.give(ALPHA, 5, GAMMA)
    assert pool.feature().above_target == {ALPHA: 1}
    pool.give(ALPHA, 1, "")
    # Beta is short of the seats that gamma borrowed, and nothing moves them back.
    assert pool.seats() == {ALPHA: 4, BETA: 11, GAMMA: 15}
    pool.give(GAMMA, 3, "")
    assert pool.seats() == {"free": 3, ALPHA: 4, BETA: 11, GAMMA: 12}


def test_seats_that_arrive_with_a_checkout_are_not_given_up():
    pool = licensed(30)
    distribute(pool, "alpha:4^beta:13^gamma:13")
    pool.ask(BETA, HandOver("id", CAD, 2, NOBODY, BETA, ALPHA, 1))
    assert pool.seats()[ALPHA] == 12
    pool.give(ALPHA, 6, "")
    assert pool.seats()[ALPHA] == 6
    assert pool.feature().above_target == {}


def test_without_a_distribution_seats_stay_where_they_are():
    pool = licensed(30)
    distribute(pool, "alpha:30")
    distribute(pool, "")
    assert (pool.feature().target, pool.feature().above_target) == (None, {})
    pool.give(BETA, 3, "")
    assert pool.seats() == {"free": 3, ALPHA: 10, BETA: 7, GAMMA: 10}


def test_a_distribution_holds_until_the_license_file_changes_its_own():
    pool = licensed(30, "alpha:10^beta:10^gamma:10")
    distribute(pool, "alpha:5^beta:5^gamma:20")
    pool.install(code(36, "alpha:10^beta:10^gamma:10"))
    assert pool.feature().target == {ALPHA: 5, BETA: 5, GAMMA: 20}
    assert pool.seats()[GAMMA] == 16
    pool.install(code(36, "alpha:12^beta:12^gamma:12"))
    assert pool.feature().target == {ALPHA: 12, BETA: 12, GAMMA: 12}
    assert pool.feature().above_target == {}


def test_a_distribution_holds_when_codes_without_one_are_split_over_other_servers():
    """Servers that join or leave do not count as a change of the license file's distribution."""
    codes = (code(9), code(4, "gamma:4", id="more"))
    pool = licensed(9)
    pool.install(*codes)
    assert pool.feature().target == {ALPHA: 3, BETA: 3, GAMMA: 7}
    distribute(pool, "alpha:13")
    pool.now(AddServer(Member("delta", "http://delta:7700", "delta:7800")))
    pool.now(PromoteServer("delta"))
    pool.install(*codes, code(2, feature=CAM))
    assert pool.feature().target == {ALPHA: 13}
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.now(DropServer(GAMMA))
    pool.install(*codes, code(3, feature=CAM))
    assert pool.feature().target == {ALPHA: 13}
    pool.install(*codes, code(3, "beta:3", id="another"))
    assert pool.feature().target == {ALPHA: 3, BETA: 6, "delta": 3, GAMMA: 4}


def test_servers_below_their_target_come_before_borrows():
    pool = licensed(30)
    pool.borrow(ALPHA, 3)
    distribute(pool, "alpha:5^beta:15^gamma:10")
    pool.give(ALPHA, 5, "")
    assert pool.seats() == {ALPHA: 5, BETA: 15, GAMMA: 10}
    assert pool.pending(ALPHA).wanted_seats == 3


# Seats in service


def test_a_negative_count_retires_unused_seats_at_once_and_the_rest_as_they_come_back():
    pool = licensed(30, "alpha:10^beta:10^gamma:5")
    assert add(pool, -8) == DONE
    assert pool.seats() == {ALPHA: 10, BETA: 10, GAMMA: 5}
    assert (pool.feature().deployed, pool.feature().excess_seats) == (25, 3)
    pool.give(GAMMA, 2, "")
    assert (pool.feature().deployed, pool.feature().excess_seats) == (23, 1)
    pool.give(BETA, 4, "")
    assert pool.seats() == {"free": 3, ALPHA: 10, BETA: 6, GAMMA: 3}
    assert pool.feature().excess_seats == 0


def test_what_was_retired_can_be_added_again_and_no_more():
    pool = licensed(30)
    assert add(pool, 1) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 0)
    add(pool, -6)
    for name in (ALPHA, BETA):
        pool.give(name, 3, "")
    assert add(pool, 7) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 6)
    assert add(pool, 2) == DONE
    assert add(pool, 3, GAMMA) == DONE
    assert pool.seats() == {"free": 2, ALPHA: 7, BETA: 7, GAMMA: 13}
    assert add(pool, -29) == DONE
    assert add(pool, -1) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 0)


def test_seats_are_added_only_to_servers_that_stay():
    pool = licensed(30)
    add(pool, -6)
    assert add(pool, 1, "delta") == refused(DenialCode.NOT_FOUND)
    pool.now(RemoveServer(GAMMA))
    assert add(pool, 1, GAMMA) == refused(DenialCode.DRAINING)
    assert add(pool, 0) == refused(DenialCode.INVALID_REQUEST)


def test_seats_that_have_not_retired_yet_can_be_restored():
    pool = licensed(30)
    add(pool, -6)
    assert pool.feature().excess_seats == 6
    add(pool, 4)
    assert (pool.feature().excess_seats, pool.feature().deployed) == (2, 30)


def test_seats_that_retire_at_one_server_leave_the_others_alone():
    pool = licensed(30)
    assert add(pool, -11, BETA) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 10)
    assert add(pool, -4, BETA) == DONE
    assert add(pool, -7, BETA) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 6)
    assert pool.feature().excess_seats == 0  # The others go on granting.
    pool.give(ALPHA, 2, "")
    pool.give(BETA, 3, "")
    assert pool.seats() == {"free": 2, ALPHA: 8, BETA: 7, GAMMA: 10}
    assert pool.feature().retiring == {BETA: 1}
    pool.give(BETA, 2, "")
    assert pool.seats() == {"free": 3, ALPHA: 8, BETA: 5, GAMMA: 10}
    assert (pool.feature().retiring, pool.feature().desired_seats_in_service) == ({}, 26)


def test_seats_that_retire_do_not_count_for_a_target():
    pool = licensed(20, "alpha:8^beta:6^gamma:6")
    add(pool, -1, GAMMA)
    distribute(pool, "alpha:8^gamma:6")
    pool.give(BETA, 6, "")
    assert pool.seats() == {"free": 5, ALPHA: 8, GAMMA: 7}
    pool.give(GAMMA, 1, "")
    assert pool.seats() == {"free": 5, ALPHA: 8, GAMMA: 6}


def test_a_seat_retires_once():
    pool = licensed(30)
    add(pool, -4, BETA)
    assert add(pool, -27) == refused(DenialCode.EXCEEDS_ENTITLEMENT, 26)
    assert add(pool, -26) == DONE


def test_seats_that_retire_at_a_server_that_is_down_go_when_it_is_reclaimed():
    pool = licensed(30)
    pool.down(BETA)
    add(pool, -4, BETA)
    assert pool.feature().deployed == 30
    pool.reclaim(BETA)
    assert pool.seats() == {ALPHA: 10, BETA: 6, GAMMA: 10}


def test_a_retiring_seat_that_moves_with_its_checkout_retires_where_it_comes_back():
    pool = licensed(3, "alpha:3")
    add(pool, -3, ALPHA)
    pool.ask(ALPHA, HandOver("id", CAD, 2, NOBODY, ALPHA, BETA, 1))
    assert pool.feature().retiring == {ALPHA: 1, BETA: 2}
    pool.give(BETA, 2, "")
    pool.give(ALPHA, 1, "")
    assert pool.seats() == {}


def test_retired_seats_stay_retired_under_a_new_license():
    pool = licensed(30)
    add(pool, -6)
    pool.install(code(40))
    assert (pool.feature().desired_seats_in_service, pool.feature().entitled) == (34, 40)


# Limits of borrowing


def test_seats_stay_retired_even_if_an_intermediate_license_omits_the_feature():
    pool = Pool(knows=LATEST_STATE_VERSION)
    pool.renew(ALPHA)
    pool.install(code(30))
    add(pool, -12)
    for server in (ALPHA, BETA, GAMMA):
        pool.ask(server, Release(CAD, server, 10, "", "", LendLevel.OFFERED, False, due=True))
    assert pool.feature().deployed == 18
    pool.install(code(5, feature=CAM))
    for server in (ALPHA, BETA, GAMMA):
        pool.ask(server, Release(CAD, server, 10, "", "", LendLevel.OFFERED, False, due=True))
    assert pool.feature().is_removed
    pool.install(code(30))
    assert (pool.feature().deployed, pool.feature().retired) == (18, 12)


def test_a_code_that_starts_or_ends_leaves_the_distribution_of_an_administrator_alone():
    pool = Pool(knows=LATEST_STATE_VERSION)
    for server in (ALPHA, BETA, GAMMA):
        pool.renew(server)
    always = code(10, distribution="alpha:10")
    pool.install(always, code(5, id="a day", expires=TODAY, distribution="beta:5"))
    assert distribute(pool, "gamma:9") == DONE
    for server in (ALPHA, BETA, GAMMA):
        pool.renew(server, noon(TODAY + timedelta(days=1)))
    assert (pool.feature().entitled, pool.feature().target) == (10, {GAMMA: 9})
    pool.install(always, code(4, id="more", distribution="beta:4"))
    assert pool.feature().target == {ALPHA: 10, BETA: 4}


def test_borrowing_takes_no_server_below_its_floor():
    pool = licensed(30)
    bound(pool, floor=8)
    bound(pool, GAMMA, floor=2)
    pool.borrow(ALPHA, 20)
    assert pool.give(BETA, 5, ALPHA).count == 2
    assert pool.give(GAMMA, 9, ALPHA).count == 8
    assert pool.seats() == {ALPHA: 20, BETA: 8, GAMMA: 2}


def test_a_floor_holds_for_a_server_that_is_down_too():
    pool = licensed(30)
    bound(pool, GAMMA, floor=4)
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    assert pool.borrow(ALPHA, 9).count == 6
    assert pool.seats() == {ALPHA: 16, BETA: 10, GAMMA: 4}


@pytest.mark.parametrize("reason", [BorrowReason.REQUEST, BorrowReason.FAILOVER])
def test_borrowing_raises_no_server_above_its_cap(reason):
    pool = licensed(36, "alpha:10^beta:10^gamma:10")
    bound(pool, BETA, cap=13)
    pool.borrow(BETA, 9, reason=reason)
    pool.give(ALPHA, 9, BETA, leader=True)
    assert pool.seats()[BETA] == 13
    assert pool.feature().pending == {}
    assert pool.borrow(BETA, 1).effect is not CommandEffect.DONE


def test_without_borrowing_seats_stay_where_they_are():
    pool = licensed(36, "alpha:10^beta:10^gamma:10")
    bound(pool, BETA, enabled=False)
    assert pool.borrow(BETA, 1) == refused(DenialCode.NOT_LICENSED)
    pool.borrow(ALPHA, 9)
    assert pool.give(BETA, 3, ALPHA).count == 0
    assert pool.give(GAMMA, 3, ALPHA).count == 3
    bound(pool, enabled=False)
    bound(pool, BETA, enabled=True)
    assert pool.borrow(ALPHA, 1) == refused(DenialCode.NOT_LICENSED)
    assert pool.give(BETA, 3, "").count == 3
    assert pool.borrow(BETA, 3) == CommandOutcome(CommandEffect.DONE, 3)


def test_a_borrow_that_the_limits_leave_no_seat_ends():
    pool = licensed(30)
    pool.borrow(BETA, 5)
    pool.borrow(ALPHA, 5)
    applied = pool.now(SetBorrowing(CAD, BETA, BorrowingLimits(cap=10)))
    assert applied.events == (AllocationsChanged(CAD), BorrowEnded(CAD, BETA, "beta-1", False))
    assert list(pool.feature().pending) == [ALPHA]


def test_a_threshold_of_the_administrator_beats_the_licenses_and_the_servers_own():
    pool = licensed(30)
    feature = pool.feature()
    assert feature.borrowing_threshold_at(BETA, 0.8) == 0.8
    pool.install(code(30, threshold=0.7))
    assert feature.borrowing_threshold_at(BETA, 0.8) == 0.7
    bound(pool, threshold=0.6)
    bound(pool, BETA, threshold=0.5)
    assert [feature.borrowing_threshold_at(name, 0.8) for name in (ALPHA, BETA)] == [0.6, 0.5]
    bound(pool, BETA, ("threshold",), cap=11)
    assert feature.limits == {"": BorrowingLimits(threshold=0.6), BETA: BorrowingLimits(cap=11)}
    bound(pool, BETA, ("cap",))
    bound(pool, "", ("threshold", "enabled"))
    assert feature.limits == {}
    assert feature.borrowing_threshold_at(BETA, 0.8) == 0.7


@pytest.mark.parametrize(
    "limits",
    [
        BorrowingLimits(threshold=0.0),
        BorrowingLimits(threshold=1.5),
        BorrowingLimits(floor=-1),
        BorrowingLimits(cap=-1),
        BorrowingLimits(cap=10**7),
        BorrowingLimits(floor=5, cap=4),
        BorrowingLimits(cap=2),
    ],
)
def test_a_floor_above_the_cap_is_refused(limits):
    pool = licensed(30)
    bound(pool, floor=3)
    command = SetBorrowing(CAD, BETA, limits)
    assert pool.now(command).outcomes == (refused(DenialCode.INVALID_REQUEST),)
    assert pool.feature().limits == {"": BorrowingLimits(floor=3)}
    assert bound(pool, "delta", cap=3) == refused(DenialCode.NOT_FOUND)
    assert bound(pool, "", ("colour",)) == refused(DenialCode.INVALID_REQUEST)


def test_limits_and_targets_of_a_server_are_removed_with_it():
    pool = licensed(30)
    bound(pool, GAMMA, floor=3)
    distribute(pool, "beta:10^gamma:15")
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.now(DropServer(GAMMA))
    pool.now(PromoteServer(GAMMA))
    assert pool.feature().limits == {}
    assert pool.feature().target == {BETA: 10}


def test_free_seats_make_room_for_those_that_are_withheld_after_a_restore():
    seats = FeatureSeats(CAD, entitled=10, deployed=10, free=4, allocations={ALPHA: 6}, withheld=3)
    assert seats.retire_excess_seats([]) == 3
    assert (seats.deployed, seats.free, seats.allocations) == (7, 1, {ALPHA: 6})


def test_only_the_targets_and_limits_of_the_given_servers_are_kept():
    limits = dict.fromkeys(("", ALPHA, BETA), BorrowingLimits())
    seats = FeatureSeats(CAD, target={ALPHA: 1, BETA: 2}, limits=limits)
    seats.keep_settings_of([ALPHA])
    assert (seats.target, list(seats.limits)) == ({ALPHA: 1}, ["", ALPHA])
