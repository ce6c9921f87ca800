"""A server that has lost its data rejoins under its name, as a new generation."""

import pytest
from support.virtual.scenario_helpers import allocated, heartbeat_and_confirm, must_checkout

from licraft.core.pool.invariants import check_invariants
from licraft.replication.member_id import MemberId
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerRequest
from licraft.testing import InProcessPool, run_virtual
from licraft.testing.raft.safety_checker import SafetyViolation


def make_pool() -> InProcessPool:
    return InProcessPool(3, raft=True, lease_s=1.0, ttl_s=4.0)


async def add(pool: InProcessPool, name: str):
    request = ServerRequest(name, f"http://{name}.invalid:7700", f"{name}.invalid:7800")
    return await pool.server("alpha").admin.change_handlers.add_server(request)


async def remove(pool: InProcessPool, name: str):
    alpha = pool.server("alpha")
    assert (await alpha.admin.change_handlers.remove_server(name)).state == "removing"
    await pool.until(lambda: name not in alpha.state.servers, f"{name} is removed")
    pool.forget(name)


async def replace(pool: InProcessPool, name: str):
    """Remove a server, and add it again with an empty disk."""
    await remove(pool, name)
    pool.join(name, (await add(pool, name)).generation)
    await pool.until(pool.serving, f"{name} has rejoined")


@pytest.mark.parametrize("from_snapshot", [False, True])
async def test_each_generation_serves_leads_and_restarts(from_snapshot):
    async with make_pool() as pool:
        await pool.install({"cad": 6})
        for generation in (2, 3):
            pool.crash("gamma")
            if from_snapshot:
                pool.log.compact()
            await replace(pool, "gamma")
            view = pool.server("alpha").admin.views.pool_status()
            assert (view.servers[2].generation, view.servers[2].incarnation) == (generation, 1)
            assert view.removed == {"gamma": generation - 1}
        token = await must_checkout(pool, "gamma", 6, wait=2.0)
        assert (
            await pool.server("beta").admin.change_handlers.set_leader("gamma")
        ).leader == "gamma"
        await pool.heartbeat("gamma", token)
        pool.crash("gamma")
        pool.crash("beta")
        pool.start("gamma")  # The quorum now depends on its vote.
        await pool.until(pool.serving)
        assert allocated(pool) == {"gamma": 6}


async def test_name_is_refused_until_the_old_seats_are_reclaimed():
    async with make_pool() as pool:
        pool.crash("gamma")
        await pool.server("alpha").admin.change_handlers.remove_server("gamma")
        refusal = await add(pool, "gamma")
        assert isinstance(refusal, Problem)
        assert "when the removal is complete" in refusal.detail


async def test_clients_keep_their_seats_and_old_tokens_get_no_extra_seat():
    async with make_pool() as pool:
        await pool.install({"cad": 3})
        live, silent = await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma", 2, 2)
        pool.crash("gamma")
        alpha = pool.server("alpha")
        await alpha.admin.change_handlers.remove_server("gamma")
        while "gamma" in alpha.state.servers:
            result = await heartbeat_and_confirm(pool, "beta", live)
            assert result.status in ("pending", "adopted", "renewed")
            live = result.token or live
            await pool.advance(0.3)
        pool.forget("gamma")
        pool.join("gamma", (await add(pool, "gamma")).generation)
        await pool.until(pool.serving)
        assert (await heartbeat_and_confirm(pool, "beta", live)).status == "renewed"
        # The new generation must not report the old one's checkout as checked in.
        result = await heartbeat_and_confirm(pool, "gamma", silent)
        assert (result.status, result.server) == ("converted", "gamma")
        assert allocated(pool) == {"beta": 1, "gamma": 2}


async def test_state_stays_valid_while_a_move_to_the_old_generation_is_remembered():
    async with make_pool() as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "beta")
        await pool.server("alpha").admin.change_handlers.drain("beta", on=True)
        await pool.advance(0.2)
        assert (await heartbeat_and_confirm(pool, "gamma", token)).status == "adopted"
        state = pool.server("alpha").state
        moves = dict(state.servers["beta"].moved_checkouts)
        await remove(pool, "gamma")
        await add(pool, "gamma")
        state.servers["beta"].moved_checkouts = moves  # As if the leader had not pruned them yet.
        assert moves
        assert check_invariants(state) == []


@pytest.mark.parametrize("impostor", ["old disk", "second empty disk"])
async def test_another_disk_under_the_name_is_never_counted(impostor):
    async with make_pool() as pool:
        await pool.install({"cad": 3})
        old_host = pool.log.hosts["gamma"]
        pool.crash("gamma")
        await replace(pool, "gamma")
        pool.forget("gamma")
        pool.log.checker.forget_server("gamma")
        pool.join("gamma", 2 if impostor == "second empty disk" else 1)
        if impostor == "old disk":
            pool.crash("gamma")
            pool.log.hosts["gamma"] = old_host
            pool.start("gamma")
        await pool.advance(5)
        assert not pool.server("gamma").may_grant()
        reason = pool.server("alpha").replicated.exclusion_reason(
            pool.log.hosts["gamma"].member_id, None
        )
        assert ("again as generation 2" if impostor == "old disk" else "another data_dir") in reason
        pool.crash("beta")
        await pool.advance(5)
        assert not any(pool.server(name).may_grant() for name in ("alpha", "gamma"))


async def test_disk_can_be_replaced_until_the_server_votes():
    async with make_pool() as pool:
        await remove(pool, "gamma")
        await add(pool, "gamma")
        state = pool.server("alpha").state
        pool.join("gamma", 2)
        while not state.servers["gamma"].directory_id:
            await pool.advance(0.001)
        pool.forget("gamma")
        assert not state.servers["gamma"].is_voter
        pool.join("gamma", 2)
        await pool.until(pool.serving)


async def test_wrong_generation_does_not_join():
    async with make_pool() as pool:
        await remove(pool, "gamma")
        await add(pool, "gamma")
        pool.join("gamma", 3)
        await pool.advance(3)
        assert pool.server("alpha").state.servers["gamma"].state_name == "joining"


async def meet_a_server_that_missed_the_removal():
    """Let beta, which still counts the old gamma, reach only the new one."""
    async with make_pool() as pool:
        await pool.install({"cad": 3})
        pool.crash("beta")
        await add(pool, "delta")
        pool.join("delta")
        await pool.until(pool.serving)
        await remove(pool, "gamma")
        pool.log.checker.forget_server("gamma")
        pool.join("gamma", (await add(pool, "gamma")).generation)
        pool.log.isolate("beta", "gamma")
        pool.start("beta")
        await pool.advance(10)
        assert "gamma" in pool.engine("beta").status().connected
        assert pool.server("alpha").may_grant()
        assert not pool.server("beta").may_grant()


def test_new_generation_cannot_vote_for_the_old_one():
    run_virtual(meet_a_server_that_missed_the_removal())


def test_ignoring_the_generation_elects_a_second_leader(monkeypatch):
    monkeypatch.setattr(MemberId, "__str__", lambda member: member.name)
    with pytest.raises(SafetyViolation, match=r"beta (and alpha )?leads? term|alpha and beta lead"):
        run_virtual(meet_a_server_that_missed_the_removal())
