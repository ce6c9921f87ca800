"""Offline checkouts and bookings, interrupted at every await.

Afterward, the next application on this machine must find exactly the seats that the pool holds for
the machine.
"""

import asyncio

import pytest
from driver import Driver, cancel, close_client, interrupt
from interrupted_calls import agrees, give_back, nothing, take, takes
from unit.client.whole_pool import CAD

pytestmark = pytest.mark.gate


async def renew(client, seat, taken):
    await client.renew_offline("cam", days=20)


async def use(client, seat, taken):
    async with client.checkout("cam") as offline:
        assert offline.offline


async def book(client, seat, taken):
    await client.book("4711", {"cam": 2})


async def book_after_a_wait(client, seat, taken):
    """Request all seats; one of them is checked in after two seconds."""
    asyncio.get_running_loop().call_later(2.0, lambda: asyncio.ensure_future(seat.checkin()))
    await client.book("4711", {"cad": CAD}, wait=6.0)


async def books(client, taken):
    await book(client, None, taken)


async def end_booking(client, seat, taken):
    await client.end_booking("4711")


async def ends(client, pool):
    """Book for the same job, which is safe to repeat, and end that."""
    if "cad" not in {feature.name for job in await client.bookings() for feature in job.features}:
        await client.book("4711", {"cam": 2})
    booked = len(pool.kept())
    await client.end_booking("4711")
    await asyncio.sleep(1.0)
    return "" if (booked, pool.kept()) == (1, {}) else f"{booked} booked, {pool.kept()} after it"


def name(function):
    return function.__name__


@pytest.mark.parametrize("how", [cancel, interrupt, close_client], ids=name)
@pytest.mark.parametrize(
    ("before", "call"),
    [(nothing, take), (takes, take), (takes, renew), (takes, give_back), (takes, use)],
    ids=name,
)
def test_machine_has_exactly_the_offline_seats_that_the_pool_holds_for_it(before, call, how):
    driver = Driver(call, how, before=before, after=agrees)
    driver.run()
    assert driver.awaits > 2


@pytest.mark.parametrize("how", [cancel, interrupt, close_client], ids=name)
@pytest.mark.parametrize(
    ("before", "call"),
    [(nothing, book), (nothing, book_after_a_wait), (books, end_booking)],
    ids=name,
)
def test_a_job_has_one_booking_until_it_ends(before, call, how):
    driver = Driver(call, how, before=before, after=ends)
    driver.run()
    assert driver.awaits > 2
