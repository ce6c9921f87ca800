"""Shorthands for tests in which ann's checkout at gamma ends, and bob gets her seats."""

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from support.virtual.failover_helpers import checkout_all_seats
from support.virtual.scenario_helpers import heartbeat_and_confirm

ANN = ClientInfo("c1", "ann", "ws1")
BOB = ClientInfo("c2", "bob", "ws2")


async def take(pool, client, **more):
    status, seat = await pool.checkout("gamma", CheckoutRequest("cad", 2, client=client, **more))
    assert status == 201, seat
    return seat


async def fill(pool, **more):
    """Use up all seats, and return the checkout of ann at gamma."""
    tokens = await checkout_all_seats(pool)
    await pool.checkin("gamma", tokens["gamma"])
    seat = await take(pool, ANN, **more)
    await pool.advance(1.0)
    return seat


async def assert_only_new_holder_is_renewed(pool, server, old, new):
    assert (await heartbeat_and_confirm(pool, server, old.token)).status == "lost"
    assert (await heartbeat_and_confirm(pool, server, new.token)).ttl
