"""Applications that refuse a canceled code get the seats of the pool's valid codes, and no more."""

from datetime import UTC, datetime
from itertools import count

import pytest
from support.virtual.proved_seats import Site
from support.virtual.site_steps import DatedCompany

from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.licensing.keys import public_text
from licraft.offline.saved_seats import SavedSeat
from licraft.offline.ticket import parse_ticket
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.problems import Problem
from licraft.schema.refusal_list import hash_code

NUMBERS = count()


def make_verifier(vendor, *canceled):
    lines = "".join(f"Refuse: {hash_code(code)}\n" for code in canceled)
    return LicenseProofVerifier(lines + public_text(vendor.public))


async def start(pool, verifier, feature="cad"):
    """Check out as the clients do. Return the seat with a valid proof, or None."""
    at = pool.running[next(NUMBERS) % len(pool.running)]
    while True:
        name, nonce = f"app{next(NUMBERS)}", verifier.make_nonce()
        client = ClientInfo(id=name, user=name, host=name)
        _, seat = await pool.checkout(
            at, CheckoutRequest(feature, id=name, nonce=nonce, client=client)
        )
        if isinstance(seat, Problem):
            return None
        if verifier.verify_checkout(nonce, seat, request_id=name) is None:
            return seat
        await pool.checkin(at, seat.token)
        if not verifier.skips_more_than(nonce):
            return None


async def start_all(pool, vendor, *canceled, feature="cad"):
    seats = [await start(pool, make_verifier(vendor, *canceled), feature) for _ in range(6)]
    return list(filter(None, seats))


@pytest.mark.parametrize("order", [1, -1], ids=["canceled last", "canceled first"])
@pytest.mark.parametrize(
    ("own", "other"),
    [({}, {}), ({}, {"version": "2020"}), ({"version": "2020"}, {}), ({}, {"options": {"a": "b"}})],
)
async def test_only_the_valid_code_has_seats(pool, own, other, order):
    async with pool:
        site = Site(pool)
        valid, canceled = site.code(2, **own), site.code(9, **other)
        await site.install(*[valid, canceled][::order])
        seats = await start_all(pool, pool.key, canceled)
        assert [seat.proof.code for seat in seats] == [valid] * 2
        assert await start(pool, make_verifier(pool.key)), "an older release still gets a seat"


async def test_a_seat_under_the_valid_code_survives_its_server(pool):
    async with pool:
        site = Site(pool)
        valid, canceled = site.code(1), site.code(9)
        await site.install(valid, canceled)
        verifier = make_verifier(pool.key, canceled)
        seat = await start(pool, verifier)
        pool.crash(seat.server)
        confirm, statuses = {}, []
        while statuses[-1:] != ["renewed"] and len(statuses) < 60:
            await pool.advance(1.0)
            nonce = verifier.make_nonce()
            request = HeartbeatRequest([seat.token], confirm=confirm, nonce=nonce)
            sent = pool.server(pool.running[0]).heartbeat(request)
            _, answer = sent if isinstance(sent, tuple) else await sent
            if not isinstance(answer, Problem):
                assert verifier.is_valid_renewal(nonce, answer, [(seat.id, "cad", 1)])
                (result,) = answer.results
                confirm = {result.id: result.down_index} if result.status == "confirm" else confirm
                seat.token = result.token or seat.token
                statuses.append(result.status)
        assert (statuses[-1], answer.proof.codes) == ("renewed", [valid])
        assert not await start_all(pool, pool.key, canceled)


async def test_a_product_is_paid_with_the_valid_units(pool):
    async with pool:
        site = Site(pool)
        valid, canceled = site.code(10, feature="units"), site.code(90, feature="units")
        await site.install(valid, canceled, site.code(None, price=5, paid_with="units"))
        seats = await start_all(pool, pool.key, canceled)
        assert [seat.proof.units_code for seat in seats] == [valid] * 2


async def test_a_site_proves_the_valid_code_and_the_parents_ticket_is_checked(monkeypatch):
    async with DatedCompany() as company:
        hq = company.hq
        now = datetime.fromtimestamp(hq.pool.clocks["alpha"].wall(), UTC)
        monkeypatch.setattr("licraft.client.proofs.proof.utc_now", lambda: now)
        valid, canceled = hq.code(2, version="2030"), hq.code(9)
        await hq.install(valid, canceled)
        lyon = await company.add_office()
        seats = await start_all(lyon, hq.pool.key, canceled)
        assert [seat.proof.code for seat in seats] == [valid] * 2

        request = OfflineRequest("cad", "lap1", ["id.1234"], seconds=3600.0)
        text = (await hq.pool.server("alpha").take_offline(request))[1].ticket
        ticket = parse_ticket(text)[0]
        saved = SavedSeat(ticket, 0.0, None, text)
        assert make_verifier(hq.pool.key).verify_offline_seat(saved) is None
        assert "was canceled" in make_verifier(hq.pool.key, ticket.code).verify_offline_seat(saved)
