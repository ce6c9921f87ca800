"""Client calls that tests and mutants interrupt, with their setup steps and final checks."""

import asyncio

from licraft.offline.saved_seats import SavedSeats


async def checkout(client, seat, taken):
    taken.append(await client.checkout("cad"))


async def checkin(client, seat, taken):
    await seat.checkin()


async def follow(client, seat, taken):
    """Keep the event stream open, but stop reading it."""
    client.followed = client.events(["granted"], last=1)
    assert (await anext(client.followed)).feature in ("cad", "cam")


def checkout_in_thread(driver, seat, taken):
    taken.append(driver.client.checkout("cad"))


def checkin_in_thread(driver, seat, taken):
    seat.checkin()


async def nothing(client, taken):
    """There are no offline seats yet."""


async def takes(client, taken):
    await client.take_offline("cam", count=2)


async def take(client, seat, taken):
    await client.take_offline("cam", count=2)


async def give_back(client, seat, taken):
    await client.return_offline("cam")


async def agrees(client, pool):
    """Query the pool, which also completes any interrupted operation."""
    await client.pool()
    await asyncio.sleep(1.0)
    files = SavedSeats()
    here = {seat.id: seat.saved.ticket.until for seat in files.all() if not seat.fault}
    kept = pool.kept()
    used = []
    for id in here:
        if (places := files.places(files.read(id), 2)) is None:
            used.append(id)
        else:
            places.free()
        await client.return_offline(id)
    if here != kept:
        return f"{here} are offline here, the pool keeps {kept}"
    return f"{used} are in use" if used else ""
