"""Floors and borrowing that is switched off protect only a server that is in service."""

import pytest
from support.virtual.failover_helpers import make_failover_pool, wait_for_allocations
from support.virtual.scenario_helpers import expect_denial, must_checkout, send_one_heartbeat

from licraft.core.log.commands import Drain, SetBorrowing
from licraft.core.seats.borrow_types import BorrowingLimits
from licraft.testing import InProcessPool

OFF = SetBorrowing("cad", "", BorrowingLimits(enabled=False))
FLOOR = SetBorrowing("cad", "gamma", BorrowingLimits(floor=30))


async def commit(pool, command):
    await pool.server("alpha").proposer.submit(command)
    await pool.advance(1)


@pytest.mark.parametrize("limit", [OFF, FLOOR], ids=["off", "floor"])
@pytest.mark.parametrize("absence", ["crash", "stop", "drain"])
async def test_standby_servers_have_all_seats_until_the_primary_returns(limit, absence):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "gamma:30"})
        await commit(pool, limit)
        await expect_denial(pool, "beta")
        if absence == "crash":
            pool.crash("gamma")
            await pool.advance(pool.ttl_s + 2 * pool.lease_s)
        else:
            await (pool.stop("gamma") if absence == "stop" else commit(pool, Drain("gamma", True)))
        await pool.checkin("alpha", await must_checkout(pool, "alpha", 30))
        await pool.checkin("beta", await must_checkout(pool, "beta", 30))
        token = await must_checkout(pool, "beta", 2)
        if absence == "drain":
            await commit(pool, Drain("gamma", False))
        else:
            pool.start("gamma")
        await wait_for_allocations(pool, {"beta": 2, "gamma": 28})
        await pool.checkin("beta", token)
        await wait_for_allocations(pool, {"gamma": 30})
        await expect_denial(pool, "beta")


async def test_working_servers_keep_their_shares_and_seats_added_meanwhile_are_not_stranded():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        await commit(pool, OFF)
        await pool.stop("gamma")
        token = await must_checkout(pool, "beta", 20)
        await expect_denial(pool, "beta")
        await pool.checkin("beta", token)
        await pool.install({"cad": 36})
        pool.start("gamma")
        await wait_for_allocations(pool, dict.fromkeys(pool.names, 12))


@pytest.mark.usefixtures("handovers")
async def test_seats_that_moved_with_a_client_return_if_they_cannot_be_borrowed():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        await commit(pool, OFF)
        moved = await send_one_heartbeat(pool, "beta", await must_checkout(pool, "gamma", 2))
        assert moved.status == "adopted"
        await pool.checkin("beta", moved.token)
        await wait_for_allocations(pool, dict.fromkeys(pool.names, 2))


async def test_a_witness_does_not_keep_the_distribution_from_being_restored():
    async with InProcessPool(3, witnesses=["gamma"]) as pool:
        await pool.advance(2)
        await pool.install({"cad": 30}, distribution={"cad": "beta:30"})
        await pool.stop("beta")
        await wait_for_allocations(pool, {"free": 30})
        pool.start("beta")
        await wait_for_allocations(pool, {"beta": 30})


async def test_the_share_of_a_server_that_became_a_witness_stays_available():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "gamma:30"})
        await commit(pool, OFF)
        pool.witnesses.add("gamma")
        for name in ("gamma", "beta"):
            await pool.stop(name)
            pool.start(name)
            await pool.advance(5)
        await must_checkout(pool, "beta", 30)
