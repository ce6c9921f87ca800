"""A request with several parts or alternatives has one queue position, in a pool of any size."""

import asyncio
from datetime import date
from itertools import count

import pytest
from support.virtual.named_users import install, sign
from support.virtual.scenario_helpers import count_committed
from support.virtual.sites import Company

from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.core.log.commands import Borrow, ClaimQuota, LendBooked, Release
from licraft.licensing.keys import public_text
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.offline import OfflineRequest, OfflineReturn
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.seats.idle_seats import IDLE_S
from licraft.testing import InProcessPool, PriceCode

pytestmark = pytest.mark.gate

PRICES = [PriceCode("big", "units", 8), PriceCode("small", "units", 2)]
NUMBERS = count(1)


@pytest.fixture(name="pool", params=[1, 3], ids=["one server", "three servers"])
def pool_fixture(request):
    return InProcessPool(request.param, ttl_s=600.0)


async def install_policy(pool, *rules):
    text = "number: 1\nrules:\n" + "".join(f"- {{{rule}}}\n" for rule in rules)
    answer = await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    assert not isinstance(answer, Problem), answer
    await pool.advance(1.0)


async def ask(pool, user, wanted, seats=1, at=0, **more):
    """Request a feature, or a dictionary of features, at the server with the number `at`."""
    server = pool.running[at % len(pool.running)]
    more.setdefault("client", ClientInfo(f"run-{next(NUMBERS)}", user, f"{user}-pc"))
    if isinstance(wanted, dict):
        return (await pool.checkout_all(server, CheckoutsRequest(wanted, **more)))[1]
    return (await pool.checkout(server, CheckoutRequest(wanted, seats, **more)))[1]


async def take(pool, *arguments, **more):
    answer = await ask(pool, *arguments, **more)
    assert not isinstance(answer, Problem), answer
    return answer


async def wait_for(pool, *arguments, **more):
    waiting = asyncio.ensure_future(take(pool, *arguments, wait=300.0, **more))
    await pool.advance(1.5)
    assert not waiting.done(), waiting.result()
    return waiting


async def check_in(pool, *seats):
    await pool.checkin(seats[0].server, *(seat.token for seat in seats))
    await pool.advance(1.5)


async def list_queue(pool, feature=""):
    return (await pool.server(pool.running[-1]).admin.queue.list_waiting(feature)).waiting


# -- alternatives ---------------------------------------------------------------------------------


@pytest.mark.parametrize("freed", ["big", "small"])
async def test_a_waiting_request_gets_the_best_alternative_that_the_freed_units_buy(pool, freed):
    async with pool:
        await pool.install({"units": 10}, prices=PRICES)
        held = {name: await take(pool, "bob", name, at=1) for name in ("big", "small")}
        first = await wait_for(pool, "ann", "big", alternatives=["small"])
        second = await wait_for(pool, "cy", "small", at=2)
        await check_in(pool, held[freed])
        assert first.result().feature == freed
        assert second.cancel()


async def test_alternatives_with_the_same_units_are_listed_and_counted_once(pool):
    async with pool:
        await pool.install({"units": 10}, prices=PRICES)
        await take(pool, "bob", "units", 10)
        first = await wait_for(pool, "ann", "big", alternatives=["small"])
        second = await wait_for(pool, "cy", "small")
        assert [(each.place, each.count) for each in await list_queue(pool)] == [(1, 8), (2, 2)]
        small = await list_queue(pool, "small")
        assert [(each.place, each.count) for each in small] == [(1, 2), (2, 2)]
        assert (await pool.server("alpha").check("units", 1, "", "dee", "")).waiting == 2
        assert first.cancel()
        assert second.cancel()


async def test_moving_a_request_to_the_front_moves_all_its_alternatives(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        _, sim = [await take(pool, "bob", feature) for feature in ("cad", "sim")]
        first = await wait_for(pool, "cy", "sim")
        second = await wait_for(pool, "", "cad", alternatives=["sim"], client=None)
        (listed,) = await list_queue(pool, "cad")
        assert await pool.server("alpha").admin.queue.move_to_front(listed.id) is None
        await check_in(pool, sim)
        assert second.result().feature == "sim"
        assert first.cancel()


async def test_one_part_takes_its_second_price_to_leave_the_first_to_another(pool):
    prices = [
        PriceCode(product, units, 1, order=order)
        for product, ways in {"flow": ("gold", "silver"), "mesh": ("gold", "tin")}.items()
        for order, units in enumerate(ways, 1)
    ]
    async with pool:
        await pool.install({"gold": 1, "silver": 1, "tin": 1}, prices=prices)
        await take(pool, "bob", "tin")
        both = await take(pool, "ann", {"flow": 1, "mesh": 1})
        assert [each.paid.feature for each in both.authorizations] == ["silver", "gold"]


async def test_a_site_leases_the_units_for_the_alternative_that_fits():
    async with Company() as company:
        await company.parent.install({"units": 10}, prices=PRICES)
        lyon = await company.add_site()
        _, small = [await company.hold(company.parent, feature=name) for name in ("big", "small")]
        waiting = await wait_for(lyon, "ann", "big", alternatives=["small"])
        await lyon.advance(10.0)
        await small.check_in()
        assert (await asyncio.wait_for(waiting, 10.0)).feature == "small"


# -- parts ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("rival_at", [0, 1])
@pytest.mark.parametrize("is_limited", [False, True])
async def test_a_request_keeps_its_turn_while_another_part_is_borrowed(pool, rival_at, is_limited):
    async with pool:
        await pool.install({"cad": 3, "sim": 9 if is_limited else 1})
        if is_limited:
            await install_policy(pool, "limit: sim, for: everyone, together: 1")
        sim = await take(pool, "cy", "sim")
        first = await wait_for(pool, "ann", {"cad": 2, "sim": 1})
        second = await wait_for(pool, "bob", "sim", at=rival_at)
        await check_in(pool, await take(pool, "dee", "cad", 3, at=2))
        await check_in(pool, sim)
        assert first.result()
        assert second.cancel()


@pytest.mark.parametrize("rival_at", [0, 1, 2])
@pytest.mark.parametrize("at", [0, 1])
async def test_a_seat_that_is_kept_during_a_failing_search_causes_no_denial(pool, at, rival_at):
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        sim = await take(pool, "cy", "sim", at=at)
        both = await wait_for(pool, "ann", {"cad": 1, "sim": 1}, at=at)
        await take(pool, "dee", "cad", at=2)
        await pool.checkin(sim.server, sim.token)
        await asyncio.wait_for(take(pool, "bob", "sim", at=rival_at), 1.0)
        assert both.cancel()


@pytest.mark.parametrize("at", [0, 1, 2])
async def test_requests_that_each_have_priority_for_one_part_are_both_served(pool, at):
    async with pool:
        await pool.install({"cad": 1, "sim": 1})
        await install_policy(
            pool, "priority: cad, for: ann, place: 1", "priority: sim, for: bob, place: 1"
        )
        both = {"cad": 1, "sim": 1}
        sim = await take(pool, "cy", "sim")
        waiting = {await wait_for(pool, "bob", both, at=1)}
        held = [sim, await take(pool, "cy", "cad")]
        waiting.add(await wait_for(pool, "ann", both, at=at))
        while waiting:
            await check_in(pool, *held)
            (served,) = (each for each in waiting if each.done())
            waiting.remove(served)
            held = served.result().authorizations


async def test_waiting_commits_nothing(pool):
    async with pool:
        await pool.install({"cad": 3, "sim": 1, "units": 9}, prices=PRICES)
        await install_policy(pool, "limit: cad, for: everyone, each: 2")
        await take(pool, "cy", {"sim": 1, "big": 1})
        waiting = [await wait_for(pool, "ann", {"cad": 2, "sim": 1}, at=at) for at in range(3)]
        waiting.append(await wait_for(pool, "bob", "big", alternatives=["small", "sim"], at=1))
        await pool.advance(2 * IDLE_S)  # Seats that the requests borrowed in vain return once.
        index = pool.server("alpha").state.index
        await pool.advance(10.0)
        assert not any(count_committed(pool, kind, index) for kind in (Borrow, Release, ClaimQuota))
        assert all(each.cancel() for each in waiting)


# -- quotas ---------------------------------------------------------------------------------------


async def test_a_small_request_does_not_overtake_a_large_one_for_the_same_editions(pool):
    async with pool:
        await install(pool, sign(pool, count=3, options={"edition": "pro"}), sign(pool, count=1))
        held = await take(pool, "ann", "cad", 3)
        large = await wait_for(pool, "bob", "cad", 3, at=1)
        assert (await ask(pool, "cy", "cad", at=2)).code == "no_seats"
        await check_in(pool, held)
        assert large.result()


async def test_a_request_that_is_too_large_for_its_edition_holds_up_nobody(pool):
    async with pool:
        await install(pool, sign(pool, count=2, options={"edition": "pro"}), sign(pool, count=2))
        large = await wait_for(pool, "bob", "cad", 3, options=["edition=pro"])
        await take(pool, "cy", "cad", at=2, options=["edition=pro"])
        assert large.cancel()


async def test_an_alternative_with_priority_does_not_hold_up_the_others_of_its_request(pool):
    async with pool:
        await pool.install({"units": 11}, prices=PRICES)
        await install_policy(
            pool, "priority: big, for: ann, place: 5", "reserve: units, for: boss, seats: 1"
        )
        _, small = [await take(pool, "bob", name) for name in ("big", "small")]
        waiting = await wait_for(pool, "ann", "big", alternatives=["small"])
        await check_in(pool, small)
        assert waiting.result().feature == "small"


async def test_a_lingering_seat_that_one_part_takes_over_is_not_counted_twice(pool):
    async with pool:
        await pool.install({"cad": 9}, prices=[PriceCode("flow", "cad", 2)])
        await install_policy(
            pool, "limit: cad, for: everyone, each: 3", "linger: cad, for: everyone, time: 5m"
        )
        await check_in(pool, await take(pool, "ann", "cad"))
        await take(pool, "ann", {"cad": 1, "flow": 1})
        assert (await ask(pool, "ann", "cad")).code == "limit_reached"


async def test_the_units_of_one_part_do_not_count_toward_the_version_of_another(pool):
    async with pool:
        price = sign(pool, feature="analyze", paid_with="cad", price=2)
        await install(
            pool, sign(pool, count=2, version="1"), sign(pool, count=1, version="2"), price
        )
        await install_policy(pool, "limit: cad, for: everyone, each: 9")
        await take(pool, "ann", {"analyze": 1, "cad": 1}, version="2")


async def test_parts_that_exceed_a_limit_together_hold_up_nobody_outside_it(pool):
    async with pool:
        await pool.install({"units": 20}, prices=PRICES)
        await install_policy(pool, "limit: units, for: [ann, bob], together: 11")
        await take(pool, "bob", "small")
        waiting = await wait_for(pool, "ann", {"big": 1, "small": 1})
        await take(pool, "cy", "big", at=1)
        assert waiting.cancel()


async def test_products_of_one_request_wait_for_the_sum_of_their_booked_units(pool):
    async with pool:
        await pool.install({"units": 10}, prices=PRICES)
        booking = BookingRequest("job", {"units": 10}, 3600.0, client=ClientInfo(user="ann"))
        await pool.server("alpha").book(booking)
        step = await take(pool, "ann", "small", booking="job")
        waiting = await wait_for(pool, "ann", {"big": 1, "small": 1}, booking="job")
        await pool.advance(3.0)
        index = pool.server("alpha").state.index
        await pool.advance(3.0)
        assert not count_committed(pool, LendBooked, index)
        await check_in(pool, step)
        assert waiting.result()


async def test_a_named_user_gets_a_better_place_when_only_a_newer_code_has_seats(pool):
    async with pool:
        codes = [sign(pool, count=n, version=v, named_users=2) for n, v in ((1, "1"), (5, "2"))]
        await install(pool, *codes)
        for number in range(2):
            seat = await asyncio.wait_for(take(pool, "ann", "cad", nonce=f"nonce-{number}"), 3.0)
            assert seat.proof


async def test_a_request_whose_claims_never_suffice_gets_an_error(pool, monkeypatch):
    monkeypatch.setattr(QuotaClaimer, "has_claim", lambda *_: False)
    async with pool:
        await pool.install({"cad": 3})
        await install_policy(pool, "limit: cad, for: everyone, each: 2")
        denial = await asyncio.wait_for(ask(pool, "ann", "cad"), 10.0)
        assert (denial.status, denial.code) == (503, "no_quorum")


# -- denials and dry runs -------------------------------------------------------------------------


async def test_a_denial_names_the_part_that_is_used_up_although_its_seats_could_linger(pool):
    async with pool:
        await pool.install({"cad": 1, "sim": 2})
        await install_policy(pool, "linger: cad, for: everyone, time: 5m")
        await take(pool, "bob", "cad")
        await pool.advance(3.0)
        for at in (2, 1, 0):
            denial = await ask(pool, "ann", {"cad": 1, "sim": 1}, at=at)
            assert denial.detail == "cad: none left, 1 of 1 seat is in use"


async def test_a_denial_does_not_count_the_claim_of_the_request_itself(pool):
    async with pool:
        await pool.install({"cad": 3, "sim": 3})
        limits = [f"limit: {feature}, for: everyone, each: 1" for feature in ("cad", "sim")]
        await install_policy(pool, *limits, "linger: sim, for: everyone, time: 5m")
        await take(pool, "ann", "sim")
        denial = await ask(pool, "ann", {"cad": 1, "sim": 1})
        assert denial.detail.startswith("sim: ann has 1 seat")


@pytest.mark.parametrize("at", [0, 1, 2])
async def test_a_dry_run_counts_the_seats_that_priority_takes_from_a_waiting_request(pool, at):
    async with pool:
        await pool.install({"cad": 3})
        await install_policy(pool, "priority: cad, for: cy, place: 5")
        await take(pool, "ann", "cad", 2)
        waiting = await wait_for(pool, "bob", "cad", 2)
        server = pool.server(pool.running[at % len(pool.running)])
        assert not (await server.check("cad", 1, "", "dee", "")).granted
        assert (await server.check("cad", 1, "", "cy", "")).granted
        await take(pool, "cy", "cad", at=at)
        assert waiting.cancel()


async def test_a_denial_gives_the_same_reason_for_two_prices_once(pool):
    async with pool:
        prices = [PriceCode("flow", "cad", 1, version=version) for version in ("1", "2")]
        await pool.install({"cad": 1}, prices=prices)
        await take(pool, "bob", "cad")
        assert (await ask(pool, "ann", "flow")).detail.count("flow needs 1 cad") == 1


@pytest.mark.parametrize("client", [None, ClientInfo("laptop", "ann")], ids=["anonymous", "ann"])
async def test_an_offline_seat_at_its_second_price_is_not_counted_as_a_denial(pool, client):
    async with pool:
        prices = [PriceCode("flow", "cad", cost, version=str(3 - cost)) for cost in (2, 1)]
        await pool.install({"cad": 1}, prices=prices)
        server = pool.server("alpha")
        request = OfflineRequest("flow", "offline-1", ["id.1234"], seconds=3600.0, client=client)
        assert (await server.take_offline(request))[1].ticket
        await pool.advance(5.0)
        assert not server.activity.denials.counts


@pytest.mark.parametrize("free", [0, 1])
async def test_two_leveled_products_of_one_request_need_the_units_of_one(pool, free):
    async with pool:
        prices = [PriceCode(name, "units", 1, level="user") for name in ("flow", "mesh")]
        await pool.install({"units": 1 + free}, prices=prices)
        await take(pool, "bob", "units", at=1)
        answer = await ask(pool, "ann", {"flow": 1, "mesh": 1})
        assert len(answer.authorizations) == 2 if free else answer.code == "no_seats"


@pytest.mark.parametrize(("feature", "rule"), [("cad", "cad"), ("flow", "cad"), ("flow", "flow")])
@pytest.mark.parametrize("editions", [["pro"] * 5, ["pro"] * 4 + ["basic"]], ids=["alike", "mixed"])
async def test_a_dry_run_counts_only_as_many_seats_as_may_overtake(feature, rule, editions):
    async with InProcessPool(1, ttl_s=600.0) as pool:
        codes = [sign(pool, count=1, options={"edition": each}) for each in editions]
        await install(pool, *codes, sign(pool, feature="flow", paid_with="cad", price=1))
        await install_policy(pool, f"overtake: {rule}, for: everyone, seats: 2")
        await take(pool, "ann", "cad")
        waiting = await wait_for(pool, "bob", "cad", 5)
        assert (await pool.server("alpha").check(feature, 1, "", "cy", "")).unused == 2
        assert (await ask(pool, "cy", feature, 3)).code == "no_seats"
        await take(pool, "cy", feature, 2)
        assert waiting.cancel()


# -- license proofs -------------------------------------------------------------------------------


@pytest.mark.parametrize("end", ["checkin", "revoke", "offline return"])
@pytest.mark.parametrize(("first_at", "second_at"), [(0, 0), (1, 0), (0, 1), (1, 2)])
async def test_a_request_for_a_proof_keeps_its_turn_before_one_that_needs_none(
    pool, end, first_at, second_at
):
    async with pool:
        await install(pool, sign(pool, count=1), sign(pool, count=1, expires=date(2999, 1, 1)))
        make_nonce = LicenseProofVerifier(public_text(pool.key.public)).make_nonce
        server = pool.server("alpha")
        held = await take(pool, "ann", "cad", nonce=make_nonce())
        request = OfflineRequest(
            "cad", "offline-1", ["id.1234"], seconds=3600.0, client=ClientInfo("laptop", "bob")
        )
        ticket = parse_ticket((await server.take_offline(request))[1].ticket)[0]
        first = await wait_for(pool, "cy", "cad", at=first_at, nonce=make_nonce())
        second = await wait_for(pool, "dee", "cad", at=second_at)
        if end == "checkin":
            await pool.checkin("alpha", held.token)
        elif end == "revoke":
            await server.admin.change_handlers.revoke_checkout(held.id)
        else:
            await server.clients.offline.check_in(ticket.id, OfflineReturn(ticket.key))
        await pool.advance(1.5)
        assert first.result().proof
        await check_in(pool, first.result())
        assert second.result()
