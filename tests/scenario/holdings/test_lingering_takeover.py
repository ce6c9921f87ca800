"""A lingering seat counts as its checkout did, and never stands in the way of its own user."""

import asyncio

import pytest
from support.virtual.scenario_helpers import count_committed
from support.virtual.seat_users import TTL_S, open_office

from licraft.core.log.commands import RequestHandover
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.offline import OfflineRequest
from licraft.testing import PriceCode

pytestmark = pytest.mark.gate

LINGERS = {"linger": "5m"}
RULE = "linger: '*', for: everyone, time: 5m"
ANN = ClientInfo("secret", "ann", "ws1")
either_server = pytest.mark.parametrize("at", ["beta", "gamma"])
any_kind = pytest.mark.parametrize("kind", ["checkout", "several", "offline", "booking"])


async def request(office, kind, at, count=1, feature="cad"):
    """Send one of ann's requests, and check that it is granted."""
    server = office.pool.server(at)
    if kind == "checkout":
        assert (await server.check(feature, count, "", "ann", "ws1")).granted
        sending = office.pool.checkout(at, CheckoutRequest(feature, count, client=ANN))
    elif kind == "several":
        sending = office.pool.checkout_all(at, CheckoutsRequest({feature: count}, client=ANN))
    elif kind == "offline":
        sending = server.take_offline(
            OfflineRequest(feature, "trip", ["ws1"], count=count, client=ANN)
        )
    else:
        sending = server.book(BookingRequest("job", {feature: count}, client=ANN))
    status, answer = await sending
    assert status == 201, answer
    await office.pool.advance(0.2)
    return answer


def lingering(office):
    return sorted(each.units for each in office.checkouts if each.id.startswith("lingering."))


@pytest.mark.sweep(6)
@any_kind
@either_server
@pytest.mark.parametrize("bound", ["seats", "limit"])
@pytest.mark.parametrize(("before", "count"), [([3], 3), ([3], 1), ([2], 3), ([1, 1, 1], 3)])
async def test_any_request_takes_over_lingering_seats(kind, at, bound, before, count):
    async with open_office() as office:
        await office.install(office.code(3 if bound == "seats" else 30, options=LINGERS))
        if bound == "limit":
            await office.set_policy("limit: cad, for: everyone, each: 3")
        places = zip(before, ("beta", "alpha", "beta"), strict=False)
        await office.check_in(*[await office.take("ann", n, at=name) for n, name in places])
        await request(office, kind, at, count)
        assert not lingering(office)


@pytest.mark.sweep(6)
@any_kind
@either_server
@pytest.mark.parametrize("units", [2, 9])
@pytest.mark.parametrize("level", [{}, {"level": "user"}])
async def test_any_request_takes_over_a_lingering_product_at_its_cap(kind, at, units, level):
    async with open_office() as office:
        await office.pool.install(
            {"units": units}, prices=[PriceCode("cad", "units", 2, count=1, **level)]
        )
        await office.set_policy(RULE)
        await office.check_in(await office.take("ann"))
        assert (await office.ask("bob")).code == "no_seats"
        await request(office, kind, at)
        assert not lingering(office)


@either_server
@pytest.mark.parametrize("leveled", ["", "cad", "sim"])
@pytest.mark.parametrize(("units", "left"), [(3, []), (9, [2])])
async def test_another_product_gets_lingering_units_only_if_it_must(at, leveled, units, left):
    prices = [
        PriceCode(name, "units", 2, **({"level": "user"} if name == leveled else {}))
        for name in ("cad", "sim")
    ]
    async with open_office() as office:
        await office.pool.install({"units": units}, prices=prices)
        await office.set_policy(RULE)
        await office.check_in(await office.take("ann"))
        await office.pool.advance(2.0)
        await request(office, "checkout", at, feature="sim")
        assert lingering(office) == left


@pytest.mark.parametrize(("units", "status"), [(3, 409), (4, 201)])
async def test_two_parts_of_a_request_do_not_use_the_same_lingering_units(units, status):
    async with open_office() as office:
        prices = [PriceCode(name, "units", 2) for name in ("cad", "sim")]
        await office.pool.install({"units": units}, prices=prices)
        await office.set_policy(RULE)
        await office.check_in(await office.take("ann"))
        both = CheckoutsRequest({"cad": 1, "sim": 1}, client=ANN)
        assert (await office.pool.checkout_all("beta", both))[0] == status


@pytest.mark.parametrize("level", [{}, {"level": "user"}])
@either_server
async def test_only_one_of_two_requests_gets_a_lingering_seat(at, level):
    async with open_office() as office:
        await office.pool.install(
            {"units": 90}, prices=[PriceCode("cad", "units", 2, count=1, **level)]
        )
        await office.set_policy(RULE)
        await office.check_in(await office.take("ann"))
        got = await asyncio.gather(office.ask("ann"), office.ask("ann", at=at))
        assert sorted(getattr(each, "code", "") for each in got) == ["", "no_seats"]


@pytest.mark.parametrize("proof", [False, True])
async def test_a_lingering_seat_has_the_claim_of_its_checkout(proof):
    async with open_office() as office:
        await office.install(*(office.code(1, options=LINGERS, version=each) for each in "12"))
        seat = await office.take("ann", version="2", proof=proof)
        claim = office.pool.server("beta").state.quotas.claims[seat.id]
        await office.check_in(seat)
        assert list(office.state.quotas.claims.values()) == [claim]
        assert (await office.ask("bob", version="2")).code == "no_seats"


@either_server
async def test_a_user_gets_the_lingering_seat_that_has_the_version(at):
    async with open_office() as office:
        await office.install(*(office.code(1, options=LINGERS, version=each) for each in "12"))
        await office.check_in(
            await office.take("ann"), await office.take("ann", at="gamma", version="2")
        )
        await office.take("ann", at=at, version="2")
        assert lingering(office) == [1]


@either_server
@pytest.mark.parametrize("shrinks", ["license", "limit"])
async def test_lingering_seats_beyond_a_new_maximum_give_way(at, shrinks):
    async with open_office() as office:
        await office.install(office.code(2, options=LINGERS))
        await office.check_in(await office.take("ann"), await office.take("ann"))
        if shrinks == "license":
            await office.install(office.code(1, options=LINGERS))
        else:
            await office.set_policy("limit: cad, for: everyone, each: 1")
        await request(office, "checkout", at)
        assert len(office.checkouts) == 1


@either_server
async def test_a_request_waits_for_the_difference_while_its_seat_lingers(at):
    async with open_office() as office:
        await office.install(office.code(2))
        await office.set_policy("linger: cad, for: ann, time: 5m")
        bob = await office.take("bob")
        await office.check_in(await office.take("ann"))
        before = office.pool.log.index
        assert (await office.ask("ann", 2, at=at)).code == "no_seats"
        waiting = asyncio.ensure_future(office.take("ann", 2, at=at, wait=9))
        await office.pool.advance(3.0)
        assert (lingering(office), count_committed(office.pool, RequestHandover, before)) == (
            [1],
            0,
        )
        await office.check_in(bob)
        await asyncio.wait_for(waiting, 2.0)


@either_server
async def test_a_seat_lingers_through_a_restart(at):
    async with open_office() as office:
        await office.install(office.code(1, options=LINGERS))
        await office.check_in(await office.take("ann"))
        await office.disrupt("restart")
        await office.pool.advance(2 * TTL_S)
        assert (await office.ask("bob")).code == "no_seats"
        await request(office, "checkout", at)


async def test_a_seat_stops_lingering_when_its_rule_is_removed():
    async with open_office() as office:
        await office.install(office.code(1))
        await office.set_policy(RULE)
        await office.check_in(await office.take("ann"))
        await office.set_policy("deny: cad, for: eve")
        assert not office.checkouts


@either_server
async def test_an_offline_checkout_gets_the_proof_of_its_users_lingering_seat(at):
    async with open_office() as office:
        await office.install(
            office.code(1, options=LINGERS), office.code(1, options=LINGERS, pool_key=None)
        )
        await office.check_in(await office.take("ann", proof=True))
        _, code = office.read_ticket(await request(office, "offline", at))
        assert code is not None


async def test_a_leveled_lingering_seat_frees_only_the_quotas_that_count_it():
    async with open_office() as office:
        await office.pool.install({"units": 1}, prices=[PriceCode("cad", "units", 1, level="user")])
        await office.set_policy(RULE, "reserve: cad, for: ann, seats: 1")
        await office.check_in(await office.take("ann"))
        assert not (await office.pool.server("beta").check("units", 1, "", "ann", "ws1")).granted
        assert (await office.pool.checkout("beta", CheckoutRequest("units", client=ANN)))[0] > 400
        assert lingering(office) == [1]


@either_server
@pytest.mark.parametrize(
    "rule",
    ["reserve: mesh, for: bob, seats: 1, lend: true", "limit: units, for: everyone, each: 4"],
)
async def test_one_part_counts_on_the_leveled_units_that_another_frees(at, rule):
    async with open_office() as office:
        prices = [PriceCode("flow", "units", 2, level="user"), PriceCode("mesh", "units", 1)]
        await office.pool.install({"units": 4}, prices=prices)
        await office.set_policy(RULE, rule)
        await office.check_in(await request(office, "checkout", "beta", feature="flow"))
        await office.check_in(await request(office, "checkout", "beta", 2, "units"))
        booking = BookingRequest("job", {"flow": 1, "mesh": 1}, client=ANN)
        status, answer = await office.pool.server(at).book(booking)
        assert status == 201, answer
