"""When a server is drained or stopped, its seats and clients move to other servers without loss."""

import asyncio

import msgspec
import pytest
from support.virtual.scenario_helpers import (
    allocated,
    count_committed,
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    is_recovering,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.command_outcomes import CommandEffect
from licraft.core.log.commands import Adopt, Borrow, Drain, HandOver, RequestLoan
from licraft.core.pool.state import ServerStatus
from licraft.core.seats.borrow_types import BorrowReason
from licraft.errors import NotExecuted
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.features import DistributionRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerAnswer
from licraft.server.leader import HANDBACK_S
from licraft.testing import InProcessPool, late
from licraft.testing.shared_log import ScriptedEngine

LEASE_S, TTL_S, DRIFT = 3.0, 60.0, 0.01
HEARTBEAT_S = TTL_S / 3


def a_pool(servers: int = 3, *, ttl_s: float = TTL_S) -> InProcessPool:
    return InProcessPool(servers, lease_s=LEASE_S, ttl_s=ttl_s, drift=DRIFT, threshold=1.0)


async def drain(pool: InProcessPool, name: str, at: str = "alpha", *, on: bool = True):
    answer = await pool.server(at).admin.change_handlers.drain(name, on=on)
    assert isinstance(answer, ServerAnswer), answer
    assert (answer.name, answer.state) == (name, "draining" if on else "up")


async def drain_and_wait(pool: InProcessPool, name: str, at: str = "alpha"):
    """Drain a server, and wait until that server has applied the change."""
    await drain(pool, name, at)
    await pool.until(lambda: pool.server(name).status() == "draining", within_s=2.0)


def in_use(pool: InProcessPool, server: str) -> int:
    return pool.server(server).grants.ledger.in_use.get("cad", 0)


def state_of(pool: InProcessPool, server: str, by: str = "alpha") -> str:
    return {view.name: view.state for view in pool.server(by).admin.views.pool_status().servers}[
        server
    ]


async def expect_redirect(pool: InProcessPool, server: str, token: str) -> Problem:
    """Send a heartbeat, assert that it is rejected with `draining`, and return the error
    response.
    """
    answer = await pool.heartbeat(server, token)
    assert isinstance(answer, Problem), answer
    assert (answer.status, answer.code) == (503, "draining")
    return answer


def _listed_servers(problem: Problem) -> list[dict[str, str]]:
    """Return the servers in an error response, in the order in which the client should try them."""
    decoded = msgspec.json.decode(msgspec.json.encode(problem))
    entries = decoded["servers"]["list"]
    assert isinstance(entries, list)
    return entries


@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
async def test_unused_seats_of_a_drained_server_are_free_at_once(at):
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, "gamma", 4)
        await drain_and_wait(pool, "gamma", at)
        answer = await expect_denial(pool, "gamma")
        assert (answer.status, answer.code) == (503, "draining")
        assert "gamma is being drained" in answer.detail
        assert [entry["name"] for entry in _listed_servers(answer)] == ["alpha", "beta", "gamma"]
        assert state_of(pool, "gamma") == "draining"
        await pool.until(lambda: allocated(pool).get("gamma") == 4, within_s=1.0)
        await must_checkout(pool, "alpha", 26)
        assert not pool.server("gamma").admin.views.readiness().ready
        assert "drained" in pool.server("gamma").admin.views.readiness().detail


async def test_seats_that_come_free_go_to_requests_at_other_servers():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        tokens = [await must_checkout(pool, "gamma") for _ in range(2)]
        await must_checkout(pool, "alpha", 4)
        await drain_and_wait(pool, "gamma")
        waiting = asyncio.ensure_future(pool.checkout("beta", CheckoutRequest("cad", 1, wait=30.0)))
        await pool.advance(1.0)
        assert not waiting.done()
        await pool.checkin("gamma", tokens[0])
        assert (await waiting)[0] == 201
        await pool.advance(0.5)
        assert allocated(pool)["gamma"] == 1


async def test_client_moves_with_its_seats_even_if_all_seats_are_in_use():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        tokens = {name: await must_checkout(pool, name, 2) for name in pool.names}
        await drain_and_wait(pool, "gamma")
        await pool.advance(HEARTBEAT_S)
        answer = await expect_redirect(pool, "gamma", tokens["gamma"])
        assert _listed_servers(answer)[0]["name"] == "alpha"
        moved = await send_one_heartbeat(pool, "alpha", tokens["gamma"])
        assert (moved.status, moved.server) == ("adopted", "alpha")
        await pool.until(lambda: in_use(pool, "gamma") == 0, within_s=1.0)
        assert allocated(pool) == {"alpha": 4, "beta": 2}


@pytest.mark.gate
async def test_a_client_that_reaches_no_other_server_keeps_its_seat():
    """The other servers are healthy, but this client never contacts them, as if they were
    unreachable.
    """

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        await drain_and_wait(pool, "gamma")
        renewed_s, refusals = pool.now(), 0
        while pool.now() < 4 * TTL_S:
            answer = await pool.heartbeat("gamma", token)
            if isinstance(answer, Problem):
                refusals += 1
                assert pool.now() - renewed_s < TTL_S / 2 + 1.0
            else:
                assert answer[0].status == "renewed"
                renewed_s = pool.now()
            await pool.advance(1.0)
        assert in_use(pool, "gamma") == 2
        assert refusals > 100


async def test_first_heartbeat_after_a_restart_is_renewed_before_redirecting():
    """The restarted server cannot know how much of the checkout's ttl is left."""

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        await drain_and_wait(pool, "gamma")
        await pool.advance(TTL_S - LEASE_S)
        pool.crash("gamma")
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").status() == "draining", within_s=2.0)
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "renewed"
        await expect_redirect(pool, "gamma", token)


@pytest.mark.parametrize("reboot", [False, True])
async def test_draining_continues_after_a_restart_and_a_leader_change(reboot):
    async with a_pool(ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "gamma")
        await drain_and_wait(pool, "gamma")
        await pool.until(lambda: allocated(pool).get("gamma") == 1, within_s=1.0)
        pool.crash("gamma")
        pool.log.elect("beta")
        pool.log.compact()
        pool.start("gamma", reboot=reboot)
        await pool.until(
            lambda: pool.server("gamma").status() in ("draining", "recovering"), within_s=6.0
        )
        assert state_of(pool, "gamma") == "draining"
        refusal = await expect_denial(pool, "gamma")
        assert refusal.code == "draining"
        assert allocated(pool)["gamma"] == 1
        # The holder is gone, so the seat is released once its ttl has expired.
        await pool.until(lambda: "gamma" not in allocated(pool), within_s=20.0)
        assert (await expect_denial(pool, "gamma")).code == "draining"


async def test_a_server_that_dies_while_it_drains_is_empty_once_it_is_reclaimed():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        tokens = [await must_checkout(pool, "gamma") for _ in range(2)]
        await drain_and_wait(pool, "gamma")
        pool.crash("gamma")
        await pool.until(lambda: state_of(pool, "gamma") == "down", within_s=10.0)
        down_index = pool.server("alpha").state.servers["gamma"].down_index
        asked = await send_one_heartbeat(pool, "beta", tokens[0])
        confirm = {asked.id: down_index}
        moved = await pool.heartbeat("beta", tokens[0], confirm=confirm)
        assert not isinstance(moved, Problem)
        assert moved[0].status == "adopted"
        await pool.until(lambda: allocated(pool)["gamma"] == 1, "all know", within_s=1.0)
        await pool.until(lambda: "gamma" not in allocated(pool), within_s=TTL_S + 5.0)
        assert pool.server("alpha").state.servers["gamma"].reclaimed


async def test_server_drained_while_down_is_draining_when_it_returns():
    async with a_pool(ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        await pool.until(
            lambda: pool.server("alpha").state.servers["gamma"].reclaimed, within_s=30.0
        )
        assert allocated(pool)["gamma"] == 2
        answer = await pool.server("beta").admin.change_handlers.drain("gamma", on=True)
        assert isinstance(answer, ServerAnswer)
        assert answer.state == "down"
        assert allocated(pool, "beta") == {"alpha": 2, "beta": 2, "free": 2}
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").status() == "draining", within_s=6.0)
        assert (await expect_denial(pool, "gamma")).code == "draining"


async def test_an_undrained_server_grants_again():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await drain_and_wait(pool, "gamma")
        await pool.until(lambda: "gamma" not in allocated(pool), within_s=1.0)
        await drain(pool, "gamma", "gamma", on=False)
        await pool.until(lambda: pool.server("gamma").may_grant(), within_s=1.0)
        assert state_of(pool, "gamma") == "up"
        await must_checkout(pool, "gamma", 2)
        assert allocated(pool, "gamma")["gamma"] == 2


async def test_draining_server_does_not_receive_seats_that_it_requested_earlier():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "alpha", 6)
        asked = asyncio.ensure_future(pool.checkout("gamma", CheckoutRequest("cad", 2, wait=20.0)))
        await pool.advance(1.0)
        await drain_and_wait(pool, "gamma")
        assert not pool.server("alpha").state.table.features["cad"].pending
        status, answer = await asked
        assert isinstance(answer, Problem)
        assert (status, answer.code) == (503, "draining")
        await pool.checkin("alpha", token)
        # A borrow that was proposed before the drain, but committed after it, has no effect.
        borrow = Borrow("gamma:1:99", "cad", "gamma", 2, 2, BorrowReason.REQUEST, 0, hold=True)
        outcome = await pool.server("gamma").proposer.submit(borrow)
        assert outcome.effect is CommandEffect.NONE
        assert "gamma" not in allocated(pool, "gamma")


async def test_a_drained_server_is_not_asked_for_seats_and_gets_none():
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        await must_checkout(pool, "gamma", 2)
        await drain_and_wait(pool, "gamma")
        await pool.until(lambda: allocated(pool)["gamma"] == 2, within_s=1.0)
        before = pool.log.index
        assert (await expect_denial(pool, "beta", 8)).code == "no_seats"
        assert count_committed(pool, RequestLoan, before) == 0
        await pool.install({"cad": 12, "sim": 4}, distribution={"sim": "gamma:3^beta:1"})
        assert allocated(pool)["gamma"] == 2
        sim = pool.server("alpha").state.table.features["sim"]
        assert (sim.allocations.get("gamma", 0), sim.free) == (0, 3)


async def test_a_leader_that_is_drained_hands_over_and_does_not_lead_again():
    async with a_pool() as pool:
        assert pool.leader == "alpha"
        await drain_and_wait(pool, "alpha", "gamma")
        await pool.until(lambda: pool.leader == "beta", within_s=1.0)
        await pool.advance(2 * HANDBACK_S)
        assert pool.leader == "beta"
        wish = await pool.server("beta").admin.change_handlers.set_leader("alpha")
        assert isinstance(wish, Problem)
        assert "undrain" in wish.detail
        pool.log.elect("alpha")
        await pool.until(lambda: pool.leader == "beta", within_s=3.0)
        await drain(pool, "alpha", "alpha", on=False)
        await pool.until(lambda: pool.leader == "alpha", within_s=2 * HANDBACK_S)


async def test_a_drained_leader_is_not_the_first_in_the_list_for_clients(monkeypatch):
    async def cannot(self: ScriptedEngine, server: str):
        raise NotExecuted(f"{server} does not have the whole log")

    monkeypatch.setattr(ScriptedEngine, "transfer", cannot)

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await drain_and_wait(pool, "alpha", "gamma")
        await pool.advance(5.0)
        assert pool.leader == "alpha"
        entries = _listed_servers(await expect_denial(pool, "alpha"))
        assert [e["name"] for e in entries] == ["beta", "gamma", "alpha"]
        assert entries[-1] == {**entries[-1], "role": "leader", "state": "draining"}
        for name in pool.names:
            view = pool.server(name).admin.views.pool_status()
            assert (view.leader, view.priority) == ("alpha", ["beta", "gamma", "alpha"])


@pytest.mark.gate
async def test_if_all_servers_are_drained_they_renew_and_grant_nothing():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta")
        for name in pool.names:
            await drain(pool, name, "beta")
        await pool.advance(1.0)
        for name in pool.names:
            assert (await expect_denial(pool, name)).code == "draining"
        for _ in range(5):
            assert (await send_one_heartbeat(pool, "beta", token)).status == "renewed"
            await pool.advance(HEARTBEAT_S)
        # Clients keep their seats even if a drained server crashes.
        pool.crash("beta")
        await pool.until(lambda: state_of(pool, "beta") == "down", within_s=10.0)
        asked = await send_one_heartbeat(pool, "gamma", token)
        moved = await pool.heartbeat("gamma", token, confirm={asked.id: asked.down_index or 0})
        assert not isinstance(moved, Problem)
        assert moved[0].status == "adopted"


async def test_a_server_that_cannot_be_drained_is_refused():
    async with a_pool() as pool:
        unknown = await pool.server("alpha").admin.change_handlers.drain("zeta", on=True)
        assert isinstance(unknown, Problem)
        assert (unknown.status, unknown.code) == (404, "not_found")
        await drain(pool, "beta")
        await drain(pool, "beta")  # Draining is idempotent.
        assert pool.server("alpha").state.servers["beta"].status is ServerStatus.DRAINING
        await pool.server("alpha").admin.change_handlers.remove_server("gamma")
        leaving = await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        assert isinstance(leaving, Problem)
        assert (leaving.status, leaving.code) == (409, "invalid_request")


async def test_a_recovering_server_returns_no_seats_before_it_knows_its_checkouts():
    async with a_pool(ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"), within_s=6.0)
        await drain(pool, "gamma")
        await pool.advance(3.0)
        assert allocated(pool)["gamma"] == 2
        assert (await heartbeat_and_confirm(pool, "gamma", token)).status == "renewed"
        assert in_use(pool, "gamma") == 2


# An orderly stop


async def stop_and_time(pool: InProcessPool, name: str) -> float:
    """Stop a server, and return how long that took."""
    began_s = pool.now()
    await pool.stop(name)
    return pool.now() - began_s


async def test_a_stop_returns_unused_seats():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        assert await stop_and_time(pool, "gamma") < 1.0
        assert allocated(pool) == {"alpha": 10, "beta": 10, "free": 10}
        await must_checkout(pool, "beta", 20)


async def test_a_stop_lets_clients_move_and_no_seat_is_lost():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        early, silent = await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma")
        stop = asyncio.ensure_future(stop_and_time(pool, "gamma"))
        await pool.advance(0.3)
        moved = await send_one_heartbeat(pool, "beta", early)
        assert (moved.status, moved.server) == ("adopted", "beta")
        assert 1.0 < await stop < 4.0
        assert allocated(pool) == {"alpha": 2, "beta": 3, "gamma": 1}
        pool.start("gamma", reboot=True)
        await pool.until(lambda: pool.server("gamma").status() == "serving", within_s=6.0)
        assert (await send_one_heartbeat(pool, "gamma", silent)).status == "renewed"
        assert in_use(pool, "gamma") == 1
        await must_checkout(pool, "gamma", 1)  # It borrows again.


@pytest.mark.usefixtures("handovers")
async def test_checkout_that_moves_during_a_stop_ends_up_in_exactly_one_ledger():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.log.fate = fate_of(HandOver, late(5.0))
        claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", token))
        await pool.advance(0.2)
        assert await stop_and_time(pool, "gamma") < 4.0
        assert (await claim).status == "pending"
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").lease.is_up, within_s=6.0)
        await pool.advance(6.0)
        assert in_use(pool, "beta") + in_use(pool, "gamma") == 2
        (holder,) = [n for n in ("beta", "gamma") if in_use(pool, n)]
        assert allocated(pool)[holder] >= 2
        assert (await send_one_heartbeat(pool, holder, token)).status in ("renewed", "converted")


async def test_a_leader_that_stops_hands_over_first_and_to_one_that_is_not_drained():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        await drain_and_wait(pool, "beta")
        assert await stop_and_time(pool, "alpha") < 1.0
        assert pool.log.leader == "gamma"
        assert "alpha" not in allocated(pool, "gamma")


async def test_a_stop_without_a_majority_is_as_fast_and_keeps_everything():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("alpha")
        pool.crash("beta")
        assert await stop_and_time(pool, "gamma") < 4.0
        for name in pool.names:
            pool.start(name)
        await pool.until(pool.serving, within_s=10.0)
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "renewed"
        assert allocated(pool)["gamma"] == 10


async def test_checkouts_of_a_draining_server_are_claimed_not_adopted():
    """Checkouts are adopted only from a server that is down. A draining server hands them over."""

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.log.fate = fate_of(Drain, late(1.0))
        answer = asyncio.ensure_future(
            pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        )
        await pool.advance(0.5)
        assert pool.server("gamma").status() == "serving"
        before = pool.log.index
        await pool.until(lambda: pool.server("gamma").status() == "draining", within_s=3.0)
        assert isinstance(await answer, ServerAnswer)
        assert (await send_one_heartbeat(pool, "beta", token)).status == "adopted"
        assert count_committed(pool, Adopt, before) == 0


def shares(pool):
    return [
        pool.server("beta").admin.views.get_feature("cad").servers[name].allocated
        for name in pool.names
    ]


async def install_with_distribution(pool):
    await pool.install({"cad": 40})
    await pool.server("alpha").admin.change_handlers.set_distribution(
        "cad", DistributionRequest("alpha:20^beta:15^gamma:5")
    )
    await pool.until(lambda: shares(pool) == [20, 15, 5])


async def test_distribution_is_restored_after_all_servers_restart():
    async with a_pool() as pool:
        await install_with_distribution(pool)
        for name in ("gamma", "beta", "alpha"):
            await pool.stop(name)
            pool.start(name)
            await pool.until(pool.serving)
        await pool.until(lambda: shares(pool) == [20, 15, 5], within_s=5.0)


async def test_a_server_gets_its_share_after_a_drain_as_seats_come_free():
    async with a_pool() as pool:
        await install_with_distribution(pool)
        await drain_and_wait(pool, "alpha")
        _, held = await pool.checkout("beta", CheckoutRequest("cad", 30, wait=5.0))
        await drain(pool, "alpha", on=False)
        await pool.advance(2.0)
        assert shares(pool)[1] == in_use(pool, "beta") == 30
        await pool.checkin("beta", held.token)
        await pool.until(lambda: shares(pool) == [20, 15, 5], within_s=5.0)


@pytest.mark.gate
async def test_no_seats_go_to_a_server_that_is_down_or_recovers():
    async with a_pool() as pool:
        await install_with_distribution(pool)
        _, held = await pool.checkout("beta", CheckoutRequest("cad", 40, wait=5.0))
        await pool.checkin("beta", held.token)
        pool.crash("gamma")
        await pool.until(lambda: state_of(pool, "gamma") == "down")
        await drain_and_wait(pool, "alpha")
        await drain(pool, "alpha", on=False)
        await pool.advance(2.0)
        (pool.data_dir("gamma") / "ceilings.json").unlink()
        pool.start("gamma", reboot=True)
        await pool.advance(10.0)
        # Half of beta's seats are in the free pool, and gamma has got none of those either.
        assert (pool.server("gamma").status(), shares(pool)) == ("recovering", [0, 20, 0])
        await pool.until(lambda: shares(pool) == [20, 15, 5], within_s=TTL_S)
