"""Users can see what they pay: in features, listings, dry runs, denials and alerts."""

import asyncio
import inspect
import re
from datetime import UTC, datetime
from itertools import count

import msgspec
import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm

from licraft.api.redaction import build_redacted_variants
from licraft.api.routes import ROUTES
from licraft.policies.policy import read_policy
from licraft.policies.preview import preview_policy
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkout_pagination import CheckoutPager
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo, FeatureCount
from licraft.schema.events import EventKind
from licraft.schema.features import AllocationsRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.schema.release_own_seats import ReleaseRequest
from licraft.schema.release_requests import AskRequest
from licraft.testing import InProcessPool, PriceCode

SIM = PriceCode("sim", "units", 25)
SOLVE = PriceCode("solve", "units", "1:5,4:8,9:12")
VIEW = PriceCode("view", "units", 10, level="user")
MESH = PriceCode("mesh", "units", 20, level="user")
SERVERS = ("alpha", "beta", "gamma")
REPORTED_S = 4.0
"""Long enough for every server to renew its lease, which reports its use."""
NUMBERS = count(1)


def client_of(user):
    return ClientInfo(f"run-{next(NUMBERS)}", user, "ws1")


async def ask(pool, at, user, feature, seats=1, **more):
    request = CheckoutRequest(feature, seats, client=client_of(user), **more)
    return (await pool.checkout(at, request))[1]


async def take(pool, *arguments, **more):
    answer = await ask(pool, *arguments, **more)
    assert isinstance(answer, Authorization), answer
    return answer


async def resolve(result):
    found = await result if inspect.isawaitable(result) else result
    found = found[1] if isinstance(found, tuple) else found
    assert not isinstance(found, Problem), found
    return found


async def check(pool, at, user, feature, seats=1):
    return await resolve(pool.server(at).check(feature, seats, "", user, "ws1"))


async def rows(pool, at, feature=None):
    found = await pool.server(at).admin.views.list_checkouts(feature, None, None)
    return sorted(
        (each.client.user, each.feature, each.count, (each.product and each.product.feature) or "")
        for each in found.authorizations
    )


def breakdown(pool, at):
    view = pool.server(at).feature("units")
    return {each.name: (each.in_use, each.units) for each in view.products}


async def install_policy(pool, *rules):
    text = "number: 1\nrules:\n" + "".join(f"- {{{rule}}}\n" for rule in rules)
    await resolve(
        pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(text))
    )
    await pool.advance(1.0)


async def test_every_server_breaks_the_units_down_by_product():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 200}, prices=[SIM, SOLVE, VIEW, MESH])
        sim = await take(pool, "alpha", "ann", "sim")
        await take(pool, "beta", "bob", "solve", 8)
        await take(pool, "gamma", "cid", "units", 3)
        await take(pool, "alpha", "dan", "view")
        mesh = await take(pool, "beta", "dan", "mesh")
        away = OfflineRequest("solve", "trip", ["id.1"], count=2, client=client_of("eve"))
        await resolve(pool.server("gamma").take_offline(away))
        job = BookingRequest("job", {"sim": 2}, client=client_of("fay"))
        await resolve(pool.server("alpha").book(job))
        await pool.advance(0.5)
        await take(pool, "beta", "fay", "sim", booking="job")
        await pool.advance(REPORTED_S)

        for name in SERVERS:
            (units,) = pool.server(name).admin.views.list_features().features
            assert (units.in_use, units.leveled, units.offline, units.booked) == (85, 20, 8, 25)
            used = {"sim": (3, 75), "solve": (10, 20), "view": (1, 10), "mesh": (1, 10)}
            assert breakdown(pool, name) == used

        await pool.checkin("alpha", sim.token)
        assert breakdown(pool, "alpha")["sim"] == (2, 50)
        await pool.checkin("beta", mesh.token)
        await pool.advance(REPORTED_S)
        assert breakdown(pool, "gamma") == used | {"sim": (2, 50), "mesh": (0, 0)}


async def test_a_checkout_that_fails_over_is_counted_once():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 90}, prices=[SIM])
        seat = await take(pool, "gamma", "ann", "sim")
        await pool.advance(REPORTED_S)
        pool.crash("gamma")
        while not (await heartbeat_and_confirm(pool, "beta", seat.token)).ttl:
            await pool.advance(0.5)
        await pool.advance(REPORTED_S)
        assert breakdown(pool, "alpha") == {"sim": (1, 25)}


async def test_a_product_without_seats_can_be_looked_up_but_not_changed():
    async with InProcessPool(1) as pool:
        dearer = PriceCode("sim", "units", 30, count=1, order=2)
        await pool.install({"units": 100}, prices=[PriceCode("sim", "units", 25, count=3), dearer])
        await take(pool, "alpha", "ann", "sim")
        await take(pool, "alpha", "bob", "units", 40)
        await install_policy(pool, "reserve: sim, seats: 1, for: cid")
        server = pool.server("alpha")

        sim = server.feature("sim")
        assert (sim.in_use, sim.deployed, sim.entitled) == (1, 2, 3)
        assert [(each.price, each.in_use) for each in sim.prices] == [("25", 1), ("30", 0)]
        assert [(each.price, each.cap) for each in server.feature("units").products] == [("25", 4)]
        assert [rule.idle for rule in server.admin.views.list_rules("sim").rules] == [25]
        refusal = await server.admin.change_handlers.add_or_retire_seats(
            "sim", AllocationsRequest(-1)
        )
        assert refusal.status == 409
        assert "paid with units" in refusal.detail

        await pool.install({"units": 100})
        (gone,) = server.feature("units").products
        assert (gone.name, gone.status, gone.units) == ("sim", "removed", 25)


@pytest.mark.parametrize(
    ("rules", "warning"),
    [
        (["limit: sim, for: everyone, each: 2", "reserve: solve, for: ann, seats: 72"], ""),
        (["allow: sim, for: ann", "allow: solve, for: ann", "deny: '*', for: everyone"], ""),
        (["reserve: sim, for: ann, seats: 5"], "5 seats of sim, but the license has 4"),
        (["deny: simm, for: ann"], "the pool has no feature `simm`"),
    ],
)
async def test_a_policy_check_outside_the_servers_knows_the_products(rules, warning):
    async with InProcessPool(1) as pool:
        await pool.install({"units": 100}, prices=[SIM, SOLVE])
        text = "number: 1\nrules:\n" + "".join(f"- {{{rule}}}\n" for rule in rules)
        server = pool.server("alpha")
        features = server.admin.views.list_features().features
        found = preview_policy(read_policy(text), features, CheckoutPager([]), datetime.now(UTC))
        assert [warning in each.detail for each in found.doubts] == [True] * bool(warning)
        assert (
            found.doubts == (await server.admin.policy_preview.preview(PolicyRequest(text))).doubts
        )


async def test_a_license_without_prices_has_no_new_fields():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        await take(pool, "alpha", "ann", "cad")
        server = pool.server("alpha")
        views = (
            server.admin.views.list_features(),
            await check(pool, "alpha", "bob", "cad"),
            await server.admin.queue.list_waiting(),
        )
        text = msgspec.json.encode(views).decode()
        text = re.sub(r'"counts":{[^}]*}', "", text)  # These have the same keys for every license.
        assert not re.search("product|price|level|paid|alternatives|deadlock", text)


async def test_listings_match_either_name_and_add_up_while_a_server_is_down():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 150}, prices=[SIM, VIEW, MESH])
        mesh = await take(pool, "beta", "ann", "mesh")
        await take(pool, "gamma", "ann", "view")
        await take(pool, "gamma", "bob", "sim")
        await take(pool, "alpha", "cid", "units")
        sim = ("bob", "units", 25, "sim")
        assert await rows(pool, "alpha", "sim") == [sim]
        assert await rows(pool, "alpha", "units") == [
            ("ann", "units", 0, "view"),
            ("ann", "units", 20, "mesh"),
            sim,
            ("cid", "units", 1, ""),
        ]
        await pool.advance(2.0)
        pool.crash("gamma")
        await pool.checkin("beta", mesh.token)
        await pool.advance(1.0)
        assert await rows(pool, "beta", "view") == [("ann", "units", 10, "view")]
        assert await rows(pool, "beta", "sim") == [sim]


async def test_the_queue_and_the_denials_match_either_name():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 30}, prices=[SIM, SOLVE])
        await take(pool, "alpha", "ann", "units", 30)
        await ask(pool, "alpha", "dan", "sim")
        waits = [asyncio.ensure_future(ask(pool, "beta", "bob", "sim", wait=30))]
        await pool.advance(2.0)
        waits.append(asyncio.ensure_future(ask(pool, "gamma", "cid", "solve", 4, wait=30)))
        await pool.advance(4.0)
        server = pool.server("alpha")

        (solve,) = (await server.admin.queue.list_waiting("solve")).waiting
        assert (solve.place, solve.feature, solve.count) == (2, "units", 8)
        assert solve.product == FeatureCount("solve", 4)
        assert (await server.admin.queue.list_waiting("solve", solve.id)).waiting == [solve]
        assert (await server.admin.queue.list_waiting("units")).total == 2
        found = {
            name: server.activity.denials.list_recent(name, "").events
            for name in ("sim", "units", "solve")
        }
        assert [len(events) for events in found.values()] == [1, 1, 0]
        events = [each.event for each in server.events.events_after(0)]
        announced = [each.product for each in events if each.kind is EventKind.WAITING]
        assert announced == [FeatureCount("sim", 1), solve.product]
        for each in waits:
            each.cancel()


@pytest.mark.parametrize("name", ["mesh", "units"])
async def test_users_ask_for_and_release_seats_by_either_name(name):
    async with InProcessPool(3) as pool:
        await pool.install({"units": 60}, prices=[MESH])
        await install_policy(pool, f"self_release: {name}, for: ann")
        seat = await take(pool, "beta", "ann", "mesh")
        admin = pool.server("gamma").admin

        await resolve(admin.release_requests.create(AskRequest(seat.id, "bob")))
        (asked,) = admin.release_requests.list_active(name, "").asks
        (own,) = (await admin.self_release.list_own_seats("ann", name)).seats
        assert (own.count, own.refusal) == (20, "")
        assert own.product == asked.product == FeatureCount("mesh", 1)
        await resolve(admin.self_release.release(ReleaseRequest(seat.id, "ann")))
        await pool.advance(0.5)
        (result,) = await pool.heartbeat("beta", seat.token)
        assert (result.status, result.code) == ("lost", "released")
        await pool.checkin("beta", seat.token)
        await pool.advance(1.0)
        assert breakdown(pool, "gamma") == {"mesh": (0, 0)}


# -- dry runs and denials ---------------------------------------------------------------------

BATCH = PriceCode("batch", "units", "1:21,2:42,3:50", level="user", add_up=True)
STEPS = [
    ("ann", "write", 1),
    ("bob", "write", 1),
    ("cid", "write", 1),
    ("dan", "write", 1),
    ("ann", "view", 1),
    ("ann", "mesh", 1),
    ("ann", "view", 1),
    ("bob", "solve", 10),
    ("bob", "solve", 8),
    ("eve", "capped", 2),
    ("eve", "capped", 1),
    *[("fay", "batch", 1)] * 4,
    ("gil", "sim", 1),
    ("gil", "sim", 9),
    ("gil", "solve", 1),
    ("gil", "solve", 1),
    ("hal", "solve", 4),
    ("hal", "mesh", 1),
    ("ann", "mesh", 1),
    ("hal", "write", 1),
]


@pytest.mark.gate
async def test_a_dry_run_agrees_with_the_checkout_that_follows():
    async with InProcessPool(3) as pool:
        prices = [
            *(SIM, SOLVE, VIEW, MESH, BATCH),
            PriceCode("capped", "units", 0, count=2),
            PriceCode("write", "office", 1),
            PriceCode("write", "units", 3, order=2),
        ]
        await pool.install({"units": 100, "write": 1, "office": 1}, prices=prices)
        await install_policy(pool, "limit: solve, for: gil, each: 1")
        outcomes = set()
        for number, (user, feature, seats) in enumerate(STEPS):
            at = SERVERS[number % 3]
            quoted = await check(pool, at, user, feature, seats)
            answer = await ask(pool, at, user, feature, seats)
            assert (quoted.feature, quoted.count) == (feature, seats)
            assert quoted.granted == isinstance(answer, Authorization) == (quoted.unused >= seats)
            if quoted.granted:
                assert quoted.paid == answer.paid
            else:
                assert (quoted.reason, quoted.cause) == (answer.code, answer.cause or "")
            outcomes.add(quoted.cause or quoted.reason)
            await pool.advance(1.0)
        assert outcomes == {"", "no_seats", "cap", "over_price_table", "limit_reached"}


@pytest.mark.production_tick
async def test_a_dry_run_quotes_each_alternative():
    async with InProcessPool(3) as pool:
        prices = [VIEW, PriceCode("mesh", "pro", 1), PriceCode("mesh", "units", 21, None, "user")]
        await pool.install({"units": 50, "pro": 1}, prices=[*prices, SOLVE])
        await take(pool, "alpha", "bob", "pro")
        await take(pool, "beta", "ann", "view")

        quoted = await check(pool, "gamma", "ann", "mesh")
        quotes = [(q.feature, q.price, q.count, q.unused, q.granted) for q in quoted.alternatives]
        assert quotes == [("units", 21, 11, 40, True), ("pro", 1, 1, 0, False)]
        assert (quoted.paid, quoted.unused) == (FeatureCount("units", 11), 2)
        assert (await check(pool, "gamma", "ann", "solve")).unused == 9
        assert "perhaps you mean solve" in (await check(pool, "gamma", "ann", "solv")).detail


async def test_a_denial_names_the_largest_holder_on_any_server():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 40}, prices=[SIM, SOLVE, MESH])
        await take(pool, "alpha", "bob", "solve", 4)
        mesh = await take(pool, "gamma", "ann", "mesh")
        text = r"sim needs 25 units and 12 are free; ann has held 20 for mesh since \d\d:\d\d UTC"
        assert re.fullmatch(text, (await check(pool, "beta", "cid", "sim")).detail)
        assert re.fullmatch(text, (await ask(pool, "beta", "cid", "sim")).detail)

        await pool.checkin("gamma", mesh.token)
        away = OfflineRequest("sim", "trip", ["id.1"], client=client_of("eve"))
        await resolve(pool.server("alpha").take_offline(away))
        await pool.advance(2.0)
        denial = await ask(pool, "beta", "cid", "sim")
        assert "7 are free; eve has held 25 offline for sim since" in denial.detail


async def test_a_silent_peer_delays_only_the_first_of_many_denials():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 30}, prices=[PriceCode("sim", "units", 31)])
        await take(pool, "alpha", "ann", "units", 2)
        pool.pause("gamma")
        began_s = pool.now()
        denials = [await ask(pool, "beta", "bob", "sim") for _ in range(20)]
        assert pool.now() - began_s < 0.5
        assert all("; ann has held 2 since" in each.detail for each in denials)


@pytest.mark.parametrize("route", ["check", "denials", "list_authorizations"])
async def test_guests_see_products_but_no_names(route):
    async with InProcessPool(1) as pool:
        await pool.install({"units": 30}, prices=[SIM])
        await take(pool, "alpha", "ann", "sim")
        assert "ann" in (await ask(pool, "alpha", "bob", "sim")).detail
        await pool.advance(5.0)
        *_, nameless = build_redacted_variants(next(each for each in ROUTES if each.name == route))
        found = await resolve(nameless.handler(pool.server("alpha"), None, {"name": "sim"}))
        text = msgspec.json.encode(found).decode()
        assert '"sim"' in text
        assert "ann" not in text


# -- hold and wait ----------------------------------------------------------------------------


async def hold_and_wait(pool, **more):
    """Let ann and bob each hold 10 units and wait for 10 more, in that order."""
    held = [await take(pool, "alpha", "ann", "view"), await take(pool, "beta", "bob", "view")]
    waits = [asyncio.ensure_future(ask(pool, "beta", "ann", "mesh", wait=40))]
    await pool.advance(2.0)
    waits.append(asyncio.ensure_future(ask(pool, "gamma", "bob", "mesh", wait=40, **more)))
    await pool.advance(12.0)
    assert not any(each.done() for each in waits)
    return held, waits


def deadlock_alerts(pool, at):
    return [
        each
        for each in pool.server(at).admin.views.pool_status().concerns
        if each.code == "deadlock"
    ]


@pytest.mark.gate
async def test_groups_that_wait_for_each_other_are_reported_until_one_gives_way():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 25}, prices=[VIEW, MESH])
        held, waits = await hold_and_wait(pool)

        for name in SERVERS:
            (alert,) = deadlock_alerts(pool, name)
            assert alert.params["users"] == "ann on ws1,bob on ws1"
        assert "bob on ws1 holds 10 and waits for 10 more for mesh" in alert.text
        assert (await pool.server("alpha").admin.queue.list_waiting("mesh")).deadlocks == [
            alert.text
        ]

        await pool.checkin("beta", held[1].token)
        await pool.advance(5.0)
        assert waits[0].result().paid == FeatureCount("units", 10)
        assert not deadlock_alerts(pool, "alpha")
        waits[1].cancel()


@pytest.mark.gate
@pytest.mark.parametrize(
    ("units", "other", "more"),
    [(30, "units", {}), (25, "cad", {"alternatives": ["cad"]})],
    ids=["a third holder can finish", "one request has an alternative"],
)
async def test_groups_that_can_still_be_served_are_not_reported(units, other, more):
    async with InProcessPool(3) as pool:
        await pool.install({"units": units, "cad": 1}, prices=[VIEW, MESH])
        await take(pool, "gamma", "cid", other)
        _, waits = await hold_and_wait(pool, **more)
        assert not deadlock_alerts(pool, "alpha")
        for each in waits:
            each.cancel()


@pytest.mark.gate
@pytest.mark.parametrize("may_overtake", [False, True])
async def test_a_group_behind_a_request_for_its_units_is_reported(may_overtake):
    async with InProcessPool(3) as pool:
        await pool.install({"units": 30}, prices=[VIEW, MESH, SIM])
        if may_overtake:
            await install_policy(pool, "overtake: units, seats: 10, for: ann")
        await take(pool, "alpha", "ann", "view")
        other = await take(pool, "alpha", "cid", "units", 15)
        waits = [asyncio.ensure_future(ask(pool, "beta", "bob", "sim", wait=40))]
        await pool.advance(2.0)
        waits.append(asyncio.ensure_future(ask(pool, "beta", "ann", "mesh", wait=40)))
        await pool.advance(12.0)
        texts = [each.text for each in deadlock_alerts(pool, "alpha")]

        await pool.checkin("alpha", other.token)
        await pool.advance(5.0)
        assert [each.done() for each in waits] == [False, may_overtake]
        assert len(texts) == (not may_overtake)
        assert all("bob on ws1 is first in the queue and waits for 25 for" in t for t in texts)
        for each in waits:
            each.cancel()


async def test_a_step_counts_once_for_its_product_during_and_after_its_booking():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 200}, prices=[SIM])
        booking = BookingRequest(
            id="job", features={"sim": 3}, seconds=600.0, client=client_of("ann")
        )
        await resolve(pool.server("alpha").book(booking))
        await pool.advance(1.0)
        await take(pool, "beta", "ann", "sim", booking="job")
        await pool.advance(REPORTED_S)
        assert [breakdown(pool, at) for at in SERVERS] == [{"sim": (3, 75)}] * 3
        await resolve(pool.server("alpha").clients.bookings.end("job"))
        await pool.advance(REPORTED_S)
        assert [breakdown(pool, at) for at in SERVERS] == [{"sim": (1, 25)}] * 3


async def test_a_product_that_has_left_a_down_server_counts_once():
    async with InProcessPool(3) as pool:
        await pool.install({"units": 200}, prices=[SIM, SOLVE])
        sim = await take(pool, "gamma", "ann", "sim")
        await take(pool, "gamma", "bob", "solve", 8)
        await pool.advance(REPORTED_S)
        pool.crash("gamma")
        await pool.advance(10.0)
        await heartbeat_and_confirm(pool, "beta", sim.token)
        await pool.advance(REPORTED_S)
        assert breakdown(pool, "alpha") == {"sim": (1, 25), "solve": (8, 12)}


async def test_a_product_counts_its_own_waiting_and_denied_requests():
    async with InProcessPool(1) as pool:
        await pool.install({"units": 25}, prices=[SIM, SOLVE])
        await ask(pool, "alpha", "ann", "sim")
        await ask(pool, "alpha", "bob", "solve")
        waiting = asyncio.ensure_future(ask(pool, "alpha", "eve", "sim", wait=5.0))
        await pool.advance(1.0)
        views = map(pool.server("alpha").admin.views.get_feature, ("sim", "solve", "units"))
        assert [(view.waiting, view.denied) for view in views] == [(1, 0), (0, 1), (1, 1)]
        waiting.cancel()
