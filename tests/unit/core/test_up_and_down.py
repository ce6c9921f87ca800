"""A server comes up, renews its lease, goes down and is reclaimed."""

from support.state.pools import ALPHA, BETA, CAD, GAMMA, TODAY, Pool, form, licensed, noon

from licraft.core.command_outcomes import DONE, NO_EFFECT, STALE
from licraft.core.log.commands import Reclaim, RenewLease, ServerDown, ServerUp
from licraft.core.log.events import BorrowEnded, ServerCameUp
from licraft.core.pool.state import ServerStatus

THIRDS = {ALPHA: 10, BETA: 10, GAMMA: 10}


def test_a_pool_is_formed_once():
    pool = Pool(())
    assert not pool.state.is_formed
    first = pool.now(form())
    assert (first.outcomes, first.events) == ((DONE,), (form(),))
    again = pool.now(form(("x", "y"), pool="other"))
    assert (again.outcomes, again.events) == ((NO_EFFECT,), ())
    assert list(pool.state.servers) == [ALPHA, BETA, GAMMA]
    assert {s.status for s in pool.state.servers.values()} == {ServerStatus.NEW}
    assert (pool.state.pool, pool.state.ttl_s, pool.state.lease_s) == ("acme", 60.0, 3.0)


def test_commands_for_unknown_servers_have_no_effect():
    pool = licensed(30)
    table = [
        (ServerUp("nobody", 1, 0.8, "n"), NO_EFFECT),
        (RenewLease("nobody", 1, 1, {}, 1), STALE),
        (ServerDown("nobody", 1, 1), NO_EFFECT),
        (Reclaim("nobody", 1), NO_EFFECT),
    ]
    for command, outcome in table:
        assert pool.now(command).outcomes == (outcome,)
    assert pool.seats() == THIRDS


# Up


def test_a_server_comes_up_only_with_the_next_incarnation():
    pool = Pool()
    for incarnation in (0, 1, 3):
        assert pool.now(ServerUp(ALPHA, incarnation, 0.8, "n")).outcomes == (NO_EFFECT,)
    assert pool.state.servers[ALPHA].incarnation == 1


def test_a_server_that_comes_up_is_reset_and_keeps_its_seats():
    pool = licensed(30)
    pool.borrow(ALPHA, 40)
    pool.renew(ALPHA, cad=9)
    applied = pool.now(ServerUp(ALPHA, 2, 0.5, "n2"))
    alpha = pool.state.servers[ALPHA]
    assert applied.outcomes == (DONE,)
    assert applied.events == (
        ServerCameUp(ALPHA, 2, "n2", 1, False, ()),
        BorrowEnded(CAD, ALPHA, "alpha-1", False),
    )
    assert (alpha.incarnation, alpha.threshold, alpha.status) == (2, 0.5, ServerStatus.UP)
    assert (alpha.lease_serial, alpha.requests, alpha.in_use) == (0, 0, {})
    assert pool.feature().pending == {}
    assert pool.seats() == THIRDS


def test_a_server_that_comes_up_learns_whether_it_was_reclaimed():
    pool = Pool()
    pool.down(ALPHA)
    assert pool.up(ALPHA).events == (ServerCameUp(ALPHA, 2, "nonce-5", 1, False, ()),)
    pool.down(ALPHA)
    pool.reclaim(ALPHA)
    assert pool.up(ALPHA).events == (ServerCameUp(ALPHA, 3, "nonce-8", 2, True, ()),)


# Leases


def test_renewals_apply_in_order_and_only_to_the_current_incarnation():
    pool = Pool()
    alpha = pool.state.servers[ALPHA]
    for serial, in_use, incarnation, outcome in [
        (1, 5, 1, DONE),
        (1, 6, 1, NO_EFFECT),
        (3, 7, 1, DONE),
        (2, 8, 1, NO_EFFECT),
        (4, 9, 2, STALE),
        (4, 9, 0, STALE),
    ]:
        renewal = RenewLease(ALPHA, incarnation, serial, {CAD: in_use}, noon(TODAY))
        applied = pool.now(renewal)
        assert applied.outcomes == (outcome,)
        assert applied.events == ((renewal,) if outcome is DONE else ())
    assert (alpha.lease_serial, alpha.in_use) == (3, {CAD: 7})


def test_a_server_that_is_down_renews_its_lease_only_after_it_came_up():
    pool = Pool()
    pool.renew(ALPHA)
    pool.down(ALPHA)
    late = RenewLease(ALPHA, 1, 9, {}, noon(TODAY))
    assert pool.now(late).outcomes == (STALE,)
    pool.up(ALPHA)
    assert pool.now(late).outcomes == (STALE,)
    assert pool.renew(ALPHA).outcomes == (DONE,)


# Down


def test_a_server_that_has_renewed_its_lease_since_does_not_go_down():
    pool = Pool()
    pool.renew(ALPHA)
    late = ServerDown(ALPHA, 1, 1)
    pool.renew(ALPHA)
    assert pool.now(late).outcomes == (NO_EFFECT,)
    assert pool.state.servers[ALPHA].is_active
    command = ServerDown(ALPHA, 1, 2)
    applied = pool.now(command)
    assert (applied.outcomes, applied.events) == ((DONE,), (command,))
    alpha = pool.state.servers[ALPHA]
    assert (alpha.status, alpha.down_index) == (ServerStatus.DOWN, applied.index)
    assert pool.now(command).outcomes == (NO_EFFECT,)
    assert alpha.down_index == applied.index


def test_a_server_that_has_come_up_since_does_not_go_down():
    pool = Pool()
    late = ServerDown(ALPHA, 1, 0)
    pool.up(ALPHA)
    assert pool.now(late).outcomes == (NO_EFFECT,)
    assert pool.state.servers[ALPHA].is_active


def test_the_borrows_of_a_server_end_when_it_goes_down():
    pool = licensed(30)
    pool.borrow(ALPHA, 5)
    assert BorrowEnded(CAD, ALPHA, "alpha-1", False) in pool.down(ALPHA).events
    assert pool.feature().pending == {}
    assert pool.seats() == THIRDS


# Reclaimed


def test_the_seats_of_a_server_that_is_down_can_be_borrowed_after_the_reclaim():
    pool = licensed(30)
    pool.borrow(GAMMA, 4)
    pool.down(ALPHA)
    assert pool.borrow(BETA, 3).count == 0
    assert pool.seats() == THIRDS
    assert pool.reclaim(ALPHA).outcomes == (DONE,)
    assert pool.seats() == {ALPHA: 3, BETA: 13, GAMMA: 14}


def test_a_server_that_comes_back_has_the_seats_that_were_not_borrowed():
    pool = licensed(30)
    pool.down(ALPHA)
    pool.reclaim(ALPHA)
    assert pool.borrow(BETA, 4).count == 4
    pool.up(ALPHA)
    assert pool.borrow(GAMMA, 4).count == 0
    assert pool.seats() == {ALPHA: 6, BETA: 14, GAMMA: 10}


def test_a_server_that_has_come_up_since_is_not_reclaimed():
    pool = licensed(30)
    assert pool.now(Reclaim(ALPHA, 0)).outcomes == (NO_EFFECT,)
    pool.down(ALPHA)
    late = Reclaim(ALPHA, pool.state.servers[ALPHA].down_index)
    pool.up(ALPHA)
    assert pool.now(late).outcomes == (NO_EFFECT,)
    pool.down(ALPHA)  # It is down again, but since another log index.
    assert pool.now(late).outcomes == (NO_EFFECT,)
    assert not pool.state.servers[ALPHA].reclaimed
    assert pool.reclaim(ALPHA).outcomes == (DONE,)
    assert pool.reclaim(ALPHA).outcomes == (NO_EFFECT,)
