"""Servers borrow seats from each other: which source lends first, and which request gets the
seats.
"""

import asyncio
import random

import pytest
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.codec import decode_entry
from licraft.core.log.commands import Borrow, Release, RenewLease, RequestLoan
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.testing import DROPPED, LOST, UNHEARD, Fate, InProcessPool, late, twice


async def test_seats_come_from_the_free_pool_then_the_leader_then_the_others():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 10}, distribution={"cad": "alpha:2^beta:2^gamma:2"})
        assert allocated(pool, "beta") == {"free": 4, "alpha": 2, "beta": 2, "gamma": 2}
        await must_checkout(pool, "beta", 5)
        assert allocated(pool, "beta") == {"free": 1, "alpha": 2, "beta": 5, "gamma": 2}
        await pool.advance(5.0)
        await must_checkout(pool, "beta", 2)
        assert allocated(pool, "beta") == {"alpha": 1, "beta": 7, "gamma": 2}
        await pool.advance(5.0)
        await must_checkout(pool, "beta", 2)
        assert allocated(pool, "beta") == {"beta": 9, "gamma": 1}
        await pool.advance(5.0)
        await must_checkout(pool, "beta", 1)
        assert allocated(pool, "beta") == {"beta": 10}


async def test_the_seats_of_a_reclaimed_server_come_before_the_leaders():
    async with InProcessPool(3, threshold=1.0, ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        await pool.until(lambda: pool.server("alpha").state.servers["gamma"].reclaimed)
        assert allocated(pool, "beta") == {"alpha": 2, "beta": 2, "gamma": 2}
        await must_checkout(pool, "beta", 4)
        assert allocated(pool, "beta") == {"alpha": 2, "beta": 4}
        await pool.advance(5.0)
        await must_checkout(pool, "beta", 1)
        assert allocated(pool, "beta") == {"alpha": 1, "beta": 5}


async def test_for_a_client_that_moves_the_leaders_seats_come_first():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 12}, distribution={"cad": "alpha:3^beta:2^gamma:3"})
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", 3))
        assert isinstance(seat, Authorization)
        pool.crash("gamma")
        await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed, within_s=100)
        await must_checkout(pool, "beta", 2)
        await pool.advance(5.0)
        # The old seats were reclaimed, so the heartbeat requests new ones.
        assert (await send_one_heartbeat(pool, "beta", seat.token)).status == "converted"
        assert allocated(pool, "beta") == {"free": 4, "beta": 5, "gamma": 3}


async def test_server_above_its_threshold_borrows_just_enough_to_get_below_it():
    async with InProcessPool(3, threshold=0.8) as pool:
        await pool.install({"cad": 100}, distribution={"cad": "alpha:33^beta:33^gamma:33"})
        await must_checkout(pool, "beta", 26)
        await pool.advance(5.0)
        assert allocated(pool)["beta"] == 33
        await must_checkout(pool, "beta", 1)
        await pool.advance(1.0)
        # One suffices: 27 / 34 = 0.794. The last second's demand may add one more.
        assert allocated(pool)["beta"] in (34, 35)
        assert 27 / allocated(pool)["beta"] <= 0.8


async def test_lender_keeps_its_headroom_unless_a_request_needs_the_seats():
    thresholds = {"alpha": 0.5, "beta": 0.5}
    async with InProcessPool(["alpha", "beta"], threshold=thresholds) as pool:
        await pool.install({"cad": 20})
        await must_checkout(pool, "alpha", 4)
        await pool.advance(2.0)
        await must_checkout(pool, "beta", 10)  # Above its threshold, so it tries to grow to 20.
        await pool.advance(2.0)
        assert allocated(pool) == {"alpha": 8, "beta": 12}
        await must_checkout(pool, "beta", 6)
        assert allocated(pool, "beta") == {"alpha": 4, "beta": 16}
        assert (await expect_denial(pool, "beta", 1)).code == "no_seats"


async def test_a_waiting_request_gets_a_seat_that_is_checked_in_elsewhere():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        tokens = [await must_checkout(pool, "alpha", 1, wait=5) for _ in range(3)]
        waiting = asyncio.get_running_loop().create_task(must_checkout(pool, "gamma", 1, wait=50))
        await pool.advance(10.0)
        assert not waiting.done()
        freed_s = pool.now()
        await pool.checkin("alpha", tokens[0])
        await waiting
        assert pool.now() - freed_s < 0.5


async def test_the_oldest_wait_of_the_pool_is_served_first():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 2})
        token = await must_checkout(pool, "alpha", 2, wait=5)
        loop = asyncio.get_running_loop()
        first = loop.create_task(must_checkout(pool, "gamma", 2, wait=40))
        await pool.advance(2.0)
        second = loop.create_task(must_checkout(pool, "beta", 2, wait=40))
        await pool.advance(2.0)
        await pool.checkin("alpha", token)
        await pool.advance(1.0)
        assert first.done()
        assert not second.done()
        await pool.checkin("gamma", await first)
        await pool.advance(1.0)
        assert second.done()


async def test_borrowing_for_a_request_is_not_delayed_by_a_failed_borrow_for_headroom():
    async with InProcessPool(["alpha", "beta"], threshold=0.5) as pool:
        await pool.install({"cad": 20})
        await must_checkout(pool, "alpha", 5)
        await pool.advance(2.0)
        await must_checkout(pool, "beta", 10)  # It would like more than alpha can spare.
        await pool.advance(0.2)
        begun_s = pool.now()
        await must_checkout(pool, "beta", 5)
        assert pool.now() - begun_s < 0.2


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(20))
async def test_no_seat_stays_unused_while_a_request_waits_for_it(seed):
    rng = random.Random(seed)
    async with InProcessPool(3, seed=seed) as pool:
        await pool.install({"cad": 7})
        loop = asyncio.get_running_loop()
        for _ in range(3):
            held = [await must_checkout(pool, "beta", 1, wait=3) for _ in range(7)]
            requests = [("gamma", 5), ("alpha", 1), ("beta", 1), ("alpha", 3), ("beta", 2)]
            waiting = []
            for name, count in rng.sample(requests, 3):
                waiting.append((count, loop.create_task(must_checkout(pool, name, count, wait=60))))
                await pool.advance(rng.choice([0.0, 0.001, 0.003, 0.01, 0.03]))
            for token in held:
                await pool.checkin("beta", token)
                await pool.advance(rng.choice([0.0, 0.001, 0.002, 0.005, 0.01]))
            while waiting:
                await pool.advance(0.5)
                served = [(count, task) for count, task in waiting if task.done()]
                waiting = [(count, task) for count, task in waiting if not task.done()]
                in_use = sum(count for count, _ in served)
                assert any(count > 7 - in_use for count, _ in waiting) or not waiting
                assert served
                for _, task in served:
                    token = task.result()
                    await asyncio.gather(*(pool.checkin(name, token) for name in pool.names))


async def test_seats_collected_for_a_request_that_times_out_go_to_the_next_requests():
    async with InProcessPool(["alpha", "beta"]) as pool:
        await pool.install({"cad": 5})
        held = [await must_checkout(pool, "alpha", 1, wait=3) for _ in range(5)]
        loop = asyncio.get_running_loop()
        large = loop.create_task(expect_denial(pool, "alpha", 5, wait=5))
        await pool.advance(0.5)
        here = loop.create_task(must_checkout(pool, "alpha", 1, wait=30))
        there = loop.create_task(must_checkout(pool, "beta", 1, wait=30))
        await pool.advance(0.5)
        for token in held[:2]:
            await pool.checkin("alpha", token)
        await pool.advance(2.0)
        assert not here.done()
        assert not there.done()
        await large
        await pool.advance(0.5)
        assert here.done()
        assert there.done()


async def test_seats_that_moved_do_not_move_back_by_themselves():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, "alpha", 9)
        await must_checkout(pool, "beta", 9)
        await must_checkout(pool, "gamma", 9)
        await pool.advance(10.0)
        seats = allocated(pool)
        moves = []
        fate = pool.log.fate

        def watch(server: str, command: bytes) -> Fate:
            commands = decode_entry(command).commands
            moves.extend(c for c in commands if not isinstance(c, RenewLease))
            return fate(server, command)

        pool.log.fate = watch
        await pool.advance(40.0)
        assert moves == []
        assert allocated(pool) == seats


@pytest.mark.gate
@pytest.mark.parametrize("fate", [late(4.0), LOST, UNHEARD, DROPPED, twice(0.5), twice(5.0)])
@pytest.mark.parametrize("kind", [Release, Borrow])
async def test_late_lost_or_duplicated_borrow_commands_never_duplicate_a_seat(kind, fate):
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 6}, distribution={"cad": "alpha:6"})
        pool.log.fate = fate_of(kind, fate)
        loop = asyncio.get_running_loop()
        asked = loop.create_task(pool.checkout("beta", CheckoutRequest("cad", 5, wait=30, id="B")))
        await pool.advance(0.02)
        # The lender has set the seats aside, and does not know yet whether its release was
        # committed.
        here = [
            loop.create_task(
                pool.checkout("alpha", CheckoutRequest("cad", 1, wait=1.0, id=f"A{n}"))
            )
            for n in range(6)
        ]
        for _ in range(400):
            await pool.advance(0.05)
            used = [pool.server(n).grants.ledger.in_use.get("cad", 0) for n in pool.names]
            assert sum(used) <= 6, used
            if pool.now() > 10.0:
                pool.log.fate = fate_of(kind, twice(3.0))
        await asyncio.gather(asked, *here)
        for name in pool.names:
            for checkout in list(pool.server(name).grants.ledger):
                await pool.checkin(name, checkout.token)
        await pool.advance(5.0)
        await must_checkout(pool, "gamma", 6, wait=10)


async def test_seats_set_aside_are_not_granted_while_their_release_is_under_way():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 3}, distribution={"cad": "alpha:3"})
        pool.log.fate = fate_of(Release, late(2.5))
        asked = asyncio.get_running_loop().create_task(must_checkout(pool, "beta", 3, wait=30))
        await pool.advance(0.1)
        assert pool.server("alpha").grants.queue("cad").set_aside == 3
        assert pool.server("alpha").grants.ledger.in_use == {}
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        await asked
        await pool.until(lambda: allocated(pool) == {"beta": 3}, within_s=1.0)


async def test_the_leader_passes_over_a_silent_lender_without_waiting_for_a_log_entry():
    async with InProcessPool(4, threshold=1.0, lease_s=30.0, ttl_s=300.0) as pool:
        await pool.install({"cad": 5}, distribution={"cad": "beta:3^gamma:2"})
        await pool.advance(1.0)
        pool.pause("beta")
        started_s = pool.now()
        await must_checkout(pool, "delta", 1)
        assert pool.now() - started_s < 1.0
        assert allocated(pool, "delta")["beta"] == 3
        pool.resume("beta")


async def test_a_free_seat_is_not_denied_because_its_server_is_slow():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 3}, distribution={"cad": "gamma:3"})
        pool.log.fate = fate_of(Release, late(0.9))
        await must_checkout(pool, "beta", 3)
        pool.log.fate = fate_of(Release, late(0.0))
        began_s = pool.now()
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        assert pool.now() - began_s < 0.5


@pytest.mark.parametrize("fate", [DROPPED, LOST])
async def test_lost_solicit_command_is_retried(fate, pytestconfig):
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 3}, distribution={"cad": "gamma:3"})
        choose, requests = fate_of(RequestLoan, fate), []
        pool.log.fate = lambda *entry: requests.append(choose(*entry)) or requests[-1]
        taking = asyncio.ensure_future(must_checkout(pool, "beta", 3, wait=20.0))
        await pool.advance(3.0)
        assert not taking.done()
        # Once a second, the leader retries at each tick for 0.4 s.
        most = 6 if pytestconfig.getoption("production_tick") else 4
        assert fate is DROPPED or 2 <= requests.count(fate) <= most
        pool.log.fate = fate_of(RequestLoan, late(0.0))
        await pool.until(taking.done, within_s=5.0)
        assert allocated(pool, "beta") == {"beta": 3}
        await pool.advance(2.0)
        assert not pool.server(pool.leader).leader._solicited_at, "an ended borrow is forgotten"


async def test_a_new_leader_continues_a_borrow():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 9})
        await must_checkout(pool, "alpha", 3)
        await pool.advance(2.0)
        pool.pause("gamma")  # The only possible lender is unreachable for now.
        asked = asyncio.get_running_loop().create_task(must_checkout(pool, "beta", 5, wait=20))
        await pool.advance(0.1)
        pool.crash("alpha")
        pool.resume("gamma")
        await asked
        assert allocated(pool, "beta") == {"alpha": 3, "beta": 5, "gamma": 1}


async def test_a_borrow_that_ended_within_a_snapshot_does_not_block_the_next_one():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        asked = asyncio.get_running_loop().create_task(must_checkout(pool, "gamma", 5, wait=2))
        await pool.advance(0.0001)
        assert pool.server("gamma").grants.queue("cad").is_searching_for_seats
        pool.engine("gamma").lag_s = 0.6
        await pool.advance(0.4)
        pool.log.compact()
        pool.engine("gamma").lag_s = 0.0
        await pool.checkin("gamma", await asked)
        await pool.advance(10.0)
        await must_checkout(pool, "gamma", 9, wait=10)


async def test_a_borrow_that_a_snapshot_shows_as_exhausted_is_withdrawn_with_its_request():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        await must_checkout(pool, "alpha", 9, wait=5)
        asked = asyncio.get_running_loop().create_task(expect_denial(pool, "gamma", 5, wait=2))
        await pool.advance(0.0001)
        pool.engine("gamma").lag_s = 0.6
        await pool.advance(0.4)
        assert pool.server("alpha").state.table.features["cad"].pending["gamma"].exhausted
        pool.log.compact()
        pool.engine("gamma").lag_s = 0.0
        assert (await asked).code == "no_seats"
        await pool.advance(1.0)
        assert not pool.server("alpha").state.table.features["cad"].pending


@pytest.mark.gate
@pytest.mark.parametrize("first", ["alpha", "beta", "gamma"])
@pytest.mark.parametrize("seats", [1, 8])
async def test_a_request_gets_seats_that_are_on_their_way_to_a_server_as_a_reserve(first, seats):
    """The first server goes on borrowing after its grant, to get below its threshold."""
    for delay_ms in range(0, 30, 5):
        for second in sorted({"alpha", "beta", "gamma"} - {first}):
            async with InProcessPool(3, seed=delay_ms) as pool:
                await pool.install({"cad": 3 * seats})
                await must_checkout(pool, first, 2 * seats)
                await pool.advance(delay_ms / 1000)
                await must_checkout(pool, second, seats)


async def test_a_reserve_takes_no_seat_from_a_server_where_a_request_waits():
    for delay_ms in range(0, 30, 3):
        async with InProcessPool(3, seed=delay_ms) as pool:
            await pool.install({"cad": 5})
            await must_checkout(pool, "alpha", 2)
            await pool.advance(delay_ms / 1000)
            await must_checkout(pool, "gamma", 2)


# In the first seeds, the leader is asked while seats are still set aside for an earlier borrow.
@pytest.mark.parametrize(
    "seeds", [(16, 271, 274), pytest.param(range(1500), marks=pytest.mark.soak)], ids=["few", "all"]
)
async def test_free_seats_are_granted_however_quickly_requests_follow_each_other(seeds):
    for seed in seeds:
        rng = random.Random(seed)
        free, held = rng.choice([3, 5, 5, 8, 12, 30]), []
        async with InProcessPool(rng.choice([3, 3, 5]), seed=seed) as pool:
            await pool.install({"cad": free})
            for _ in range(12):
                if held and (not free or rng.random() < 0.3):
                    seat = held.pop(rng.randrange(len(held)))
                    await pool.checkin(seat.server, seat.token)
                    free += seat.count
                else:
                    request = rng.choice(pool.names), CheckoutRequest("cad", rng.randint(1, free))
                    _, seat = await pool.checkout(*request)
                    assert isinstance(seat, Authorization), (seed, seat.detail)
                    held.append(seat)
                    free -= seat.count
                await pool.advance(rng.choice([0, 0.002, 0.005, 0.01, 0.02, 0.04]))


async def test_a_server_borrows_ahead_of_fast_growth():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 300})
        await pool.advance(4)
        await must_checkout(pool, "beta", 90)
        await pool.advance(1)
        assert allocated(pool)["beta"] == 225  # For another 90, at a threshold of 80%.
