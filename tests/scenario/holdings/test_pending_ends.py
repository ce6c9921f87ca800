"""A seat that the pool ends is free only when its holder confirms that, or its `ttl` runs out."""

import asyncio

import pytest
from support.virtual import named_users
from support.virtual.failover_helpers import (
    DRIFT,
    LEASE_S,
    TTL_S,
    heartbeats_not_forwarded,
    in_use,
    make_failover_pool,
    wait_until_marked_down,
)
from support.virtual.proved_seats import CUSTOMER, Site
from support.virtual.reused_seats import ANN, BOB
from support.virtual.scenario_helpers import heartbeat_and_confirm, report_idle_times

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckinRequest, CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.policies import PolicyRequest
from licraft.schema.release_own_seats import ReleaseRequest

BEAT_S = 4.0
EXPIRY_S = TTL_S * (1 + DRIFT) + 0.5
POLICY = """number: 1
rules:
- {linger: cad, for: everyone, time: 1h}
- {self_release: cad, for: ann}
"""
RULES = {
    "idle": "- {idle: cad, for: ann, time: 10m}",
    "time_limit": "- {max_time: cad, for: ann, time: 7s, warn: 1s}",
}
CODES = ["idle", "time_limit", "released", "removed"]
each_end = pytest.mark.parametrize("code", CODES)
each_seat = pytest.mark.parametrize("share", ["", "user,host"], ids=["unshared", "shared"])


class Ending:
    """Ann has the only seat at gamma, and her next heartbeat ends it with `code`."""

    def __init__(self, pool, code):
        self.pool, self.code = pool, code

    async def start(self, share="", seats=1, **request):
        pool = self.pool
        options = {"options": {"share": share}} if share else {}
        code = named_users.sign(pool, count=seats, named_users=3, **options)
        await named_users.install(pool, code)
        await self._admin().change_handlers.install_policy(
            PolicyRequest(POLICY + RULES.get(self.code, ""))
        )
        await pool.advance(0.5)
        if "booking" in request:
            await pool.server("alpha").book(BookingRequest("job", {"cad": 1}, 3600.0, client=ANN))
            await pool.advance(0.5)
        self.request = CheckoutRequest("cad", id="mine", client=ANN, **request)
        _, self.seat = await pool.checkout("gamma", self.request)
        await pool.advance(BEAT_S)
        assert (await heartbeat_and_confirm(pool, "gamma", self.seat.token)).ttl
        self.renewed_s = pool.now()
        if self.code == "released":
            await self._admin().self_release.release(ReleaseRequest(self.seat.id, "ann"))
        elif self.code == "removed":
            await named_users.remove(pool, "ann")
        await pool.advance(BEAT_S)
        return self

    def _admin(self):
        return self.pool.server("alpha").admin

    async def beat(self, server="gamma"):
        (result,) = await report_idle_times(self.pool, server, [self.seat.token], [601.0])
        return result

    async def lose(self, server="gamma"):
        result = await self.beat(server)
        assert (result.id, result.status, result.code) == (self.seat.id, "lost", self.code)

    async def next_grant_s(self, **more):
        """Return how long after ann's last renewal bob gets the seat."""
        request = CheckoutRequest("cad", client=BOB, wait=5 * TTL_S, **more)
        status, answer = await self.pool.checkout("alpha", request)
        assert status == 201, answer
        return self.pool.now() - self.renewed_s

    async def list_ends(self):
        await self.pool.advance(1.0)
        events = (each.event for each in self.pool.server("alpha").events.events_after(0))
        kinds = EventKind.RETURNED, EventKind.EXPIRED, EventKind.REVOKED
        return [(each.kind, each.reason) for each in events if each.kind in kinds]


@each_end
@each_seat
@pytest.mark.parametrize("server", ["gamma", "beta"], ids=["direct", "forwarded"])
async def test_a_checkin_frees_the_seat_at_once(code, share, server):
    async with make_failover_pool() as pool:
        ann = await Ending(pool, code).start(share)
        await ann.lose(server)
        await pool.checkin(server, ann.seat.token)
        assert await ann.next_grant_s() < BEAT_S + 1.0, "it does not linger"
        assert await ann.list_ends() == [(EventKind.REVOKED, code)]


@each_end
@each_seat
async def test_without_a_checkin_the_seat_is_free_after_the_last_granted_ttl(code, share):
    async with make_failover_pool() as pool:
        ann = await Ending(pool, code).start(share)
        bob = asyncio.ensure_future(ann.next_grant_s())
        for server in ("gamma", "beta", "gamma"):
            await ann.lose(server)
            assert (await pool.checkout("gamma", ann.request))[0] != 200, "it is not renewed"
            await pool.advance(BEAT_S / 2)
        assert TTL_S * (1 + DRIFT) <= await bob <= EXPIRY_S + 1.0
        assert await ann.list_ends() == [(EventKind.REVOKED, code)]
        assert (await heartbeat_and_confirm(pool, "beta", ann.seat.token)).status == "lost"


@each_end
@pytest.mark.parametrize("fault", ["restart", "power failure", "crash", "handover"])
async def test_a_holder_that_missed_the_end_keeps_the_seat_through_a_fault(code, fault):
    async with make_failover_pool() as pool:
        ann = await Ending(pool, code).start()
        await ann.lose()
        if fault == "handover":
            with heartbeats_not_forwarded():
                await ann.beat("beta")
        else:
            pool.crash("gamma")
            if fault != "crash":
                pool.start("gamma", reboot=fault == "power failure")
        latest_s = EXPIRY_S + BEAT_S + (-1.0 if fault == "restart" else 2 * LEASE_S)
        assert TTL_S * (1 + DRIFT) <= await ann.next_grant_s() <= latest_s


@pytest.mark.parametrize("code", ["time_limit", "removed"])
@each_seat
async def test_a_heartbeat_that_fails_over_ends_the_seat_and_the_old_token_confirms(code, share):
    async with make_failover_pool() as pool:
        ann = await Ending(pool, code).start(share)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        await pool.advance(0.1)
        for _ in range(2):
            result = await heartbeat_and_confirm(pool, "beta", ann.seat.token)
            assert (result.status, result.code) == ("lost", code)
        bob = asyncio.ensure_future(ann.next_grant_s())
        await pool.advance(1.0)
        assert not bob.done()
        await pool.checkin("beta", ann.seat.token)
        await pool.advance(TTL_S + 2.0 if share else 1.0)  # Others may share an adopted seat.
        assert bob.done()


async def test_a_shared_seat_waits_for_a_client_that_missed_its_end():
    async with make_failover_pool() as pool:
        ann = await Ending(pool, "idle").start("host")
        neighbor = ClientInfo("c3", "eve", ANN.host)
        _, other = await pool.checkout("gamma", CheckoutRequest("cad", client=neighbor))
        assert other.id == ann.seat.id
        await ann.lose()
        assert (await heartbeat_and_confirm(pool, "gamma", other.token)).ttl
        await pool.checkin("gamma", other.token)
        assert await ann.next_grant_s() >= TTL_S * (1 + DRIFT)


async def test_an_idle_job_step_keeps_its_booked_seat_until_it_confirms():
    async with make_failover_pool() as pool:
        ann = await Ending(pool, "idle").start(booking="job")
        await ann.lose()
        step = CheckoutRequest("cad", client=ANN, booking="job", wait=TTL_S)
        waiting = asyncio.ensure_future(pool.checkout("gamma", step))
        await pool.advance(2.0)
        assert not waiting.done()
        await pool.checkin("gamma", ann.seat.token)
        await pool.advance(1.0)
        assert waiting.result()[0] == 201


async def test_the_id_can_be_used_again_after_the_confirmation():
    async with make_failover_pool() as pool:
        ann = await Ending(pool, "idle").start()
        await ann.lose()
        assert (await pool.checkout("gamma", ann.request))[0] == 503
        await pool.checkin("gamma", ann.seat.token)
        await pool.advance(0.001)
        status, again = await pool.checkout("gamma", ann.request)
        assert status == 201
        assert (await heartbeat_and_confirm(pool, "gamma", again.token)).ttl


async def test_an_administrator_can_free_the_seat_at_once():
    async with make_failover_pool() as pool:
        ann = await Ending(pool, "time_limit").start()
        await ann.lose()
        await pool.server("alpha").admin.change_handlers.revoke_checkout(ann.seat.id)
        assert await ann.next_grant_s() < BEAT_S + 1.0


@pytest.mark.parametrize("code", ["idle", "time_limit", "released"])
async def test_an_unconfirmed_end_does_not_end_a_new_checkout_with_the_same_id(code):
    async with make_failover_pool() as pool:
        ann = await Ending(pool, code).start(seats=3)
        await ann.lose()
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest("number: 2"))
        await pool.advance(0.5)
        status, again = await pool.checkout("beta", ann.request)
        assert status == 201
        while in_use(pool, "gamma"):
            await pool.advance(BEAT_S)
            assert (await heartbeat_and_confirm(pool, "beta", again.token)).ttl
        await pool.advance(1.0)
        pool.crash("beta")
        await wait_until_marked_down(pool, "beta")
        await pool.advance(0.1)
        assert (await heartbeat_and_confirm(pool, "alpha", again.token)).status == "adopted"


@pytest.mark.parametrize("server", ["gamma", "beta"], ids=["expired", "reclaimed"])
@pytest.mark.parametrize("checkin", [{}, {"commit": True}, None])
async def test_new_seats_whose_proof_cannot_be_counted_wait_for_the_holder(server, checkin):
    async with make_failover_pool() as pool:
        site = Site(pool)
        await site.install(site.code(1), site.code(2, CUSTOMER))
        ann = await site.start("gamma")
        if server != "gamma":
            pool.crash("gamma")
        await pool.advance(3 * TTL_S)
        assert (await site.start("alpha")).code
        ann.at = server
        await ann.heartbeat()
        result = await heartbeat_and_confirm(pool, server, ann.seat.token)
        assert (result.status, result.code, in_use(pool, server)) == ("lost", "no_seats", 1)
        if checkin is not None:
            response = pool.server(server).checkin(CheckinRequest([ann.seat.token], **checkin))
            _, answer = response if isinstance(response, tuple) else await response
            is_unfenced = checkin and server != "gamma"  # Only the token's server can confirm that.
            assert (answer.unknown if is_unfenced else answer.released) == [ann.seat.id]
        await pool.advance(EXPIRY_S if checkin is None else 0.5)
        assert in_use(pool, server) == 0
