"""Checkouts move between servers with their seats, and never twice."""

from dataclasses import replace

import pytest
from support.state.pools import ALPHA, BETA, CAD, GAMMA, Pool, licensed

from licraft.core.client_identity import ClientIdentity
from licraft.core.codec import decode_state, encode_state
from licraft.core.command_outcomes import DONE, NO_EFFECT, STALE, CommandEffect, CommandOutcome
from licraft.core.log.commands import (
    Adopt,
    ForgetMoves,
    HandOver,
    LogEntry,
    RemoveServer,
    RequestHandover,
)
from licraft.core.log.events import AllocationsChanged, AppliedEntry, CheckoutMoved, ServerCameUp
from licraft.core.rules.checkout_moves import MAX_MOVE_HISTORY

ANN = ClientIdentity("c", "ann", "ws1", 7, "cad.exe")
CLAIM = RequestHandover("A", CAD, 3, GAMMA, BETA, 1)
HAND_OVER = HandOver("A", CAD, 3, ANN, GAMMA, BETA, 1)
THIRDS = {ALPHA: 10, BETA: 10, GAMMA: 10}
MOVED = {ALPHA: 10, BETA: 13, GAMMA: 7}


def adopt(pool: Pool, **changes: object) -> AppliedEntry:
    """BETA adopts 3 seats of GAMMA, unless `changes` say something else."""
    index = pool.state.servers[GAMMA].down_index
    command = replace(Adopt("A", CAD, 3, ANN, GAMMA, index, BETA), **changes)  # Fields by name.
    return pool.ask(command.server, command)


def with_gamma_down() -> Pool:
    pool = licensed(30)
    pool.down(GAMMA)
    return pool


def moved_indexes(pool: Pool) -> dict[str, int]:
    """The log index of the last move to or from each server that has one."""
    servers = pool.state.servers.values()
    return {server.name: server.moved_index for server in servers if server.moved_index}


# A claim


def test_a_claim_moves_nothing_and_requests_a_hand_over_from_the_issuer():
    pool = licensed(30)
    applied = pool.now(CLAIM)
    assert applied.outcomes == (DONE,)
    assert applied.events == (RequestHandover("A", CAD, 3, GAMMA, BETA, 1),)
    assert pool.seats() == THIRDS
    assert moved_indexes(pool) == {}


@pytest.mark.parametrize(
    "claim",
    [
        replace(CLAIM, server_incarnation=0),
        replace(CLAIM, server_incarnation=2),
        replace(CLAIM, server="nobody"),
        replace(CLAIM, issuer="nobody"),
        replace(CLAIM, server=GAMMA),
    ],
)
def test_a_claim_between_unknown_servers_has_no_effect(claim):
    applied = licensed(30).now(claim)
    assert (applied.outcomes, applied.events) == ((NO_EFFECT,), ())


@pytest.mark.parametrize("gone", [GAMMA, BETA])
def test_a_claim_has_no_effect_while_one_of_the_two_servers_is_down(gone):
    pool = licensed(30)
    pool.down(gone)
    assert pool.now(CLAIM).events == ()


# A hand-over


def test_a_hand_over_moves_the_checkout_and_then_its_seats():
    """So the seats are in use at the new server before they could serve a waiting request."""
    pool = licensed(30)
    applied = pool.ask(GAMMA, HAND_OVER)
    assert applied.outcomes == (CommandOutcome(CommandEffect.DONE, 3),)
    assert applied.events == (
        CheckoutMoved("A", CAD, 3, ANN, GAMMA, BETA, False),
        AllocationsChanged(CAD),
    )
    assert pool.seats() == MOVED
    assert moved_indexes(pool) == {BETA: applied.index, GAMMA: applied.index}
    assert pool.state.servers[GAMMA].moved_checkouts == {"A": (BETA, applied.index)}


def test_a_server_without_the_checkout_answers_and_moves_nothing():
    pool = licensed(30)
    applied = pool.ask(GAMMA, replace(HAND_OVER, count=0))
    assert applied.outcomes == (DONE,)
    assert applied.events == (CheckoutMoved("A", CAD, 0, ANN, GAMMA, BETA, False),)
    assert pool.seats() == THIRDS
    assert moved_indexes(pool) == {}


@pytest.mark.parametrize(
    "command",
    [
        replace(HAND_OVER, server_incarnation=0),
        replace(HAND_OVER, server_incarnation=2),
        replace(HAND_OVER, server="nobody"),
        replace(HAND_OVER, server=GAMMA),
        replace(HAND_OVER, feature="unknown"),
        replace(HAND_OVER, count=11),
        replace(HAND_OVER, count=-1),
    ],
)
def test_an_invalid_hand_over_moves_nothing(command):
    pool = licensed(30)
    applied = pool.ask(GAMMA, command)
    assert (applied.outcomes, applied.events) == ((NO_EFFECT,), ())
    assert (pool.seats(), moved_indexes(pool)) == (THIRDS, {})


def test_all_seats_of_a_server_can_be_handed_over():
    pool = licensed(30)
    assert pool.ask(GAMMA, replace(HAND_OVER, count=10)).outcomes == (
        CommandOutcome(CommandEffect.DONE, 10),
    )
    assert pool.seats() == {ALPHA: 10, BETA: 20}


def test_nothing_is_handed_to_a_server_that_is_down_restarted_or_leaving():
    down, back, leaving = licensed(30), licensed(30), licensed(30)
    down.down(BETA)
    back.down(BETA)
    back.up(BETA)
    leaving.now(RemoveServer(BETA))
    for pool in (down, back, leaving):
        assert pool.ask(GAMMA, HAND_OVER).outcomes == (NO_EFFECT,)
        assert (pool.seats(), moved_indexes(pool)) == (THIRDS, {})


def test_only_the_issuer_hands_over_and_only_once():
    pool = licensed(30)
    assert pool.now(HAND_OVER).outcomes == (STALE,)
    assert pool.ask(BETA, HAND_OVER).outcomes == (STALE,)
    assert pool.ask(ALPHA, HAND_OVER).outcomes == (STALE,)
    assert pool.seats() == THIRDS
    pool.ask(GAMMA, HAND_OVER)
    again = pool.apply(pool.log[-1])
    assert (again.outcomes, again.events) == ((CommandOutcome(CommandEffect.DONE, 3),), ())
    assert pool.seats() == MOVED


@pytest.mark.parametrize("back", [False, True])
def test_a_hand_over_from_before_a_server_went_down_has_no_effect(back):
    pool = licensed(30)
    pool.down(GAMMA)
    if back:
        pool.up(GAMMA)
    assert pool.apply(LogEntry(GAMMA, 1, 1, (HAND_OVER,))).outcomes == (STALE,)
    assert pool.seats() == THIRDS


# An adoption


def test_an_adoption_moves_the_seats_and_is_remembered_where_they_were():
    pool = with_gamma_down()
    applied = adopt(pool)
    assert applied.outcomes == (CommandOutcome(CommandEffect.DONE, 3),)
    assert applied.events == (
        CheckoutMoved("A", CAD, 3, ANN, GAMMA, BETA, True),
        AllocationsChanged(CAD),
    )
    assert pool.seats() == MOVED
    assert moved_indexes(pool) == {BETA: applied.index}  # GAMMA is notified when it comes up.
    assert pool.state.servers[GAMMA].moved_checkouts == {"A": (BETA, applied.index)}


def test_a_checkout_moves_as_a_whole_or_not_at_all():
    pool = with_gamma_down()
    adopt(pool, id="B", count=7)
    assert adopt(pool, id="C", count=4).outcomes == (NO_EFFECT,)
    assert adopt(pool, id="D", count=3).outcomes == (CommandOutcome(CommandEffect.DONE, 3),)
    assert pool.seats() == {ALPHA: 10, BETA: 20}
    assert list(pool.state.servers[GAMMA].moved_checkouts) == ["B", "D"]


@pytest.mark.parametrize(
    "change",
    [
        {"count": 11},
        {"count": 0},
        {"count": -1},
        {"feature": "unknown"},
        {"issuer": "nobody"},
        {"issuer": ALPHA},
        {"issuer": BETA},
        {"down_index": 0},
        {"down_index": 1},
        {"down_index": 10**6},
    ],
)
def test_an_invalid_adoption_moves_nothing(change):
    pool = with_gamma_down()
    applied = adopt(pool, **change)
    assert (applied.outcomes, applied.events) == ((NO_EFFECT,), ())
    assert (pool.seats(), moved_indexes(pool)) == (THIRDS, {})
    assert pool.state.servers[GAMMA].moved_checkouts == {}


def test_a_checkout_is_adopted_once_by_whichever_server():
    pool = with_gamma_down()
    adopt(pool)
    assert adopt(pool).outcomes == (NO_EFFECT,)
    assert adopt(pool, server=ALPHA).outcomes == (NO_EFFECT,)
    again = pool.apply(pool.log[-3])
    assert again.events == ()
    assert pool.seats() == MOVED


def test_nothing_is_adopted_from_a_server_with_a_valid_lease():
    pool = licensed(30)
    assert adopt(pool).outcomes == (NO_EFFECT,)
    assert pool.seats() == THIRDS


def test_nothing_is_adopted_from_a_server_that_is_reclaimed():
    pool = with_gamma_down()
    pool.reclaim(GAMMA)
    assert adopt(pool).outcomes == (NO_EFFECT,)
    assert pool.seats() == THIRDS


def test_an_adoption_has_no_effect_if_the_server_was_up_in_between():
    pool = with_gamma_down()
    first = pool.state.servers[GAMMA].down_index
    pool.up(GAMMA)
    assert adopt(pool, down_index=first).outcomes == (NO_EFFECT,)
    pool.down(GAMMA)
    assert adopt(pool, down_index=first).outcomes == (NO_EFFECT,)
    assert pool.seats() == THIRDS
    assert adopt(pool).outcomes == (CommandOutcome(CommandEffect.DONE, 3),)


def test_a_server_that_is_leaving_or_down_adopts_nothing():
    leaving, down = with_gamma_down(), with_gamma_down()
    leaving.now(RemoveServer(BETA))
    assert adopt(leaving).outcomes == (NO_EFFECT,)
    down.down(BETA)
    assert adopt(down).outcomes == (STALE,)
    for pool in (leaving, down):
        assert pool.seats() == THIRDS


def test_only_the_server_itself_adopts_and_only_in_a_numbered_entry():
    pool = with_gamma_down()
    command = Adopt("A", CAD, 3, ANN, GAMMA, pool.state.servers[GAMMA].down_index, BETA)
    assert pool.now(command).outcomes == (STALE,)
    assert pool.ask(ALPHA, command).outcomes == (STALE,)
    assert pool.seats() == THIRDS


def test_a_returning_server_learns_what_was_adopted_since_it_went_down():
    pool = with_gamma_down()
    adopt(pool)
    adopt(pool, id="B", server=ALPHA)
    came_up = pool.up(GAMMA).events[0]
    assert isinstance(came_up, ServerCameUp)
    assert came_up.adopted == ("A", "B")
    assert not came_up.reclaimed
    # They are remembered: clients may not know of them when the server goes down again.
    assert list(pool.state.servers[GAMMA].moved_checkouts) == ["A", "B"]
    pool.down(GAMMA)
    assert adopt(pool, down_index=pool.state.index).outcomes == (NO_EFFECT,)
    assert pool.up(GAMMA).events[0].adopted == ()  # As above.
    assert pool.seats() == {ALPHA: 13, BETA: 13, GAMMA: 4}


def test_a_reclaimed_server_also_learns_what_was_adopted():
    pool = with_gamma_down()
    adopt(pool)
    pool.reclaim(GAMMA)
    came_up = pool.up(GAMMA).events[0]
    assert isinstance(came_up, ServerCameUp)
    assert (came_up.adopted, came_up.reclaimed) == (("A",), True)


def test_an_adopted_checkout_can_be_adopted_from_its_new_server():
    pool = with_gamma_down()
    adopt(pool)
    pool.down(BETA)
    index = pool.state.servers[BETA].down_index
    again = adopt(pool, issuer=BETA, down_index=index, server=ALPHA)
    assert again.outcomes == (CommandOutcome(CommandEffect.DONE, 3),)
    assert pool.seats() == {ALPHA: 13, BETA: 10, GAMMA: 7}


def test_seats_that_move_with_a_checkout_do_not_serve_a_borrow():
    pool = licensed(30)
    pool.borrow(BETA, 5)
    assert pool.pending(BETA).wanted_seats == 5
    pool.ask(GAMMA, HAND_OVER)
    assert pool.pending(BETA).wanted_seats == 5
    assert pool.seats() == MOVED


def test_a_checkout_moves_while_there_are_too_many_seats():
    pool = licensed(30)
    pool.install()
    assert pool.feature().excess_seats == 30
    assert pool.ask(GAMMA, HAND_OVER).outcomes == (CommandOutcome(CommandEffect.DONE, 3),)
    assert pool.seats() == MOVED


def test_a_snapshot_has_the_moves():
    pool = with_gamma_down()
    adopt(pool)
    copy = decode_state(encode_state(pool.state))
    assert copy.servers[GAMMA].moved_checkouts == {"A": (BETA, pool.state.index)}
    assert copy.servers[BETA].moved_index == pool.state.index


# Moves that clients may not know of


def test_a_checkout_that_was_handed_over_is_not_adopted_from_its_former_server():
    """Its client may still rely on the old token, while the seats are at BETA."""
    pool = licensed(30)
    pool.ask(GAMMA, HAND_OVER)
    pool.down(GAMMA)
    late = adopt(pool, server=ALPHA, down_index=pool.state.index)
    assert late.outcomes == (NO_EFFECT,)
    assert pool.seats() == MOVED


def test_a_checkout_that_came_back_can_be_adopted():
    pool = licensed(30)
    pool.ask(GAMMA, HAND_OVER)
    pool.ask(BETA, replace(HAND_OVER, issuer=BETA, server=GAMMA))
    assert pool.state.servers[GAMMA].moved_checkouts == {}
    assert list(pool.state.servers[BETA].moved_checkouts) == ["A"]
    pool.down(GAMMA)
    assert adopt(pool, down_index=pool.state.index).outcomes == (
        CommandOutcome(CommandEffect.DONE, 3),
    )


def test_moves_are_forgotten_up_to_an_index_but_not_from_a_server_that_may_return():
    pool = licensed(30)
    first = pool.ask(GAMMA, HAND_OVER).index
    pool.ask(GAMMA, replace(HAND_OVER, id="B", count=1))
    assert pool.now(ForgetMoves(first)).outcomes == (DONE,)
    assert list(pool.state.servers[GAMMA].moved_checkouts) == ["B"]
    assert pool.now(ForgetMoves(first)).outcomes == (NO_EFFECT,)
    pool.down(GAMMA)
    pool.now(ForgetMoves(10**6))
    assert list(pool.state.servers[GAMMA].moved_checkouts) == ["B"]
    pool.reclaim(GAMMA)
    pool.now(ForgetMoves(10**6))
    assert pool.state.servers[GAMMA].moved_checkouts == {}


def test_a_server_whose_move_history_is_full_hands_nothing_over():
    pool = licensed(30)
    pool.state.servers[GAMMA].moved_checkouts = {str(n): (BETA, 1) for n in range(MAX_MOVE_HISTORY)}
    pool.state.servers[BETA].moved_index = 1
    assert pool.ask(GAMMA, HAND_OVER).outcomes == (NO_EFFECT,)
    assert pool.seats() == THIRDS
