"""Which seats a server may grant after it has lost its ledger, or has been stopped for a while."""

import asyncio
import errno

import pytest
from support.virtual.named_users import install, sign
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    must_checkout,
    send_one_heartbeat,
    slow_threads,
)

from licraft.core.log.commands import HandOver
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.former_holders import RETURN_S
from licraft.server.seats import usage_ceilings
from licraft.testing import InProcessPool, late

HOUR_S = 3600.0
SETTLED_S = 2 * usage_ceilings.PERIOD_S + 1


async def start(pool, name="alpha", *, reboot=True):
    server = pool.start(name, reboot=reboot)
    await pool.until(server.lease.is_valid)


async def cut_power(pool):
    pool.crash("alpha")
    await start(pool)


async def count_grantable(pool, name="alpha", user="ann"):
    """Check out single seats until one is denied, and check them in again."""
    tokens, request = [], CheckoutRequest("cad", client=ClientInfo(user=user))
    while (result := await pool.checkout(name, request))[0] == 201:
        tokens.append(result[1].token)
    await pool.checkin(name, *tokens)
    return len(tokens)


async def test_most_unused_seats_are_granted_at_once_and_the_rest_after_one_ttl():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 100})
        assert await count_grantable(pool) == 100
        token = await must_checkout(pool, "alpha", 20)
        await pool.advance(SETTLED_S)
        await cut_power(pool)
        assert await count_grantable(pool) == 60
        denial = await expect_denial(pool, "alpha", 61)
        assert "40 more are held for the clients of alpha, now recovering" in denial.detail
        assert (await heartbeat_and_confirm(pool, "alpha", token)).status == "renewed"
        assert await count_grantable(pool) == 60
        await pool.checkin("alpha", token)
        await pool.advance(59)
        assert await count_grantable(pool) == 80
        await pool.advance(2)
        assert await count_grantable(pool) == 100


@pytest.mark.parametrize("idle_s", range(4, 20, 2))
async def test_a_burst_is_covered_whatever_the_background_is_writing(monkeypatch, idle_s):
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 100})
        await pool.checkin("alpha", await must_checkout(pool, "alpha", 90))
        slow_threads(monkeypatch, 3.0)
        await pool.advance(idle_s)
        await must_checkout(pool, "alpha", 80)
        await pool.advance(2.9)
        await cut_power(pool)
        assert 0 < await count_grantable(pool) <= 20


async def test_a_second_power_failure_does_not_forget_the_first():
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 100})
        for _ in range(2):
            await must_checkout(pool, "alpha", 30)
            await pool.advance(SETTLED_S)
            await cut_power(pool)
        assert 0 < await count_grantable(pool) <= 40


async def test_a_repeated_confirmation_frees_no_seats_of_another_holder():
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 10})
        token = await must_checkout(pool, "alpha", 5)
        await must_checkout(pool, "alpha", 5)
        await pool.advance(1)
        await cut_power(pool)
        for _ in range(2):
            await heartbeat_and_confirm(pool, "alpha", token)
            await pool.checkin("alpha", token)
        assert await count_grantable(pool) == 5


@pytest.mark.usefixtures("handovers")
async def test_a_checkout_that_arrives_after_the_power_failure_is_covered():
    async with InProcessPool(3, ttl_s=HOUR_S, threshold=1.0) as pool:
        await pool.install({"cad": 30})
        token = await must_checkout(pool, "beta", 10)
        await pool.advance(SETTLED_S)
        pool.log.fate = fate_of(HandOver, late(1.0))
        moving = asyncio.create_task(send_one_heartbeat(pool, "gamma", token))
        await pool.advance(0.5)
        pool.crash("gamma")
        await moving
        await start(pool, "gamma")
        assert allocated(pool)["gamma"] == 20
        assert 10 < await count_grantable(pool, "gamma") <= 20


@pytest.mark.parametrize("fault", ["full", "slow"])
async def test_a_disk_that_cannot_keep_up_leaves_no_outdated_ceiling(monkeypatch, fault):
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 100})
        await pool.advance(SETTLED_S)
        write, writes = usage_ceilings.write_atomically, []

        def write_badly(path, content):
            writes.append(content)
            if fault == "full":
                raise OSError(errno.ENOSPC, "No space left on device")
            pool.clocks["alpha"].advance(0.1)
            write(path, content)

        monkeypatch.setattr(usage_ceilings, "write_atomically", write_badly)
        for _ in range(9):
            await must_checkout(pool, "alpha", 10)
        assert len(writes) == 1
        await cut_power(pool)
        assert (await expect_denial(pool, "alpha")).code == "recovering"


async def test_unconfirmed_checkouts_still_count_toward_a_limit():
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 100})
        policy = PolicyRequest("number: 1\nrules:\n- {limit: cad, for: everyone, each: 3}\n")
        await pool.server("alpha").admin.change_handlers.install_policy(policy)
        await pool.checkout("alpha", CheckoutRequest("cad", 2, client=ClientInfo(user="ann")))
        await pool.advance(1)
        await cut_power(pool)
        await pool.advance(SETTLED_S)
        assert [await count_grantable(pool, user=user) for user in ("ann", "bob")] == [1, 3]


@pytest.mark.parametrize(
    ("stop_s", "reboot", "free_after_s"), [(90, False, RETURN_S), (30, False, 30), (90, True, 60)]
)
@pytest.mark.parametrize("is_clean", [False, True])
async def test_a_stop_counts_toward_ttl_if_its_length_is_certain(
    stop_s, reboot, free_after_s, is_clean
):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 5})
        await must_checkout(pool, "alpha", 5)
        if is_clean:
            await pool.stop("alpha")
        else:
            pool.crash("alpha")
        await pool.advance(stop_s)
        started_s = pool.now()
        await start(pool, reboot=reboot)
        while not await count_grantable(pool):
            await pool.advance(0.25)
        assert free_after_s <= pool.now() - started_s < free_after_s + 6


async def test_a_token_that_was_checked_in_does_not_go_to_the_front_of_the_queue():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        await pool.checkin("alpha", old := await must_checkout(pool, "alpha"))
        held = await must_checkout(pool, "alpha")
        await pool.stop("alpha")
        await start(pool)
        waiting = []
        for more in ({}, {"instead_of": old}):
            request = CheckoutRequest("cad", wait=10, **more)
            waiting.append(asyncio.create_task(pool.checkout("alpha", request)))
            await pool.advance(1)
        await pool.checkin("alpha", held)
        assert [status for status, _ in await asyncio.gather(*waiting)] == [201, 409]


@pytest.mark.parametrize(("held", "is_critical"), [(2, False), (10, True)])
async def test_recovery_is_critical_only_if_nothing_can_be_granted(held, is_critical):
    async with InProcessPool(1, ttl_s=HOUR_S) as pool:
        await pool.install({"cad": 10})
        await must_checkout(pool, "alpha", held)
        await pool.advance(1)
        await cut_power(pool)
        await pool.advance(2)
        codes = {alert.code for alert in pool.server("alpha").admin.health_checks.current_alerts()}
        assert "server_recovering" in codes
        assert ("no_usable_seats" in codes) is is_critical


async def test_a_former_holder_that_is_late_with_its_next_poll_keeps_its_seat():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        old = await must_checkout(pool, "alpha")
        await cut_power(pool)
        await pool.advance(40)
        waiter = asyncio.create_task(expect_denial(pool, "alpha", wait=39))
        request = CheckoutRequest("cad", wait=18, instead_of=old)
        assert (await pool.checkout("alpha", request))[0] == 409
        await pool.advance(8)  # The recovery ends meanwhile.
        assert (await pool.checkout("alpha", request))[0] == 201
        await waiter


async def test_a_client_that_confirms_a_shared_seat_is_on_its_roster():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1}, options={"share": "user"})
        request = CheckoutRequest("cad", client=ClientInfo("run", "ann", "ws1"))
        _, seat = await pool.checkout("alpha", request)
        await cut_power(pool)
        assert (await heartbeat_and_confirm(pool, "alpha", seat.token)).status == "renewed"
        assert list(pool.server("alpha").seats.rosters.by_token) == [seat.token]


@pytest.mark.parametrize("first_restored", [0, 1])
async def test_a_seat_is_restored_for_all_its_clients_after_sharing_was_withdrawn(first_restored):
    async with InProcessPool(1) as pool:
        tokens = []
        for number, options in enumerate([{}, {"share": "user"}]):
            await install(pool, sign(pool, count=1, options=options))
            await pool.advance(1)
            request = CheckoutRequest("cad", client=ClientInfo(f"c{number}", "ann", "ws1"))
            tokens.append((await pool.checkout("alpha", request))[1].token)
        await install(pool, sign(pool, count=1))
        await cut_power(pool)
        tokens.insert(0, tokens.pop(first_restored))
        for _ in range(6):
            results = [await heartbeat_and_confirm(pool, "alpha", token) for token in tokens]
            assert all(result.ttl for result in results)
            tokens = [result.token or token for result, token in zip(results, tokens, strict=True)]
            await pool.advance(pool.ttl_s / 3)
        await pool.checkin("alpha", tokens[0])
        assert await count_grantable(pool) == 0
        await pool.checkin("alpha", tokens[1])
        assert await count_grantable(pool) == 1
