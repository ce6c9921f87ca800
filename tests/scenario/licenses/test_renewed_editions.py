"""A held seat counts toward the edition that it runs, whatever licenses follow."""

import asyncio
import random
from contextlib import asynccontextmanager
from datetime import timedelta

import pytest
from support.virtual.proved_seats import DAY_S, Site

from licraft.core.log.commands import RestorePool
from licraft.core.pool.backup import extract_backup
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRenewal
from licraft.testing import InProcessPool

PRO = ["edition=pro"]
BASIC = ["edition=basic"]
CHANGES = [{"offline": "60d"}, {"min_idle": "5m"}, {"support": "2027"}, {"support": "2028"}, {}]


@asynccontextmanager
async def open_site(**settings):
    async with InProcessPool(wall_believed_after_s=0.0, tick_s=0.1, **settings) as pool:
        yield Site(pool)


def sell(site, options, **terms):
    return [
        site.code(seats, options={"edition": name, **options}, **terms)
        for name, seats in (("basic", 4), ("pro", 3))
    ]


async def is_granted(site, user, options, feature="cad", count=1):
    request = CheckoutRequest(feature, count, client=ClientInfo(user=user), options=options)
    status, _ = await site.pool.checkout(site.pool.leader, request)
    return status == 201


@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(6))
async def test_random_renewals_neither_add_nor_lose_a_seat_of_an_edition(seed):
    choose = random.Random(seed).choice
    async with open_site() as site:
        # With one code, checkouts have no claim that could record their edition.
        await site.install(sell(site, {"offline": "9d"})[1])
        running = await site.start_all(proof=choose([0, 3]))
        for _ in range(6):
            await site.install(*sell(site, choose(CHANGES))[choose([0, 0, 1]) :])
            await choose(running).heartbeat()
            await running.pop(choose(range(3))).stop()
            await site.pool.advance(1.0)
            rush = [site.start(proof=choose([0, 3]), options=PRO) for _ in range(4)]
            running += [each for each in await asyncio.gather(*rush) if each.is_licensed]
            assert [each.edition for each in running] == ["pro"] * 3
        await site.install(*sell(site, choose(CHANGES)))
        assert len(await site.start_all(options=BASIC)) == 4


@pytest.mark.parametrize("change", CHANGES[::2], ids=str)
async def test_a_running_program_moves_to_the_renewal_of_its_own_edition(change):
    async with open_site() as site:
        today = site.state.pool_day
        renewal = sell(site, change, starts=today + timedelta(days=1))
        await site.install(*sell(site, {}, expires=today), *renewal)
        running = await site.start_all(options=PRO)
        await site.pass_days(1)
        for each in running * 2:
            await each.heartbeat()
            await site.pool.advance(0.5)
        assert [each.code.code for each in running] == [renewal[1]] * 3


@pytest.mark.parametrize("change", CHANGES[::2], ids=str)
async def test_a_named_user_keeps_the_place_for_an_edition(change):
    async with open_site() as site:
        await site.install(*sell(site, {}, named_users=1))
        assert await is_granted(site, "ann", PRO)
        await site.install(*sell(site, change, named_users=1))
        assert not await is_granted(site, "bob", PRO)
        assert await is_granted(site, "bob", BASIC)
        assert await is_granted(site, "ann", PRO)


async def test_seats_at_an_old_price_count_against_the_cap_of_their_own_edition():
    async with open_site() as site:
        units = site.code(100, feature="units")
        await site.install(units, *sell(site, {}, paid_with="units", price="1"))
        assert await is_granted(site, "ann", BASIC, count=4)
        await site.install(units, *sell(site, {}, paid_with="units", price="2"))
        assert not await is_granted(site, "bob", BASIC)
        assert await is_granted(site, "bob", PRO, count=3)


@pytest.mark.parametrize("proof", [0, 3])
@pytest.mark.parametrize("seed", range(3))
async def test_renewing_one_edition_leaves_the_seats_of_the_other_alone(seed, proof):
    choose = random.Random(seed).choice
    async with open_site() as site:
        basic, pro = sell(site, {"support": "2026"})
        await site.install(basic, pro)
        running = await site.start_all(proof=proof, options=PRO)
        for _ in range(4):
            await site.install(basic, sell(site, {"support": choose(["2027", "2028"])})[1])
            await running.pop(choose(range(3))).stop()
            await site.pool.advance(1.0)
            running += await site.start_all(proof=proof, options=PRO)
            others = await site.start_all(proof=proof, options=BASIC)
            assert (len(running), len(others)) == (3, 4)
            for each in others:
                await each.stop()


@pytest.mark.parametrize("sold_before", [{"seats": 1}, {"seats": 3, "feature": "sim"}], ids=str)
async def test_a_new_edition_with_the_old_option_is_not_mistaken_for_the_renewal(sold_before):
    async with open_site() as site:
        basic, pro = sell(site, {"support": "2026"})
        options = {"edition": "pro", "support": "2027"}
        await site.install(pro, site.code(**sold_before, options=options))
        assert await is_granted(site, "ann", ["support=2026"], count=3)
        await site.install(basic, site.code(3, options=options))
        assert not await is_granted(site, "bob", PRO)


@pytest.mark.parametrize(
    ("first_cap", "second_price", "most"), [(3, "5", 2), (3, "6", 2), (1, "5", 0)]
)
async def test_seats_at_an_old_price_count_only_against_its_renewal(first_cap, second_price, most):
    async with open_site() as site:
        units = site.code(100, feature="units")

        def price(cap, text, order):
            return site.code(cap, paid_with="units", price=text, order=order)

        await site.install(units, price(3, "1", 1), price(2, "5", 2))
        assert await is_granted(site, "ann", [], count=3)
        await site.install(units, price(first_cap, "2", 1), price(2, second_price, 2))
        rush = await asyncio.gather(*(is_granted(site, f"u{n}", []) for n in range(6)))
        assert sum(rush) == most


async def test_a_restored_pool_knows_the_edition_of_an_offline_seat():
    async with open_site() as site:
        await site.install(*sell(site, {"offline": "30d"}))
        await site.take_offline(20, options=PRO, count=2)
        await site.install(*sell(site, {"offline": "60d"}))
        saved = extract_backup(site.state)
    async with open_site() as site:
        await site.pool.server(site.pool.leader).proposer.submit(RestorePool(saved))
        await site.install(*sell(site, {"offline": "60d"}))
        assert len(await site.start_all(options=PRO)) == 1


@pytest.mark.parametrize(
    ("options", "is_extended"),
    [({"edition": "trial"}, False), ({"edition": "pro", "support": "2027"}, True)],
    ids=str,
)
async def test_an_extension_takes_no_option_from_an_offline_seat(options, is_extended):
    async with open_site() as site:
        basic, pro = sell(site, {})
        await site.install(basic, pro)
        ticket, _ = await site.take_offline(5, options=PRO)
        await site.install(basic, site.code(3, options=options))
        renewal = OfflineRenewal(ticket.key, ticket.machine, seconds=20 * DAY_S)
        response = await site.pool.server(site.pool.leader).renew_offline(ticket.id, renewal)
        if is_extended:
            assert site.read_ticket(response)[1].program_options == options
        else:
            assert "their options are no longer licensed" in response.detail
