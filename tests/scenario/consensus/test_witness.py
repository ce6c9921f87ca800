"""A witness votes, holds no seats and hands leadership on."""

import msgspec
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
)

from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerList, ServerRequest
from licraft.testing import InProcessPool


def make_pool(*witnesses: str, raft: bool = False) -> InProcessPool:
    return InProcessPool(3, raft=raft, lease_s=1.0, ttl_s=8.0, witnesses=witnesses)


def status(pool: InProcessPool, at: str = "alpha"):
    return pool.server(at).admin.views.pool_status()


def witnesses(pool: InProcessPool) -> list[str]:
    return [server.name for server in status(pool).servers if server.witness]


async def settle(pool: InProcessPool):
    await pool.install({"cad": 6})
    await pool.advance(2)


async def restart(pool: InProcessPool, name: str, *, witness: bool):
    pool.crash(name)
    (pool.witnesses.add if witness else pool.witnesses.discard)(name)
    pool.start(name)
    await pool.until(pool.serving)
    await pool.advance(1)


async def test_witness_holds_no_seats_is_hidden_from_clients_and_is_no_alert():
    async with make_pool("gamma") as pool:
        await settle(pool)
        assert "gamma" not in allocated(pool)
        _, granted = await pool.checkout("alpha", CheckoutRequest("cad", 6, wait=2.0))
        listed = msgspec.json.decode(granted.servers, type=ServerList).list
        assert [server.name for server in listed] == ["alpha", "beta"]
        assert "is a witness" in (await expect_denial(pool, "gamma")).detail
        readiness = pool.server("gamma").admin.views.readiness()
        assert (readiness.ready, readiness.state) == (False, "witness")
        assert witnesses(pool) == ["gamma"]
        for name in pool.names:
            assert [server.state for server in status(pool, name).servers] == ["up"] * 3
            assert status(pool, name).trouble == []
            assert not [c for c in status(pool, name).concerns if c.topic == "servers"]


async def test_clients_fail_over_to_the_other_data_center_and_never_to_the_witness():
    async with make_pool("gamma", raft=True) as pool:
        await settle(pool)
        token = await must_checkout(pool, "alpha", 2)
        pool.crash("alpha")
        await pool.until(lambda: status(pool, "beta").servers[0].state == "down")
        await pool.until(pool.serving)
        refusal = await pool.heartbeat("gamma", token)
        assert isinstance(refusal, Problem)
        assert (refusal.status, refusal.code) == (503, "draining")
        assert (await heartbeat_and_confirm(pool, "beta", token)).status == "adopted"


async def test_witness_with_the_newest_log_wins_the_election_and_hands_on():
    async with make_pool("gamma", raft=True) as pool:
        await settle(pool)
        pool.crash("beta")
        await pool.install({"cad": 9})
        pool.crash("alpha")
        pool.start("beta")
        await pool.until(lambda: pool.log.leader == "gamma", "the witness leads", 10)
        await pool.until(lambda: pool.log.leader == "beta", "beta leads", 3)
        await must_checkout(pool, "beta", 9, wait=20.0)


async def test_first_listed_server_does_not_lead_if_it_is_a_witness():
    async with make_pool("alpha", raft=True) as pool:
        await pool.advance(15)
        assert pool.leader == "beta"
        term = status(pool).term
        pool.crash("beta")
        await pool.advance(5)
        assert (pool.leader, status(pool).term) == ("gamma", term + 1)


async def test_witness_does_not_trade_leadership_with_a_server_whose_disk_is_slow():
    async with InProcessPool(3, raft=True, witnesses=["beta", "gamma"]) as pool:
        await settle(pool)
        pool.log.hosts["alpha"].disk_s = 0.25
        await pool.advance(30)
        assert pool.server("alpha").lease.health_monitor.slow_disk
        term = status(pool).term
        await pool.advance(40)
        assert status(pool).term == term


async def test_witness_cannot_be_undrained_or_chosen_as_the_leader():
    async with make_pool("gamma") as pool:
        await settle(pool)
        changes = pool.server("alpha").admin.change_handlers
        for refusal in (await changes.drain("gamma", on=False), await changes.set_leader("gamma")):
            assert refusal.status == 409
            assert "gamma is a witness" in refusal.detail


async def test_server_becomes_a_witness_and_returns_without_losing_a_seat():
    async with make_pool() as pool:
        await settle(pool)
        moving, staying = [await must_checkout(pool, "gamma") for _ in range(2)]
        await restart(pool, "gamma", witness=True)
        assert allocated(pool)["gamma"] == 2
        assert (await send_one_heartbeat(pool, "alpha", moving)).status == "adopted"
        # A client that reaches no other server keeps its seat at the witness.
        for _ in range(4):
            assert (await send_one_heartbeat(pool, "gamma", staying)).status == "renewed"
            await pool.advance(4.5)
        await pool.checkin("gamma", staying)
        await pool.until(lambda: "gamma" not in allocated(pool))
        await restart(pool, "gamma", witness=False)
        assert witnesses(pool) == []
        await must_checkout(pool, "gamma", 6, wait=2.0)


async def test_last_server_with_seats_is_not_removed_and_does_not_become_a_witness():
    async with make_pool("beta", "gamma") as pool:
        await settle(pool)
        refusal = await pool.server("alpha").admin.change_handlers.remove_server("alpha")
        assert "all other servers of the pool are witnesses" in refusal.detail
        await restart(pool, "alpha", witness=True)
        await must_checkout(pool, "alpha", 6, wait=2.0)
        assert "only_witnesses" in [concern.code for concern in status(pool).concerns]


async def test_new_pool_of_only_witnesses_says_so():
    async with make_pool("alpha", "beta", "gamma") as pool:
        await pool.advance(3)
        assert len(witnesses(pool)) == 2
        assert "only_witnesses" in [concern.code for concern in status(pool).concerns]


async def test_added_witness_is_never_offered_to_clients():
    async with make_pool(raft=True) as pool:
        request = ServerRequest("delta", "http://delta.invalid:7700", "delta.invalid:7800")
        await pool.server("alpha").admin.change_handlers.add_server(request)
        pool.witnesses.add("delta")
        pool.join("delta")
        state = pool.server("alpha").state
        while not state.servers["delta"].is_active:
            await pool.advance(0.001)
        assert not state.servers["delta"].may_grant
        assert "delta" not in status(pool).priority
