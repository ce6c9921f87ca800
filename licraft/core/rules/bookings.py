"""Rules for bookings: seats reserved for a job, which its steps check out and return.

The pool holds the booked seats that no step is using, so a step can get its seats from any server.
The replicated state lists every step's checkout, which lets a server that has lost its ledger
recover them.
"""

from collections import Counter
from dataclasses import replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting import admission
from licraft.core.counting.hold_periods import judge_booking_change
from licraft.core.licenses import editions
from licraft.core.licenses.license import CodeStatus
from licraft.core.licenses.license_terms import drop_seats
from licraft.core.log.commands import (
    ChangeBooking,
    ClaimQuota,
    EndBooking,
    LendBooked,
    PlanBooking,
    ReturnBooked,
    StartBooking,
)
from licraft.core.log.events import AllocationsChanged, CheckoutMoved, Event, QuotasChanged
from licraft.core.pool.state import PoolState, ServerState
from licraft.core.prices import requested_feature
from licraft.core.rules.checkout_moves import MAX_MOVE_HISTORY, record_checkout_move
from licraft.core.rules.job_steps import (
    claim_for_step,
    record_activity,
    release_step,
    reprice_booking,
)
from licraft.core.rules.pool_held_seats import (
    free_held_seats,
    hold_checkout_seats,
    move_checkout_to_pool,
    shrink_held_seats,
    would_exceed_pool_held_limits,
)
from licraft.core.rules.quota import count_steps
from licraft.core.rules.registry import rule_for
from licraft.core.seats.pool_held_seats import (
    MAX_POOL_HELD,
    Booking,
    HoldEndReason,
    HoldPurpose,
    JobStepSeats,
    PoolHeldSeats,
    booked_seats_id,
    is_step_checkout,
    job_of_checkout,
    job_step_checkout_id,
)

_QUEUE_POSITION_SINCE = 4
"""The state version from which a planned booking has a position in the queue."""


@rule_for(PlanBooking)
def plan_booking(state: PoolState, command: PlanBooking, events: list[Event]) -> CommandOutcome:
    """Schedule a future booking of seats for a batch job, without taking any seats yet."""
    if command.job in state.bookings or is_step_checkout(command.job):
        return NO_EFFECT
    if len(state.bookings) >= MAX_POOL_HELD:
        return refused_outcome(DenialCode.OVERLOADED)
    until_s = command.from_s + command.lasts_s
    state.bookings[command.job] = Booking(
        dict(command.features),
        command.client,
        command.from_s,
        command.lasts_s,
        until_s,
        origin=command.origin,
    )
    _record_booking_scheduled_index(state, state.bookings[command.job])
    return DONE


def _record_booking_scheduled_index(state: PoolState, booking: Booking) -> None:
    if state.version >= _QUEUE_POSITION_SINCE:
        booking.planned_index = state.index


@rule_for(StartBooking)
def start_booking(state: PoolState, command: StartBooking, events: list[Event]) -> CommandOutcome:
    """Start a booking: reserve seats for a batch job, either all of them or none.

    A server has acquired the seats as ordinary checkouts, which move to the booking.
    """
    booking = state.bookings.get(command.job)
    server = state.servers.get(command.server)
    features = _requested_seats(command)
    if server is None or is_step_checkout(command.job) or len(features) != len(command.checkouts):
        return NO_EFFECT
    if command.planned:
        if booking is None or booking.is_held or booking.features != features:
            return NO_EFFECT
    elif booking is None:
        until_s = state.time_s + command.lasts_s
        booking = Booking(
            features, command.client, 0, command.lasts_s, until_s, origin=command.origin
        )
    else:
        return NO_EFFECT
    if not _has_seats_to_book(state, server, command):
        return NO_EFFECT
    if would_exceed_pool_held_limits(state, server, len(features)):
        return refused_outcome(DenialCode.OVERLOADED)
    booking.index = state.index
    record_activity(state, booking)
    state.bookings[command.job] = booking
    _move_checkouts_to_booking(state, server, command, events)
    return DONE


@rule_for(ChangeBooking)
def change_booking(state: PoolState, command: ChangeBooking, events: list[Event]) -> CommandOutcome:
    """Change a booking's seats or end time. Seats that job steps are using cannot be removed."""
    booking = state.bookings.get(command.job)
    server = state.servers.get(command.server)
    if booking is None or server is None or booking.index != command.index:
        return NO_EFFECT
    before = booking.features if booking.is_held else {}
    features = {**booking.features, **dict(command.features)}
    features = {name: count for name, count in features.items() if count}
    if not features or min(features.values()) < 0:
        return NO_EFFECT
    missing = _count_added_seats(before, features) if booking.is_held else {}
    coming = _requested_seats(command)
    if coming != missing or len(coming) != len(command.checkouts):
        return NO_EFFECT  # A concurrent change was applied first.
    if not _has_seats_to_book(state, server, command):
        return NO_EFFECT
    parts = {name: state.pool_held[booked_seats_id(command.job, name)] for name in before}
    is_excess = state.version >= admission.SINCE and judge_booking_change(state, command)
    if is_excess or _would_take_seats_in_use(parts, features):
        return refused_outcome(DenialCode.NO_SEATS)
    if would_exceed_pool_held_limits(state, server, len(coming)):
        return refused_outcome(DenialCode.OVERLOADED)
    if not booking.is_held and _count_added_seats(booking.features, features):
        _record_booking_scheduled_index(state, booking)
    booking.features = features
    record_activity(state, booking)
    until_s = booking.until_s if command.until_s is None else command.until_s
    booking.duration_s += until_s - booking.until_s
    booking.until_s = until_s
    for name, part in parts.items():
        part.until_s = part.free_s = until_s
        _shrink_booked_seats(state, command, name, part, features.get(name, 0), events)
    _move_checkouts_to_booking(state, server, command, events)
    return DONE


def _count_added_seats(before: dict[str, int], features: dict[str, int]) -> dict[str, int]:
    """Return by how many seats each of `features` has grown."""
    return {
        name: count - before.get(name, 0)
        for name, count in features.items()
        if count > before.get(name, 0)
    }


def _shrink_booked_seats(
    state: PoolState,
    command: ChangeBooking,
    name: str,
    part: PoolHeldSeats,
    seats: int,
    events: list[Event],
) -> None:
    """Free what a booking holds of the feature or product `name` beyond `seats`."""
    id = booked_seats_id(command.job, name)
    if not seats:
        free_held_seats(state, id, HoldEndReason.RETURNED, events)
    elif part.product is not None and part.product.seats > seats:
        part.product = part.product._replace(seats=seats)
        surplus = part.count - max(0, command.reduced_units.get(name, part.count))
        count = max(0, min(surplus, part.idle_count))
        shrink_held_seats(state, id, count, events)
    elif part.product is None and part.count > seats:
        shrink_held_seats(state, id, part.count - seats, events)


@rule_for(EndBooking)
def end_booking(state: PoolState, command: EndBooking, events: list[Event]) -> CommandOutcome:
    """End a batch job's booking, and free the booked seats that are not in use.

    Job steps that are still running keep their seats, which still count against quotas.
    """
    booking = state.bookings.get(command.job)
    if booking is None or (command.why is HoldEndReason.EXPIRED and state.time_s < booking.until_s):
        return NO_EFFECT
    del state.bookings[command.job]
    freed = 0
    for feature in booking.features if booking.is_held else ():
        id = booked_seats_id(command.job, feature)
        lent = state.pool_held[id].lent
        claim = state.quotas.claims.get(id)
        freed += free_held_seats(state, id, command.why, events)
        if claim is not None:
            for step, seats in lent.items():
                theirs = replace(
                    claim.shrunk_to(seats.count, seats.product), servers=(seats.server,)
                )
                own = state.quotas.claims.get(step) if state.version >= admission.SINCE else None
                state.quotas.add_claim(step, theirs)
                if own is None or not own.terms:
                    claim = replace(claim, terms=drop_seats(claim.terms, seats.count))
    return CommandOutcome(CommandEffect.DONE, freed)


@rule_for(LendBooked)
def lend_booked_seats(state: PoolState, command: LendBooked, events: list[Event]) -> CommandOutcome:
    """Move seats from a job's booking to the requesting server, for one of the job's steps."""
    job = job_of_checkout(command.id)
    name = requested_feature(command.feature, command.product)
    claim = command.claim if state.version >= admission.SINCE else None
    part = claim.instead_of if claim else booked_seats_id(job, name)
    holding = state.pool_held.get(part)
    booking = state.bookings.get(job)
    server = state.servers.get(command.server)
    seats = state.table.features.get(command.feature)
    if holding is None or seats is None or server is None or not server.may_grant:
        return NO_EFFECT
    if booking is None or not command.id.startswith(job_step_checkout_id(job, booking, "")):
        return NO_EFFECT
    if state.find_lending_entry(command.id) or state.time_s >= holding.until_s:
        return NO_EFFECT
    if seats.status is not CodeStatus.VALID or (seats.excess_seats and claim is None):
        return refused_outcome(DenialCode.NOT_LICENSED)
    fits = (
        _is_claim_of(command, claim) if claim else holding.can_lend(command.count, command.product)
    )
    if holding.feature != command.feature or not fits:
        return refused_outcome(DenialCode.NO_SEATS, holding.idle_count)
    step = JobStepSeats(
        server.name, command.count, command.client, command.product, origin=command.origin
    )
    if claim is not None and (outcome := claim_for_step(state, claim, step)) is not DONE:
        return outcome
    seats.move_from_pool_held(command.count, server.name)
    holding.lent[command.id] = step
    count_steps(state, part)
    _redirect_step_tokens(state, command.id, server)
    record_checkout_move(state, command.id, None, server)
    events += (
        CheckoutMoved(
            command.id,
            seats.feature,
            command.count,
            command.client,
            "",
            server.name,
            False,
            product=command.product,
            origin=command.origin,
        ),
        AllocationsChanged(seats.feature),
    )
    return CommandOutcome(CommandEffect.DONE, command.count)


def _redirect_step_tokens(state: PoolState, id: str, server: ServerState) -> None:
    """Redirect the old tokens of a job step to its new server."""
    for other in state.servers.values():
        if id in other.moved_checkouts:
            other.moved_checkouts[id] = (server.name, state.index)


def _is_claim_of(step: LendBooked, claim: ClaimQuota) -> bool:
    """Return whether a claim is for a step's seats, out of its job's booked product or units."""
    names = step.feature, requested_feature(step.feature, step.product)
    return (
        (claim.id, claim.feature, claim.count) == (step.id, step.feature, step.count)
        and step.count >= (0 if step.product else 1)
        and claim.instead_of in (booked_seats_id(job_of_checkout(step.id), name) for name in names)
    )


@rule_for(ReturnBooked)
def return_booked_seats(
    state: PoolState, command: ReturnBooked, events: list[Event]
) -> CommandOutcome:
    """Return the seats of a finished job step to the job's booking."""
    part = booked_seats_id(job_of_checkout(command.id), command.feature)
    holding = state.pool_held.get(part)
    server = state.servers.get(command.server)
    seats = state.table.features.get(holding.feature) if holding else None
    lent = holding.lent.get(command.id) if holding is not None else None
    if holding is None or lent is None or seats is None or server is None:
        return NO_EFFECT
    if lent.server != server.name or lent.count > seats.allocations.get(server.name, 0):
        return NO_EFFECT
    if len(server.moved_checkouts) >= MAX_MOVE_HISTORY:
        return refused_outcome(DenialCode.OVERLOADED)
    if keys := release_step(state, part, command.id):
        events.append(QuotasChanged(keys))
    move_checkout_to_pool(
        state, seats, server, command.id, lent.count, lent.client, lent.product, events
    )
    return CommandOutcome(CommandEffect.DONE, lent.count)


def reclaim_job_step_seats(state: PoolState, server: str) -> None:
    """Return to their bookings the seats that job steps had checked out at a failed server."""
    for part, holding in state.pool_held.items():
        seats = state.table.features.get(holding.feature)
        for id, lent in list(holding.lent.items()):
            if lent.server == server and seats is not None:
                left = min(lent.count, seats.allocations.get(server, 0))
                release_step(state, part, id)
                holding.count -= lent.count - left
                seats.move_to_pool_held(server, left)


def _requested_seats(command: StartBooking | ChangeBooking) -> dict[str, int]:
    """Return the seats that a command's checkouts add, by the names that the booking uses."""
    products = command.products
    return dict(
        products[id][:2] if id in products else (feature, count)
        for id, feature, count in command.checkouts
    )


def _has_seats_to_book(
    state: PoolState, server: ServerState, command: StartBooking | ChangeBooking
) -> bool:
    """Return whether the server's allocations cover the checkouts, and they fit the booking."""
    table = state.table.features
    total = Counter[str]()
    for id, feature, count in command.checkouts:
        product = command.products.get(id)
        known = state.pool_held.get(
            booked_seats_id(command.job, requested_feature(feature, product))
        )
        if feature not in table or is_step_checkout(id) or count < (0 if product else 1):
            return False
        if (known and known.feature != feature) or state.quotas.is_member_at(id, server.name):
            return False
        total[feature] += count
    return all(
        count <= table[name].allocations.get(server.name, 0) for name, count in total.items()
    )


def _would_take_seats_in_use(parts: dict[str, PoolHeldSeats], features: dict[str, int]) -> bool:
    """Return whether job steps are using more seats than the changed booking would have."""
    return any(part.used_by_steps > features.get(name, 0) for name, part in parts.items())


def _move_checkouts_to_booking(
    state: PoolState,
    server: ServerState,
    command: StartBooking | ChangeBooking,
    events: list[Event],
) -> None:
    """Move the seats of a server's checkouts into a job's booking."""
    job = command.job
    booking = state.bookings[command.job]
    client = booking.client
    until_s = booking.until_s
    for id, feature, count in command.checkouts:
        holding = PoolHeldSeats(HoldPurpose.BOOKING, feature, count, client, until_s, until_s, job)
        holding.product = command.products.get(id)
        holding.origin = booking.origin
        entry = booked_seats_id(job, holding.requested_feature)
        if holding.product and entry in state.pool_held and state.version >= editions.SINCE:
            reprice_booking(state, entry, id, holding.product.terms)
        hold_checkout_seats(
            state, state.table.features[feature], server, id, holding, entry, events
        )
