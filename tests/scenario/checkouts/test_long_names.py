"""A request whose names do not fit in a token is refused, and every other keeps its seats."""

import pytest
from msgspec import convert
from support.virtual.failover_helpers import make_failover_pool, wait_until_marked_down
from support.virtual.named_users import install, sign
from support.virtual.scenario_helpers import heartbeat_and_confirm

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.fields import Token
from licraft.server.seats.tokens import decode_trusted_token

KINDS = {
    "plain": {"feature": "cad"},
    "waiting": {"feature": "cad", "wait": 5.0},
    "retry": {"feature": "cad", "retry": True},
    "shared": {"feature": "sim"},
    "product": {"feature": "mesh"},
    "alternatives": {"feature": "cad", "alternatives": ["sim"]},
    "step": {"feature": "cad", "booking": "j" * 64},
    "several": {"features": {"cad": 1, "sim": 1}},
}


async def check_out(pool, kind, name):
    await install(
        pool,
        sign(pool, count=9),
        sign(pool, feature="sim", count=9, options={"share": "user,host"}),
        sign(pool, feature="mesh", paid_with="cad", price=1),
    )
    gamma = pool.server("gamma")
    booking = BookingRequest("j" * 64, {"cad": 1}, client=ClientInfo(user=name))
    assert (await gamma.book(booking))[0] == 201
    fields = KINDS[kind] | {"id": "i" * 64, "client": ClientInfo(*[name] * 3, 1, *[name] * 3)}
    if kind != "several":
        return await pool.checkout("gamma", CheckoutRequest(**fields))
    status, response = await gamma.clients.multi_feature.checkout(CheckoutsRequest(**fields))
    return status, response.authorizations[0] if status == 201 else response


@pytest.mark.parametrize("kind", KINDS)
async def test_names_that_do_not_fit_in_a_token_are_refused(kind):
    async with make_failover_pool() as pool:
        status, problem = await check_out(pool, kind, "漢" * 39)
        assert (status, problem.code, problem.field) == (400, "invalid_request", "client")
        assert not any(len(pool.server(name).grants.ledger) for name in pool.names)


@pytest.mark.parametrize("kind", KINDS)
async def test_the_longest_names_survive_a_failover(kind):
    async with make_failover_pool() as pool:
        _, seat = await check_out(pool, kind, "漢" * 38)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        result = await heartbeat_and_confirm(pool, "beta", convert(seat.token, Token))
        assert decode_trusted_token(result.token).project == "漢" * 38
        assert await pool.checkin("beta", convert(result.token, Token)) == [seat.id]
