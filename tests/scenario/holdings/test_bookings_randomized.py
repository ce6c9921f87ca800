"""Randomized bookings under crashes and ledger loss.

A booking must be all-or-nothing, serve only its own job, and leak no seats when it ends.
"""

import asyncio
import random

import pytest
from support.runner.mutants import Mutant, assert_killed_by_a_seed

from licraft.core.seats.pool_held_seats import booked_seats_id, is_step_checkout
from licraft.schema.bookings import BookingChange, BookingEnd, BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.server.seats import grants
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.testing import InProcessPool, run_virtual

SEATS = {"cad": 6, "sim": 3}
JOBS = "4711", "4712", "4713"
WISHES = {"cad": 2, "sim": 1}, {"cad": 3}, {"cad": 1, "sim": 2}
ANN = ClientInfo(id="ann", user="ann")


class Site:
    """A simulated site, where jobs and their steps compete with ordinary checkouts."""

    def __init__(self, pool: InProcessPool, chance: random.Random):
        self.pool = pool
        self.chance = chance
        self.seats: list[Authorization] = []
        self.asking: set[asyncio.Task[None]] = set()

    async def ask(self, server: str, job: str, what: float):
        """Book seats, change or end a booking, or check out a seat. `what` is a random number that
        selects which.
        """
        there = self.pool.server(server)
        try:
            async with asyncio.timeout(20):
                if what < 0.15:
                    wish = WISHES[JOBS.index(job)]
                    await there.book(BookingRequest(job, wish, 3600.0, wait=3.0, client=ANN))
                elif what < 0.2:
                    await there.clients.bookings.end_as_owner(job, BookingEnd(ANN))
                elif what < 0.3:
                    wish = {self.chance.choice(list(SEATS)): self.chance.randint(0, 3)}
                    await there.change_booking(job, BookingChange(wish, wait=3.0, client=ANN))
                else:
                    feature = self.chance.choice(list(SEATS))
                    request = CheckoutRequest(feature, wait=2.0, client=ANN)
                    if what < 0.85:
                        request.booking = job
                    _, answer = await self.pool.checkout(server, request)
                    if isinstance(answer, Authorization):
                        self.seats.append(answer)
        except KeyError, TimeoutError, asyncio.CancelledError:
            return

    def begin(self):
        """Send a random request to one server, or the same booking to all servers at once."""
        job, what = self.chance.choice(JOBS), self.chance.random()
        one = [self.chance.choice(self.pool.running)]
        for server in self.pool.running if what < 0.1 else one:
            self.asking.add(asyncio.create_task(self.ask(server, job, what)))

    async def checkin_random_seat(self):
        if self.seats:
            seat = self.seats.pop(self.chance.randrange(len(self.seats)))
            if seat.server in self.pool.running:
                await self.pool.checkin(seat.server, seat.token)

    def check(self):
        """Assert that every booking is all-or-nothing on each server, and check the ledgers."""
        for name in self.pool.running:
            server = self.pool.server(name)
            for job, booking in server.state.bookings.items():
                kept = [
                    server.state.pool_held.get(booked_seats_id(job, each))
                    for each in booking.features
                ]
                found = {each.feature: each.count for each in kept if each is not None}
                assert found == (booking.features if booking.is_held else {}), "all or none"
            if server.lease.is_up:
                self.check_ledger(name)

    def check_ledger(self, name: str):
        """Assert that a server knows all of its job steps, and has not granted their seats to
        others.
        """
        state, record = self.pool.server(name).state, self.pool.server(name).grants.ledger
        for feature in SEATS:
            lent = {
                id: step.count
                for kept in state.pool_held.values()
                for id, step in kept.lent.items()
                if (kept.feature, step.server) == (feature, name)
            }
            assert all(record.get(id) or record.is_being_handed_over(id) for id in lent), (
                "it forgot a step"
            )
            others = [
                c.count for c in record if c.feature == feature and not is_step_checkout(c.id)
            ]
            there = state.table.features[feature].allocations.get(name, 0)
            assert sum(others) + sum(lent.values()) <= there, "a step's seat is somebody else's"


async def run_workload(site: Site):
    """Run about a minute of random requests, while servers crash and restart."""
    pool, chance = site.pool, site.chance
    for _ in range(150):
        what = chance.random()
        if what < 0.6:
            site.begin()
        elif what < 0.85:
            await site.checkin_random_seat()
        elif what < 0.92 and len(pool.running) == 3:
            pool.crash(chance.choice(pool.running))
        elif what < 0.99:
            for name in set(pool.names) - set(pool.running):
                pool.start(name, reboot=chance.random() < 0.8)
        await pool.advance(chance.choice([0.0, 0.01, 0.1, 1.0]))
        site.check()


async def run_history(seed: int):
    """Run the workload, end all bookings, and assert that no seats have leaked."""
    async with InProcessPool() as pool:
        await pool.install(SEATS)
        site = Site(pool, random.Random(seed))
        try:
            await run_workload(site)
        finally:
            for task in site.asking:
                task.cancel()
            await asyncio.gather(*site.asking)
        for name in set(pool.names) - set(pool.running):
            pool.start(name)
        await pool.until(pool.serving, "all servers serve again", within_s=90.0)
        for job in JOBS:
            await pool.server(pool.leader).clients.bookings.end_as_owner(job, BookingEnd(ANN))
        await pool.advance(3 * pool.server(pool.leader).state.ttl_s)
        state = pool.server(pool.leader).state
        assert not state.pool_held
        assert not state.bookings
        for feature, count in SEATS.items():
            status, _ = await pool.checkout(pool.leader, CheckoutRequest(feature, count, wait=9.0))
            assert status == 201, "seats are left behind"


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(5))
async def test_random_bookings_keep_their_invariants_and_leak_no_seats(seed):
    await run_history(seed)


MUTANTS = [
    Mutant(
        "a step's seats are free when it ends", {(grants, "is_step_checkout"): lambda id: False}
    ),
    Mutant(
        "a server that has lost its record forgets its steps",
        {(CheckoutMover, "restore_job_steps"): lambda self: None},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, lambda seed: run_virtual(run_history(seed)), range(20))
