"""A `max_time` rule ends a checkout after a warning, wherever the checkout has been meanwhile."""

import asyncio

import pytest
from msgspec import UNSET

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.events import EventKind
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.release_requests import AskRequest
from licraft.testing import InProcessPool

TTL_S, BEAT_S = 12.0, 4.0
RULE = "- max_time: cad\n  for: everyone\n  time: 60s\n  warn: 10s\n"


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S, tick_s=0.1)


async def install(pool, rules=RULE, number=1):
    text = f"number: {number}\nrules:\n{rules}"
    assert (
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    ).number == number
    await pool.advance(0.1)


class SimulatedHolder:
    """A client that holds a seat, and records when it is warned and when it loses the seat."""

    def __init__(self, pool, user="ann", feature="cad"):
        self.pool, self.feature = pool, feature
        self.client = ClientInfo(id=f"{user} at {pool.now()}", user=user, host="ws12")
        self.warnings, self.lost, self.confirm = {}, None, {}

    async def start(self, server="alpha", **more):
        request = CheckoutRequest(self.feature, client=self.client, **more)
        _, self.seat = await self.pool.checkout(server, request)
        self.token, self.began_s = self.seat.token, self.pool.now()
        return self

    async def beat(self, server):
        results = await self.pool.heartbeat(server, self.token, confirm=self.confirm)
        if isinstance(results, Problem):
            return
        (self.last,) = results
        self.token = self.last.token or self.token
        if self.last.status == "confirm":
            self.confirm = {self.last.id: self.last.down_index}
            await self.beat(server)
        if self.last.ask is not None:
            self.warnings.setdefault(self.last.ask.id, self.pool.now() - self.began_s)
        if self.last.status == "lost" and self.lost is None:
            self.lost = self.last.code, self.pool.now() - self.began_s
            await self.pool.checkin(server, self.token)

    def ended_on_time(self):
        (warned_s,), (code, lost_s) = self.warnings.values(), self.lost
        assert 60 - 10 - BEAT_S <= warned_s <= 60 - 10
        assert code == "time_limit"
        assert 60 <= lost_s <= 60 + BEAT_S + 1
        return True


async def run(seconds, programs, *servers):
    """Send heartbeats for a while, to the servers in turn."""
    for turn in range(round(seconds / BEAT_S)):
        await programs[0].pool.advance(BEAT_S)
        for program in programs:
            if program.lost is None:
                await program.beat(servers[turn % len(servers)])


async def test_a_checkout_ends_after_a_warning_and_others_do_not(pool):
    async with pool:
        await pool.install({"cad": 2, "sim": 1})
        await install(pool, "- max_time: cad\n  for: bob\n  time: 0\n" + RULE)
        ann, bob = await SimulatedHolder(pool).start(), await SimulatedHolder(pool, "bob").start()
        sim = await SimulatedHolder(pool, feature="sim").start()
        assert [each.seat.ends_in for each in (ann, bob, sim)] == [60.0, UNSET, UNSET]
        await run(68, [ann, bob, sim], "alpha")
        assert ann.ended_on_time()
        assert not any(each.lost or each.warnings or each.last.ends_in for each in (bob, sim))
        await ann.beat("beta")
        assert ann.last.code == "time_limit", "a response may be lost"
        events = [told.event for told in pool.server("beta").events.events_after(0)]
        assert [e.reason for e in events if e.kind is EventKind.REVOKED] == ["time_limit"]
        assert (await SimulatedHolder(pool).start()).seat.ends_in == pytest.approx(60.0)


@pytest.mark.gate
@pytest.mark.parametrize("event", ["balancer", "crash", "restart", "reboot", "sleep", "replace"])
async def test_time_limit_continues_across_failovers_and_restarts(pool, event):
    async with pool:
        await pool.install({"cad": 6})
        await install(pool)
        ann, servers = await SimulatedHolder(pool).start("beta"), ["gamma"]
        await run(12, [ann], "beta")
        if event == "balancer":
            servers = ["alpha", "beta", "gamma"]
        elif event in ("crash", "restart", "reboot"):
            pool.crash("beta")
            if event != "crash":
                pool.start("beta", reboot=event == "reboot")
                servers = ["beta"]
        else:
            await pool.advance(2 * TTL_S)
            assert not pool.server("beta").grants.ledger.in_use["cad"]
        if event == "replace":
            began_s = ann.began_s
            await ann.start("gamma", instead_of=ann.token)
            ann.began_s = began_s
        await run(56, [ann], *servers)
        assert ann.ended_on_time()


async def test_an_old_token_gets_no_seats_after_the_limit(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool)
        ann = await SimulatedHolder(pool).start()
        await pool.advance(70)
        request = CheckoutRequest("cad", client=ann.client, instead_of=ann.token)
        _, refusal = await pool.checkout("alpha", request)
        assert (refusal.code, refusal.cause) == ("limit_reached", "time_limit")
        (result,) = await pool.heartbeat("alpha", ann.token)
        assert result.code == "time_limit"
        assert isinstance((await SimulatedHolder(pool, "bob").start()).seat, Authorization)


async def test_new_limit_warns_holders_that_exceed_it_and_can_be_lifted(pool):
    async with pool:
        await pool.install({"cad": 2})
        ann, bob = await SimulatedHolder(pool).start(), await SimulatedHolder(pool, "bob").start()
        await run(64, [ann, bob], "alpha")
        request = PolicyRequest(f"number: 1\nrules:\n{RULE}")
        (effect,) = (await pool.server("beta").admin.policy_preview.preview(request)).rules
        assert effect.rule == "max_time cad for everyone: 1m, warn 10s before"
        assert effect.refused == ["ann", "bob"]
        await install(pool)
        await run(8, [ann, bob], "alpha")
        assert ann.warnings
        assert (ann.lost, bob.lost) == (None, None)
        await install(pool, RULE + "  except: bob\n", 2)
        await run(8, [ann, bob], "alpha")
        assert (ann.lost[0], bob.lost, bob.last.ends_in) == ("time_limit", None, None)


async def test_a_limit_shorter_than_a_heartbeat_still_warns(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, "- max_time: cad\n  for: everyone\n  time: 3s\n")
        ann = await SimulatedHolder(pool).start()
        assert ann.seat.heartbeat < 1
        await run(8, [ann], "alpha")
        assert ann.warnings
        assert ann.lost[0] == "time_limit"


async def share_a_seat(pool, share="user", rules=RULE):
    """Return a client that has held the only seat for 20 s."""
    await pool.install({"cad": 1}, options={"share": share})
    await install(pool, rules)
    first = await SimulatedHolder(pool).start("alpha")
    await run(20, [first], "alpha")
    return first


@pytest.mark.parametrize("event", ["nothing", "failover", "restart"])
async def test_clients_that_share_a_seat_in_turn_lose_it_at_its_time_limit(pool, event):
    async with pool:
        first = await share_a_seat(pool)
        second = await SimulatedHolder(pool).start("beta")
        assert second.seat.ends_in == pytest.approx(40, abs=1)
        await pool.checkin("alpha", first.token)
        if event != "nothing":
            await pool.advance(1)
            pool.crash("alpha")
        if event == "restart":
            pool.start("alpha")
        await run(20, [second], "gamma")
        third = await SimulatedHolder(pool).start("beta")
        assert third.seat.id == first.seat.id
        await pool.checkin("gamma", second.token)
        third.began_s = first.began_s
        await run(28, [third], "gamma")
        assert third.ended_on_time()


@pytest.mark.parametrize("server", ["alpha", "beta"])
async def test_a_client_waits_for_a_new_seat_instead_of_joining_one_at_its_limit(pool, server):
    async with pool:
        first = await share_a_seat(pool)
        await run(36, [first], "alpha")
        await pool.advance(5)
        second = asyncio.ensure_future(SimulatedHolder(pool).start(server, wait=30))
        await pool.advance(1)
        assert not second.done()
        await first.beat("alpha")
        assert (await second).seat.ends_in == pytest.approx(60, abs=1)


async def test_clients_of_a_shared_seat_with_different_limits_have_their_own_timers(pool):
    async with pool:
        longer = RULE.replace("everyone", "bob").replace("60s", "120s")
        first = await share_a_seat(pool, "host", longer + RULE)
        second = await SimulatedHolder(pool, "bob").start("beta")
        assert (second.seat.id, second.seat.ends_in) == (first.seat.id, pytest.approx(120, abs=1))
        await run(48, [first, second], "gamma")
        assert first.ended_on_time()
        _, denial = await pool.checkout("alpha", CheckoutRequest("cad"))
        assert (second.lost, denial.code) == (None, "no_seats")
        third = await SimulatedHolder(pool).start("alpha")
        await run(76, [second, third], "gamma")
        assert (third.ended_on_time(), second.lost[0]) == (True, "time_limit")
        await SimulatedHolder(pool, "bob").start()


async def test_clients_with_different_limits_cannot_keep_a_seat_in_turn(pool):
    async with pool:
        longer = RULE.replace("everyone", "bob").replace("60s", "80s")
        holder = await share_a_seat(pool, "host", longer + RULE)
        seat = holder.seat.id
        # They join every 24 s. For the last two, the seat is older than their limit.
        for user, ends_in in [("bob", 80), ("ann", 60), ("bob", 80), ("ann", 56), ("bob", 32)]:
            earlier, holder = holder, await SimulatedHolder(pool, user).start("beta")
            assert (holder.seat.id, holder.seat.ends_in) == (seat, pytest.approx(ends_in, abs=2))
            await pool.checkin("alpha", earlier.token)
            await run(24, [holder], "gamma")
        await run(16, [holder], "gamma")
        assert (holder.lost[0], bool(holder.warnings)) == ("time_limit", True)
        assert (await SimulatedHolder(pool).start()).seat.ends_in == pytest.approx(60, abs=1)


async def test_a_client_gets_its_full_time_beside_the_first_holder_with_a_longer_limit(pool):
    async with pool:
        longer = RULE.replace("everyone", "ann").replace("60s", "120s")
        first = await share_a_seat(pool, "host", longer + RULE)
        await run(92, [first], "alpha")
        second = await SimulatedHolder(pool, "bob").start("beta")
        assert (second.seat.id, second.seat.ends_in) == (first.seat.id, pytest.approx(60, abs=1))


async def test_a_client_beside_an_exempt_one_gets_its_full_time_on_an_old_seat(pool):
    async with pool:
        first = await share_a_seat(pool, "host", RULE.replace("everyone", "bob"))
        await run(60, [first], "alpha")
        second = await SimulatedHolder(pool, "bob").start("beta")
        assert (second.seat.id, second.seat.ends_in) == (first.seat.id, pytest.approx(60, abs=1))


async def test_a_step_of_a_booking_has_no_limit(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, "- max_time: cad\n  for: everyone\n  time: 3s\n")
        step = SimulatedHolder(pool)
        await pool.server("alpha").book(BookingRequest("4711", {"cad": 1}, client=step.client))
        await run(12, [await step.start(booking="4711")], "alpha")
        assert (step.seat.ends_in, step.lost, step.warnings) == (UNSET, None, {})


async def test_release_request_does_not_hide_the_time_limit_warning(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool)
        ann = await SimulatedHolder(pool).start()
        await pool.server("alpha").admin.release_requests.create(AskRequest(ann.seat.id, "bob"))
        await run(56, [ann], "alpha")
        assert len(ann.warnings) == 2
