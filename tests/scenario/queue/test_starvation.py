"""No request is overtaken without bound, and none holds up seats that it cannot use for long."""

import asyncio
from contextlib import asynccontextmanager
from datetime import date

import pytest
from support.virtual.proved_seats import CUSTOMER, Site
from support.virtual.sites import Company

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.fields import SLICE_S
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.seats import wait_history
from licraft.testing import InProcessPool, PriceCode

pytestmark = pytest.mark.gate

PRO = {"options": ["edition=pro"]}
BASIC = {"options": ["edition=basic"]}
PROOF = {"proof": True}
BOTH = {"cad": 1, "sim": 1}
RESERVATION = "reserve: cad, for: boss, seats: 1"


class Users(Site):
    """Sends each request to the next server in turn."""

    async def install_editions(self, basic=3, pro=2):
        await self.install(
            self.code(pro, options={"edition": "pro"}),
            self.code(basic, options={"edition": "basic"}),
        )

    async def set_policy(self, *rules):
        text = "number: 1\nrules:\n" + "".join(f"- {{{rule}}}\n" for rule in rules)
        admin = self.pool.server(self.pool.leader).admin
        answer = await admin.change_handlers.install_policy(PolicyRequest(text))
        assert not isinstance(answer, Problem), answer
        await self.pool.advance(1.0)

    async def ask(self, user, wanted="cad", count=1, *, proof=False, at="", roams=False, **more):
        """Request a feature or a dictionary of features. Resend a long poll as a client does."""
        pool = self.pool
        number = next(self.numbers)
        at = at or pool.running[number % len(pool.running)]
        more |= {"id": f"request-{number}", "client": ClientInfo(f"run-{number}", user, "ws1")}
        if proof:
            more["nonce"] = f"3.{number}.{pool.key.public.fingerprint}"
        began_s = pool.now()
        while True:
            if isinstance(wanted, dict):
                _, answer = await pool.checkout_all(at, CheckoutsRequest(wanted, **more))
            else:
                _, answer = await pool.checkout(at, CheckoutRequest(wanted, count, **more))
            if not isinstance(answer, Problem):
                return answer
            assert answer.code in ("no_seats", "limit_reached"), answer
            if not more.get("wait"):
                return None
            await asyncio.sleep(0.02)  # The network's delay.
            more["waited"] = pool.now() - began_s
            if roams:  # As behind a load balancer.
                at = pool.names[pool.names.index(at) - 1]

    async def take(self, *arguments, **more):
        seat = await self.ask(*arguments, **more)
        assert seat
        return seat

    async def wait_for(self, *arguments, **more):
        waiting = asyncio.ensure_future(self.ask(*arguments, wait=SLICE_S, **more))
        await self.pool.advance(1.2)
        assert not waiting.done(), waiting.result()
        return waiting

    async def check_in(self, seat, settle_s=0.5):
        await self.pool.checkin(seat.server, seat.token)
        await self.pool.advance(settle_s)

    async def count_overtakes(self, waiting, held, settle_s=0.5, hold_s=0.0):
        """Replace each of the `held` seats in turn with its request, until none is left."""
        overtakes = 0
        while held and not waiting.done():
            await self.pool.advance(hold_s)
            seat, request = held.pop(0)
            await self.check_in(seat, settle_s)
            if seat := await self.ask(**{"user": "late", **request}):
                held.append((seat, request))
                overtakes += not waiting.done()
                assert overtakes < 8, "the waiting request is starved"
        await self.pool.until(waiting.done, "the waiting request is served", 3.0)
        assert waiting.result()
        return overtakes

    async def hold(self, first, later, seats=2):
        """Take single seats with the request `first`, which `later` is to replace."""
        return [(await self.take(**{"user": "early", **first}), later) for _ in range(seats)]


@asynccontextmanager
async def open_pool(servers=3, **settings):
    async with InProcessPool(servers, ttl_s=3600.0, **settings) as pool:
        yield Users(pool)


# -- one need -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("servers", "first", "later", "rule"),
    [
        (1, PRO, {}, ""),
        (3, PRO, {}, ""),
        (3, PRO | PROOF, {}, ""),
        (3, PRO, PROOF, ""),
        (1, PRO, PRO, RESERVATION),
        (3, PRO, {}, RESERVATION),
        (3, PRO | {"alternatives": ["sim"]}, {}, ""),
    ],
)
async def test_seats_of_an_edition_are_collected_for_the_first_request(servers, first, later, rule):
    async with open_pool(servers) as users:
        await users.install_editions(basic=4 if rule else 3)
        if rule:
            await users.set_policy(rule)
        await users.take("cy", count=3, **BASIC)
        held = await users.hold(PRO, later)
        ann = await users.wait_for("ann", count=2, **first)
        # With a reservation, a later request may get a basic seat as the last unreserved one.
        assert await users.count_overtakes(ann, held, settle_s=0.0) <= (
            1 if rule and not later else 0
        )


async def test_a_later_request_combines_editions_to_leave_a_seat_for_an_earlier_one():
    async with open_pool() as users:
        await users.install_editions(basic=1)
        held = await users.take("bob", count=2, at="beta", **PRO)
        first = await users.wait_for("ann", at="gamma", **PRO)
        later = await users.wait_for("cy", count=2, at="beta")
        await users.check_in(held, 1.5)
        assert first.result()
        assert later.result()


async def test_later_requests_get_the_seats_that_a_waiting_one_cannot_use():
    async with open_pool() as users:
        await users.install(
            users.code(2, options={"edition": "pro", "offline": "30d"}),
            users.code(2, options={"edition": "basic", "offline": "30d"}),
        )
        held = await users.take("bob")
        wanted = held.options["edition"]
        ann = await users.wait_for("ann", count=2, options=[f"edition={wanted}"])
        assert (await users.take("cy")).options["edition"] != wanted
        assert (await users.take_offline(1))[1].program_options["edition"] != wanted
        assert isinstance((await users.take_offline(1))[0], Problem)
        await users.check_in(held)
        assert ann.result()


@pytest.mark.parametrize(
    ("first", "later"),
    [
        ({"version": "2026"}, {"version": "2026"}),
        ({"version": "2026"}, {"version": "2025"}),
        ({"version": "2026"}, PROOF),
        (PROOF, {"version": "2026"}),
        ({"version": "2026"} | PROOF, {"version": "2026"}),
    ],
)
async def test_seats_of_a_version_are_collected_for_the_first_request(first, later):
    async with open_pool() as users:
        await users.install(users.code(2, version="2026"), users.code(1, version="2024"))
        old = await users.take("cy", version="2024", **PROOF)
        held = await users.hold({"version": "2026"}, later)
        ann = await users.wait_for("ann", count=2, **first)
        if "version" in first:
            await users.check_in(old)
            await users.take("cy", version="2024", **PROOF)
        assert await users.count_overtakes(ann, held) == 0


async def test_a_request_for_proofs_leaves_the_seats_of_another_signer_free():
    async with open_pool() as users:
        await users.install(users.code(2), users.code(2, key=CUSTOMER))
        held = await users.hold(PROOF, PROOF)
        ann = await users.wait_for("ann", count=2, **PROOF)
        await users.take("bob", count=2)
        assert await users.count_overtakes(ann, held) == 0


async def test_an_offline_request_does_without_a_proof_that_an_earlier_request_needs():
    async with open_pool(1) as users:
        options = {"offline": "30d"}
        await users.install(
            users.code(2, options=options), users.code(2, pool_key=None, options=options)
        )
        held = await users.take("bob", **PROOF)
        ann = await users.wait_for("ann", count=2, **PROOF)
        ticket, _ = await users.take_offline(1)
        assert not isinstance(ticket, Problem), ticket
        await users.check_in(held)
        assert ann.result()


@pytest.mark.parametrize(
    ("wanted", "rule"),
    [
        ("cad", "limit: cad, for: everyone, together: 2"),
        ("free", "limit: free, for: everyone, together: 2"),
        ("capped", "reserve: cad, for: boss, seats: 1"),
        ("wide", "reserve: wide, for: boss, seats: 1"),
    ],
)
async def test_room_in_a_limit_or_cap_is_collected_for_the_first_request(wanted, rule):
    async with open_pool() as users:
        caps = {"free": None, "capped": 2, "wide": 3}
        prices = [PriceCode(name, "cad", 2, cap) for name, cap in caps.items()]
        await users.pool.install({"cad": 20}, prices=prices)
        await users.set_policy(rule)
        held = await users.hold({"wanted": wanted}, {"wanted": wanted})
        ann = await users.wait_for("ann", wanted, 2)
        if wanted == "wide":
            await users.take("boss", wanted)
        assert await users.count_overtakes(ann, held) == 0


@pytest.mark.parametrize("booked", [2, 5])
async def test_small_steps_do_not_starve_a_large_step_of_their_job(booked):
    async with open_pool() as users:
        await users.install_editions()
        request = BookingRequest("job", {"cad": booked}, 3600.0, client=ClientInfo(user="ann"))
        await users.pool.server("alpha").book(request)
        await users.pool.advance(0.5)
        step = {"user": "ann", "booking": "job"}
        held = await users.hold(step | PRO, step | PRO)
        large = await users.wait_for(count=2, **step, **PRO)
        assert await users.count_overtakes(large, held) == 0


@pytest.mark.parametrize("rule", [RESERVATION, "overtake: cad, for: boss, seats: 1"])
async def test_the_policy_lets_a_request_pass_a_large_one_and_those_behind_it(rule):
    async with open_pool() as users:
        await users.install_editions()
        await users.set_policy(rule)
        await users.take("bob", **PRO)
        waiting = [await users.wait_for("ann", count=count, **PRO) for count in (2, 1)]
        await users.take("boss", **PRO)
        for each in waiting:
            each.cancel()


async def test_the_owners_of_a_reservation_do_not_starve_each_other():
    async with open_pool() as users:
        await users.install_editions()
        await users.set_policy("reserve: cad, for: [ann, early, late], seats: 4")
        held = await users.hold(PRO, PRO)
        ann = await users.wait_for("ann", count=2, **PRO)
        assert await users.count_overtakes(ann, held) == 0


@pytest.mark.parametrize("own_limit", [1, 2])
async def test_a_request_over_its_own_limit_does_not_hold_up_its_group(own_limit):
    async with open_pool(1) as users:
        await users.pool.install({"cad": 9})
        await users.set_policy(
            "limit: cad, for: everyone, together: 3", f"limit: cad, for: ann, each: {own_limit}"
        )
        await users.take("ann")
        await users.take("bob")
        ann = await users.wait_for("ann", count=2)
        await users.take("cy")
        ann.cancel()


# -- several needs --------------------------------------------------------------------------------


@pytest.mark.parametrize("servers", [1, 3])
@pytest.mark.parametrize("limited", [(), ("cad",), ("cad", "sim")])
async def test_two_features_that_are_never_free_together_are_granted(servers, limited):
    async with open_pool(servers) as users:
        await users.pool.install({name: 5 if name in limited else 1 for name in BOTH})
        if limited:
            await users.set_policy(*(f"limit: {n}, for: everyone, together: 1" for n in limited))
        held = [(await users.take("early", name), {"wanted": name}) for name in BOTH]
        ann = await users.wait_for("ann", BOTH)
        assert await users.count_overtakes(ann, held) <= 4


@pytest.mark.parametrize("is_limited", [False, True])
async def test_two_features_are_granted_to_a_request_that_moves_between_servers(is_limited):
    async with open_pool(2, tick_s=0.25) as users:
        await users.pool.install(BOTH)
        if is_limited:
            await users.set_policy(*(f"limit: {n}, for: everyone, together: 1" for n in BOTH))
        held = [(await users.take("early", name), {"wanted": name}) for name in BOTH]
        ann = await users.wait_for("ann", BOTH, roams=True)
        assert await users.count_overtakes(ann, held, hold_s=SLICE_S + 5) <= 4


@pytest.mark.parametrize("waits_at_site", [True, False])
async def test_two_features_that_another_pool_uses_in_turn_are_granted(waits_at_site):
    async with Company(BOTH, servers=1) as company:
        pools = [await company.add_site(), company.parent]
        own, other = pools if waits_at_site else reversed(pools)

        async def use_all_the_time(feature, after_s):
            await asyncio.sleep(after_s)  # So that the features are never free together.
            while True:
                holder = await company.hold(other, user="bob", feature=feature, wait=300.0)
                await asyncio.sleep(12.0)  # Longer than a site's turn.
                await holder.check_in()

        starts = [("cad", 0.0), ("sim", 6.0)] * 2
        tasks = [asyncio.ensure_future(use_all_the_time(*each)) for each in starts]
        await own.advance(8.0)
        ann = await Users(own).wait_for("ann", BOTH)
        await own.until(ann.done, "the waiting request is served", 100.0)
        for task in tasks:
            task.cancel()


async def test_a_limit_and_an_edition_that_never_have_room_together_are_granted():
    async with open_pool() as users:
        await users.install_editions(pro=1)
        await users.set_policy("limit: cad, for: [ann, bob], together: 1")
        requests = [BASIC | {"user": "bob"}, PRO | {"user": "cy"}]
        held = [(await users.take(**each), each) for each in requests]
        ann = await users.wait_for("ann", **PRO)
        assert await users.count_overtakes(ann, held) <= 4


async def test_a_feature_that_is_never_checked_in_does_not_block_the_other():
    async with open_pool() as users:
        await users.pool.install(BOTH)
        await users.set_policy("limit: cad, for: everyone, together: 1")
        await users.take("bob", "sim")
        ann = await users.wait_for("ann", BOTH)
        for _ in range(5):
            seat = await users.take("cy")
            await users.pool.advance(0.3)
            await users.check_in(seat)
        ann.cancel()


async def test_a_kept_seat_is_given_up_if_the_other_holder_waits_for_it(monkeypatch):
    monkeypatch.setattr(wait_history, "MIN_KEEP_S", SLICE_S + 5)
    async with open_pool(1) as users:
        await users.pool.install(BOTH)
        held = {name: await users.take("bob", name) for name in BOTH}
        ann = await users.wait_for("ann", BOTH)
        for name in ("cad", "sim", "cad"):
            await users.check_in(held[name])
            held[name] = await users.take("bob", name)
        await users.check_in(held["sim"])
        bob = await users.wait_for("bob", "sim")
        await users.pool.advance(SLICE_S)
        assert not bob.done()
        await users.pool.advance(5.0)
        await users.check_in(held["cad"])
        await users.check_in(bob.result())
        assert ann.result()


async def test_a_user_at_the_limit_keeps_nothing_for_further_requests():
    async with open_pool() as users:
        await users.install_editions(pro=2)
        await users.set_policy("limit: cad, for: ann, each: 1")
        other = await users.take("boss", count=2, **PRO)
        jobs = [await users.wait_for("ann", **PRO) for _ in range(4)]
        await users.check_in(other, 1.0)
        for job in jobs:
            await users.check_in(await users.take("bob", **PRO))
            await users.check_in(job.result(), 1.0)


# -- slow commits ---------------------------------------------------------------------------------


@pytest.mark.production_tick
@pytest.mark.parametrize("commit_s", [0.01, 0.1, 0.2, 0.3, 0.45])
async def test_a_request_for_a_proof_keeps_its_turn_however_long_commits_take(commit_s):
    async with open_pool() as users:
        pool = users.pool
        await users.install(users.code(1), users.code(1, expires=date(2999, 1, 1)))
        await users.take("cy", **PROOF)
        pool.log.latency_s = commit_s / 2, commit_s / 2
        for first_at, later_at in [(0, 0), (1, 0), (0, 1), (1, 2)]:
            held = await users.take("bob", at="alpha", wait=SLICE_S, **PROOF)
            first = await users.wait_for("ann", at=pool.names[first_at], **PROOF)
            later = await users.wait_for("dee", at=pool.names[later_at])
            await pool.advance(8 * commit_s)
            await users.check_in(held)
            await asyncio.wait([first, later], return_when=asyncio.FIRST_COMPLETED)
            assert not later.done(), (first_at, later_at)
            await users.check_in(first.result())
            await users.check_in(await later)
