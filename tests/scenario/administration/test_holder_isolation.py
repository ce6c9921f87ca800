"""Ending one client's use of a seat never affects another client, and a checked-in seat is
freed.
"""

import asyncio
from datetime import date

import pytest

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo, HeartbeatRequest
from licraft.schema.licenses import Installed
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

SHARED = {"share": "user, host"}
IDLE = "number: 1\nrules:\n- idle: '*'\n  for: everyone\n  time: 10m\n"
DAY_S = 86_400.0


async def request_seat(pool: InProcessPool, id: str, feature: str = "cad", **wish) -> Authorization:
    client = ClientInfo(id, "ann", "ws12")
    _, seat = await pool.checkout(pool.leader, CheckoutRequest(feature, client=client, **wish))
    assert isinstance(seat, Authorization), seat
    return seat


async def beat(pool: InProcessPool, seats: list[Authorization], idle: list[float]):
    """Send one heartbeat for all `seats`, and return the status and code for each."""
    request = HeartbeatRequest([seat.token for seat in seats], idle=idle)
    response = pool.server(pool.leader).heartbeat(request)
    _, answer = response if isinstance(response, tuple) else await response
    return [(result.status, result.code) for result in answer.results]


async def install_idle_rule(pool: InProcessPool):
    assert (
        await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(IDLE))
    ).number == 1
    await pool.advance(0.5)


def license_until(pool: InProcessPool, ends: dict[str, date | None]) -> str:
    made = [make_code(pool.key, feature=name, count=1, expires=day) for name, day in ends.items()]
    return write_license_file(None, 1, [read_code(code, [pool.key.public]) for code in made])


async def test_idle_times_stay_matched_to_their_tokens_when_one_license_has_expired():
    """Guards against pairing the idle times with a token list from which expired tokens were
    removed.
    """
    async with InProcessPool(1, wall_believed_after_s=0.0) as pool:
        server = pool.server("alpha")
        text = license_until(pool, {"old": server.state.pool_day, "cad": None, "sim": None})
        assert isinstance(await server.admin.change_handlers.install_license(text), Installed)
        await install_idle_rule(pool)
        seats = [await request_seat(pool, "c", feature) for feature in ("cad", "old", "sim")]
        clock = pool.clocks["alpha"]
        clock.set_wall(clock.wall() + DAY_S)
        await pool.advance(5.0)
        assert await beat(pool, seats, [0.0, 7200.0, 0.0]) == [
            ("renewed", None),
            ("lost", "not_licensed"),
            ("renewed", None),
        ]


@pytest.mark.parametrize("idle", [0, 1])
async def test_shared_seat_stays_with_the_active_client_when_another_is_idle(idle):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1}, options=SHARED)
        await install_idle_rule(pool)
        seats = [await request_seat(pool, id) for id in ("one", "two")]
        assert [seat.idle_after for seat in seats] == [600.0, 600.0]
        busy = seats.pop(1 - idle)
        assert await beat(pool, seats, [700.0]) == [("lost", "idle")]
        assert await beat(pool, [busy], [0.0]) == [("renewed", None)]
        assert await beat(pool, [busy], [700.0]) == [("lost", "idle")]
        await pool.checkin(pool.leader, seats[0].token, busy.token)
        assert not pool.server(pool.leader).grants.ledger.in_use["cad"]


async def test_client_that_swaps_a_shared_seat_leaves_it_to_the_other_sharers():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2}, options=SHARED | {"share_limit": "2"})
        first, second = [await request_seat(pool, id) for id in ("one", "two")]
        assert first.id == second.id
        other = await request_seat(pool, "one", instead_of=first.token)
        assert other.id == first.id
        assert await beat(pool, [second, other], []) == [("renewed", None)] * 2


async def test_checkin_of_a_shared_seat_at_another_server_ends_only_that_clients_use():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1}, options=SHARED)
        seats = [await request_seat(pool, id) for id in ("one", "two", "three")]
        elsewhere = next(name for name in pool.names if name != pool.leader)
        for seat in seats[:2]:
            assert await pool.checkin(elsewhere, seat.token) == [seat.id]
            assert await beat(pool, seats[2:], []) == [("renewed", None)]
        assert await pool.checkin(elsewhere, seats[2].token) == [seats[2].id]
        assert not pool.server(pool.leader).grants.ledger.in_use["cad"]


@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
@pytest.mark.usefixtures("handovers")
async def test_seat_checked_in_during_a_handover_is_freed(at):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3}, distribution={"cad": "alpha:3"})
        client = ClientInfo("c", "ann")
        _, seat = await pool.checkout("alpha", CheckoutRequest("cad", client=client))
        moving = asyncio.create_task(pool.heartbeat("beta", seat.token))
        record = pool.server("alpha").grants.ledger
        while not record.is_being_handed_over(seat.id):
            await pool.advance(0.001)
        await pool.checkin(at, seat.token)
        await moving
        await pool.advance(1.0)
        assert not any(pool.server(name).grants.ledger.in_use.get("cad") for name in pool.names)


async def take_as(pool: InProcessPool, id: str, user: str, host: str):
    request = CheckoutRequest("cad", client=ClientInfo(id, user, host))
    return (await pool.checkout("alpha", request))[1]


async def test_clients_of_one_user_share_a_seat_under_any_spelling_of_the_names():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2}, options=SHARED)
        names = [("ACME\\ann", "ws12.acme.com"), ("ann", "WS12"), ("ANN@acme.com", "ws12.acme.com")]
        first, *others = [await take_as(pool, str(n), *who) for n, who in enumerate(names)]
        elsewhere = await take_as(pool, "b", "ann", "ws12.beta.com")
        again = await take_as(pool, "c", "ann", "ws12.acme")
        assert [seat.id for seat in (*others, again)] == [first.id] * 3
        assert elsewhere.id != first.id
        for seat, own in zip((*others, again), (*names[1:], ("ann", "ws12.acme")), strict=True):
            assert pool.server("alpha").grants.token_issuer.verify(seat.token).client[1:3] == own
            assert await beat(pool, [seat], []) == [("renewed", None)]


async def test_lingering_seat_is_reused_under_any_spelling_of_the_names():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1}, options={"linger": "1h"})
        seat = await take_as(pool, "a", "ann", "ws12.acme.com")
        await pool.checkin("alpha", seat.token)
        for name in (("bob", "ws12"), ("ann", "ws12.beta.com")):
            assert (await take_as(pool, "b", *name)).code == "no_seats"
        assert isinstance(await take_as(pool, "c", "ACME\\ann", "WS12"), Authorization)
