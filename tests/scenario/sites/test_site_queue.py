"""One queue for a parent and its sites, and floors that respect reservations and classes."""

import asyncio
import random
from datetime import UTC, datetime

import pytest
from support.virtual.named_users import install, sign
from support.virtual.site_steps import DELAY_S, assert_served_in_order, enqueue, set_policy
from support.virtual.sites import Company, ask

from licraft.core.site_records import timeouts
from licraft.schema.checkouts import Authorization, CheckoutsRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteLimitsBody, SiteSettings
from licraft.server.checkout.acquisition import site_demand
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.model.acquire_request import Denied
from licraft.server.sites.uplink.link import ParentLink

pytestmark = pytest.mark.gate

VERSIONS = {"count": 6, "version": "1"}, {"count": 5, "version": "2"}


async def license(company, *codes):
    await install(company.parent, *(sign(company.parent, **fields) for fields in codes))


@pytest.mark.parametrize(
    ("servers", "codes", "asked"),
    [
        (3, [{"count": 1}], {}),
        (1, [{"count": 5}], {"count": 3}),
        (2, [VERSIONS[0], {"count": 1, "version": "2"}], {"version": "2"}),
        (1, VERSIONS, {"count": 8}),
        (1, [{"count": 7}, {"feature": "sim", "paid_with": "cad", "price": 5}], {"feature": "sim"}),
    ],
    ids=["three servers", "large", "version", "two classes", "product"],
)
async def test_priority_and_arrival_order_hold_across_pools(servers, codes, asked):
    async with Company({}, servers) as company:
        await license(company, *codes)
        await set_policy(company, f"priority: {asked.get('feature', 'cad')}, for: boss, place: 1")
        lyon, oslo = await company.add_site(servers=servers), await company.add_site("oslo")
        oslo.clocks["alpha"].set_wall(oslo.clocks["alpha"].wall() - 600)
        holder, requests = await company.hold(lyon, **asked), []
        for n, pool in enumerate([lyon, company.parent, lyon, oslo, company.parent, lyon]):
            server = pool.names[n % len(pool.names)]
            requests.append(await enqueue(company, pool, server=server, **asked))
        urgent = await enqueue(company, oslo, user="boss", **asked)
        await assert_served_in_order(holder, [urgent, *requests])


async def test_random_requests_are_served_as_by_one_queue():
    rng = random.Random(1)
    async with Company({}, 3) as company:
        await license(company, *VERSIONS)
        await set_policy(company, "priority: cad, for: boss, place: 1")
        pools = [company.parent, await company.add_site(servers=3), await company.add_site("oslo")]
        free, held, queue = 11, [], []
        for step in range(19):
            if held and rng.random() < 0.2 * len(queue):
                holder = held.pop(rng.randrange(len(held)))
                free += holder.seat.count
                await holder.check_in()
                await company.parent.advance(DELAY_S)
            else:
                pool, count, user = map(rng.choice, (pools, (1, 2, 3, 7), ("boss", "cy", "cy")))
                server = rng.choice(pool.names)
                request = await enqueue(company, pool, count=count, user=user, server=server)
                queue = sorted([*queue, (user, step, count, request)])
            while queue and queue[0][2] <= free:
                held.append(queue.pop(0)[3].result())
                free -= held[-1].seat.count
            assert not any(request.done() for *_, request in queue)


async def test_a_site_at_its_cap_keeps_its_place():
    async with Company({"cad": 1}, 3) as company:
        lyon = await company.add_site(cap=1)
        holder, parent = await company.hold(lyon), company.parent
        places = [(lyon, "alpha"), (parent, "beta"), (lyon, "alpha"), (parent, "gamma")]
        requests = [await enqueue(company, pool, server=server) for pool, server in places]
        await assert_served_in_order(holder, requests)


async def test_a_long_queue_at_a_site_gets_seats_that_are_freed_together():
    async with Company({"cad": 40}, 1) as company:
        lyon, holder = await company.add_site(), await company.hold(company.parent, 40)
        early = [asyncio.ensure_future(company.hold(lyon, wait=20.0)) for _ in range(40)]
        await lyon.advance(DELAY_S)
        late = await enqueue(company, company.parent)
        await holder.check_in()
        await asyncio.gather(*early)
        assert not late.done()


@pytest.mark.parametrize("overtakes", [False, True])
async def test_a_request_without_wait_passes_a_larger_one_only_if_the_policy_allows(overtakes):
    async with Company({"cad": 2}, 1) as company:
        if overtakes:
            await set_policy(company, "overtake: cad, for: ann, seats: 1")
        lyon = await company.add_site()
        holder, _ = await company.hold(lyon), await company.hold(lyon)
        await enqueue(company, company.parent, count=2)
        await holder.check_in()
        assert isinstance(await ask(lyon), Problem) != overtakes


async def test_a_wait_for_one_version_does_not_hold_up_the_others():
    async with Company({}, 1) as company:
        await license(company, *VERSIONS, *({**code, "feature": "sim"} for code in VERSIONS))
        lyon = await company.add_site()
        for feature in ("cad", "sim"):
            await company.hold(lyon, 5, feature=feature, version="2")
            await enqueue(company, company.parent, feature=feature, version="2")
        await company.hold(lyon, version="1")
        both = CheckoutsRequest({"cad": 2, "sim": 2}, client=ClientInfo(user="ann"))
        assert (await lyon.checkout_all("alpha", both))[0] == 201


async def test_a_site_serves_its_own_queue_when_its_link_hangs():
    async with Company({"cad": 1}, 1) as company:
        lyon = await company.add_site(servers=3)
        holder = await company.hold(lyon)
        await enqueue(company, company.parent)
        own = await enqueue(company, lyon, server="beta")
        lyon.parent_link.delay_s = 1000.0
        await holder.check_in()
        await lyon.advance(5.0 + DELAY_S)
        assert own.result().is_valid


async def test_checkouts_are_local_within_the_floor_and_when_nobody_waits():
    async with Company({"cad": 3}, 1) as company:
        lyon = await company.add_site(floor=1)
        waiting = await enqueue(company, company.parent, count=3)
        began_s = lyon.now()
        await company.hold(lyon)
        assert lyon.now() == began_s
        waiting.cancel()
        holder = await company.hold(lyon)
        await lyon.advance(DELAY_S)
        began_s = lyon.now()
        await holder.check_in()
        await company.hold(lyon)
        assert lyon.now() == began_s


@pytest.mark.parametrize(
    ("more", "asked"),
    [("", {}), (", version: '2'", {"version": "2"}), (", lend: true", {"wait": 3})],
)
async def test_a_reservation_takes_seats_from_an_earlier_floor(more, asked):
    async with Company({}) as company:
        await license(company, *VERSIONS)
        await company.add_site(floor=10)
        await set_policy(company, f"reserve: cad, for: bob, seats: 4{more}")
        assert company.leased() == (10 if "lend" in more else 7)
        await company.hold(company.parent, 4, user="bob", **asked)


async def test_a_scheduled_reservation_takes_seats_from_a_floor_while_it_lasts():
    async with Company({"cad": 4}, 1) as company:
        lyon = await company.add_site(floor=3, lease=3600)
        now_s = company.parent.server("alpha").state.time_s
        begin, end = (f"{datetime.fromtimestamp(now_s + s, UTC):%H:%M}" for s in (70, 130))
        await set_policy(company, f"reserve: cad, for: bob, seats: 2, hours: '{begin}-{end}'")
        assert company.leased() == 3
        await lyon.until(lambda: company.leased() == 2, within_s=72.0)
        await lyon.until(lambda: company.leased() == 3, within_s=100.0)


@pytest.mark.parametrize("cap", [None, 4])
@pytest.mark.parametrize("where", ["parent", "oslo"])
async def test_a_floor_gives_up_a_class_that_others_need_and_gets_it_back(cap, where):
    async with Company({}, 1) as company:
        await license(company, *VERSIONS)
        lyon = await company.add_site(floor=4, cap=cap)
        pool = company.parent if where == "parent" else await company.add_site(where)
        holder = await company.hold(pool, 5, version="2")
        await lyon.advance(DELAY_S)
        assert company.leased() == 4
        await holder.check_in()
        await lyon.advance(30.0)
        lyon.parent_link.is_cut = True
        await company.hold(lyon, version="2")


async def test_a_request_combines_the_floor_with_the_rest_of_its_class():
    async with Company({}, 1) as company:
        await license(company, *VERSIONS)
        lyon = await company.add_site(floor=4)
        views = company.admin.site_views, lyon.server("alpha").admin.site_views
        for view in (views[0].get_site("lyon"), views[1].get_parent()):
            assert {c.version: c.leased for c in view.features[0].classes} == {"1": 2, "2": 2}
        await company.hold(company.parent, 6)
        await company.hold(lyon, 5, version="2")


async def test_a_small_floor_has_the_class_that_the_site_uses():
    async with Company({}, 1) as company:
        await license(company, {"count": 8}, {"count": 2, "options": {"edition": "pro"}})
        lyon = await company.add_site(floor=1)
        holder = await company.hold(lyon, options=["edition=pro"])
        await lyon.advance(DELAY_S)
        await holder.check_in()
        await lyon.until(lambda: company.leased() == 1, within_s=130.0)
        lyon.parent_link.is_cut = True
        await company.hold(lyon, options=["edition=pro"])


@pytest.mark.plain
async def test_a_seat_that_is_claimed_while_it_is_returned_ties_up_no_other(monkeypatch):
    async with Company({}, 1) as company:
        await license(company, {"count": 2}, {"count": 1, "options": {"edition": "pro"}})
        lyon, retire, holders = await company.add_site(floor=3), ParentLink._retire_seats, []

        async def claim_the_seat_first(self, seats):
            monkeypatch.undo()
            holders.append(await company.hold(lyon, options=["edition=pro"]))
            await retire(self, seats)

        # After a shortage, a site does not ask for spare seats, which would hide the fault.
        assert not isinstance(await ask(company.parent, wait=2.0), Authorization)
        await lyon.advance(1.0)
        monkeypatch.setattr(ParentLink, "_retire_seats", claim_the_seat_first)
        await company.admin.sites.set_limits("lyon", SiteSettings(SiteLimitsBody(floor=1)))
        await lyon.until(lambda: holders)
        assert isinstance(await ask(company.parent, 2, wait=5.0), Authorization)
        assert (company.leased(), holders[0].is_valid) == (1, True)


@pytest.mark.plain
async def test_seats_that_come_back_just_after_a_failed_search_are_granted(monkeypatch):
    async with Company({"cad": 3}, servers=1) as company:
        lyon = await company.add_site(floor=2)
        run_pass = SeatAcquirer._run_pass_with_rollback

        async def return_the_seats_first(self, attempt):
            result = await run_pass(self, attempt)
            if isinstance(result, Denied) and company.leased():
                await company.admin.sites.set_limits("lyon", SiteSettings(SiteLimitsBody(cap=0)))
                await lyon.until(lambda: not company.leased())
            return result

        monkeypatch.setattr(SeatAcquirer, "_run_pass_with_rollback", return_the_seats_first)
        assert isinstance(await ask(company.parent, 3), Authorization)


async def test_many_sites_do_without_spare_seats_for_longer_after_a_shortage(monkeypatch):
    monkeypatch.setattr(timeouts, "SHORT_FOR_S", 4.0)
    monkeypatch.setattr(site_demand, "_SHORT_PER_SITE_S", 12.0)
    async with Company({"cad": 10}, servers=1) as company:
        lyon = await company.add_site()
        await company.hold(lyon, 4)
        assert isinstance(await ask(company.parent, 7), Problem)
        await lyon.advance(8.0)
        assert company.leased() == 4
        assert not company.parent.server("alpha").clients.demand_publisher.is_scarce("cad")
        await lyon.advance(8.0)
        assert company.leased() == 5
