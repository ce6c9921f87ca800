"""Deadlines for failover, restarts, borrowing, events and closing a client, in virtual time.

The integration tests check the same outcomes with real processes, but do not time them.
"""

from statistics import median

import pytest
from support.virtual.scenario_helpers import expect_denial, must_checkout, send_one_heartbeat
from unit.client.whole_pool import WholePool

from licraft.schema.events import EventKind
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

LEASE_S = 3.0
STEP_DOWN_S = 1.0
POLL_S = 0.1
"""Allowance for the intervals at which the servers and the test look at the clock."""

SEEDS = pytest.mark.parametrize("seed", [1, 2, 3])


def a_pool(seed: int = 1) -> InProcessPool:
    return InProcessPool(3, lease_s=LEASE_S, raft=True, seed=seed, leader_handback=False)


def followers(pool: InProcessPool) -> list[str]:
    return [name for name in pool.names if name != pool.leader]


@SEEDS
async def test_an_isolated_leader_steps_down_and_is_replaced_within_two_seconds(seed):
    async with a_pool(seed) as pool:
        await pool.install({"cad": 30})
        old, others = pool.leader, followers(pool)
        began_s = pool.now()
        pool.log.isolate(old)
        await pool.until(lambda: not pool.engine(old).status().leads)
        assert pool.now() - began_s < STEP_DOWN_S + POLL_S
        await pool.until(lambda: pool.log.leader in others)
        assert pool.now() - began_s < 2 * STEP_DOWN_S
        pool.log.heal()
        await pool.until(lambda: pool.engine(old).status().leader in others, within_s=5.0)
        await pool.until(pool.serving, within_s=5.0)


async def test_the_pool_typically_commits_again_about_a_second_after_its_leader_is_killed():
    took_s = []
    for seed in range(1, 6):
        async with a_pool(seed) as pool:
            await pool.install({"cad": 30})
            old = pool.leader
            began_s = pool.now()
            pool.crash(old)
            await pool.until(lambda: pool.log.leader is not None)
            await pool.install({"cad": 31})
            took_s.append(pool.now() - began_s)
    assert median(took_s) < 1.2


async def test_an_isolated_follower_does_not_delay_commits():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        lost = followers(pool)[-1]
        pool.log.isolate(lost)
        for seats in range(31, 41):
            await pool.advance(1.0)
            text = pool.license_text({"cad": seats})
            began_s = pool.now()
            answer = await pool.server(pool.leader).admin.change_handlers.install_license(text)
            assert not isinstance(answer, Problem), answer
            assert pool.now() - began_s < 0.2


@SEEDS
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_server_borrows_within_two_seconds_after_another_is_killed(role, seed):
    async with a_pool(seed) as pool:
        await pool.install({"cad": 99})
        borrower, follower = followers(pool)
        began_s = pool.now()
        pool.crash(pool.leader if role == "leader" else follower)
        await must_checkout(pool, borrower, 34, wait=5.0)
        assert pool.now() - began_s < 2.0


@SEEDS
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_killed_server_grants_again_within_five_seconds_of_its_start(role, seed):
    async with a_pool(seed) as pool:
        await pool.install({"cad": 30})
        victim = pool.leader if role == "leader" else followers(pool)[0]
        token = await must_checkout(pool, victim)
        pool.crash(victim)
        await pool.advance(2 * LEASE_S)
        pool.start(victim)
        await pool.until(pool.server(victim).may_grant, within_s=5.0)
        assert (await send_one_heartbeat(pool, victim, token)).status == "renewed"


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_server_without_quorum_stops_granting_within_its_lease(role):
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        last = pool.leader if role == "leader" else followers(pool)[0]
        for name in pool.names:
            if name != last:
                pool.crash(name)
        await must_checkout(pool, last)
        await pool.advance(LEASE_S)
        assert (await expect_denial(pool, last)).code == "no_quorum"


async def test_one_client_takes_all_seats_through_one_server_within_five_seconds():
    async with a_pool() as pool:
        await pool.install({"cad": 100})
        server = followers(pool)[0]
        began_s = pool.now()
        for _ in range(100):
            await must_checkout(pool, server)
        assert pool.now() - began_s < 5.0


async def test_every_server_has_the_event_of_a_grant_within_three_seconds():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, followers(pool)[0])
        await pool.advance(3.0)
        for name in pool.names:
            kinds = [told.event.kind for told in pool.server(name).events.events_after(0)]
            assert EventKind.GRANTED in kinds


async def test_a_client_closes_within_three_seconds_when_no_server_responds():
    async with WholePool() as pool:
        client = pool.client()
        await client.checkout("cad")
        pool.line.way_s = 1000.0
        began_s = pool.now()
        await client.aclose()
        assert pool.now() - began_s < 3.0 + POLL_S
