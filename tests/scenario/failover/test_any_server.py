"""Heartbeats and repeated checkout requests that a load balancer sends to any server."""

import asyncio
from datetime import timedelta

import pytest
from msgspec import structs
from support.virtual.failover_helpers import LEASE_S, TTL_S, in_use, make_failover_pool
from support.virtual.proved_seats import Site
from support.virtual.scenario_helpers import (
    count_committed,
    heartbeat_and_confirm,
    is_recovering,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.log.commands import RequestHandover
from licraft.policies.schedule import to_utc_datetime
from licraft.schema.checkouts import (
    CheckoutRequest,
    CheckoutsRequest,
    ClientInfo,
    HeartbeatRequest,
)
from licraft.schema.policies import PolicyRequest
from licraft.schema.release_requests import AskRequest
from licraft.server.checkout.heartbeat_forwarding import FORWARD_RPC

ANN = ClientInfo(id="ann's secret", user="ann")
REQUEST = CheckoutRequest("cad", id="job-1", client=ANN)
RETRY = structs.replace(REQUEST, retry=True)
IDLE_POLICY = "{number: 1, rules: [{idle: cad, for: everyone, time: 20m}]}"


def used(pool):
    return sum(in_use(pool, name) for name in pool.running)


def waiting(pool):
    return {name: len(pool.server(name).grants.queue("cad").waiters) for name in pool.running}


async def start_waiting(pool, server, request):
    task = asyncio.ensure_future(pool.checkout(server, structs.replace(request, wait=30.0)))
    await pool.advance(2.0)
    return task


# -- heartbeats -----------------------------------------------------------------------------------


async def test_heartbeats_at_other_servers_renew_the_seat_where_it_is():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token, index = await must_checkout(pool, "alpha"), pool.log.index
        for server in ("beta", "gamma") * 4:
            await pool.advance(TTL_S / 3)
            result = await send_one_heartbeat(pool, server, token)
            assert (result.status, result.ttl, result.token) == ("renewed", TTL_S, None)
            assert result.server == "alpha"
        assert (in_use(pool, "alpha"), used(pool)) == (1, 1)
        assert count_committed(pool, RequestHandover, index) == 0


async def test_a_forwarded_heartbeat_delivers_a_release_request():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        _, seat = await pool.checkout("alpha", REQUEST)
        await pool.server("alpha").admin.release_requests.create(AskRequest(seat.id, "bob"))
        await pool.advance(1.0)
        result = await send_one_heartbeat(pool, "beta", seat.token)
        assert result.server == "alpha"
        assert result.ask.by == "bob"


async def test_a_burst_of_heartbeats_takes_few_rpcs():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1800})
        tokens = [await must_checkout(pool, "alpha") for _ in range(600)]
        engine, batches = pool.engine("alpha"), []
        handle = engine.handler

        async def count(sender, body):
            batches.append(body.startswith(FORWARD_RPC.prefix))
            return await handle(sender, body)

        engine.handler = count
        results = await asyncio.gather(*(send_one_heartbeat(pool, "beta", t) for t in tokens))
        assert {result.status for result in results} == {"renewed"}
        assert sum(batches) == 2


@pytest.mark.parametrize("owner", ["paused", "draining", "cut off", "not connected"])
async def test_the_seat_moves_if_its_server_cannot_keep_it(owner):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        await must_checkout(pool, "alpha")
        await must_checkout(pool, "gamma")
        token = await must_checkout(pool, "beta")
        if owner == "paused":
            pool.pause("beta")
        elif owner == "draining":
            await pool.server("alpha").admin.change_handlers.drain("beta", on=True)
            await pool.advance(0.5)
        elif owner == "cut off":
            pool.log.isolate("beta")
        else:
            pool.server("gamma").clients.forwarder._batcher.can_reach = lambda _: False
        until_s = pool.now() + TTL_S / 2
        while (result := await heartbeat_and_confirm(pool, "gamma", token)).status == "pending":
            assert pool.now() < until_s
            await pool.advance(0.2)
        assert (result.status, result.server) == ("adopted", "gamma")


async def test_forwarding_to_a_silent_server_does_not_delay_the_failover():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "beta")
        pool.pause("beta")
        began_s = pool.now()
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "pending"
        assert pool.now() - began_s == pytest.approx(LEASE_S / 2)


@pytest.mark.parametrize("drained", [False, True])
async def test_a_rebooted_server_gets_the_confirmation_through_other_servers(drained):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "gamma")
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=drained)
        await pool.advance(0.2)
        asked = await send_one_heartbeat(pool, "alpha", token)
        assert asked.status == "confirm"
        (result,) = await pool.heartbeat("beta", token, confirm={asked.id: asked.down_index})
        assert (result.status, result.server, in_use(pool, "gamma")) == ("renewed", "gamma", 1)


async def test_a_forwarded_heartbeat_does_not_revive_a_seat_that_was_checked_in():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "alpha")
        await pool.checkin("alpha", token)
        result = await send_one_heartbeat(pool, "beta", token)
        assert (result.status, result.code, used(pool)) == ("lost", "removed", 0)


async def test_the_owner_learns_how_long_a_seat_has_been_idle():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(IDLE_POLICY))
        await pool.advance(1.0)
        _, granted = await pool.checkout("alpha", REQUEST)
        idle = HeartbeatRequest([granted.token], idle=[granted.idle_after + 1])
        _, answer = await pool.server("beta").heartbeat(idle)
        assert (answer.results[0].status, answer.results[0].code) == ("lost", "idle")
        await pool.checkin("beta", granted.token)
        assert used(pool) == 0


@pytest.mark.parametrize("delay_s", [0, 240])
async def test_a_heartbeat_names_the_timeout_of_a_rule_that_applies_only_after_the_grant(delay_s):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 3})
        _, granted = await pool.checkout("alpha", REQUEST)
        begin = to_utc_datetime(pool.server("alpha").clock.wall() + delay_s)
        hours = f", hours: '{begin:%H:%M}-{begin + timedelta(hours=1):%H:%M}'" if delay_s else ""
        policy = IDLE_POLICY.replace("20m", f"20m{hours}")
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(policy))
        timeouts = []
        for _ in range(round(delay_s * 1.5 / (TTL_S / 3)) + 9):
            await pool.advance(TTL_S / 3)
            timeouts += (each.idle_after for each in await pool.heartbeat("beta", granted.token))
        assert timeouts[0] == (None if delay_s else 1200)
        assert timeouts.count(1200) >= 3
        assert timeouts[-1] is None  # Naming it makes heartbeats slower.


async def test_forwarded_heartbeats_are_proved_and_deliver_a_renewed_license():
    async with make_failover_pool() as pool:
        site = Site(pool)
        await site.install(site.code(2, id="old"), site.code(1, options={"edition": "pro"}))
        application = await site.start("alpha")
        before, application.at = application.code, "beta"
        await site.install(site.code(3, id="new"), site.code(1, options={"edition": "pro"}))
        for _ in range(6):
            await pool.advance(TTL_S / 3)
            await application.heartbeat()
        assert application.is_licensed
        assert (before.id, application.code.id) == ("old", "new")
        assert in_use(pool, "alpha") == 1


# -- retries --------------------------------------------------------------------------------------


async def test_a_marked_retry_gets_the_first_grant_from_any_server():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        _, first = await pool.checkout("alpha", REQUEST)
        for server in pool.names:
            await pool.advance(TTL_S / 2)  # Each response is valid for a whole `ttl` again.
            status, again = await pool.checkout(server, RETRY)
            assert (status, again.token, again.server) == (200, first.token, "alpha")
        assert used(pool) == 1


async def test_a_retry_of_several_features_counts_once():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6, "cam": 6})
        request = CheckoutsRequest({"cad": 1, "cam": 2}, id="job-1", client=ANN)
        _, first = await pool.checkout_all("alpha", request)
        status, again = await pool.checkout_all("beta", structs.replace(request, retry=True))
        assert (status, used(pool)) == (200, 1)
        assert [a.token for a in again.authorizations] == [a.token for a in first.authorizations]


async def test_a_retry_finds_its_grant_at_a_draining_server():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1})
        _, first = await pool.checkout("beta", REQUEST)
        await pool.server("alpha").admin.change_handlers.drain("beta", on=True)
        await pool.advance(1.0)
        status, again = await pool.checkout("gamma", RETRY)
        assert (status, again.token) == (200, first.token)


@pytest.mark.parametrize("client", [ClientInfo(id="bob's secret"), ClientInfo(), None])
async def test_another_client_does_not_get_the_grant_by_its_public_id(client):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        _, first = await pool.checkout("alpha", REQUEST)
        status, other = await pool.checkout("beta", structs.replace(RETRY, client=client))
        assert (status, other.server, used(pool)) == (201, "beta", 2)
        assert other.token != first.token


async def test_a_retry_gets_a_proof_only_for_the_first_nonce():
    async with make_failover_pool() as pool:
        site = Site(pool)
        await site.install(site.code(3))
        vendor = pool.key.public.fingerprint
        nonce, other = f"3.1.{vendor}", f"3.2.{vendor}"
        _, first = await pool.checkout("alpha", structs.replace(REQUEST, nonce=nonce))
        _, again = await pool.checkout("beta", structs.replace(RETRY, nonce=nonce))
        _, replayed = await pool.checkout("gamma", structs.replace(RETRY, nonce=other))
        assert first.proof
        assert again.proof == first.proof
        assert not replayed.proof


async def test_a_silent_server_delays_a_retry_only_briefly():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        await pool.checkout("gamma", REQUEST)
        pool.pause("gamma")
        began_s = pool.now()
        status, _ = await pool.checkout("beta", RETRY)
        assert status == 201
        assert pool.now() - began_s < 0.6


@pytest.mark.parametrize("retry_at", ["alpha", "gamma"])
async def test_a_retry_takes_over_the_place_of_a_waiting_request(retry_at):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1})
        token = await must_checkout(pool, "beta")
        first = await start_waiting(pool, "alpha", REQUEST)
        second = await start_waiting(pool, "gamma", CheckoutRequest("cad"))
        retry = await start_waiting(pool, retry_at, RETRY)
        status, problem = first.result()
        assert (status, problem.code) == (409, "superseded")
        assert sum(waiting(pool).values()) == 2
        await pool.checkin("beta", token)
        await pool.advance(6.0)
        assert retry.result()[0] == 201
        assert not second.done()
        second.cancel()
        assert not pool.server("alpha").activity.denials.recent


async def test_a_server_that_cannot_grant_leaves_the_waiting_request_alone():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 1})
        await must_checkout(pool, "beta")
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        first = await start_waiting(pool, "alpha", REQUEST)
        status, _ = await pool.checkout("gamma", RETRY)
        assert (status, first.done()) == (503, False)
        first.cancel()


@pytest.mark.parametrize("delay_s", [0.0, 0.001, 0.004, 0.01])
async def test_a_retry_counts_once_while_the_first_attempt_is_borrowing(delay_s):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 9})
        first = asyncio.ensure_future(pool.checkout("alpha", structs.replace(REQUEST, count=4)))
        await asyncio.sleep(delay_s)
        status, _ = await pool.checkout("beta", structs.replace(RETRY, count=4, wait=5.0))
        assert ((await first)[0], status) in ((201, 200), (409, 201))
        assert used(pool) == 4


async def test_an_unmarked_duplicate_expires_while_the_other_is_renewed_anywhere():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        await pool.checkout("alpha", REQUEST)
        _, kept = await pool.checkout("beta", REQUEST)
        assert used(pool) == 2
        for server in pool.names * 2:
            await pool.advance(TTL_S / 3)
            assert (await send_one_heartbeat(pool, server, kept.token)).status == "renewed"
        assert (in_use(pool, "beta"), used(pool)) == (1, 1)


async def test_a_checkin_at_the_server_of_a_duplicate_ends_both():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        await pool.checkout("alpha", REQUEST)
        _, kept = await pool.checkout("beta", REQUEST)
        await pool.checkin("alpha", kept.token)
        await pool.advance(0.5)
        assert used(pool) == 0
