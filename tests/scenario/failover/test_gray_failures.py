"""A server that runs but cannot keep its lease is marked down, and no seat is lost."""

import asyncio

import pytest
from support.virtual.failover_helpers import in_use
from support.virtual.scenario_helpers import must_checkout

from licraft.core.pool.state import ServerStatus
from licraft.replication.peer_transport import CONNECT_S, IDLE_TIMEOUT_S, RETRY_S
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool
from licraft.testing.raft.environment import DISK_S

LEASE_S, TTL_S = 3.0, 30.0
RECONNECT_S = CONNECT_S + max(RETRY_S)
"""A connection attempt that began during a partition must time out before the next one."""


def a_pool(servers=3, lease_s=LEASE_S):
    return InProcessPool(servers, lease_s=lease_s, ttl_s=TTL_S, threshold=1.0, raft=True)


def server_state(pool, name, by="gamma"):
    return pool.server(by).state.servers[name]


def alerts(pool, at):
    return {(c.code, c.about): c for c in pool.server(at).admin.views.pool_status().concerns}


async def slow_disk(pool, name, disk_s=4.0):
    pool.log.hosts[name].disk_s = disk_s
    try:
        await asyncio.Future()
    finally:
        pool.log.hosts[name].disk_s = DISK_S


async def hanging_disk(pool, name):
    pool.log.hosts[name].hangs = True
    try:
        await asyncio.Future()
    finally:
        pool.log.hosts[name].hangs = False


async def stalls(pool, name):
    try:
        while True:
            pool.pause(name)
            await pool.advance(1.2 * LEASE_S)
            pool.resume(name)
            await pool.advance(0.06)
    finally:
        pool.resume(name)


async def slow_link(pool, name):
    """Delay the messages that the server receives, but not those that it sends."""
    slow_s = pool.log.world.network.slow_s
    try:
        for delay_s in (0.25 * LEASE_S, 0.5 * LEASE_S, 0.8 * LEASE_S):  # No connection breaks.
            slow_s.update({(other, name): delay_s for other in pool.names if other != name})
            await pool.advance(1.0)
        await asyncio.Future()
    finally:
        slow_s.clear()


async def slow_disk_and_one_link_cut(pool, name):
    """Slow down the disk and cut one link, so the server cannot see that the others have quorum."""
    pool.log.world.network.block(("gamma", name))
    try:
        await slow_disk(pool, name)
    finally:
        pool.log.heal()


async def crash_loop(pool, name):
    """Crash the server each time it comes up, and restart it before the others can mark it down."""
    try:
        while True:
            pool.crash(name)
            await pool.advance(1.0)
            server = pool.start(name)
            await pool.until(lambda server=server: server.lease.is_up, within_s=1e6)
    finally:
        if name not in pool.running:
            pool.start(name)


FAULTS = (slow_disk, hanging_disk, stalls, slow_link, slow_disk_and_one_link_cut, crash_loop)


async def move(pool, token, to):
    """Send heartbeats to another server, as a client does, until the seat has moved there."""
    confirm = {}
    while True:
        results = await pool.heartbeat(to, token, confirm=confirm)
        if not isinstance(results, Problem):
            if results[0].status == "confirm":
                confirm = {results[0].id: results[0].down_index}
                continue
            if results[0].status != "pending":
                return results[0].status
        await pool.advance(1.0)


@pytest.mark.gate
@pytest.mark.parametrize("victim", ["alpha", "beta"], ids=["leader", "follower"])
@pytest.mark.parametrize("fault", FAULTS)
async def test_clients_and_seats_move_off_a_faulty_server_until_it_recovers(fault, victim, request):
    if fault is slow_link:  # This server has a lease at times, and could renew the seat itself.
        request.getfixturevalue("handovers")
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        assert pool.leader == "alpha"
        token = await must_checkout(pool, victim)
        failing = asyncio.create_task(fault(pool, victim))
        async with asyncio.timeout(2 / 3 * TTL_S):
            await pool.advance(2 * LEASE_S)
            assert await move(pool, token, "gamma") in ("adopted", "converted")
        await pool.until(lambda: server_state(pool, victim).reclaimed, within_s=10 * TTL_S)
        await must_checkout(pool, "gamma", 5)

        failing.cancel()
        await pool.advance(0.1)
        await pool.until(lambda: pool.serving() and pool.log.leader == "alpha", within_s=4 * TTL_S)


@pytest.mark.production_tick
@pytest.mark.gate
async def test_a_follower_on_a_slow_link_stays_down_after_its_first_relapse():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        failing = asyncio.create_task(slow_link(pool, "beta"))
        await pool.until(lambda: not server_state(pool, "beta").is_active, within_s=3 * TTL_S)
        starts = server_state(pool, "beta").starts
        await pool.until(lambda: server_state(pool, "beta").reclaimed, within_s=2.5 * TTL_S)
        assert server_state(pool, "beta").starts <= starts + 1
        failing.cancel()
        await pool.until(pool.serving, within_s=5 * LEASE_S)


@pytest.mark.gate
async def test_a_server_that_is_cut_off_twice_stays_down_until_its_clients_can_have_moved():
    async def cut_off_until_down():
        pool.log.isolate("beta")
        await pool.until(lambda: not server_state(pool, "beta").is_active, within_s=2 * LEASE_S)
        pool.log.heal()

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta")
        await cut_off_until_down()
        await pool.until(pool.serving, within_s=RECONNECT_S + LEASE_S / 3)
        await cut_off_until_down()
        await pool.advance(1.9 * LEASE_S)
        assert not server_state(pool, "beta").is_active
        assert await move(pool, token, "gamma") == "adopted"
        await pool.until(pool.serving, within_s=2 * LEASE_S)


@pytest.mark.gate
@pytest.mark.usefixtures("handovers")
async def test_a_handover_that_is_requested_while_the_lease_lapses_follows_its_renewal():
    # The lease must lapse before the connection closes, or the server may return too late.
    async with a_pool(lease_s=0.75 * IDLE_TIMEOUT_S) as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "beta")
        beta = pool.server("beta")
        pool.log.world.network.block(("alpha", "beta"))  # Its own renewal is still committed.
        assert (await pool.heartbeat("gamma", token))[0].status == "pending"
        await pool.until(lambda: not beta.lease.is_valid(), within_s=LEASE_S)
        pool.log.heal()
        await pool.until(lambda: in_use(pool, "gamma") == 1, within_s=LEASE_S)
        assert server_state(pool, "beta").incarnation == 1


@pytest.mark.production_tick
@pytest.mark.gate
@pytest.mark.parametrize("fault", [slow_disk, hanging_disk])
async def test_every_server_reports_the_slow_disk_until_it_recovers(fault):
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        failing = asyncio.create_task(fault(pool, "beta"))
        await pool.advance(5 * LEASE_S)
        for name in pool.names:
            found = alerts(pool, name)
            assert str(pool.data_dir("beta")) in found["disk_slow", "beta"].text
            assert found["server_unhealthy", "beta"].params["cause"] == "slow_disk"
            assert not any("majority" in alert.text for alert in found.values())
        assert "disk" in (await pool.heartbeat("beta", "any")).detail
        failing.cancel()
        await pool.advance(7 * LEASE_S)
        assert not any(alerts(pool, name) for name in pool.names)


async def test_leader_with_a_slow_disk_steps_down_and_keeps_serving_as_unhealthy():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        failing = asyncio.create_task(slow_disk(pool, "alpha", 0.3))
        await pool.until(lambda: pool.log.leader in ("beta", "gamma"), within_s=5 * LEASE_S)
        await pool.advance(LEASE_S)
        await must_checkout(pool, "alpha")
        healthy = {
            server.name: server.healthy
            for server in pool.server("gamma").admin.views.pool_status().servers
        }
        assert healthy == {"alpha": False, "beta": True, "gamma": True}
        assert all(server_state(pool, name).incarnation == 1 for name in pool.names)
        failing.cancel()
        await pool.until(lambda: pool.log.leader == "alpha")


async def test_a_leader_whose_slow_links_starve_the_followers_steps_down():
    """The leader's own lease renewals take one round trip, but a follower's take two."""
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        for step in range(1, 9):  # So gradually that no election times out.
            for other in ("beta", "gamma"):
                for way in (("alpha", other), (other, "alpha")):
                    pool.log.world.network.slow_s[way] = 0.1 * step
            await pool.advance(0.5)
        assert pool.log.leader == "alpha"
        await pool.until(lambda: pool.log.leader in ("beta", "gamma"), within_s=6 * LEASE_S)
        await pool.advance(LEASE_S)
        await must_checkout(pool, "beta")
        await must_checkout(pool, "gamma")


async def test_if_all_disks_are_slow_the_leader_stays_and_all_serve():
    async with a_pool() as pool:
        term = pool.server("alpha").engine.status().term
        for host in pool.log.hosts.values():
            host.disk_s = 0.2
        await pool.advance(TTL_S)
        assert any(server_state(pool, name).slow_disk for name in pool.names)
        assert pool.server("alpha").engine.status().term == term
        assert all(server_state(pool, name).incarnation == 1 for name in pool.names)


@pytest.mark.gate
async def test_a_flapping_server_comes_up_early_if_the_pool_needs_it():
    async with a_pool() as pool:
        failing = asyncio.create_task(crash_loop(pool, "beta"))
        await pool.until(lambda: server_state(pool, "beta").reclaimed, within_s=10 * TTL_S)
        failing.cancel()
        await pool.advance(LEASE_S)
        assert alerts(pool, "gamma")["server_unhealthy", "beta"].params["cause"] == "flapping"
        pool.crash("alpha")
        await pool.until(pool.server("beta").may_grant, within_s=2 * LEASE_S)


@pytest.mark.gate
async def test_a_gap_in_leadership_restarts_the_wait_of_a_flapping_server():
    """A known fault: the server is healthy, but without a leader its probes cannot show that."""
    async with a_pool() as pool:
        failing = asyncio.create_task(crash_loop(pool, "beta"))
        await pool.until(lambda: server_state(pool, "beta").reclaimed, within_s=10 * TTL_S)
        failing.cancel()
        monitor = pool.server("beta").lease.health_monitor
        await pool.until(lambda: 0 < monitor.probation_left_s() < 2 * LEASE_S, within_s=2 * TTL_S)
        for name in ("alpha", "gamma"):
            pool.log.isolate(name)
        await pool.advance(LEASE_S)
        pool.log.heal()
        await pool.advance(TTL_S)
        assert not pool.server("beta").may_grant(), "the fault is fixed, so invert this check"
        await pool.until(pool.server("beta").may_grant, within_s=TTL_S)


async def test_a_server_that_is_restarted_three_times_in_a_row_never_goes_down():
    async with a_pool() as pool:
        await pool.advance(3 * LEASE_S)
        for _ in range(3):
            pool.crash("beta")
            await pool.until(pool.start("beta").may_grant, within_s=LEASE_S / 2)
        assert server_state(pool, "beta").status is ServerStatus.UP


async def test_after_a_loss_of_quorum_no_server_has_to_go_down():
    async with a_pool() as pool:
        for name in pool.names:
            pool.log.isolate(name)
        await pool.advance(3 * LEASE_S)
        pool.log.heal()
        await pool.until(pool.serving, within_s=LEASE_S)
        assert all(server_state(pool, name).incarnation == 1 for name in pool.names)
