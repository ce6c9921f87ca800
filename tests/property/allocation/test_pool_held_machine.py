"""A state machine for pool-held seats (offline checkouts and bookings), mixed with all other
operations.

It extends `table_machine` with the passing of time. A reference model tracks who has how many
pool-held seats, and which checkouts use the seats of which booking.
"""

from dataclasses import dataclass, field, replace

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import invariant, precondition, rule
from support.runner.mutants import Mutant, assert_killed_by_machine
from support.runner.profiles import examples
from support.state.pools import CAD
from support.state.strategies import NOBODY
from table_machine import TableMachine, servers, some

from licraft.core.command_outcomes import CommandEffect
from licraft.core.log.commands import (
    ChangeBooking,
    EndBooking,
    EndOfflineCheckout,
    ExtendOfflineCheckout,
    LendBooked,
    PlanBooking,
    ReturnBooked,
    StartBooking,
    StartOfflineCheckout,
)
from licraft.core.log.events import CheckoutMoved
from licraft.core.rules import bookings, server_liveness
from licraft.core.rules import checkout_moves as moves
from licraft.core.rules import pool_held_seats as rules
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import (
    HoldEndReason,
    HoldPurpose,
    PoolHeldSeats,
    booked_seats_id,
    is_step_checkout,
    job_of_checkout,
    job_step_checkout_id,
)

DAY_S = 86_400


@dataclass
class Account:
    """Seats that the pool holds until a given time, and the checkout that they came from."""

    purpose: HoldPurpose
    checkout: str
    count: int
    until_s: int
    lent: dict[str, int] = field(default_factory=dict)
    """The seats that job steps are using."""

    @property
    def idle(self) -> int:
        return self.count - sum(self.lent.values())


class PoolHeldMachine(TableMachine):
    """Four servers, and seats that the pool holds itself."""

    KNOWS = 3

    def __init__(self):
        super().__init__()
        self.holders.records[""] = {}
        self.kept: dict[str, Account] = {}
        self.jobs = 0

    def follow(self, applied):
        """A step gets seats of a booking; everything else moves from somewhere."""
        for event in applied.events:
            if not isinstance(event, CheckoutMoved) or not event.count:
                continue
            if not event.issuer:
                self.holders.grant(event.id, event.server, event.count)
            else:
                assert self.holders.records[event.issuer][event.id] == event.count
                self.holders.move(event.id, event.server, self.pool.state.index)

    # -- holding and freeing seats

    @precondition(lambda self: self.holders.at(self.acting()))
    @rule(which=some, days=st.integers(0, 3))
    def take_offline(self, which, days):
        held = self.holders.at(self.acting())
        id = held[which % len(held)]
        server = self.holders.home[id]
        count = self.holders.records[server][id]
        until_s = self.pool.state.time_s + days * DAY_S
        known, deployed = id in self.pool.state.pool_held, self.feature.deployed
        command = StartOfflineCheckout(server, id, CAD, count, NOBODY, until_s, "lap7")
        outcome = self.commit(command, server)
        assert (outcome.effect is CommandEffect.DONE) == (not known and not is_step_checkout(id))
        assert self.feature.deployed <= deployed
        if outcome.effect is CommandEffect.DONE:
            self.kept[id] = Account(HoldPurpose.OFFLINE, id, count, until_s)

    @precondition(lambda self: self.holders.at(self.acting()))
    @rule(which=some, days=st.integers(0, 3), planned=st.booleans())
    def book(self, which, days, planned):
        held = [id for id in self.holders.at(self.acting()) if not is_step_checkout(id)]
        if not held:
            return
        id = held[which % len(held)]
        server = self.holders.home[id]
        count = self.holders.records[server][id]
        self.jobs += 1
        job, now_s = f"job{self.jobs}", self.pool.state.time_s
        command = StartBooking(server, job, ((id, CAD, count),), NOBODY, days * DAY_S, planned)
        if planned:
            assert self.commit(command, server).effect is not CommandEffect.DONE, "it was given up"
            plan = PlanBooking(job, ((CAD, count),), NOBODY, now_s, days * DAY_S)
            assert self.commit(plan).effect is CommandEffect.DONE
        assert self.commit(command, server).effect is CommandEffect.DONE
        assert self.commit(command, server).effect is not CommandEffect.DONE, "it counts once"
        until_s = now_s + days * DAY_S
        self.kept[booked_seats_id(job, CAD)] = Account(HoldPurpose.BOOKING, id, count, until_s)

    @precondition(lambda self: self.kept)
    @rule(which=some, why=st.sampled_from(HoldEndReason))
    def end(self, which, why):
        id = sorted(self.kept)[which % len(self.kept)]
        account, before = self.kept[id], self.pool.state.time_s
        outcome = self.commit(self.ending(id, why))
        if why is HoldEndReason.EXPIRED and before < account.until_s:
            assert outcome.effect is not CommandEffect.DONE, "somebody may still use it"
        if outcome.effect is CommandEffect.DONE:
            assert outcome.count == account.idle
            self.forget_kept(id)

    def ending(self, id, why):
        booked = self.kept[id].purpose is HoldPurpose.BOOKING
        return EndBooking(job_of_checkout(id), why) if booked else EndOfflineCheckout(id, CAD, why)

    def forget_kept(self, id):
        checkout = self.kept.pop(id).checkout
        if self.holders.home.get(checkout) == "":
            self.holders.end(checkout)

    @precondition(lambda self: self.kept)
    @rule(which=some, days=st.integers(0, 5))
    def extend(self, which, days):
        id = sorted(self.kept)[which % len(self.kept)]
        until_s = self.pool.state.time_s + days * DAY_S
        if self.commit(ExtendOfflineCheckout(id, until_s)).effect is CommandEffect.DONE:
            self.kept[id].until_s = max(until_s, self.kept[id].until_s)

    @precondition(lambda self: self.bookings() and self.acting())
    @rule(which=some, held=some, count=st.integers(0, 5), days=st.integers(0, 3))
    def change_booking(self, which, held, count, days):
        """A job books fewer seats, or more with those of a checkout, and until another time."""
        id = self.bookings()[which % len(self.bookings())]
        account, job = self.kept[id], job_of_checkout(id)
        server, more = self.acting()[held % len(self.acting())], ()
        free = [each for each in self.holders.at(self.acting()) if not is_step_checkout(each)]
        if count > account.count:
            if not free:
                return
            checkout = free[held % len(free)]
            server = self.holders.home[checkout]
            more = ((checkout, CAD, self.holders.records[server][checkout]),)
            count = account.count + more[0][2]
        index, until_s = self.pool.state.bookings[job].index, self.pool.state.time_s + days * DAY_S
        command = ChangeBooking(server, job, index, ((CAD, count),), until_s, more)
        wrong = replace(command, features=((CAD, max(count, account.count) + 1),))
        assert self.commit(wrong, server).effect is not CommandEffect.DONE, "it lacks a seat"
        used = account.count - account.idle
        outcome = self.commit(command, server)
        assert (outcome.effect is CommandEffect.DONE) == (count >= max(1, used))
        if outcome.effect is CommandEffect.DONE:
            account.count, account.until_s = count, until_s
            for checkout, _, _ in more:
                self.holders.end(checkout)

    def bookings(self):
        return [id for id, each in self.kept.items() if each.purpose is HoldPurpose.BOOKING]

    # -- the steps of a job -----------------------------------------------------------------

    @precondition(lambda self: self.acting())
    @rule(which=some, to=some, ids=st.permutations("GHI"), counts=st.lists(some, max_size=3))
    def begin_steps(self, which, to, ids, counts):
        """Steps of a job ask for seats of its booking: as many as it has, or one too many."""
        bookings = self.bookings()
        if not bookings:
            if self.holders.at(self.acting()):
                self.book(which=which, days=2, planned=False)
            return
        booking = bookings[which % len(bookings)]
        account, server = self.kept[booking], self.acting()[to % len(self.acting())]
        for own, count in zip(ids, counts, strict=False):
            job = job_of_checkout(booking)
            id = job_step_checkout_id(job, self.pool.state.bookings[job], own)
            count = 1 + count % (account.idle + 1)
            outcome = self.commit(LendBooked(server, id, CAD, count, NOBODY), server)
            if outcome.effect is CommandEffect.DONE:
                assert count <= account.idle
                assert id not in account.lent
                account.lent[id] = count
        used = account.count - account.idle
        if used > 1:
            job = job_of_checkout(booking)
            index, fewer = self.pool.state.bookings[job].index, ((CAD, used - 1),)
            shrink = ChangeBooking(server, job, index, fewer, account.until_s, ())
            assert self.commit(shrink, server).effect is not CommandEffect.DONE, (
                "its steps use the seats"
            )

    def steps(self, servers):
        return [id for id in self.holders.at(servers) if is_step_checkout(id)]

    @precondition(lambda self: self.steps(self.acting()))
    @rule(which=some)
    def end_step(self, which):
        """The seats of a step go back to its booking, before anybody else gets them."""
        steps = self.steps(self.acting())
        id = steps[which % len(steps)]
        account = self.kept.get(booked_seats_id(job_of_checkout(id), CAD))
        count = self.commit(
            ReturnBooked(self.holders.home[id], id, CAD), self.holders.home[id]
        ).count
        assert count == (account.lent.pop(id, 0) if account else 0)
        self.holders.end(id)

    @precondition(lambda self: self.holders.at(self.acting()))
    @rule(which=some)
    def check_in(self, which):
        held = self.holders.at(self.acting())
        if is_step_checkout(held[which % len(held)]):
            self.end_step(which=which)
        else:
            super().check_in(which)

    @precondition(lambda self: self.holders.at(self.silent()) and self.acting())
    @rule(which=some, to=some, ends=st.booleans())
    def come_back_in_between(self, which, to, ends):
        held = self.holders.at(self.silent())
        ends = ends and not is_step_checkout(held[which % len(held)])
        super().come_back_in_between(which, to, ends)

    @rule(server=servers, hours=st.integers(1, 30))
    def time_passes(self, server, hours):
        wall_s = self.pool.state.time_s + hours * 3600
        for name in self.acting():
            if self.there(name):
                self.follow(self.pool.renew(name, wall_s))

    @precondition(lambda self: self.silent())
    @rule(which=some)
    def reclaim(self, which):
        """Reclaim a lost server, which returns the seats of its steps to their bookings."""
        name = self.silent()[which % len(self.silent())]
        lost = set() if self.pool.state.servers[name].reclaimed else set(self.steps([name]))
        super().reclaim(which)
        for account in self.kept.values():
            account.lent = {id: count for id, count in account.lent.items() if id not in lost}

    @precondition(lambda self: self.steps(self.acting()))
    @rule(which=some, to=some, moves=st.booleans())
    def lose_steps(self, which, to, moves):
        """The server of a step goes down, and stays away; the step may go on elsewhere."""
        steps = self.steps(self.acting())
        step = steps[which % len(steps)]
        name = self.holders.home[step]
        self.follow(self.pool.down(name))
        if moves and self.acting():
            held = self.holders.at(self.silent())
            self.come_back_in_between(which=held.index(step), to=to, ends=False)
        self.reclaim(which=self.silent().index(name))

    @precondition(lambda self: self.now_and_then())
    @rule()
    def all_come_back(self):
        for id in list(self.kept):
            self.commit(self.ending(id, HoldEndReason.RETURNED))
            self.forget_kept(id)
        super().all_come_back()

    @invariant()
    def kept_seats_are_nobody_elses(self):
        assert self.pool.feature().pool_held == sum(each.idle for each in self.kept.values())
        state = {id: kept for id, kept in self.pool.state.pool_held.items() if not kept.written_off}
        assert {id: kept.idle_count for id, kept in state.items()} == {
            id: account.idle for id, account in self.kept.items()
        }

    @invariant()
    def the_state_knows_every_step(self):
        """A server that has lost its ledger recovers its steps from the replicated state."""
        for id, kept in self.pool.state.pool_held.items():
            for step, lent in kept.lent.items():
                assert self.holders.home[step] == lent.server
                assert self.kept[id].lent[step] == lent.count


TestPoolHeld = PoolHeldMachine.TestCase
TestPoolHeld.settings = examples(3, steps=60)


def _copies(self: FeatureSeats, server: str, count: int):
    """The server may grant the seats again."""
    self.pool_held += count
    self.deployed += count


MUTANTS = [
    Mutant("a server goes on to have kept seats", {(FeatureSeats, "move_to_pool_held"): _copies}),
    Mutant(
        "seats are free before their holder has to stop",
        {(rules, "_earliest_safe_release_time_s"): lambda state, until_s: until_s - DAY_S},
        first_seed=1,
    ),
    Mutant(
        "a booking lends what others have of it",
        {(PoolHeldSeats, "idle_count"): property(lambda self: self.count)},
    ),
    Mutant(
        "a booking loses what was at a lost server",
        {(server_liveness.bookings, "reclaim_job_step_seats"): lambda state, server: None},
    ),
    Mutant(
        "a booking gives away what its steps have",
        {(bookings, "_would_take_seats_in_use"): lambda parts, features: False},
    ),
    Mutant(
        "a step that moves is looked for where it was",
        {(moves, "job_of_checkout"): lambda id: ""},
        first_seed=1,
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, PoolHeldMachine)
