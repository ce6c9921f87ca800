"""The numbers that views must show, derived from the state of the model.

See glossary.rst and the fields of a feature in http.rst. A number is a `Between` if it depends on
a choice that the manual leaves to the pool. All views must then show the same one.
"""

from math import inf
from typing import NamedTuple

from consistency import admission, responses, sold
from consistency.responses import require
from consistency.vocabulary import TakeOffline, replace

PRODUCTS = ("flow", "mesh", "sim")
MAX_COUNT = 1_000_000
"""The most seats that one checkout may request."""


class Between(NamedTuple):
    least: float
    most: float


class Figure(NamedTuple):
    """A number in a view. `quantity` is a key of `count_feature`, and no limit is infinity."""

    view: str
    feature: str
    quantity: str
    number: float


def check_figures(state, figures, stranded):
    """Compare figures with a state. `stranded` has the unused seats of a server that is down."""
    features = {each.feature for each in figures}
    counts = {name: count_feature(state, name, stranded.get(name, 0)) for name in features}
    for view, feature, quantity, number in figures:
        expected = counts[feature][quantity]
        if number != expected:
            require(
                isinstance(expected, Between) and expected.least <= number <= expected.most,
                f"wrong {quantity} in {view}",
                f"{number} for {feature}, not {expected}",
            )
            if isinstance(expected, Between) and quantity != "free for someone":
                counts[feature][quantity] = number


def count_feature(state, feature, stranded=0):
    """Return each quantity of a counted feature by its name."""
    held = state.holdings_of(feature)
    taken, used = state.count_taken(feature), sold.charge(state.claims_in_use(feature))
    offline = sum(each.claim.units for each in held if isinstance(each.request, TakeOffline))
    licensed = sum(code.count for code in state.seat_codes(feature))
    capacity = state.capacity(feature)
    unused = max(0, capacity - taken)
    reserved = _count_reserved(state, feature, unused)
    blocked = Between(*(min(unused, max(stranded, each)) for each in reserved))
    held_for_down = Between(blocked.most - reserved.most, blocked.least - reserved.least)
    if unused < inf and _has_displaced_holder(state, feature):
        blocked = Between(blocked.least, unused)  # tests/terms checks the exact number.
    rest = Between(unused - blocked.most, unused - blocked.least)
    waiting = _count_waiting(state, feature)
    available = Between(0 if waiting.most and capacity < inf else rest.least, rest.most)
    places, assigned = state.count_places(feature), _count_assigned(state, feature)
    free_places = Between(*(max(0, places - each) for each in reversed(assigned)))
    is_full = [
        bool(licensed) and (not seats or (places > 0 and not users))
        for seats, users in zip(available, free_places, strict=True)
    ]
    return {
        "licensed": licensed,
        "issued": max(0, licensed - dict(state.retired).get(feature, 0)),
        "in service": max(capacity, taken),
        "counted in service": max(capacity, taken) if capacity < inf else 0,
        "checked out": used - offline,
        "leveled": sold.charge(each.claim for each in held if each.claim.level_group),
        "lingering": _count_lingering(held),
        "offline": offline,
        "in use": used,
        "booked": taken - used,
        "taken": taken,
        "offline or booked": offline + taken - used,
        "overdrawn": max(0, min(taken, state.count_allowed(feature)) - licensed),
        "reserved": reserved,
        "set aside": Between(*(taken - used + each for each in blocked)),
        "held for a down server": held_for_down,
        "unavailable": Between(taken + blocked.least, taken + blocked.most),
        "available or held for the queue": rest,
        "available": available,
        "free for someone": Between(available.least, unused),
        "waiting": waiting,
        "places": places,
        "assigned": assigned,
        "free places": free_places,
        "full": Between(*reversed(is_full)),
        **_count_products(state, feature),
    }


def _has_displaced_holder(state, feature):
    """Return whether the codes differ in their options, and a holder has no seat with its own."""
    codes = state.seat_codes(feature)
    held = [each for each in state.holdings_of(feature) if not each.claim.price]
    claims = [each.claim for each in held]
    sold_options = {(code.edition, code.support) for code in codes}
    if len(sold_options) < 2:
        return False
    if any(each.claim.prover and each.heirs for each in held):
        return True  # Its proof has moved it to other options, even if its own are sold again.
    for options in {(claim.edition, claim.support) for claim in claims} - {("", "")}:
        alike = [claim for claim in claims if (claim.edition, claim.support) == options]
        own = [code for code in codes if (code.edition, code.support) == options]
        if sold.count_unplaced(own, alike, feature):
            return True
    return False


def _count_lingering(held):
    """A lingering member of a leveled group may bear any part of the group's charge."""
    idle = [each for each in held if each.lingers]
    sure = [h for h in idle if not (h.claim.level_group or admission.has_unknown_sharers(h))]
    return Between(sum(h.claim.units for h in sure), sum(h.claim.units for h in idle))


def _count_reserved(state, feature, unused):
    """Return the unused seats of reservations. Earlier rules come first if there are too few."""
    reservations = admission.list_reservations(state, feature)
    rules = admission.list_reserve_rules(state, feature) if reservations else ()
    held = state.holdings_of(feature)
    overlap = any(admission.is_reservation_unknown(each, rules) for each in held)
    left, least, most = state.capacity(feature), 0, 0
    for rule, seats in reservations:
        own = min(seats, left)
        left -= own
        if any(each.version or each.feature != feature for each in rules):
            most += seats  # It depends on the codes and prices that the pool has chosen.
            continue
        used = Between(*admission.count_usage(held, feature, rule.matches))
        least += max(0, own - used.most)
        most += max(0, own - (0 if overlap else used.least))
    return Between(min(least, unused), min(most, unused))


def _count_waiting(state, feature):
    """A request with several parts or ways to pay may be in the queue of each."""
    least = most = 0
    for request in state.pending:
        routes = [
            r for part in request.parts for _, r in admission.list_routes(state, request, part)
        ]
        counted, is_outdated = {r.claim.counted for r in routes}, request in state.outdated_requests
        least += counted == {feature} and not (is_outdated or state.may_be_stalled(request))
        most += feature in counted or is_outdated
    return Between(least, most)


def _count_assigned(state, feature):
    """A user has a place for each set of options that they have used."""
    users = state.users_of(feature) if state.count_places(feature) else ()
    return Between(len(users), sum(len(each.kinds) or 1 for each in users))


def _count_products(state, feature):
    """Return the seats and units of each product, with the offline and booked ones."""
    counts = {}
    for product in PRODUCTS:
        held = [h for h in state.holdings_of(feature) if not (h.job and h.job[1] == product)]
        own = [h.claim for h in held if h.claim.price and h.claim.feature == product]
        rest = [h.claim for h in held if h.claim.level_group and h.claim.feature != product]
        counts[f"{product} seats"] = sum(claim.count for claim in own)
        counts[f"{product} units"] = Between(
            sold.charge(own + rest) - sold.charge(rest), sold.charge(own)
        )
    return counts


def list_features(state):
    """Return the features that every list must have."""
    return {code.feature for code in state.codes if not code.paid_with}


def list_units(state):
    """Return the features whose seats are called units, because they pay for products."""
    return {code.paid_with for code in state.codes} - {""}


def check_free(state, request, free, view, stranded=0):
    """Require that `free` is the most seats that a request could get (why.rst)."""
    (feature,) = request.parts

    def ask_for(count):
        resized = replace(request, parts={feature: count})
        return replace(state, pending=(*state.pending, resized)), resized

    detail = f"{free} of {feature} for {request.client}"
    require(not free or responses.may_grant(*ask_for(free)), f"too many free in {view}", detail)
    if stranded and state.capacity(feature) < inf and not state.prices(feature):
        reachable = max(0, state.capacity(feature) - state.count_taken(feature) - stranded)
        require(free <= reachable, f"a down server's seats are free in {view}", detail)
    if free < MAX_COUNT:
        excuses = responses.find_excuses(*ask_for(free + stranded + 1))
        require(excuses, f"too few free in {view}", detail)


def check_limit_use(state, client, feature, used, limit):
    """Require that some rule has this limit for the client, and counts this many seats."""
    found = []
    for rule in state.rules("limit", feature, client=client):
        scope = ("user",) if rule.each else ("host",) if rule.each_host else ()

        def selects(other, rule=rule, scope=scope):
            return rule.matches(other) and other.group(scope) == client.group(scope)

        if limit == (rule.each or rule.each_host or rule.together):
            found.append(admission.count_limited(state.holdings, rule, selects))
    is_right = any(least <= used <= most for least, most in found)
    require(is_right, "wrong use of a limit in a denial", f"{used} of {limit}, not {found}")


def check_booking_use(state, job, used, booked):
    """Require that a job's steps use this many of its booked seats, or of its booked units."""
    found = set()
    for booking, _ in state.held_by(job):
        steps = [each.claim for each in state.steps_of(booking)]
        found.add((sum(each.count for each in steps), booking.claim.count))
        found.add((sold.charge(steps), booking.claim.units))
    require((used, booked) in found, "wrong use of a booking in a denial", (used, booked, found))


def check_idle_seats(states, feature, unused_by_server):
    """No server of a quiet pool keeps more than half of the unused seats (seats.rst).

    The exceptions need a distribution or a borrowing limit, which no operation sets.
    """
    unused = max(max(0, each.capacity(feature) - each.count_taken(feature)) for each in states)
    detail = f"{unused_by_server} of {unused} {feature}"
    require(2 * max(unused_by_server.values()) <= unused, "too many idle seats", detail)


def check_over_limit(state, rule, users):
    """Require that `users` are those who hold more than a new limit for each user would allow."""
    running = [h for h in state.holdings if h.is_checkout and not (h.job or h.claim.is_shared)]
    known = {client.user for each in state.holdings for client in each.clients}
    for user in known | set(users):

        def selects(client, user=user):
            return client.user == user

        if user in users:
            # A shared seat is listed under the program that has checked it out.
            listed = [
                replace(h, holders=(), claim=replace(h.claim, client=h.request.client))
                for h in state.holdings
            ]
            most = max(
                admission.count_usage(each, rule.feature, selects)[1]
                for each in (state.holdings, listed)
            )
            require(most > rule.each, "a user too many in the policy preview", user)
        else:
            least, _ = admission.count_usage(running, rule.feature, selects)
            require(least <= rule.each, "a user is missing in the policy preview", user)
