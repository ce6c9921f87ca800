"""A product gets a license proof only if the vendor's own price, cap and units cover it.

A customer can make the pool trust a key of their own, and sign any price or units with it.
"""

import asyncio
from datetime import UTC, datetime, timedelta
from itertools import count

import pytest
from msgspec.structs import replace

from licraft.client.proofs.license_terms import ANY_TERMS
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate, public_text
from licraft.licensing.license_file import write_license_file
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    ClientInfo,
    FeatureCount,
    HeartbeatRequest,
)
from licraft.schema.offline import OfflineRenewal, OfflineRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool
from licraft.testing.clock import WALL_S

TTL_S = 12.0
CUSTOMER = generate()
MACHINE = ["id.1234", "board.5678"]
NUMBERS = count(1)
RELEASED_NONCE = "a-nonce-without-vendor-keys"


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S)


@pytest.fixture(autouse=True)
def clients_have_the_pools_date(monkeypatch):
    monkeypatch.setattr(
        "licraft.client.proofs.proof.utc_now", lambda: datetime.fromtimestamp(WALL_S, UTC)
    )


def sign(pool, key, **fields):
    bound = pool.server(pool.leader).state.pool_key
    return read_code(make_code(key, pool_key=bound, **fields), [key.public])


def units(pool, key, seats, **more):
    return sign(pool, key, feature="units", count=seats, **more)


def price(pool, key, cost, **more):
    return sign(pool, key, feature="sim", paid_with="units", price=cost, **more)


async def install(pool, *codes):
    for name in pool.names:
        pool.server(name).license_manager.reload([pool.key.public, CUSTOMER.public])
    pool.sequence += 1
    text = write_license_file(None, pool.sequence, codes)
    answer = await pool.server(pool.leader).admin.change_handlers.install_license(text, alone=True)
    assert not isinstance(answer, Problem), answer
    await pool.advance(1.0)


def make_nonce(key):
    return LicenseProofVerifier(public_text(key.public)).make_nonce()


def make_request(user="ann", **more):
    number = next(NUMBERS)
    client = ClientInfo(f"run-{number}", user, "ws1")
    return CheckoutRequest("sim", id=f"request-{number}", client=client, **more)


async def take(pool, user="ann", at="beta", **more):
    _, seat = await pool.checkout(at, make_request(user, **more))
    assert isinstance(seat, Authorization), seat
    return seat


async def is_proved(pool, request):
    """Return whether a request gets seats with a proof that the vendor's application accepts."""
    verifier = LicenseProofVerifier(public_text(pool.key.public))
    request.nonce = verifier.make_nonce()
    _, seat = await pool.checkout("beta", request)
    return isinstance(seat, Authorization) and not verifier.verify_checkout(
        request.nonce, seat, request_id=request.id
    )


async def is_renewed_with_proof(pool, seat):
    nonce = make_nonce(pool.key)
    answer = pool.server("beta").heartbeat(HeartbeatRequest([seat.token], nonce=nonce))
    _, answer = answer if isinstance(answer, tuple) else await answer
    return bool(answer.proof and seat.proof.code in (answer.proof.codes or ()))


async def take_offline(pool, at="beta"):
    number = next(NUMBERS)
    client = ClientInfo(user="ann", host=f"lap{number}")
    request = OfflineRequest("sim", f"lap{number}", MACHINE, 1, 3600.0, client=client)
    return (await pool.server(at).take_offline(request))[1]


async def renew_offline(pool, seat):
    renewal = OfflineRenewal(parse_ticket(seat.ticket)[0].key, MACHINE)
    return await pool.server("beta").renew_offline(seat.id, renewal)


def shows_code(seat, code):
    return not isinstance(seat, Problem) and parse_ticket(seat.ticket)[0].code == code.code


@pytest.mark.gate
@pytest.mark.parametrize("level", ["", "user"])
@pytest.mark.parametrize("is_released", [False, True])
async def test_units_with_different_expiry_dates_all_get_proofs(pool, level, is_released):
    async with pool:
        today = pool.server("beta").state.pool_day
        codes = [units(pool, pool.key, 30, expires=today + timedelta(days=n)) for n in (50, 90)]
        await install(pool, *codes, price(pool, pool.key, 20, level=level))
        seats = [
            await take(pool, user, nonce=RELEASED_NONCE if is_released else make_nonce(pool.key))
            for user in ("ann", "bob", "cid")
        ]
        assert all(seat.proof for seat in seats)
        await pool.advance(2 * TTL_S)
        assert all([await is_renewed_with_proof(pool, seat) for seat in seats])


async def test_a_client_that_names_no_vendor_gets_no_proof_for_the_customers_units(pool):
    async with pool:
        sim = price(pool, pool.key, 25)
        await install(pool, sim, units(pool, CUSTOMER, 500))
        assert not (await take(pool, nonce=RELEASED_NONCE)).proof
        assert not shows_code(await take_offline(pool), sim)


async def install_mixed_units(pool):
    sim = price(pool, pool.key, 25, level="user")
    await install(pool, sim, units(pool, CUSTOMER, 500), units(pool, pool.key, 25))
    assert await is_proved(pool, make_request("bob"))


async def test_a_group_that_paid_with_the_customers_units_gives_its_members_no_proof(pool):
    async with pool:
        await install_mixed_units(pool)
        await take(pool, nonce=make_nonce(CUSTOMER))
        assert not await is_proved(pool, make_request())
        assert await is_proved(pool, make_request("bob"))


async def test_a_leveled_checkout_gets_no_proof_by_repeating_its_request_with_a_nonce(pool):
    async with pool:
        await install_mixed_units(pool)
        request = make_request()
        await pool.checkout("beta", request)
        assert not await is_proved(pool, request)


async def test_a_lost_leveled_checkout_needs_the_vendors_units_again(pool):
    async with pool:
        sim = price(pool, pool.key, 25, level="user")
        await install(pool, sim, units(pool, CUSTOMER, 500), units(pool, pool.key, 25))
        seats = []
        for user in ("ann", "bob"):
            seats.append(await take(pool, user, nonce=make_nonce(pool.key)))
            await pool.advance(2 * TTL_S)
        assert [await is_renewed_with_proof(pool, seat) for seat in seats] == [True, False]


async def test_groups_that_outlast_the_customers_units_give_new_members_no_proof(pool):
    async with pool:
        vendors = price(pool, pool.key, 25, level="user"), units(pool, pool.key, 25)
        await install(pool, *vendors, units(pool, CUSTOMER, 500))
        for user in ("ann", "bob"):
            await take(pool, user)
        await install(pool, *vendors)
        assert not all([await is_proved(pool, make_request(user)) for user in ("ann", "bob")])


@pytest.mark.parametrize(("cost", "cap", "expected"), [(1, None, 3), (25, 1, 1), (25, 2, 2)])
async def test_a_job_step_gets_a_proof_only_within_the_vendors_price_and_cap(
    pool, cost, cap, expected
):
    async with pool:
        await install(
            pool,
            units(pool, pool.key, 100),
            price(pool, CUSTOMER, cost, version="9"),
            price(pool, pool.key, 25, order=2, **({"count": cap} if cap else {})),
        )
        owner = ClientInfo("prolog", "ann", "control")
        await pool.server("beta").book(BookingRequest("4711", {"sim": 2}, 3600.0, client=owner))
        proved = [await is_proved(pool, make_request(booking="4711")) for _ in range(5)]
        assert sum(proved) == expected


async def test_idle_booked_seats_do_not_keep_a_step_from_its_proof(pool):
    async with pool:
        sim = price(pool, pool.key, 25, count=1)
        await install(pool, units(pool, pool.key, 100), price(pool, CUSTOMER, 25), sim)
        owner = ClientInfo("prolog", "ann", "control")
        await pool.server("beta").book(BookingRequest("4711", {"sim": 3}, 3600.0, client=owner))
        assert await is_proved(pool, make_request(booking="4711"))
        assert not await is_proved(pool, make_request(booking="4711"))
        unproved = make_request(booking="4711")
        assert isinstance((await pool.checkout("beta", unproved))[1], Authorization)
        assert not await is_proved(pool, unproved)


async def test_the_customers_copy_of_a_price_does_not_raise_the_cap_for_proofs(pool):
    async with pool:
        sim = price(pool, pool.key, 25, count=1)
        await install(pool, units(pool, pool.key, 100), price(pool, CUSTOMER, 25), sim)
        assert [shows_code(await take_offline(pool), sim) for _ in range(2)] == [True, False]
        request = make_request()
        await pool.checkout("beta", request)
        assert not await is_proved(pool, request)


@pytest.mark.parametrize("is_vendors", [True, False])
async def test_an_offline_seat_is_not_extended_at_its_old_price(pool, is_vendors):
    async with pool:
        bought, sim = units(pool, pool.key, 100), price(pool, pool.key, 25)
        await install(pool, bought, price(pool, pool.key if is_vendors else CUSTOMER, 1))
        seat = await take_offline(pool)
        await install(pool, bought, sim)
        assert "they cost 25 units now, and hold 1" in (await renew_offline(pool, seat)).detail


class Application:
    """Checks `sim` out and renews it with the verifier of the Python client.

    That refuses the formats 1 and 2, which do not sign the license code.
    """

    def __init__(self, pool, version=4):
        self.pool, self.version = pool, version
        self.verifier = LicenseProofVerifier(public_text(pool.key.public))

    def make_nonce(self):
        nonce = self.verifier.make_nonce()
        return RELEASED_NONCE if self.version == 1 else f"{self.version}{nonce[1:]}"

    def find_fault(self, seat):
        return self.verifier.verify_checkout(self.request.nonce, seat, request_id=self.request.id)

    async def start(self, user="ann", **more):
        self.request = make_request(user, nonce=self.make_nonce(), **more)
        _, self.seat = await self.pool.checkout("beta", self.request)
        assert (self.find_fault(replace(self.seat)) is None) == (self.version >= 3)
        return self

    async def renew(self, at="beta"):
        """Return the signed ttl and the delivered terms."""
        nonce, seat = self.make_nonce(), self.seat
        answer = self.pool.server(at).heartbeat(HeartbeatRequest([seat.token], nonce=nonce))
        _, answer = answer if isinstance(answer, tuple) else await answer
        is_valid = self.verifier.is_valid_renewal(nonce, answer, [(seat.id, "sim", seat.count)])
        (row,) = answer.results
        if self.version < 3:
            assert (is_valid, row.units_license_code) == (False, None)
            return row.ttl, None
        assert is_valid
        assert self.version == 4 or row.units_license_code is None
        return row.ttl, self.verifier.delivered_terms(answer, row, "sim", ANY_TERMS)


@pytest.mark.parametrize("way", ["plain", "leveled", "step"])
@pytest.mark.parametrize(("of_units", "of_price"), [(30, None), (30, 60), (60, 30)])
async def test_the_signed_ttl_obeys_both_codes_in_every_format(way, of_units, of_price):
    async with InProcessPool(ttl_s=600) as pool:
        bought = units(pool, pool.key, 100, max_ttl=of_units)
        level = "user" if way == "leveled" else ""
        await install(pool, bought, price(pool, pool.key, 25, level=level, max_ttl=of_price))
        more = {}
        if way == "step":
            owner, more = ClientInfo("prolog", "ann", "control"), {"booking": "4711"}
            await pool.server("beta").book(BookingRequest("4711", {"sim": 4}, 3600.0, client=owner))
        for version in (1, 2, 3, 4):
            program = await Application(pool, version).start(**more)
            assert (program.seat.ttl, program.seat.heartbeat) == (30, 10)
            assert program.seat.proof.units_code == (bought.code if version == 4 else None)
            assert [(await program.renew(at))[0] for at in ("beta", "alpha")] == [30, 30]


async def test_a_group_has_the_lowest_max_ttl_of_the_units_that_it_holds():
    async with InProcessPool(ttl_s=600) as pool:
        today = pool.server("beta").state.pool_day
        lax = units(pool, pool.key, 10, expires=today + timedelta(days=50))
        strict = units(pool, pool.key, 10, max_ttl=30)
        await install(pool, lax, strict, price(pool, pool.key, 10, level="user"))
        programs = [await Application(pool).start(count=seats) for seats in (1, 2, 1)]
        assert programs[2].seat.ttl == 30
        assert [(await program.renew())[0] for program in programs] == [30, 30, 30]


async def test_a_proxy_cannot_change_what_was_paid(pool):
    async with pool:
        await install(pool, units(pool, pool.key, 100), price(pool, pool.key, 25))
        program = await Application(pool).start()
        seat = program.seat
        for paid in (FeatureCount("units", 1), FeatureCount("coins", 25), None):
            assert program.find_fault(replace(seat, paid=paid))
        for code in (None, units(pool, pool.key, 500).code):
            assert program.find_fault(replace(seat, proof=replace(seat.proof, units_code=code)))


@pytest.mark.parametrize("level", ["", "user"])
async def test_heartbeats_deliver_the_renewal_of_the_units(pool, level):
    async with pool:
        today, sim = pool.server("beta").state.pool_day, price(pool, pool.key, 25, level=level)
        first, second = (today + timedelta(days=days) for days in (50, 400))
        await install(pool, sim, units(pool, pool.key, 25, expires=first))
        program = await Application(pool).start()
        assert program.verifier.terms_of(program.seat).expires == first
        await install(pool, sim, units(pool, pool.key, 25, expires=second))
        await program.renew()
        await pool.advance(1)
        assert (await program.renew())[1].expires == second


@pytest.mark.parametrize("level", ["", "user"])
async def test_expired_units_are_succeeded_only_if_the_remaining_ones_have_room(level):
    async with InProcessPool(ttl_s=600, wall_believed_after_s=0.0) as pool:
        today = pool.server("beta").state.pool_day
        codes = units(pool, pool.key, 25, expires=today), units(pool, pool.key, 25)
        await install(pool, *codes, price(pool, pool.key, 25, level=level))
        programs = [await Application(pool).start(user) for user in ("ann", "bob")]
        lasting, expiring = sorted(programs, key=lambda p: p.seat.proof.units_code == codes[0].code)
        for clock in pool.clocks.values():
            clock.set_wall(clock.wall() + 86_400)
        await pool.advance(12)
        assert [bool((await each.renew())[1]) for each in (lasting, expiring)] == [True, False]
        await pool.checkin("beta", lasting.seat.token)
        for _ in range(2):
            await pool.advance(2)
            _, terms = await expiring.renew()
        assert terms.expires is None


@pytest.mark.parametrize("rival", [take, take_offline])
async def test_an_offline_seat_keeps_its_proof_if_a_request_follows_at_another_cap(pool, rival):
    pool.log.latency_s = 0.02, 0.02
    async with pool:
        sim = price(pool, pool.key, 25, count=1)
        await install(pool, units(pool, pool.key, 100), price(pool, CUSTOMER, 25), sim)
        first = asyncio.create_task(take_offline(pool))
        await asyncio.sleep(0.001)
        second = await rival(pool, at="alpha")
        assert shows_code(await first, sim)
        assert not isinstance(second, Problem)
        assert rival is take or not shows_code(second, sim)


@pytest.mark.parametrize("has_two_tickets", [True, False])
async def test_an_offline_seat_leaves_its_first_key_only_if_it_has_had_another(
    pool, has_two_tickets
):
    async with pool:
        first_units = units(pool, pool.key, 100)
        await install(pool, first_units, price(pool, pool.key, 25))
        seat = await take_offline(pool)
        second_units, sim = units(pool, CUSTOMER, 100), price(pool, CUSTOMER, 25)
        if has_two_tickets:
            await install(pool, second_units, sim)
            assert shows_code(await renew_offline(pool, seat), sim)
        await install(pool, second_units, sim, first_units)
        assert shows_code(await renew_offline(pool, seat), sim) == has_two_tickets
