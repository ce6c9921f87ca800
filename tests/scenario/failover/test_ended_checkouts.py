"""A server fails right after a checkin, and another program still uses the checkout's token."""

import asyncio

import pytest
from support.virtual.failover_helpers import (
    TTL_S,
    in_use,
    make_failover_pool,
    wait_until_marked_down,
)
from support.virtual.live_claims import assert_no_checkout_is_released
from support.virtual.named_users import install, sign
from support.virtual.reused_seats import (
    ANN,
    BOB,
    assert_only_new_holder_is_renewed,
    fill,
    take,
)
from support.virtual.scenario_helpers import heartbeat_and_confirm, must_checkout

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.features import AllocationsRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.eligibility.client_origin import act_from_address
from licraft.server.checkout.quotas import claim_cache


async def adopt_after_checkin(pool):
    """Let beta adopt a checkout that gamma has ended, and whose seats it has granted again."""
    old = await fill(pool)
    await pool.checkin("gamma", old.token)
    new = await take(pool, BOB)
    pool.crash("gamma")
    await wait_until_marked_down(pool, "gamma")
    adopted = await heartbeat_and_confirm(pool, "beta", old.token)
    assert adopted.status == "adopted"
    return adopted, new


async def test_a_returning_server_ends_a_checkout_adopted_after_its_checkin():
    async with make_failover_pool() as pool:
        adopted, new = await adopt_after_checkin(pool)
        waiting = asyncio.ensure_future(pool.checkout("beta", CheckoutRequest("cad", 2, wait=3.0)))
        await pool.until(pool.start("gamma").may_grant)
        await heartbeat_and_confirm(pool, "gamma", new.token)
        await pool.advance(1.0)
        assert [in_use(pool, name) for name in pool.names] == [2, 2, 2]
        await assert_only_new_holder_is_renewed(pool, "beta", adopted, new)
        assert (await waiting)[1].code == "no_seats"


@pytest.mark.parametrize("is_granted_again", [False, True])
async def test_no_excess_remains_if_that_checkout_has_ended_again(is_granted_again):
    async with make_failover_pool() as pool:
        adopted, new = await adopt_after_checkin(pool)
        await pool.checkin("beta", adopted.token)
        if is_granted_again:
            await must_checkout(pool, "beta", 2)
        await pool.until(pool.start("gamma").may_grant)
        await heartbeat_and_confirm(pool, "gamma", new.token)
        await pool.advance(pool.lease_s + 1.0)
        result = await heartbeat_and_confirm(pool, "gamma", new.token)
        assert result.status == ("lost" if is_granted_again else "converted")
        assert sum(in_use(pool, name) for name in pool.names) == 6


async def test_a_client_that_never_got_its_replacement_keeps_the_adopted_checkout():
    async with make_failover_pool() as pool:
        old = await fill(pool)
        await take(pool, ANN, instead_of=old.token)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        adopted = await heartbeat_and_confirm(pool, "beta", old.token)
        assert adopted.status == "adopted"
        await pool.until(pool.start("gamma").may_grant)
        for _ in range(5):
            await pool.advance(TTL_S / 3)
            assert (await heartbeat_and_confirm(pool, "beta", adopted.token)).status == "renewed"
        assert in_use(pool, "gamma") == 0


async def count_renewed(pool, *seats):
    """Return how many of the seats are renewed. Each keeps its newest token."""
    results = [await heartbeat_and_confirm(pool, server, seat.token) for server, seat in seats]
    for (_, seat), result in zip(seats, results, strict=True):
        seat.token = result.token or seat.token
    return sum(bool(result.ttl) for result in results)


@pytest.mark.parametrize("crashes", [0, 1, 2])
async def test_a_returning_server_never_renews_more_than_its_allocation(crashes):
    async with make_failover_pool() as pool:
        adopted, new = await adopt_after_checkin(pool)
        await pool.until(pool.start("gamma").may_grant)
        for _ in range(crashes):
            pool.crash("gamma")
            await pool.until(pool.start("gamma").may_grant)
        for _ in range(3):
            assert await count_renewed(pool, ("beta", adopted), ("gamma", new)) == 1
            await pool.advance(1.0)
        assert sum(in_use(pool, name) for name in pool.names) == 6


async def test_the_other_holders_of_an_overdrawn_feature_keep_their_seats():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 12})
        tokens = [await must_checkout(pool, name, 4) for name in ("alpha", "beta")]
        other = await take(pool, ClientInfo("c3", "eve", "ws3"))
        old = await take(pool, ANN)
        await pool.advance(1.0)
        await pool.checkin("gamma", old.token)
        new = await take(pool, BOB)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        assert await count_renewed(pool, ("beta", old)) == 1
        await pool.until(pool.start("gamma").may_grant)
        assert await count_renewed(pool, ("gamma", new), ("gamma", other)) == 1
        await pool.advance(1.0)
        assert await count_renewed(pool, ("gamma", new), ("gamma", other)) == 2
        assert await count_renewed(pool, ("beta", old)) == 0
        for token in tokens:
            assert (await heartbeat_and_confirm(pool, "alpha", token)).ttl


PRO, BASIC = {"edition": "pro"}, {"edition": "basic"}
MESH = {"feature": "mesh", "paid_with": "cad", "price": 1}
QUOTAS = {  # The codes, the policy's rule, and the request. Each has room for one such request.
    "edition": (
        [{"count": 1, "options": PRO}, {"count": 29, "options": BASIC}],
        "",
        {"feature": "cad", "options": ["edition=pro"]},
    ),
    "version": (
        [{"count": 1, "version": "2027"}, {"count": 29, "version": "2026"}],
        "",
        {"feature": "cad", "version": "2027"},
    ),
    "cap": ([{"count": 30}, MESH | {"count": 1}], "", {"feature": "mesh"}),
    "limit": ([{"count": 30}], "limit: cad, for: everyone, together: 1", {"feature": "cad"}),
    "product limit": (
        [{"count": 30}, MESH],
        "limit: mesh, for: everyone, together: 1",
        {"feature": "mesh"},
    ),
    "reservation": ([{"count": 30}], "reserve: cad, for: eve, seats: 29", {"feature": "cad"}),
}


async def crash(pool):
    pool.crash("gamma")
    await wait_until_marked_down(pool, "gamma")
    return "beta"


async def lose_ledger(pool):
    pool.crash("gamma")
    (pool.data_dir("gamma") / "former.log").unlink(missing_ok=True)
    await pool.until(pool.start("gamma", reboot=True).lease.is_valid)
    return "gamma"


@pytest.mark.parametrize("fail", [crash, lose_ledger])
@pytest.mark.parametrize("quota", QUOTAS)
async def test_an_ended_checkout_does_not_get_back_a_quota_that_is_in_use_again(quota, fail):
    codes, rule, asked = QUOTAS[quota]
    async with make_failover_pool() as pool:
        await install(pool, *(sign(pool, **code) for code in codes))
        if rule:
            policy = PolicyRequest(f"number: 1\nrules: [{{{rule}}}]")
            await pool.server("alpha").admin.change_handlers.install_policy(policy)
        _, old = await pool.checkout("gamma", CheckoutRequest(**asked, client=ANN, wait=5.0))
        await pool.advance(1.0)
        await pool.checkin("gamma", old.token)
        _, new = await pool.checkout("gamma", CheckoutRequest(**asked, client=BOB))
        server = await fail(pool)
        for _ in range(5):
            assert await count_renewed(pool, (server, old)) == 0
            assert await count_renewed(pool, (server, new)) == 1
            await pool.advance(TTL_S / 3)


async def test_checkouts_that_shared_a_cached_claim_do_not_exceed_their_limit(monkeypatch):
    monkeypatch.setattr(claim_cache, "BUSY_PER_S", 0)
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        policy = PolicyRequest("number: 1\nrules: [{limit: cad, for: everyone, together: 4}]")
        await pool.server("alpha").admin.change_handlers.install_policy(policy)
        await pool.advance(1.0)
        old = await take(pool, ANN)
        await pool.checkin("gamma", old.token)
        new = await take(pool, BOB)
        assert new.id not in pool.server("gamma").state.quotas.claims
        server = await crash(pool)
        await must_checkout(pool, "alpha", 2)
        assert await count_renewed(pool, (server, new)) == 1
        assert await count_renewed(pool, (server, old)) == 0


async def test_after_a_second_crash_the_new_holder_loses_its_seats_and_not_an_older_one():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 12})
        for name in ("alpha", "beta"):
            await must_checkout(pool, name, 4)
        other = await take(pool, ClientInfo("c3", "eve", "ws3"))
        old = await take(pool, ANN)
        await pool.advance(1.0)
        await pool.checkin("gamma", old.token)
        new = await take(pool, BOB)
        assert await count_renewed(pool, (await crash(pool), old)) == 1
        await pool.until(pool.start("gamma").may_grant)
        pool.crash("gamma")
        await pool.until(pool.start("gamma").may_grant)
        await count_renewed(pool, ("gamma", new), ("gamma", other))
        await pool.advance(0.5)
        assert await count_renewed(pool, ("gamma", other)) == 1
        assert await count_renewed(pool, ("gamma", new)) == 0


# -- a running checkout is not taken for one that has ended -------------------------------------


async def retire_a_seat(pool):
    handlers = pool.server("alpha").admin.change_handlers
    await handlers.add_or_retire_seats("cad", AllocationsRequest(-1))


async def remove_the_feature(pool):
    await install(pool, sign(pool, feature="sim", count=1))


@pytest.mark.parametrize("fail", [crash, lose_ledger])
@pytest.mark.parametrize("change", [retire_a_seat, remove_the_feature])
async def test_a_checkout_with_a_proof_fails_over_while_too_many_seats_are_in_use(change, fail):
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=6))
        for name in ("alpha", "beta"):
            await must_checkout(pool, name, 2)
        seat = await take(pool, ANN, nonce=f"3.1.{pool.key.public.fingerprint}")
        await change(pool)
        await pool.advance(1.0)
        assert pool.server("alpha").state.table.features["cad"].excess_seats
        assert await count_renewed(pool, (await fail(pool), seat)) == 1


async def test_a_checkout_that_is_adopted_during_a_recount_is_counted_before_the_recount_ends():
    async with make_failover_pool() as pool:
        await install(pool, sign(pool, count=30, options=PRO))
        seat = await take(pool, ANN)
        server = await crash(pool)
        await install(pool, sign(pool, count=2, options=PRO), sign(pool, count=28, options=BASIC))
        await pool.advance(1.1)
        assert await count_renewed(pool, (server, seat)) == 1
        assert pool.server(server).state.quotas.claims[seat.id].terms
        await pool.until(pool.start("gamma").may_grant)
        await pool.advance(1.0)
        request = CheckoutRequest("cad", client=BOB, options=["edition=pro"])
        assert (await pool.checkout("alpha", request))[1].code == "no_seats"


async def install_rule(pool, rule):
    policy = PolicyRequest(f"number: 1\nrules: [{{{rule}}}]", anyway=True)
    await pool.server("alpha").admin.change_handlers.install_policy(policy)
    await pool.advance(1.0)


@pytest.mark.parametrize("fail", [crash, lose_ledger])
async def test_a_checkout_fails_over_although_a_new_price_has_begun_a_reservation(fail):
    async with make_failover_pool() as pool:
        await install(pool, units := sign(pool, count=6))
        await install_rule(pool, "reserve: mesh, for: eve, seats: 1")
        for name in ("alpha", "beta"):
            await must_checkout(pool, name, 2)
        seat = await take(pool, ANN)
        server = await fail(pool)
        await install(pool, units, sign(pool, **MESH))
        assert await count_renewed(pool, (server, seat)) == 1


OFFICE, HOME, FORWARDED = "10.1.2.3", "192.168.7.7", ""


@pytest.mark.parametrize(
    ("first", "later", "is_in_office"),
    [(OFFICE, HOME, False), (HOME, OFFICE, True), (OFFICE, FORWARDED, True)],
)
async def test_reacquired_seats_are_admitted_and_counted_by_one_address(first, later, is_in_office):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 30})
        await install_rule(pool, "limit: cad, for: address 10.1.0.0/16, together: 2")
        with act_from_address(first):
            seat = await take(pool, ANN)
        await pool.advance(TTL_S + 2)
        with act_from_address(later):
            assert await count_renewed(pool, ("gamma", seat)) == 1
        assert_no_checkout_is_released(pool)
        await pool.advance(2.0)
        with act_from_address(OFFICE):
            status, _ = await pool.checkout("alpha", CheckoutRequest("cad", client=BOB))
        assert (status == 201) != is_in_office


async def test_sharers_reacquire_one_seat_of_their_own_edition():
    async with make_failover_pool() as pool:
        shared = (sign(pool, count=1, options=each | {"share": "user"}) for each in (PRO, BASIC))
        await install(pool, *shared)
        seats = []
        for number, edition in enumerate(["pro", "basic", "basic"]):
            client = ClientInfo(f"c{number}", "ann", "ws1")
            request = CheckoutRequest("cad", client=client, options=[f"edition={edition}"], wait=2)
            seats.append((await pool.checkout("gamma", request))[1])
        await pool.advance(TTL_S + 2)
        pro, *basic = [await heartbeat_and_confirm(pool, "gamma", each.token) for each in seats]
        assert {each.status for each in (pro, *basic)} == {"converted"}
        assert pro.id != basic[0].id == basic[1].id
