"""Bookings that start later or change their size (bookings.rst)."""

from consistency import admission, responses, sold
from consistency.obstacles import is_blocked
from consistency.responses import require
from consistency.state import Plan
from consistency.vocabulary import replace

RETRY_S = 33
"""How long the pool may take to try again after it has denied an advance booking its seats."""


def add_plan(state, request, denial):
    """The booking is judged in an empty pool, by today's license and the rules at its start."""
    hour = state.hour + request.delay_hours
    rules = [replace(r, hours=None, dates=None) for r in state.policy if r.applies_at(hour)]
    empty = replace(state, policy=tuple(rules), holdings=(), pending=())
    if denial:
        whole = replace(request, hours=request.delay_hours + request.hours)
        excuses = responses.find_excuses(empty, whole, in_queue=False)
        require(excuses, "an advance booking was denied for no reason", denial)
        return state
    for part in request.parts:
        is_possible = any(
            not is_blocked(
                each
                for each in admission.find_obstacles(empty, request, route)
                if each.cause in ("license", "access")
            )
            for _, route in admission.list_routes(empty, request, part)
        )
        require(is_possible, "an impossible advance booking was accepted", request)
    ahead = frozenset((*state.pending, *(each.request for each in state.plans)))
    return replace(state, plans=(*state.plans, Plan(request, hour, ahead)))


def start_plans(state):
    """A booking that is due joins the queue as if it had been waiting since it was made."""
    for plan in state.plans:
        if plan.until_hour <= state.hour:
            state = state.without_request(plan.request.id)
        elif plan.from_hour <= state.hour and plan.request not in state.pending:
            earlier = [each for each in state.pending if each in plan.ahead]
            later = [each for each in state.pending if each not in plan.ahead]
            state = replace(state, pending=(*earlier, plan.request, *later))
    return state


def note_stalled_plans(state, now_s):
    plans = [
        replace(each, retry_s=now_s + RETRY_S)
        if each.request in state.pending and responses.may_never_fit(state, each.request)
        else each
        for each in state.plans
    ]
    return replace(state, plans=tuple(plans))


def merge_added_seats(state, request):
    """Make the seats that an `Enlarge` has been granted a part of its booking."""
    job, _ = state.held_by(request.booking)[0]
    for added, _ in state.held_by(request.id):
        whole = replace(added, request=job.request, holders=job.holders)
        if old := state.find_booked(request.booking, added.claim.feature):
            claims = old.claim, added.claim
            claim = _resize(added.claim, sum(c.count for c in claims), sum(c.units for c in claims))
            whole = replace(old, claim=claim, codes=old.codes | added.codes)
        state = state.swap(added, None).swap(old, whole)
    return state


def reduce(state, operation, response, is_done):
    """A booking keeps at least one seat, and all that its steps are using."""
    old = state.find_booked(operation.target, operation.feature)
    claim, seats = old.claim, old.claim.count - 1
    steps = [each.claim for each in state.steps_of(old)]
    used = sum(each.count if claim.price else each.units for each in steps)
    is_possible = used <= seats and (seats > 0 or len(state.held_by(operation.target)) > 1)
    may_time_out = any(h.timeout for each in state.steps_of(old) for h in each.holders)
    require(is_done == is_possible or may_time_out, "wrong response to a reduction", response)
    if not is_done:
        return state
    if not seats:
        return state.swap(old, None)
    (units,) = (each.units for each in response.seats if each.feature == claim.feature)
    if claim.price:
        price = admission.find_booked_price(state, claim, seats)
        due = min(claim.units, max(price.cost(seats), sold.charge(steps))) if price else claim.units
        require(units == due or may_time_out, "wrong price", f"{response}, not {due}")
    return state.swap(old, replace(old, claim=_resize(claim, seats, units)))


def _resize(claim, seats, units):
    differs = claim.price and claim.price.cost(seats) != units
    return replace(claim, count=seats, paid=units if differs else None)
