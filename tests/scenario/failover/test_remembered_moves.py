"""How long the pool remembers to which server a checkout has moved."""

import pytest
from support.virtual.failover_helpers import (
    DRIFT,
    TTL_S,
    checkout_all_seats,
    confirm_at_other_server,
    in_use,
    make_failover_pool,
    wait_for_allocations,
    wait_until_marked_down,
)
from support.virtual.scenario_helpers import (
    count_committed,
    fate_of,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.log.commands import ForgetMoves, Reclaim
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool, late


def remembered(pool: InProcessPool, server: str = "") -> int:
    """Return how many moves the pool's state remembers, in total or from one server."""
    servers = pool.server(pool.leader).state.servers.values()
    return sum(len(s.moved_checkouts) for s in servers if server in ("", s.name))


async def assert_renewed(pool: InProcessPool, server: str, *tokens: str | None):
    """Send a heartbeat for each token, and assert that it is renewed."""
    for token in tokens:
        assert (await send_one_heartbeat(pool, server, token or "")).status == "renewed"


@pytest.mark.usefixtures("handovers")
async def test_every_earlier_token_leads_to_the_server_that_has_the_checkout():
    """The checkout moved several times, and the client did not get the later tokens."""

    async with make_failover_pool() as pool:
        tokens = {"gamma": (await checkout_all_seats(pool))["gamma"]}
        for name in ("beta", "alpha", "gamma", "beta"):
            moved = await send_one_heartbeat(pool, name, tokens["gamma"])
            assert (moved.status, moved.server) == ("adopted", name)
            tokens[f"{name} again" if name in tokens else name] = moved.token or ""
            await pool.advance(0.1)
        await wait_for_allocations(pool, {"alpha": 2, "beta": 4})
        for token in tokens.values():
            for name in ("alpha", "beta"):
                assert (await send_one_heartbeat(pool, name, token)).status == "adopted"
                await pool.advance(0.1)
        pool.crash("beta")
        await wait_until_marked_down(pool, "beta")
        for token in tokens.values():
            asked = await send_one_heartbeat(pool, "gamma", token)
            assert (asked.status, asked.server) == ("confirm", None)
        assert (await confirm_at_other_server(pool, "gamma", tokens["alpha"])).status == "adopted"
        for token in tokens.values():
            known = await send_one_heartbeat(pool, "gamma", token)
            assert known.status in ("renewed", "converted")
        assert in_use(pool, "gamma") == 2


async def checkout_with_id(pool: InProcessPool, server: str, id: str) -> Authorization | Problem:
    """Check out a seat with an id that the client chose."""
    _, answer = await pool.checkout(
        server, CheckoutRequest("cad", 1, id=id, client=ClientInfo("c"))
    )
    return answer


@pytest.mark.usefixtures("handovers")
async def test_id_of_a_moved_checkout_cannot_be_reused_until_the_move_is_forgotten():
    """The two checkouts could not be told apart."""

    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        granted = await checkout_with_id(pool, "gamma", "job-17")
        assert isinstance(granted, Authorization)
        moved = await send_one_heartbeat(pool, "beta", granted.token)
        assert await pool.checkin("beta", moved.token or "") == ["job-17"]
        again = await checkout_with_id(pool, "gamma", "job-17")
        assert isinstance(again, Problem)
        assert (again.status, again.code, again.field) == (400, "invalid_request", "id")
        assert (await send_one_heartbeat(pool, "gamma", granted.token)).status == "pending"
        assert isinstance(await checkout_with_id(pool, "alpha", "job-17"), Authorization)
        await pool.advance(TTL_S)
        await pool.until(lambda: remembered(pool) == 0)
        await pool.advance(0.1)
        assert isinstance(await checkout_with_id(pool, "gamma", "job-17"), Authorization)


@pytest.mark.usefixtures("handovers")
async def test_server_that_has_not_applied_a_move_grants_no_second_checkout():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        token = await must_checkout(pool, "gamma", 2)
        pool.engine("alpha").lag_s = 0.3
        assert (await send_one_heartbeat(pool, "beta", token)).status == "adopted"
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "pending"
        await pool.advance(1.0)
        assert (await send_one_heartbeat(pool, "alpha", token)).status == "adopted"
        assert [in_use(pool, name) for name in pool.names] == [2, 0, 0]


@pytest.mark.production_tick
@pytest.mark.parametrize("rate", [1.0, 1.0 + DRIFT])
@pytest.mark.usefixtures("handovers")
async def test_move_is_forgotten_once_all_earlier_tokens_have_expired(rate):
    """The tokens expire one `ttl` later on the slowest clock, and the leader's clock may be the
    fastest.
    """

    async with make_failover_pool(rates={"alpha": rate}) as pool:
        tokens = await checkout_all_seats(pool)
        for name, to in (("gamma", "beta"), ("alpha", "gamma")):
            valid_until_s = pool.now() + TTL_S
            moved = await send_one_heartbeat(pool, to, tokens[name])
            assert moved.status == "adopted"
            await pool.until(lambda: remembered(pool) == 1, within_s=1.0)
            await pool.until(lambda: remembered(pool) == 0)
            assert pool.now() >= valid_until_s
            assert pool.now() <= valid_until_s + TTL_S * DRIFT + 0.5


@pytest.mark.production_tick
@pytest.mark.usefixtures("handovers")
async def test_new_leader_restarts_the_timer_for_forgetting_moves():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        assert (await send_one_heartbeat(pool, "beta", tokens["gamma"])).status == "adopted"
        await pool.advance(TTL_S - 1.0)
        pool.log.elect("beta")
        elected_s = pool.now()
        await pool.until(lambda: remembered(pool) == 0)
        assert TTL_S * (1 + DRIFT) <= pool.now() - elected_s < TTL_S * (1 + DRIFT) + 0.5


@pytest.mark.parametrize("returns", [False, True])
async def test_moves_from_a_server_that_is_down_are_forgotten_when_it_is_back_or_reclaimed(returns):
    """The server learns of the moves when it returns, so no checkout is adopted twice."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        moved = await confirm_at_other_server(pool, "beta", tokens["gamma"])
        if returns:
            pool.start("gamma")
            await pool.until(lambda: pool.server("gamma").may_grant())
        else:
            pool.log.fate = fate_of(Reclaim, late(3.0))
        moved_s = pool.now()
        await pool.until(lambda: remembered(pool, "gamma") == 1, "all know", within_s=1.0)
        while pool.now() < moved_s + TTL_S:
            assert remembered(pool, "gamma") == 1
            await assert_renewed(pool, "beta", moved.token)
            await pool.advance(2.0)
        await pool.until(lambda: remembered(pool) == 0, within_s=6.0)
        gamma = pool.server("alpha").state.servers["gamma"]
        assert gamma.reclaimed is not returns


@pytest.mark.gate
@pytest.mark.usefixtures("handovers")
async def test_memory_stays_bounded_when_clients_keep_moving():
    """One log entry makes the pool forget all moves that are old enough."""

    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        before, most, moves = pool.log.index, 0, 0
        while pool.now() < 6 * TTL_S:
            here, there = ("alpha", "beta") if moves % 2 else ("beta", "alpha")
            moved = await send_one_heartbeat(pool, there, await must_checkout(pool, here))
            assert moved.status == "adopted"
            await pool.checkin(there, moved.token or "")
            moves += 1
            await pool.advance(0.3)
            most = max(most, remembered(pool))
        assert most < TTL_S * (1 + DRIFT) / 0.3 + 2 < moves / 4
        # The leader proposes ForgetMoves at most once a second.
        await pool.until(lambda: remembered(pool) == 0, within_s=TTL_S * (1 + DRIFT) + 1.5)
        assert count_committed(pool, ForgetMoves, before) <= moves
