"""Misbehaving application callbacks must not hang the client or make it lose track of seats.

The application has one thread. Its `Client` has another, which runs in virtual time together with
the servers.
"""

import asyncio
import sys
from contextlib import suppress
from itertools import product

import pytest
from callback_program import Program, asks, checks_in, looks, raises
from driver import Driver, Struck
from unit.client.whole_pool import CAD

from licraft.client import ClientError


def exits(program):
    sys.exit(3)


def checks_out(program):
    program.taken.append(program.client.checkout("cam"))


def closes(program):
    program.client.close()


ACTIONS = [raises, exits, checks_out, checks_in, closes, looks, asks]
CALL_OUTS = ["on_lost", "on_suspended", "on_resumed", "on_waiting", "checkout_soon", "call"]
CALL_OUTS += ["log", "finalizer", "signal"]

NOT_POSSIBLE = [
    ("on_suspended", closes),  # No server is there, and the seats stay in use until `ttl`.
    ("finalizer", asks),  # It runs in the midst of whatever its thread does.
    ("signal", asks),
]
PAIRS = [pair for pair in product(CALL_OUTS, ACTIONS) if pair not in NOT_POSSIBLE]


def name(value):
    return getattr(value, "__name__", value)


@pytest.mark.gate
@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize(("call_out", "action"), PAIRS, ids=name)
def test_misbehaving_callback_harms_no_other_seat(call_out, action):
    Program(call_out, action).run()


async def fails(client, seat, taken):
    raise Struck


async def takes_another(client, seat, taken):
    with suppress(ClientError):
        taken.append(await client.checkout("cam"))


async def gives_back(client, seat, taken):
    await seat.checkin()


async def ends(client, seat, taken):
    await client.aclose()


async def blocks(client, seat, taken):
    """Block the event loop, and with it the servers, for less than a lease."""
    asyncio.get_running_loop().now_s += 2.5


@pytest.mark.parametrize("action", [fails, takes_another, gives_back, ends, blocks], ids=name)
@pytest.mark.parametrize("call_out", ["on_lost", "on_suspended", "on_resumed", "on_waiting"])
def test_misbehaving_async_callback_harms_no_other_seat(call_out, action):
    """`AsyncClient` awaits the program's functions."""
    called = []

    async def life(client, seat, taken):
        def at(place):
            async def call(*_):
                if place == call_out:
                    called.append(place)
                    await action(client, seat, taken)

            return call

        names = ("on_lost", "on_suspended", "on_resumed")
        seat = await client.checkout("cad", **{name: at(name) for name in names})
        taken.append(seat)
        client._transport.cut = True
        await asyncio.sleep(7.0)
        client._transport.cut = False
        await asyncio.sleep(3.0)
        with suppress(ClientError):
            taken.append(await client.checkout("cad", CAD, wait=3.0, on_waiting=at("on_waiting")))
        await client.remove(seat.id)

    Driver(life).run()
    assert len(called) == 1
