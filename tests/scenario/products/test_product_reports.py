"""Reports on the events of a real pool agree with the units that the pool had in use."""

import asyncio
from datetime import UTC, datetime

import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm

from licraft.reports.checkouts import CheckoutHistory
from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import Authorization, AuthorizationList, CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.admin.views import usage_history
from licraft.server.events import denials
from licraft.server.health import advice
from licraft.server.usage.held_checkouts import collect_held_checkouts
from licraft.testing import InProcessPool, PriceCode
from licraft.util.clock import format_timestamp

LEVELED = [
    PriceCode("view", "units", 6, level="user"),
    PriceCode("mesh", "units", 21, level="user"),
]
CAPPED = [PriceCode("sim", "units", 25), PriceCode("mesh", "units", 21, count=1)]


async def ask(pool, server, user, feature, **more):
    client = ClientInfo(f"{user}-{feature}", user, "ws1")
    return (await pool.checkout(server, CheckoutRequest(feature, client=client, **more)))[1]


async def take(pool, *arguments):
    seat = await ask(pool, *arguments)
    assert isinstance(seat, Authorization), seat
    return seat


def now(pool):
    return datetime.fromtimestamp(pool.clocks["gamma"].wall(), UTC)


async def replay(pool, builder, since=""):
    log = [batch async for batch in pool.server("gamma").activity.usage_log.read(since, "")]
    builder.process_events(UsageLogReader().read([log]))
    return builder


async def report_usage(pool, begin):
    """Return the usage of `units` and of its products, as `licraft report usage` computes it."""
    await pool.advance(5.0)  # Denials are logged after 3 s.
    listed = await pool.server("gamma").admin.views.list_checkouts(None, None, None)
    assert isinstance(listed, AuthorizationList)
    offline = pool.server("gamma").clients.offline.list_seats().seats
    period, held = ReportPeriod(begin, now(pool), UTC), collect_held_checkouts(listed, offline)
    since = format_timestamp(begin.timestamp())
    usage = await replay(pool, UsageReportBuilder(period, current_checkouts=held), since)
    (use,) = usage.build_report().features
    return use, {row.product: row for row in use.products}


async def list_holders(pool, at):
    history = await replay(pool, CheckoutHistory(ReportPeriod(at, at + at.resolution * 1000, UTC)))
    rows = history.build_report(now(pool)).checkouts
    return sorted((row.user, row.product, row.seats) for row in rows)


@pytest.mark.gate
async def test_a_group_is_counted_once_as_its_members_come_and_go():
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 90}, prices=LEVELED)
        begin = now(pool)
        mesh = await take(pool, "alpha", "ann", "mesh")
        await take(pool, "beta", "ann", "view")
        await take(pool, "gamma", "bob", "units")
        await pool.advance(18.0)
        middle = now(pool)
        await pool.advance(18.0)
        await pool.checkin("alpha", mesh.token)
        await pool.advance(31.0)
        use, products = await report_usage(pool, begin)
        assert (use.peak, use.requests, use.enough["100"]) == (22, 3, 22)
        assert use.mean == pytest.approx((21 + 6) / 2 + 1, abs=0.1)
        assert {name: (row.at_peak, row.unit_hours) for name, row in products.items()} == {
            "mesh": (21, 0.21),
            "view": (0, 0.06),
            "": (1, 0.02),
        }
        # This report has neither the grant nor the end of the checkout that was repriced.
        use, products = await report_usage(pool, middle)
        assert (use.peak, use.requests, products["view"].unit_hours) == (22, 3, 0.07)
        bob = ("bob", "", 1)
        assert await list_holders(pool, middle) == [("ann", "mesh", 21), ("ann", "view", 0), bob]
        assert await list_holders(pool, now(pool)) == [("ann", "view", 6), bob]


async def test_a_member_that_fails_over_or_lingers_is_not_counted_twice():
    async with InProcessPool(ttl_s=60.0) as pool:
        await pool.install({"units": 90}, prices=LEVELED)
        policy = "number: 1\nrules:\n- {linger: mesh, for: everyone, time: 5s}\n"
        await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(policy))
        await pool.advance(1.0)
        begin = now(pool)
        mesh = await take(pool, "alpha", "ann", "mesh")
        view = await take(pool, "beta", "ann", "view")
        await pool.advance(2.0)
        pool.crash("beta")
        await pool.until(lambda: not pool.server("gamma").state.servers["beta"].is_active)
        await pool.checkin("alpha", mesh.token)
        await pool.advance(1.0)
        lingering = now(pool)
        await pool.advance(6.0)
        while (await heartbeat_and_confirm(pool, "gamma", view.token)).status == "pending":
            await pool.advance(0.2)
        use, products = await report_usage(pool, begin)
        assert (use.peak, use.requests, use.lingering_hours) == (21, 2, 0.03)
        assert (products["view"].peak, products["view"].requests) == (6, 1)
        assert await list_holders(pool, lingering) == [("ann", "mesh", 21), ("ann", "view", 0)]
        assert await list_holders(pool, now(pool)) == [("ann", "view", 6)]


async def test_requests_that_a_cap_holds_up_are_no_reason_to_buy_units():
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 90}, prices=CAPPED)
        begin = now(pool)
        seat = await take(pool, "alpha", "ann", "mesh")
        assert (await ask(pool, "beta", "bob", "mesh")).cause == "cap"
        assert (await ask(pool, "beta", "cid", "mesh", wait=2.0)).cause == "cap"
        waiting = []
        for server, user in (("beta", "dan"), ("gamma", "eve"), ("beta", "fay")):
            waiting.append(asyncio.ensure_future(ask(pool, server, user, "mesh", wait=30.0)))
            await pool.advance(1.0)
        for task in waiting:
            await pool.advance(3.0)
            await pool.checkin(seat.server, seat.token)
            seat = await task
        use, products = await report_usage(pool, begin)
        assert (use.peak, use.enough["100"], use.waited) == (21, 21, 3)
        assert use.denied == {"cap_reached": 2}
        assert (products["mesh"].capped, products["mesh"].unmet) == (5, 0)


async def test_a_request_that_goes_on_to_wait_for_units_is_demand():
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 50}, prices=CAPPED)
        begin = now(pool)
        mesh, sim = await take(pool, "alpha", "ann", "mesh"), await take(pool, "beta", "bob", "sim")
        waiting = []
        for user, feature in (("cid", "sim"), ("dan", "mesh")):
            waiting.append(asyncio.ensure_future(ask(pool, "gamma", user, feature, wait=30.0)))
            await pool.advance(1.0)
        for seat, task in zip((mesh, sim), waiting, strict=True):
            await pool.advance(3.0)
            await pool.checkin(seat.server, seat.token)
            assert isinstance(await task, Authorization)
        use, products = await report_usage(pool, begin)
        # Until the first checkin, only the cap keeps the second seat of mesh from being granted.
        assert (use.peak, use.enough["100"]) == (50, 25 + 25 + 21)
        assert {name: (row.capped, row.unmet) for name, row in products.items()} == {
            "sim": (0, 25),
            "mesh": (0, 21),
        }


@pytest.mark.gate
async def test_a_flood_of_denials_keeps_products_and_causes_apart():
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 40}, prices=CAPPED)
        begin = now(pool)
        units = await take(pool, "alpha", "ann", "sim")
        for number in range(denials.FOR_SEATS + 2):
            assert (await ask(pool, "alpha", f"user{number}", "mesh")).code == "no_seats"
        await pool.checkin("alpha", units.token)
        await take(pool, "alpha", "ann", "mesh")
        for user in ("bob", "cid"):
            assert (await ask(pool, "alpha", user, "mesh")).cause == "cap"
            assert (await ask(pool, "alpha", user, "sim")).code == "no_seats"
        await pool.advance(2 * denials.MINUTE_S)
        _, products = await report_usage(pool, begin)
        assert {name: (row.denied, row.capped) for name, row in products.items()} == {
            "sim": (2, 0),
            "mesh": (denials.FOR_SEATS + 4, 2),
        }


@pytest.mark.gate
async def test_the_server_advises_buying_units_when_a_product_is_denied_for_hours(monkeypatch):
    monkeypatch.setattr(usage_history, "STEP_S", 1)
    monkeypatch.setattr(advice, "_FULL_S", 20)
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 40}, prices=CAPPED)
        await take(pool, "alpha", "ann", "mesh")
        for product, expected in (("mesh", []), ("sim", ["often_full"])):
            for _ in range(4):
                assert (await ask(pool, "alpha", "bob", product)).code == "no_seats"
                await pool.advance(10.0)
            assert [each.code for each in pool.server("gamma").admin.history.advice] == expected


@pytest.mark.gate
async def test_offline_use_counts_at_its_full_price_beside_its_group():
    async with InProcessPool(ttl_s=600.0) as pool:
        await pool.install({"units": 90}, prices=LEVELED)
        begin, ann = now(pool), ClientInfo(user="ann", host="ws1")
        await take(pool, "alpha", "ann", "mesh")
        request = OfflineRequest("view", "lap7", ["id.1234", "board.5678"], 1, 3600.0, client=ann)
        await pool.server("beta").take_offline(request)
        await pool.advance(55.0)
        use, products = await report_usage(pool, begin)
        assert (use.peak, use.offline_hours, products["view"].at_peak) == (27, 0.1, 6)
