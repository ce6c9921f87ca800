"""The demand in a usage report is what more seats would have met, and all of it."""

import asyncio
import random
from collections import Counter
from datetime import UTC, datetime

import msgspec
import pytest

from licraft.reports.log.log_events import UsageLogReader
from licraft.reports.model.periods import ReportPeriod
from licraft.reports.usage_report_builder import UsageReportBuilder
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.demand import hash_checkout_id
from licraft.schema.events import PoolEvent
from licraft.schema.policies import PolicyRequest
from licraft.server.events import denials
from licraft.server.usage.anonymize import EventAnonymizer
from licraft.server.usage.limit_holders import LimitHolderTracker
from licraft.testing import InProcessPool, PriceCode

LIMIT = "- {limit: cad, for: everyone, each: 2}\n"


async def install(pool, seats, *rules, prices=()):
    await pool.install(seats if prices else {"cad": seats}, prices=prices)
    if rules:
        policy = PolicyRequest(f"number: 1\nrules:\n{''.join(rules)}")
        installed = await pool.server(pool.leader).admin.change_handlers.install_policy(policy)
        assert getattr(installed, "number", 0) == 1, installed
    await pool.advance(1.0)


async def run_job(pool, user, number, hold_s, wait_s=300.0, count=1, servers=("alpha",)):
    """Run a job on a host of its own. It sends each long poll to the next of `servers`."""
    began_s, client = pool.now(), ClientInfo(f"{user}-{number}", user, f"node{number}")
    for turn in range(1000):
        server, waited_s = servers[turn % len(servers)], pool.now() - began_s
        left_s = max(0.0, min(wait_s - waited_s, 25.0))
        request = CheckoutRequest(
            "cad", count, wait=left_s, id=client.id, client=client, waited=waited_s
        )
        _, answer = await pool.checkout(server, request)
        if isinstance(answer, Authorization):
            await asyncio.sleep(hold_s)
            await pool.checkin(server, answer.token)
            return
        if left_s < 25.0:
            return


async def finish(pool, *jobs):
    tasks = [asyncio.ensure_future(job) for job in jobs]
    while not all(task.done() for task in tasks):
        await pool.advance(1.0)
    for task in tasks:
        task.result()


async def later(delay_s, job):
    await asyncio.sleep(delay_s)
    await job


async def report(pool, after_s=5.0, is_anonymous=False, feature=""):
    await pool.advance(after_s)
    log = b"".join([batch async for batch in pool.server("alpha").activity.usage_log.read("", "")])
    if is_anonymous:
        events = msgspec.json.Decoder(PoolEvent).decode_lines(log)
        log = msgspec.json.Encoder().encode_lines(map(EventAnonymizer().anonymize, events))
        assert not any(name in log for name in (b"ann", b"bob", b"node"))
    end = datetime.fromtimestamp(pool.clocks["alpha"].wall(), UTC)
    builder = UsageReportBuilder(ReportPeriod(end.replace(hour=0), end, UTC))
    builder.process_events(UsageLogReader().read([[log]]))
    (use,) = (each for each in builder.build_report().features if feature in ("", each.feature))
    return use


async def test_waiting_for_a_limit_is_no_demand():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 10, LIMIT)
        await finish(pool, *(run_job(pool, "ann", n, 2.0) for n in range(12)))
        use = await report(pool)
        assert (use.enough["100"], use.requests, use.waited) == (2, 12, 10)


async def test_only_the_wait_after_closed_hours_is_demand():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 2, "- {deny: cad, for: user ann, hours: '11:00-12:01'}\n")
        bob = run_job(pool, "bob", 0, 10.0, count=2)
        await finish(pool, bob, *(later(1.0, run_job(pool, "ann", n, 5.0)) for n in range(3)))
        assert (await report(pool)).enough["100"] == 3


@pytest.mark.parametrize("wait_s", [0.0, 5.0, 300.0])
@pytest.mark.parametrize("rule", ["", "- {reserve: cad, for: user bob, seats: 1}\n"])
async def test_a_full_pool_has_demand_only_up_to_the_limit(wait_s, rule):
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 2, LIMIT, rule)
        jobs = (later(1.0, run_job(pool, "ann", n, 2.0, wait_s)) for n in range(8))
        await finish(pool, run_job(pool, "bob", 0, 12.0, count=2), *jobs)
        assert (await report(pool)).enough["100"] == 4
        assert (await report(pool, 0.0, is_anonymous=True)).enough["100"] == 4


@pytest.mark.parametrize("wait_s", [0.0, 300.0])
async def test_demand_is_within_all_limits(wait_s):
    """Bob has the 2 seats. Ann may have 2 more and Eve 2, but all of them together only 5."""
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 2, LIMIT, "- {limit: cad, for: everyone, together: 5}\n")
        jobs = (
            later(1.0, run_job(pool, user, n, 2.0, wait_s))
            for user in ("ann", "eve")
            for n in range(4)
        )
        await finish(pool, run_job(pool, "bob", 0, 12.0, count=2), *jobs)
        assert (await report(pool)).enough["100"] == 5
        assert (await report(pool, 0.0, is_anonymous=True)).enough["100"] == 5


@pytest.mark.parametrize("wait_s", [0.0, 300.0])
@pytest.mark.parametrize("is_restarted", [False, True])
async def test_seats_granted_before_a_shortage_count_without_names(wait_s, is_restarted):
    """Ann and Bob have a seat each. Her limit leaves her one more, however many jobs she has."""

    async def restart():
        await pool.stop("alpha")
        pool.start("alpha")

    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 2, LIMIT)
        jobs = [later(10.0, run_job(pool, "ann", n, 12.0, wait_s)) for n in range(1, 4)]
        jobs += [later(1.0, restart())] if is_restarted else []
        await finish(pool, run_job(pool, "ann", 0, 14.0), run_job(pool, "bob", 0, 14.0), *jobs)
        assert (await report(pool)).enough["100"] == 3
        assert (await report(pool, 0.0, is_anonymous=True)).enough["100"] == 3


async def test_a_restarted_server_lists_the_holders_that_it_learns_of_later():
    """Its first event can come before it has applied the log that has the claims."""
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 1, LIMIT)
        claims = {}
        tracker = LimitHolderTracker("alpha", lambda: claims)
        denied = later(1.0, run_job(pool, "ann", 1, 1.0, 0.0))
        held = asyncio.ensure_future(run_job(pool, "ann", 0, 7.0))
        await finish(pool, denied)
        await pool.advance(5.0)
        events = {
            each.event.kind: each.event for each in pool.server("alpha").events.events_after(0)
        }
        tracker.process_event(events["license"])
        claims.update(pool.server("alpha").replicated.state.quotas.claims)
        tracker.process_event(events["server"])
        (holder,) = tracker.process_event(events["denied"]).limit.holders
        assert holder.id == hash_checkout_id(events["granted"].checkout)
        await finish(pool, held)


@pytest.mark.parametrize("wait_s", [0.0, 300.0])
@pytest.mark.parametrize("level", ["user,host", ""])
async def test_a_limit_on_a_product_counts_its_seats(wait_s, level):
    """Ann and Bob use all 10 units. She may run one more seat, for 5 units."""
    async with InProcessPool(1, ttl_s=600.0) as pool:
        prices = [PriceCode("cad", "units", 5, level=level)]
        await install(pool, {"units": 10}, LIMIT, prices=prices)
        jobs = (later(1.0, run_job(pool, "ann", n, 4.0, wait_s)) for n in range(1, 5))
        await finish(pool, run_job(pool, "ann", 0, 6.0), run_job(pool, "bob", 0, 6.0), *jobs)
        assert (await report(pool)).enough["100"] == 15
        assert (await report(pool, 0.0, is_anonymous=True)).enough["100"] == 15


async def test_a_limit_on_a_product_counts_the_seats_that_another_feature_pays_for():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        prices = [PriceCode("cad", "units", 5), PriceCode("cad", "spare", 5, order=2)]
        await install(pool, {"units": 5, "spare": 5}, LIMIT, prices=prices)
        jobs = (later(2.0, run_job(pool, "ann", n, 4.0, 0.0)) for n in range(1, 5))
        ann = later(1.0, run_job(pool, "ann", 0, 6.0))
        await finish(pool, run_job(pool, "bob", 0, 6.0), ann, *jobs)
        uses = [await report(pool, feature=name) for name in ("units", "spare")]
        assert sum(use.enough["100"] for use in uses) == 15


@pytest.mark.parametrize(
    ("rule", "is_kept"),
    [
        ("for: everyone, together: 5", True),
        ("for: group design, together: 5", True),
        ("for: group solo, together: 5", False),
        ("for: user ann, together: 5", False),
        ("for: [group design, user ann], together: 5", False),
        ("for: everyone, except: user bob, together: 5", False),
        ("for: group design, each: 5", False),
        ("for: everyone, each_host: 5", False),
    ],
)
async def test_a_grant_without_names_keeps_only_a_limit_that_identifies_nobody(rule, is_kept):
    async with InProcessPool(1) as pool:
        groups = "groups: {design: [ann, bob], solo: [ann]}\n"
        await install(pool, 2, f"- {{limit: cad, {rule}}}\n", groups)
        await finish(pool, run_job(pool, "ann", 0, 2.0))
        events = (each.event for each in pool.server("alpha").events.events_after(0))
        (grant,) = (each for each in events if each.kind == "granted")
        assert grant.limit
        nameless = EventAnonymizer(lambda _, name: name == "design").anonymize(grant)
        assert nameless.limit == (grant.limit if is_kept else None)


@pytest.mark.parametrize("servers", [1, 3])
async def test_queue_wants_only_the_seats_within_the_limits_beside_a_reservation(servers):
    async with InProcessPool(servers, ttl_s=600.0) as pool:
        reserve = "- {reserve: cad, for: user bob, seats: 1}\n"
        await install(pool, 2, LIMIT, reserve, "- {limit: cad, for: everyone, together: 6}\n")

        async def check(expected):
            for name in pool.names:
                view = pool.server(name).admin.views.get_feature("cad")
                assert (view.wanted, view.waiting_for) == (expected["seats"], expected)

        def submit(user, count):
            places = ([pool.names[n % servers]] for n in range(count))
            return [run_job(pool, user, n, 1.0, servers=at) for n, at in enumerate(places)]

        await finish(
            pool,
            run_job(pool, "bob", 0, 12.0, count=2),
            *(later(1.0, job) for job in submit("ann", 5)),
            later(5.0, check({"seats": 2, "limit": 3})),
            *(later(6.0, job) for job in submit("eve", 2) + submit("joe", 2)),
            later(10.0, check({"seats": 4, "limit": 5})),
        )


async def test_queue_wants_only_the_seats_within_the_limit():
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 2, LIMIT)

        async def check():
            view = pool.server("alpha").admin.views.get_feature("cad")
            assert (view.wanted, view.waiting_for) == (2, {"limit": 3, "seats": 2})

        jobs = (later(1.0, run_job(pool, "ann", n, 1.0)) for n in range(5))
        await finish(pool, run_job(pool, "bob", 0, 4.0, count=2), *jobs, later(3.0, check()))


@pytest.mark.gate
@pytest.mark.parametrize("servers", [("alpha",), ("alpha", "beta", "gamma")])
async def test_a_wait_of_several_long_polls_counts_once_from_its_start(servers):
    async with InProcessPool(ttl_s=600.0) as pool:
        await install(pool, 1)
        ann = later(1.0, run_job(pool, "ann", 0, 9.0, servers=servers))
        eve = later(2.0, run_job(pool, "eve", 0, 9.0, wait_s=0.0))
        await finish(pool, run_job(pool, "bob", 0, 60.0), ann, eve)
        use = await report(pool)
        assert (use.enough["100"], use.denied) == (3, {"no_seats": 1})


@pytest.mark.gate
async def test_getting_seats_back_after_an_outage_is_no_demand():
    async with InProcessPool(ttl_s=12.0) as pool:
        await install(pool, 3)
        ann = CheckoutRequest("cad", 2, client=ClientInfo("a", "ann", "ws1"), wait=25.0)
        _, seat = await pool.checkout("gamma", ann)
        await pool.advance(2.0)
        for name in pool.names:
            pool.crash(name)
        await pool.advance(20.0)
        for name in ("alpha", "beta"):
            pool.start(name)
        await pool.until(lambda: pool.server("alpha").lease.may_grant())
        again = msgspec.structs.replace(ann, instead_of=seat.token)
        assert isinstance((await pool.checkout("alpha", again))[1], Authorization)
        use = await report(pool)
        assert (use.waited, use.enough["100"]) == (1, 2)


async def test_totals_of_denials_count_each_requester_once(monkeypatch):
    monkeypatch.setattr(denials, "FOR_SEATS", 3)
    monkeypatch.setattr(denials, "MINUTE_S", 8.0)
    async with InProcessPool(1, ttl_s=600.0) as pool:
        await install(pool, 3)
        jobs = (
            later(delay_s, run_job(pool, "ann", n, 1.0, 0.0, count=1 + n % 2))
            for n in range(20)
            for delay_s in (1.0, 6.0, 15.0)
        )
        await finish(pool, run_job(pool, "bob", 0, 30.0, count=3), *jobs)
        for is_anonymous in (False, True):
            use = await report(pool, is_anonymous=is_anonymous)
            assert (use.enough["100"], use.denied) == (3 + 30, {"no_seats": 60})


@pytest.mark.gate
@pytest.mark.parametrize("seed", range(6))
async def test_peak_demand_is_what_a_large_enough_pool_would_have_granted(seed):
    """In the model, each user gets as many of the jobs that exist as the user's limit allows."""
    rng = random.Random(seed)
    limits = {"ann": rng.randint(1, 3), "bob": rng.randint(2, 5), "eve": 99}
    rules = [
        f"- {{limit: cad, for: user {user}, each: {limits[user]}}}\n" for user in ("ann", "bob")
    ]
    present, peak = Counter(), 0

    async def run(user, number):
        nonlocal peak
        present[user] += 1
        peak = max(peak, sum(min(limits[name], jobs) for name, jobs in present.items()))
        await run_job(pool, user, number, rng.choice((4.0, 8.0)), servers=[rng.choice(pool.names)])
        present[user] -= 1

    async with InProcessPool(1 + seed % 2 * 2, ttl_s=600.0) as pool:
        await install(pool, rng.randint(2, 5), *rules)
        users = rng.choices(list(limits), (4, 4, 1), k=16)
        # Jobs arrive well before a checkin, because a wait of under a second is no demand.
        starts = [rng.choice((0.0, 2.0)) + n / 100 for n in range(len(users))]
        await finish(pool, *(later(starts[n], run(user, n)) for n, user in enumerate(users)))
        assert (await report(pool)).enough["100"] == peak
