"""Clients share one seat whichever servers they use, even through failures."""

import asyncio

import pytest
from support.virtual.scenario_helpers import count_committed, heartbeat_and_confirm

from licraft.core.log.commands import RequestHandover
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    ClientInfo,
    HeartbeatRequest,
)
from licraft.schema.policies import PolicyRequest
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.testing import InProcessPool

TTL_S = 12.0
BY_HOST = {"share": "host"}


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S)


async def request_seat(pool, server, id, host="node1", wait=0.0, feature="cad"):
    request = CheckoutRequest(feature, wait=wait, client=ClientInfo(id, "ann", host))
    return (await pool.checkout(server, request))[1]


def in_use(pool, feature="cad"):
    return sum(pool.server(name).grants.ledger.in_use.get(feature, 0) for name in pool.running)


async def renew(pool, server, seat):
    """Send heartbeats as a client does, until the seat is renewed."""
    while (result := await heartbeat_and_confirm(pool, server, seat.token)).status == "pending":
        await pool.advance(0.2)
    assert result.ttl, result
    seat.id, seat.token = result.id, result.token or seat.token


async def lose_beta(pool):
    pool.crash("beta")
    await pool.until(lambda: not pool.server("gamma").state.servers["beta"].is_active, "it is down")


@pytest.mark.parametrize("seats", [1, 30])
async def test_clients_that_arrive_together_at_all_servers_get_one_seat(pool, seats):
    async with pool:
        await pool.install({"cad": seats}, options=BY_HOST)
        got = await asyncio.gather(
            *(request_seat(pool, pool.names[n % 3], str(n)) for n in range(12))
        )
        assert len({seat.id for seat in got}) == 1
        assert len({seat.token for seat in got}) == 12
        assert in_use(pool) == 1


async def test_shared_seat_stays_at_its_server_and_ends_with_its_last_client(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        seats = [await request_seat(pool, name, name) for name in pool.names]
        assert {seat.server for seat in seats} == {"alpha"}
        for _ in range(4):
            await pool.advance(TTL_S / 3)
            for seat in seats:
                await renew(pool, "gamma", seat)
        assert pool.server("alpha").grants.ledger.in_use["cad"] == 1
        for seat in seats:
            assert in_use(pool) == 1
            await pool.checkin("beta", seat.token)
        assert in_use(pool) == 0
        await pool.advance(1.0)
        assert not any(server.offers for server in pool.server("beta").state.servers.values())


async def test_a_share_limit_holds_for_the_whole_pool(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST | {"share_limit": "2"})
        first, _ = await request_seat(pool, "alpha", "1"), await request_seat(pool, "beta", "2")
        assert (await request_seat(pool, "gamma", "3")).code == "no_seats"
        waiting = asyncio.ensure_future(request_seat(pool, "gamma", "3", wait=8.0))
        await pool.advance(1.0)
        await pool.checkin("alpha", first.token)
        assert (await waiting).id == first.id


async def test_new_client_shares_a_seat_that_has_failed_over(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        first, second = await request_seat(pool, "beta", "1"), await request_seat(pool, "beta", "2")
        await lose_beta(pool)
        waiting = asyncio.ensure_future(request_seat(pool, "alpha", "3", wait=8.0))
        await renew(pool, "gamma", second)
        await renew(pool, "alpha", first)
        assert (await waiting).id == first.id == second.id
        assert in_use(pool) == 1


async def test_a_seat_is_offered_again_after_a_restart(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        first = await request_seat(pool, "beta", "1")
        pool.crash("beta")
        pool.start("beta")
        await pool.until(pool.server("beta").may_grant, "it is back")
        await pool.advance(0.5)
        assert (await request_seat(pool, "gamma", "2")).id == first.id


async def test_share_limit_is_not_exceeded_before_all_clients_have_failed_over(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST | {"share_limit": "2"})
        first, _ = await request_seat(pool, "beta", "1"), await request_seat(pool, "beta", "2")
        await lose_beta(pool)
        await renew(pool, "gamma", first)
        assert (await request_seat(pool, "gamma", "3")).code == "no_seats"


@pytest.mark.gate
@pytest.mark.parametrize(
    ("new_at", "old_at"), [("alpha", "gamma"), ("gamma", "alpha"), ("gamma",) * 2]
)
async def test_a_second_seat_taken_during_a_failure_is_merged(pool, new_at, old_at):
    async with pool:
        await pool.install({"cad": 9}, options=BY_HOST)
        old = await request_seat(pool, "beta", "1")
        await lose_beta(pool)
        new = await request_seat(pool, new_at, "2")
        assert new.id != old.id
        for _ in range(6):
            await renew(pool, old_at, old)
            await renew(pool, new_at, new)
            await pool.advance(TTL_S / 3)
        assert new.id == old.id
        assert in_use(pool) == 1


async def test_clients_that_lost_their_seat_share_the_new_one(pool):
    async with pool:
        await pool.install({"cad": 9}, options={"share": "id"})
        first, second = (
            await request_seat(pool, "beta", "job"),
            await request_seat(pool, "beta", "job"),
        )
        await lose_beta(pool)
        await pool.until(lambda: pool.server("alpha").state.servers["beta"].reclaimed, within_s=40)
        await asyncio.gather(renew(pool, "alpha", second), renew(pool, "gamma", first))
        assert in_use(pool) == 1


async def test_denied_multi_feature_request_leaves_the_shared_seat(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 1}, options=BY_HOST)
        cad = await request_seat(pool, "alpha", "1")
        sim = await request_seat(pool, "gamma", "2", "node2", feature="sim")
        both = CheckoutsRequest({"cad": 1, "sim": 1}, client=ClientInfo("3", "ann", "node1"))
        assert (await pool.checkout_all("beta", both))[1].code == "no_seats"
        await pool.checkin("gamma", sim.token)
        _, answer = await pool.checkout_all("beta", both)
        assert isinstance(answer, CheckoutsAnswer)
        assert answer.authorizations[0].id == cad.id
        await pool.checkin("beta", cad.token, *(each.token for each in answer.authorizations))
        assert in_use(pool) == 0


async def test_a_forwarded_heartbeat_reports_idle_time(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        policy = "number: 1\nrules:\n- {idle: cad, for: everyone, time: 10m}"
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(policy))
        await pool.advance(0.5)
        _, second = await request_seat(pool, "alpha", "1"), await request_seat(pool, "beta", "2")
        _, answer = await pool.server("beta").heartbeat(
            HeartbeatRequest([second.token], idle=[700])
        )
        assert (answer.results[0].status, answer.results[0].code) == ("lost", "idle")


async def test_a_lingering_seat_follows_its_user_to_another_server(pool):
    async with pool:
        await pool.install({"cad": 1}, options={"linger": "1h"})
        for server in ("alpha", "beta", "gamma", "alpha"):
            seat = await request_seat(pool, server, "make")
            assert isinstance(seat, Authorization), seat
            await pool.checkin(server, seat.token)
        assert (await request_seat(pool, "beta", "other", "node2")).code == "no_seats"
        assert in_use(pool) == 1


async def test_denial_names_the_sharing_attribute_that_the_client_did_not_send(pool):
    async with pool:
        await pool.install({"cad": 1}, options={"share": "user,host,display"})
        await request_seat(pool, "alpha", "1")
        assert "because it sends no display" in (await request_seat(pool, "alpha", "2")).detail


async def install(pool, rule):
    await pool.server("alpha").admin.change_handlers.install_policy(
        PolicyRequest(f"number: 1\nrules:\n- {{{rule}}}")
    )
    await pool.advance(1.0)


@pytest.mark.parametrize(
    ("before", "after", "shares"),
    [
        (BY_HOST | {"share_limit": "4"}, BY_HOST | {"share_limit": "2"}, False),
        (BY_HOST | {"share_limit": "2"}, BY_HOST | {"share_limit": "4"}, True),
        ({"share": "user,host"}, BY_HOST, True),
    ],
)
async def test_a_new_license_applies_to_the_seats_in_use(pool, before, after, shares):
    async with pool:
        await pool.install({"cad": 1}, options=before)
        await request_seat(pool, "alpha", "1"), await request_seat(pool, "alpha", "2")
        await pool.install({"cad": 1}, options=after)
        await pool.advance(1.0)
        assert isinstance(await request_seat(pool, "beta", "3"), Authorization) == shares


async def test_silent_client_frees_its_slot_on_a_shared_seat(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST | {"share_limit": "2"})
        first, silent = (
            await request_seat(pool, "alpha", "1"),
            await request_seat(pool, "beta", "2"),
        )
        for _ in range(5):
            await pool.advance(TTL_S / 3)
            await renew(pool, "alpha", first)
        assert (await request_seat(pool, "beta", "3")).id == first.id
        assert (await heartbeat_and_confirm(pool, "beta", silent.token)).status == "lost"


async def test_waiting_client_retries_if_the_server_of_the_seat_was_stalled(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        first = await request_seat(pool, "beta", "1")
        await pool.advance(1.0)
        pool.pause("beta")
        waiting = asyncio.ensure_future(request_seat(pool, "gamma", "2", wait=30.0))
        await pool.advance(0.7)
        pool.resume("beta")
        assert (await asyncio.wait_for(waiting, 5.0)).id == first.id


async def test_a_cancelled_checkout_leaves_no_offer(pool):
    async with pool:
        await pool.install({"cad": 9}, options=BY_HOST)
        asking = asyncio.ensure_future(request_seat(pool, "beta", "1"))
        await asyncio.sleep(0)  # It has proposed its offer.
        asking.cancel()
        await pool.advance(1.0)
        assert pool.server("alpha").state.servers["beta"].offers == {}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_released_seat_is_neither_joined_nor_merged(pool, restarts):
    async with pool:
        await pool.install({"cad": 9}, options={"share": "user,host"})
        await install(pool, "self_release: cad, for: ann")
        old = await request_seat(pool, "beta", "1")
        await pool.advance(1.5)
        await pool.server("gamma").admin.self_release.release(ReleaseRequest(old.id, "ann"))
        if restarts:
            pool.crash("beta")
            pool.start("beta")
            await pool.until(pool.server("beta").may_grant, "it is back")
        await pool.advance(0.5)
        assert (await request_seat(pool, "alpha", "2")).id != old.id
        await pool.advance(0.5)
        assert (await heartbeat_and_confirm(pool, "beta", old.token)).code == "released"


async def test_a_lingering_seat_stays_where_it_is_if_its_user_is_over_a_limit(pool):
    async with pool:
        await pool.install({"cad": 9}, options={"linger": "1h"})
        _, second = await request_seat(pool, "alpha", "1"), await request_seat(pool, "alpha", "2")
        await install(pool, "limit: cad, for: everyone, each: 1")
        await pool.checkin("alpha", second.token)
        before = pool.log.index
        denied = await asyncio.gather(
            *(request_seat(pool, at, at, wait=3.0) for at in ("beta", "gamma"))
        )
        assert [problem.code for problem in denied] == ["limit_reached"] * 2
        assert count_committed(pool, RequestHandover, before) == 0


async def test_seats_linger_for_two_users_whose_requests_had_the_same_id(pool):
    async with pool:
        await pool.install({"cad": 9}, options={"linger": "1h"})
        for user in ("ann", "bob"):
            request = CheckoutRequest("cad", id="job", client=ClientInfo(user, user, "ws1"))
            await pool.checkin("alpha", (await pool.checkout("alpha", request))[1].token)
        assert in_use(pool) == 2


async def test_the_offer_of_a_seat_that_has_expired_is_withdrawn(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        await request_seat(pool, "beta", "1")
        assert pool.server("beta").state.servers["beta"].offers
        await pool.advance(TTL_S + 2.0)
        assert pool.server("alpha").state.servers["beta"].offers == {}


async def test_seat_that_moves_back_stays_held_for_a_client_that_joined_elsewhere(pool):
    async with pool:
        await pool.install({"cad": 1}, options=BY_HOST)
        first = await request_seat(pool, "beta", "1")

        async def move(old, new):
            await pool.server(old).admin.change_handlers.drain(old, on=True)
            await pool.advance(0.5)
            await renew(pool, new, first)
            await pool.server(old).admin.change_handlers.drain(old, on=False)
            await pool.advance(0.5)

        await move("beta", "gamma")
        assert (await request_seat(pool, "gamma", "2")).id == first.id
        await move("gamma", "beta")
        await pool.checkin("beta", first.token)
        assert (await request_seat(pool, "beta", "3", "node2")).code == "no_seats"
