"""Each call of the client module, interrupted at every await: no seat is lost or left behind."""

import asyncio
import gc
from contextlib import suppress

import pytest
from driver import (
    Driver,
    ThreadDriver,
    cancel,
    cancel_future,
    close_client,
    close_elsewhere,
    ctrl_c,
    interrupt,
)
from interrupted_calls import checkin, checkin_in_thread, checkout, checkout_in_thread, follow
from unit.client.whole_pool import CAD, TTL_S

from licraft.errors import ClientError

pytestmark = pytest.mark.gate


async def checkout_of_several(client, seat, taken):
    taken.extend((await client.checkout_all({"cad": 1, "cam": 2})).values())


async def checkout_that_waits(client, seat, taken):
    """Request all seats; one of them is checked in after two seconds."""
    asyncio.get_running_loop().call_later(2.0, lambda: asyncio.ensure_future(seat.checkin()))
    taken.append(await client.checkout("cad", CAD, wait=6.0, on_waiting=print))


async def checkout_within(client, seat, taken):
    async with client.checkout("cad"):
        await asyncio.sleep(5.0)


async def checkout_of_two_parts(client, seat, taken):
    """Another part of the program wants to share the seat just then."""
    other = asyncio.ensure_future(client.checkout("cad", shared=True))
    try:
        taken.append(await client.checkout("cad", shared=True))
    finally:
        with suppress(ClientError):
            taken.append(await other)


async def decorated(client, seat, taken):
    await client.licensed("cad")(asyncio.sleep)(1.0)


async def close(client, seat, taken):
    await client.aclose()


async def remove(client, seat, taken):
    await client.remove(seat.id)


async def look(client, seat, taken):
    await client.features()


def checkout_soon(driver, seat, taken):
    driver.waiting = driver.client.checkout_soon("cad")
    taken.append(driver.waiting.result())


CALLS = [
    checkout,
    checkout_of_several,
    checkout_that_waits,
    checkout_within,
    checkout_of_two_parts,
    decorated,
    checkin,
    close,
    remove,
    look,
    follow,
]


def name(function):
    return function.__name__


@pytest.mark.parametrize("how", [cancel, interrupt, close_client], ids=name)
@pytest.mark.parametrize("call", CALLS, ids=name)
def test_an_interrupted_call_leaves_no_seat_behind(call, how):
    driver = Driver(call, how)
    driver.run()
    assert driver.awaits > 2


async def slow(client, taken):
    """The client's server is slow from now on."""
    client._transport.takes_s = 0.5


@pytest.mark.parametrize("call", [checkout, checkout_within], ids=name)
def test_interrupted_call_to_a_slow_server_leaves_no_seat_behind(call):
    driver = Driver(call, cancel, before=slow)
    driver.run()
    assert driver.awaits > 2


async def outage(client, taken):
    """No server was there until the time of the seats had run out."""
    taken.append(await client.checkout("cad", grace=60.0))
    client._transport.cut = True
    await asyncio.sleep(TTL_S + 1.0)
    client._transport.cut = False


async def wait(client, seat, taken):
    await asyncio.sleep(3.0)


@pytest.mark.parametrize("how", [interrupt, close_client], ids=name)
def test_seats_are_reacquired_after_an_interrupted_outage_recovery(how):
    driver = Driver(wait, how, before=outage)
    driver.run()
    assert driver.awaits > 2


@pytest.mark.parametrize(
    ("call", "how"),
    [
        (checkout_in_thread, ctrl_c),
        (checkout_in_thread, close_elsewhere),
        (checkout_soon, cancel_future),
        (checkout_soon, close_elsewhere),
        (checkin_in_thread, ctrl_c),
        (checkin_in_thread, close_elsewhere),
    ],
    ids=name,
)
def test_interrupted_call_from_a_thread_leaves_no_seat_behind(call, how, caplog):
    driver = ThreadDriver(call, how)
    driver.run()
    gc.collect()
    assert driver.awaits > 2
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []
