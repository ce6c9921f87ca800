"""Bookings reserve seats of several features for a job, all or nothing."""

import pytest
from support.state.pools import ALPHA, BETA, CAD, CAM, Pool, code
from support.state.strategies import NOBODY

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.log.commands import (
    ChangeBooking,
    EndBooking,
    LendBooked,
    PlanBooking,
    ReturnBooked,
    StartBooking,
)
from licraft.core.seats.pool_held_seats import (
    Booking,
    HoldEndReason,
    booked_seats_id,
    job_step_checkout_id,
)
from licraft.core.seats.quota import QuotaClaim
from licraft.server.license import preview

HOUR_S = 3600


@pytest.fixture(name="pool")
def pool_fixture():
    """A pool with ten seats of each of two features at one server."""
    pool = Pool(knows=3)
    pool.install(code(10, "alpha:10"), code(10, "alpha:10", CAM))
    return pool


def kept(pool):
    return {name: seats.pool_held for name, seats in pool.state.table.features.items()}


def book(pool, *checkouts, job="4711", planned=False):
    command = StartBooking(ALPHA, job, checkouts, NOBODY, HOUR_S, planned)
    return pool.ask(ALPHA, command).outcomes[0].effect


def change(pool, *checkouts, hours=1, **features):
    """Change the booking of job 4711 to these seats, taking missing seats from checkouts at
    alpha.
    """
    booking = pool.state.bookings["4711"]
    until_s = booking.until_s - booking.duration_s + hours * HOUR_S
    wanted = tuple(features.items())
    command = ChangeBooking(ALPHA, "4711", booking.index, wanted, until_s, checkouts)
    return pool.ask(ALPHA, command).outcomes[0]


def step(pool, id, job="4711"):
    """The id of a step's checkout."""
    return job_step_checkout_id(job, pool.state.bookings.get(job, Booking({}, NOBODY, 0, 0, 0)), id)


def test_all_features_are_booked_or_none(pool):
    assert book(pool, ("a", CAD, 2), ("b", CAM, 11)) is not CommandEffect.DONE
    assert book(pool, ("a", CAD, 2), ("b", "unknown", 1)) is not CommandEffect.DONE
    assert book(pool, ("a", CAD, 6), ("b", CAD, 6)) is not CommandEffect.DONE, "one feature, twice"
    assert kept(pool) == {CAD: 0, CAM: 0}
    assert not pool.state.servers[ALPHA].moved_checkouts
    assert book(pool, ("a", CAD, 2), ("b", CAM, 1)) is CommandEffect.DONE
    assert kept(pool) == {CAD: 2, CAM: 1}
    assert pool.state.servers[ALPHA].moved_checkouts.keys() == {"a", "b"}


def test_a_planned_booking_is_fulfilled_once_and_not_after_its_end(pool):
    plan = PlanBooking("4711", ((CAD, 2),), NOBODY, pool.state.time_s, HOUR_S)
    pool.now(plan)
    assert pool.now(plan).outcomes[0].effect is not CommandEffect.DONE, "the job has one"
    assert book(pool, ("a", CAD, 2)) is not CommandEffect.DONE, "another wish for the same job"
    assert book(pool, ("a", CAD, 3), planned=True) is not CommandEffect.DONE, "not what was planned"
    assert book(pool, ("a", CAD, 2), planned=True) is CommandEffect.DONE
    assert book(pool, ("b", CAD, 2), planned=True) is not CommandEffect.DONE
    pool.now(EndBooking("4711", HoldEndReason.RETURNED))
    assert book(pool, ("b", CAD, 2), planned=True) is not CommandEffect.DONE
    assert kept(pool)[CAD] == 0


def test_steps_keep_their_seats_when_the_booking_ends(pool):
    book(pool, ("a", CAD, 3), ("b", CAM, 1))
    one = step(pool, "one")
    lent = pool.ask(BETA, LendBooked(BETA, one, CAD, 2, NOBODY)).outcomes[0]
    assert lent.effect is CommandEffect.DONE
    (outcome,) = pool.now(EndBooking("4711", HoldEndReason.RETURNED)).outcomes
    assert outcome.count == 2, "one seat of each feature was not in use"
    assert pool.feature().allocations[BETA] == 2
    returned = pool.ask(BETA, ReturnBooked(BETA, one, CAD)).outcomes[0]
    assert returned.effect is not CommandEffect.DONE, (
        "they are free, as those of any other checkout"
    )


def test_a_step_gets_no_more_than_its_job_has_booked(pool):
    book(pool, ("a", CAD, 2))
    first, second = step(pool, "one"), step(pool, "two")
    assert pool.ask(BETA, LendBooked(BETA, first, CAD, 1, NOBODY)).outcomes[0].count == 1
    refused = pool.ask(ALPHA, LendBooked(ALPHA, second, CAD, 2, NOBODY)).outcomes[0]
    assert (refused.code, refused.count) == (DenialCode.NO_SEATS, 1)
    other = pool.ask(ALPHA, LendBooked(ALPHA, step(pool, "x", "4712"), CAD, 1, NOBODY)).outcomes[0]
    assert other.effect is not CommandEffect.DONE, "it has no booking"


def test_an_old_token_of_a_step_leads_to_its_new_seats(pool):
    book(pool, ("a", CAD, 1))
    one = step(pool, "one")
    pool.ask(ALPHA, LendBooked(ALPHA, one, CAD, 1, NOBODY))
    pool.ask(ALPHA, ReturnBooked(ALPHA, one, CAD))
    assert pool.state.servers[ALPHA].moved_checkouts[one][0] == ""
    pool.ask(BETA, LendBooked(BETA, one, CAD, 1, NOBODY))
    assert pool.state.servers[ALPHA].moved_checkouts[one][0] == BETA


def test_limits_count_a_booking_once_and_its_steps_after_it(pool):
    rights = pool.state.quotas
    rights.policy = 1
    rights.add_claim("a", QuotaClaim((ALPHA,), CAD, 3, ("ann",)))
    book(pool, ("a", CAD, 3))
    assert rights.claims.keys() == {booked_seats_id("4711", CAD)}
    one = step(pool, "one")
    pool.ask(BETA, LendBooked(BETA, one, CAD, 2, NOBODY))
    assert rights.counts == {"ann": 3}
    pool.now(EndBooking("4711", HoldEndReason.RETURNED))
    assert rights.counts == {"ann": 2}
    assert rights.claims[one].servers == (BETA,)


def test_a_step_id_is_unique_across_features_and_job_runs(pool):
    book(pool, ("a", CAD, 2), ("b", CAM, 1))
    one = step(pool, "one")
    pool.ask(ALPHA, LendBooked(ALPHA, one, CAD, 1, NOBODY))
    again = pool.ask(BETA, LendBooked(BETA, one, CAM, 1, NOBODY)).outcomes[0]
    assert again.effect is not CommandEffect.DONE
    pool.now(EndBooking("4711", HoldEndReason.RETURNED))
    book(pool, ("c", CAD, 2))
    assert step(pool, "one") != one
    late = pool.ask(BETA, LendBooked(BETA, one, CAD, 1, NOBODY)).outcomes[0]
    assert late.effect is not CommandEffect.DONE, "it was a step of the run before"


def test_the_seats_of_a_step_count_once(pool):
    """The step's server reports its seats as in use; the pool holds the rest of the booking."""
    book(pool, ("a", CAD, 3))
    pool.ask(BETA, LendBooked(BETA, step(pool, "one"), CAD, 2, NOBODY))
    pool.state.servers[BETA].in_use = {CAD: 2}
    assert preview.seats_in_use(pool.state) == {CAD: 3}


def test_the_seats_and_end_time_of_a_booking_change_atomically(pool):
    book(pool, ("a", CAD, 2))
    assert change(pool, hours=3, cad=4).effect is not CommandEffect.DONE, "two seats lack"
    assert change(pool, ("b", CAD, 1), hours=3, cad=4).effect is not CommandEffect.DONE
    assert change(pool, ("b", CAD, 11), cad=13).effect is not CommandEffect.DONE, (
        "alpha has no eleven"
    )
    assert (kept(pool), pool.state.bookings["4711"].duration_s) == ({CAD: 2, CAM: 0}, HOUR_S)
    more = ("b", CAD, 2), ("c", CAM, 1)
    assert change(pool, *more, hours=3, cad=4, cam=1).effect is CommandEffect.DONE
    assert change(pool, *more, hours=3, cad=4, cam=1).effect is not CommandEffect.DONE, (
        "it counts once"
    )
    booking = pool.state.bookings["4711"]
    assert (kept(pool), booking.features) == ({CAD: 4, CAM: 1}, {CAD: 4, CAM: 1})
    assert booking.duration_s == 3 * HOUR_S
    assert {part.until_s for part in pool.state.pool_held.values()} == {booking.until_s}
    assert change(pool, cad=1, cam=0).effect is CommandEffect.DONE
    assert (kept(pool), pool.state.pool_held.keys()) == (
        {CAD: 1, CAM: 0},
        {booked_seats_id("4711", CAD)},
    )
    assert pool.feature().free == 3


def test_a_booking_cannot_shrink_below_the_seats_of_its_steps(pool):
    book(pool, ("a", CAD, 3))
    pool.ask(BETA, LendBooked(BETA, step(pool, "one"), CAD, 2, NOBODY))
    assert change(pool, cad=1).code == DenialCode.NO_SEATS
    assert change(pool, ("b", CAM, 1), cad=0, cam=1).code == DenialCode.NO_SEATS
    assert change(pool, cad=2).effect is CommandEffect.DONE
    assert kept(pool) == {CAD: 0, CAM: 0}


def test_a_change_does_not_affect_the_next_run_of_the_job(pool):
    book(pool, ("a", CAD, 1))
    index = pool.state.bookings["4711"].index
    pool.now(EndBooking("4711", HoldEndReason.RETURNED))
    book(pool, ("b", CAD, 1))
    late = ChangeBooking(ALPHA, "4711", index, ((CAD, 1),), pool.state.time_s + 9 * HOUR_S)
    assert pool.ask(ALPHA, late).outcomes[0].effect is not CommandEffect.DONE
    assert pool.state.bookings["4711"].duration_s == HOUR_S


def test_a_planned_booking_can_be_changed_before_it_begins(pool):
    begins_s = pool.state.time_s + HOUR_S
    pool.now(PlanBooking("4711", ((CAD, 2),), NOBODY, begins_s, HOUR_S))
    assert change(pool, ("a", CAD, 1), cad=3).effect is not CommandEffect.DONE, (
        "it has no seats yet"
    )
    assert change(pool, hours=2, cad=3, cam=1).effect is CommandEffect.DONE
    assert pool.state.bookings["4711"].until_s == begins_s + 2 * HOUR_S
    assert kept(pool) == {CAD: 0, CAM: 0}
    assert book(pool, ("a", CAD, 3), ("b", CAM, 1), planned=True) is CommandEffect.DONE


def test_limits_count_what_a_booking_has_after_each_change(pool):
    rights = pool.state.quotas
    rights.policy = 1
    rights.add_claim("a", QuotaClaim((ALPHA,), CAD, 3, ("ann",)))
    book(pool, ("a", CAD, 3))
    rights.add_claim("b", QuotaClaim((ALPHA,), CAD, 2, ("ann",)))
    change(pool, ("b", CAD, 2), cad=5)
    assert (rights.counts, rights.claims.keys()) == ({"ann": 5}, {booked_seats_id("4711", CAD)})
    change(pool, cad=1)
    assert rights.counts == {"ann": 1}
    pool.now(EndBooking("4711", HoldEndReason.RETURNED))
    assert rights.counts == {}
