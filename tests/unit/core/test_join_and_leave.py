"""Servers join and leave the pool, and their seats are reallocated."""

from dataclasses import replace

import pytest
from support.state.pools import ALPHA, BETA, CAD, GAMMA, Pool, code, licensed

from licraft.core.apply import voters_after
from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    STALE,
    CommandEffect,
    CommandOutcome,
    DenialCode,
)
from licraft.core.log.commands import (
    AddServer,
    BindServer,
    Borrow,
    DropServer,
    Member,
    MoveServer,
    PreferLeader,
    PromoteServer,
    Release,
    RemoveServer,
    RenewLease,
    ServerUp,
    SetLeaderPriority,
)
from licraft.core.log.events import AllocationsChanged, MembersChanged
from licraft.core.pool.server_priority_list import priority_list
from licraft.core.pool.state import ServerStatus
from licraft.core.rules.membership import MAX_PAST_NAMES, MAX_SERVERS
from licraft.core.seats.borrow_types import BorrowReason, LendLevel

DELTA = "delta"


def member(name: str) -> Member:
    return Member(name, f"http://{name}:7700", f"{name}:7800")


def refused(code: DenialCode) -> tuple[CommandOutcome, ...]:
    return (CommandOutcome(CommandEffect.REFUSED, code=code),)


def with_delta(*, counts: bool = True) -> Pool:
    pool = licensed(30)
    pool.now(AddServer(member(DELTA)))
    if counts:
        pool.now(PromoteServer(DELTA))
    return pool


# Joining


def test_a_joining_server_neither_votes_nor_gets_seats():
    pool = licensed(30)
    applied = pool.now(AddServer(member(DELTA)))
    assert applied.outcomes == (DONE,)
    assert applied.events == (MembersChanged(DELTA, "joining"),)
    assert pool.state.members_index == applied.index
    assert pool.state.voters == [ALPHA, BETA, GAMMA]
    assert pool.up(DELTA).outcomes == (NO_EFFECT,)
    assert DELTA not in [place.name for place in priority_list(pool.state, ALPHA)]
    pool.install(code(60))
    assert DELTA not in pool.state.table.features[CAD].allocations


def test_a_promoted_server_comes_up_like_any_other_and_is_last_in_priority():
    pool = with_delta()
    assert pool.state.voters == [ALPHA, BETA, GAMMA, DELTA]
    assert pool.up(DELTA).outcomes == (DONE,)
    assert [p.name for p in priority_list(pool.state, ALPHA)] == [ALPHA, BETA, GAMMA, DELTA]
    pool.install(code(60))
    assert pool.state.table.features[CAD].allocations[DELTA] > 0


def test_adding_and_promoting_again_has_no_effect():
    pool = with_delta()
    index = pool.state.members_index
    assert pool.now(AddServer(member(DELTA))).outcomes == (NO_EFFECT,)
    assert pool.now(PromoteServer(DELTA)).outcomes == (NO_EFFECT,)
    assert pool.now(PromoteServer(ALPHA)).outcomes == (NO_EFFECT,)
    assert pool.state.members_index == index


@pytest.mark.parametrize(
    "taken",
    [
        Member(ALPHA, "http://other:1", "other:2"),
        Member(DELTA, "http://alpha:7700", "other:2"),
        Member(DELTA, "http://other:1", "alpha:7800"),
    ],
)
def test_a_server_with_a_name_or_address_of_another_is_refused(taken):
    pool = Pool()
    assert pool.now(AddServer(taken)).outcomes == refused(DenialCode.INVALID_REQUEST)
    assert list(pool.state.servers) == [ALPHA, BETA, GAMMA]


def test_a_pool_has_nine_servers_at_most():
    pool = Pool()
    outcomes = [pool.now(AddServer(member(f"s{n}"))).outcomes for n in range(7)]
    assert outcomes == [(DONE,)] * 6 + [refused(DenialCode.LIMIT_REACHED)]
    assert len(pool.state.servers) == MAX_SERVERS


def test_no_server_joins_before_the_pool_is_formed():
    pool = Pool(())
    assert pool.now(AddServer(member(DELTA))).outcomes == (NO_EFFECT,)
    assert not pool.state.is_formed


# Leaving


def test_a_removed_server_keeps_its_lease_until_expiry_and_cannot_renew_it():
    pool = licensed(30)
    pool.now(PreferLeader(GAMMA))
    applied = pool.now(RemoveServer(GAMMA))
    assert applied.events == (MembersChanged(GAMMA, "removing"),)
    assert pool.state.voters == [ALPHA, BETA]
    assert pool.state.preferred_leader == ""
    assert pool.now(RenewLease(GAMMA, 1, 7, {}, 0)).outcomes == (STALE,)
    assert pool.now(PreferLeader(GAMMA)).outcomes == (NO_EFFECT,)
    states = {place.name: place.status for place in priority_list(pool.state, ALPHA)}
    assert states[GAMMA] is ServerStatus.DRAINING
    borrow = Borrow("b", CAD, GAMMA, 1, 1, BorrowReason.REQUEST, 0, False)
    assert pool.ask(GAMMA, borrow).outcomes == (NO_EFFECT,)
    assert pool.ask(GAMMA, Release(CAD, GAMMA, 4, "", "", LendLevel.OFFERED, False)).outcomes == (
        CommandOutcome(CommandEffect.DONE, 4),
    )
    assert pool.state.table.features[CAD].free == 4
    pool.down(GAMMA)
    assert pool.state.servers[GAMMA].status is ServerStatus.DOWN
    assert pool.up(GAMMA).outcomes == (NO_EFFECT,)


def test_the_borrow_of_a_server_that_is_removed_ends():
    pool = licensed(30)
    pool.ask(GAMMA, Borrow("b", CAD, GAMMA, 5, 5, BorrowReason.REQUEST, 0, True))
    assert GAMMA in pool.state.table.features[CAD].pending
    pool.now(RemoveServer(GAMMA))
    assert GAMMA not in pool.state.table.features[CAD].pending


def test_the_seats_of_a_removed_server_are_free_once_it_is_reclaimed_and_dropped():
    pool = licensed(30)
    pool.now(RemoveServer(GAMMA))
    assert pool.now(DropServer(GAMMA)).outcomes == (NO_EFFECT,)
    pool.down(GAMMA)
    assert pool.now(DropServer(GAMMA)).outcomes == (NO_EFFECT,)
    assert pool.state.table.features[CAD].allocations[GAMMA] == 10
    pool.reclaim(GAMMA)
    applied = pool.now(DropServer(GAMMA))
    assert applied.outcomes == (DONE,)
    assert applied.events == (AllocationsChanged(CAD), MembersChanged(GAMMA, ""))
    assert list(pool.state.servers) == [ALPHA, BETA]
    cad = pool.state.table.features[CAD]
    assert (cad.free, cad.allocations) == (10, {ALPHA: 10, BETA: 10})
    assert pool.now(DropServer(GAMMA)).outcomes == refused(DenialCode.NOT_FOUND)


def test_a_borrow_that_waits_gets_the_seats_of_a_removed_server_at_the_reclaim():
    pool = licensed(30)
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.ask(ALPHA, Borrow("b", CAD, ALPHA, 14, 14, BorrowReason.REQUEST, 0, True))
    pool.reclaim(GAMMA)
    assert pool.state.table.features[CAD].allocations == {ALPHA: 20, BETA: 10, GAMMA: 0}
    pool.now(DropServer(GAMMA))
    assert pool.state.table.features[CAD].allocations == {ALPHA: 20, BETA: 10}


def test_seats_above_the_license_retire_when_a_removed_server_is_dropped():
    pool = licensed(30)
    pool.install(code(20))
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.now(DropServer(GAMMA))
    cad = pool.state.table.features[CAD]
    assert (cad.deployed, cad.free, cad.excess_seats) == (20, 0, 0)


def test_a_server_that_never_came_up_can_be_dropped_at_once():
    for pool in (with_delta(counts=False), with_delta()):
        assert pool.now(DropServer(DELTA)).outcomes == (NO_EFFECT,)
        pool.now(RemoveServer(DELTA))
        assert pool.now(PromoteServer(DELTA)).outcomes == (NO_EFFECT,)
        assert pool.now(DropServer(DELTA)).outcomes == (DONE,)
        assert list(pool.state.servers) == [ALPHA, BETA, GAMMA]


def test_the_last_server_that_votes_is_not_removed():
    pool = Pool((ALPHA,))
    assert pool.now(RemoveServer(ALPHA)).outcomes == refused(DenialCode.LIMIT_REACHED)
    pool.now(AddServer(member(DELTA)))
    assert pool.now(RemoveServer(ALPHA)).outcomes == refused(DenialCode.LIMIT_REACHED)
    assert pool.now(RemoveServer(DELTA)).outcomes == (DONE,)
    assert pool.now(RemoveServer("zeta")).outcomes == refused(DenialCode.NOT_FOUND)


def test_before_state_version_4_the_name_of_a_removed_server_is_not_used_again():
    pool = licensed(30)
    pool.state.version = 3
    pool.now(RemoveServer(GAMMA))
    assert pool.now(AddServer(member(GAMMA))).outcomes == refused(DenialCode.INVALID_REQUEST)
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.now(DropServer(GAMMA))
    assert pool.state.past_names == (GAMMA,)
    assert pool.now(AddServer(member(GAMMA))).outcomes == refused(DenialCode.INVALID_REQUEST)
    assert GAMMA not in pool.state.servers
    again = replace(member("gamma2"), api=member(GAMMA).api, peer=member(GAMMA).peer)
    assert pool.now(AddServer(again)).outcomes == (DONE,)


def test_late_commands_for_an_earlier_generation_have_no_effect():
    pool = licensed(30)
    pool.state.version = 4
    old = pool.state.servers[GAMMA].incarnation
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    pool.reclaim(GAMMA)
    pool.now(DropServer(GAMMA))
    assert pool.now(AddServer(member(GAMMA))).outcomes == (DONE,)
    for late in (DropServer(GAMMA), PromoteServer(GAMMA), BindServer(GAMMA, 1, "a")):
        assert pool.now(late).outcomes == (NO_EFFECT,)
    assert pool.now(BindServer(GAMMA, 2, "a")).outcomes == (DONE,)
    assert pool.now(PromoteServer(GAMMA)).outcomes == (DONE,)
    assert pool.now(BindServer(GAMMA, 2, "b")).outcomes == (NO_EFFECT,)
    for incarnation in (1, old + 1):
        assert pool.now(ServerUp(GAMMA, incarnation, 0.8, "old", 4)).outcomes == (NO_EFFECT,)


def test_a_pool_refuses_new_servers_when_its_list_of_used_names_is_full():
    pool = licensed(30)
    pool.state.past_names = tuple(f"old{n}" for n in range(MAX_PAST_NAMES))
    assert pool.now(AddServer(member(DELTA))).outcomes == refused(DenialCode.LIMIT_REACHED)


@pytest.mark.parametrize(
    ("command", "voters"),
    [
        (AddServer(member("epsilon")), {ALPHA, BETA, GAMMA}),
        (PromoteServer(DELTA), {ALPHA, BETA, GAMMA, DELTA}),
        (RemoveServer(ALPHA), {BETA, GAMMA}),
        (RemoveServer("zeta"), {ALPHA, BETA, GAMMA}),
        (DropServer(GAMMA), {ALPHA, BETA, GAMMA}),
    ],
)
def test_the_voters_after_a_command_can_be_computed_before_it_is_applied(command, voters):
    pool = with_delta(counts=False)
    assert {server.name for server in voters_after(pool.state, command)} == voters
    assert pool.state.voters == [ALPHA, BETA, GAMMA]
    assert len(pool.state.servers) == 4


def test_a_server_that_is_removed_does_not_come_up_again():
    pool = licensed(30)
    up = ServerUp(GAMMA, 2, 0.8, "late")
    pool.now(RemoveServer(GAMMA))
    pool.down(GAMMA)
    assert pool.now(up).outcomes == (NO_EFFECT,)


def test_only_a_server_itself_can_change_its_address():
    pool = Pool()
    moved = Member(ALPHA, "http://elsewhere:7700", "elsewhere:7800")
    assert pool.ask(BETA, MoveServer(moved)).outcomes == (STALE,)
    assert pool.now(MoveServer(moved)).outcomes == (STALE,)
    applied = pool.ask(ALPHA, MoveServer(moved))
    assert applied.outcomes == (DONE,)
    server = pool.state.servers[ALPHA]
    assert (server.api, server.peer) == (moved.api, moved.peer)
    assert pool.state.members_index == applied.index
    assert pool.ask(ALPHA, MoveServer(moved)).outcomes == (NO_EFFECT,)
    # The address of another server would lead its clients and peers astray.
    for taken in (Member(BETA, moved.api, "b:1"), Member(BETA, "http://b:1", moved.peer)):
        assert pool.ask(BETA, MoveServer(taken)).outcomes == refused(DenialCode.INVALID_REQUEST)


@pytest.mark.parametrize("names", [(), (DELTA,), (BETA, BETA)])
def test_an_invalid_priority_list_is_refused(names):
    pool = licensed(100)
    pool.state.version = SetLeaderPriority.SINCE
    assert pool.now(SetLeaderPriority(names)).outcomes[0].effect is CommandEffect.REFUSED
    assert pool.state.leader_priority == [ALPHA, BETA, GAMMA]
