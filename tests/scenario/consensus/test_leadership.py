"""The leader is chosen by priority, unless an administrator chooses one."""

import pytest

from licraft.errors import NotExecuted
from licraft.schema.problems import Problem
from licraft.schema.servers import LeaderAnswer
from licraft.server.leader import HANDBACK_S
from licraft.testing import InProcessPool


async def lead(pool: InProcessPool, at: str, server: str) -> LeaderAnswer | Problem:
    return await pool.server(at).admin.change_handlers.set_leader(server)


async def test_leadership_returns_to_the_highest_priority_server_once_it_is_stable():
    async with InProcessPool(3) as pool:
        pool.crash("alpha")
        await pool.until(lambda: pool.log.leader not in (None, "alpha"), "another leads")
        pool.start("alpha")
        await pool.until(lambda: pool.server("alpha").may_grant(), "alpha serves")
        await pool.advance(HANDBACK_S - 1.0)
        assert pool.leader != "alpha"
        await pool.advance(2.0)
        assert pool.leader == "alpha"


async def test_flapping_server_is_not_handed_leadership():
    async with InProcessPool(3) as pool:
        pool.log.elect("gamma")
        for _ in range(4):
            for name in ("alpha", "beta"):
                pool.crash(name)
                pool.start(name)
                await pool.advance(HANDBACK_S / 2 - 1.0)
                assert pool.leader == "gamma"


async def test_isolated_server_reports_no_leader_even_if_its_engine_remembers_one():
    async with InProcessPool(3) as pool:
        before = pool.server("gamma").admin.views.pool_status()
        assert (before.leader, before.priority[0]) == ("alpha", "alpha")
        pool.log.isolate("gamma")
        assert pool.engine("gamma").status().leader == "alpha"
        view = pool.server("gamma").admin.views.pool_status()
        assert view.leader is None
        assert {server.role for server in view.servers} == {"follower"}
        for name in ("alpha", "beta"):
            view = pool.server(name).admin.views.pool_status()
            assert view.leader == "alpha"
            roles = {server.name: server.role for server in view.servers}
            assert roles == {"alpha": "leader", "beta": "follower", "gamma": "follower"}
        pool.log.heal()
        assert pool.server("gamma").admin.views.pool_status().leader == "alpha"


async def test_server_that_lost_only_its_link_to_the_leader_reports_no_leader():
    async with InProcessPool(3) as pool:
        pool.log.cut("alpha", "gamma")
        assert pool.server("gamma").admin.views.pool_status().leader is None
        assert pool.server("beta").admin.views.pool_status().leader == "alpha"


async def test_without_handback_leadership_stays():
    async with InProcessPool(3, leader_handback=False) as pool:
        pool.log.elect("gamma")
        await pool.advance(5 * HANDBACK_S)
        assert pool.leader == "gamma"


@pytest.mark.gate
@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
async def test_an_administrator_hands_leadership_over_at_any_server(at):
    async with InProcessPool(3) as pool:
        answer = await lead(pool, at, "gamma")
        assert isinstance(answer, LeaderAnswer)
        assert answer.leader == pool.leader == "gamma"
        # Leadership is not handed back, because the administrator chose this leader.
        await pool.advance(5 * HANDBACK_S)
        assert pool.leader == "gamma"
        # A temporary leader hands leadership back to the chosen one.
        pool.log.elect("beta")
        await pool.advance(HANDBACK_S + 1.0)
        assert pool.leader == "gamma"


async def test_leader_preference_is_cleared_when_that_server_goes_down():
    async with InProcessPool(3) as pool:
        await lead(pool, "alpha", "gamma")
        pool.crash("gamma")
        await pool.until(
            lambda: pool.server("alpha").state.servers["gamma"].status == "down", "it is down"
        )
        pool.start("gamma")
        await pool.advance(5 * HANDBACK_S)
        assert pool.leader == "alpha"


async def test_a_server_that_cannot_lead_is_refused():
    async with InProcessPool(3) as pool:
        answer = await lead(pool, "alpha", "delta")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code, answer.field) == (404, "not_found", "server")
        pool.crash("gamma")
        await pool.until(
            lambda: pool.server("alpha").state.servers["gamma"].status == "down", "it is down"
        )
        answer = await lead(pool, "beta", "gamma")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code) == (503, "no_quorum")
        assert "gamma is down" in answer.detail
        assert pool.leader == "alpha"
        assert pool.server("alpha").state.preferred_leader == ""


async def test_a_transfer_to_a_server_that_goes_down_is_refused():
    async with InProcessPool(3) as pool:
        pool.log.cut("alpha", "gamma")
        answer = await lead(pool, "beta", "gamma")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code) == (503, "no_quorum")
        assert "gamma is down" in answer.detail


async def test_a_transfer_that_fails_once_is_tried_again(monkeypatch):
    async with InProcessPool(3) as pool:
        engine = pool.engine("alpha")
        transfer, tried = engine.transfer, []

        async def late(server: str):
            tried.append(server)
            if len(tried) == 1:
                raise NotExecuted(f"{server} has not caught up with the log; try again")
            await transfer(server)

        monkeypatch.setattr(engine, "transfer", late)
        answer = await lead(pool, "beta", "gamma")
        assert isinstance(answer, LeaderAnswer)
        assert answer.leader == pool.leader == "gamma"


async def test_failed_transfer_reports_the_current_leader(monkeypatch):
    async def refuse(server: str):
        raise NotExecuted(f"{server} has not caught up with the log; try again")

    async with InProcessPool(3) as pool:
        monkeypatch.setattr(pool.engine("alpha"), "transfer", refuse)
        answer = await lead(pool, "beta", "gamma")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code) == (503, "outcome_unknown")
        assert "alpha is the leader instead of gamma" in answer.detail


async def test_a_stopping_server_abandons_a_transfer_that_it_has_begun():
    async with InProcessPool(3, leader_handback=False) as pool:
        old = pool.leader
        other = next(name for name in pool.names if name != old)
        pool.server(old).leader.transfer_leadership(other)
        pool.server(old).leader.close()
        await pool.advance(2)
        assert pool.leader == old
