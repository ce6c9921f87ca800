"""Whether a request may be granted: the routes by which it could be served, and their obstacles.

The manual leaves some choices to the pool, such as which code a seat is under. An obstacle is
*certain* if it exists whatever the pool has chosen, and otherwise only possible. The pool must not
take a route with a certain obstacle, and must not deny a request that has a route without any.
"""

from itertools import combinations
from math import inf

from consistency import sites, sold, terms
from consistency.obstacles import Obstacle, Route, is_blocked, obstacle_if
from consistency.sold import Claim
from consistency.state import Holder, Holding, NamedUser
from consistency.vocabulary import (
    Book,
    Checkout,
    Enlarge,
    TakeOffline,
    replace,
)

# Routes.

PAID_ALREADY, BOOKED_UNITS, OWN_SEATS, PAID_IN_PART, FULL_PRICE = range(5)
"""The order in which the ways to pay are tried."""
SHARED_SEAT, SAME_PRODUCT, FREE_SEATS, OTHER_PRODUCT = range(4)
"""The order of the sources of seats. Those of a product are lingering or given in exchange."""


def list_routes(state, request, part):
    """Return the routes for a part of a request. Each has a rank; the lowest is preferred."""
    return [
        ((choice, *rank), route)
        for choice, feature in enumerate((part, *request.alternatives))
        for rank, route in _routes_to(state, request, feature, request.parts[part])
    ]


def _routes_to(state, request, feature, count):
    claims = _list_claims(state, request, feature, count)
    booked = {each.claim.feature: each for each, _ in state.held_by(request.job)}
    if steps := [claim for claim in claims if _is_step_of(state, booked.get(feature), claim)]:
        for claim in steps:
            yield (PAID_ALREADY,), Route(replace(claim, may_level=False), booking=booked[feature])
        return
    tariffs = [claim.price and claim.price.tariff for claim in claims]
    for claim, tariff in zip(claims, tariffs, strict=True):
        position = tariffs.index(tariff)  # Codes with the same tariff are one price.
        units = booked.get(claim.counted)
        if claim.price and claim.units and units and not units.claim.price:
            yield (BOOKED_UNITS, position), Route(replace(claim, may_level=False), booking=units)
        for source, route in _list_sources(state, request, claim):
            yield (_rank_payment(state, claim), position, source), route


def _list_claims(state, request, feature, count):
    """Return a claim on the feature's own seats, and one at each of its prices."""
    own = Claim(feature, count, request.client, request.version, request.edition, request.proof)
    own = replace(
        own,
        may_level=isinstance(request, Checkout),
        offline_hours=request.hours if isinstance(request, TakeOffline) else 0,
    )
    if isinstance(request, Enlarge) and (old := state.find_booked(request.booking, feature)):
        return [_pay_difference(state, old.claim, own)]
    claims = [_at_price(state, own, price) for price in state.prices(feature, request.proof)]
    if state.seat_codes(feature) or not claims:
        claims.insert(0, own)
    if any(_is_licensed(state, claim) for claim in claims):
        return claims
    # The pool may answer without a proof, which the application will then reject.
    order = [None, *state.prices(feature)]
    return sorted((replace(c, prover="") for c in claims), key=lambda c: order.index(c.price))


def find_booked_price(state, booked, seats):
    """Return the price of a resized booking: its own, or else the first with the same units."""
    prices = [each for each in state.prices(booked.feature) if each.paid_with == booked.counted]
    prices = [each for each in prices if each.cost(seats) < inf]
    return min(prices, key=lambda each: each.tariff != booked.price.tariff, default=None)


def _pay_difference(state, booked, added):
    if not booked.price:
        return added
    seats = booked.count + added.count
    if not (price := find_booked_price(state, booked, seats)):
        return replace(added, price=booked.price, paid=inf)
    return replace(added, price=price, paid=max(0, price.cost(seats) - booked.units))


def _is_step_of(state, booking, claim):
    """A step that its booking could never serve is an ordinary checkout (bookings.rst)."""
    if not booking or claim.counted != booking.claim.counted or not _is_licensed(state, claim):
        return False
    is_affordable = claim.units <= booking.claim.units
    return not claim.price or is_affordable or claim.count > booking.claim.count


def _list_sources(state, request, claim):
    """Yield where the seats for a claim can come from, each with its route."""
    held = state.holdings_of(claim.counted)
    for seat in held:
        if may_join(state, request, claim, seat):
            yield SHARED_SEAT, Route(claim, joins=seat)
    exchanged = [each for each, _ in state.kept_by(request.instead_of) if len(each.holders) == 1]
    spare = [h for h in held if _lingers_for(h, claim.client) or (h in exchanged and not h.job)]
    # A product that was paid with other units still frees its own limits.
    spare += [
        h for h in exchanged if h not in held and not h.job and h.claim.feature == claim.feature
    ]
    for size in range(1, len(spare) + 1):
        for old in combinations(spare, size):
            is_alike = all(_is_same_product(each.claim, claim) for each in old)
            yield SAME_PRODUCT if is_alike else OTHER_PRODUCT, Route(claim, replaces=old)
    yield FREE_SEATS, Route(claim)


def _is_same_product(one, other):
    return (one.feature, one.level_group) == (other.feature, other.level_group)


def _at_price(state, claim, price):
    provers = {code.prover for code in state.seat_codes(price.paid_with)}
    return replace(claim, price=price, levels_with=claim.prover if {claim.prover} < provers else "")


def _rank_payment(state, claim):
    """What costs the user least comes first (tokens.rst, "Alternatives")."""
    if not claim.price:
        return OWN_SEATS
    claims = state.claims_in_use(claim.counted)
    group = [each for each in claims if claim.level_group and each.level_group == claim.level_group]
    if not (group and claim.units and sold.charge(group)):
        return FULL_PRICE
    added = sold.charge([*group, claim]) - sold.charge(group)
    return FULL_PRICE if added >= claim.units else PAID_IN_PART if added else PAID_ALREADY


def may_join(state, request, claim, seat):
    """A new program is judged by the current license, against every program on the seat."""
    if claim.price or seat.claim.price or seat.job:
        return False
    if seat.lingers and not has_unknown_sharers(seat):
        return False
    codes = [code for code in state.seat_codes(claim.feature) if code.share]
    return (
        isinstance(request, Checkout)
        and seat.is_checkout
        and claim.count == seat.claim.count
        and any(_may_share(code, request, seat) for code in codes)
    )


def _may_share(code, request, seat):
    group = request.client.group(code.share)
    staying = [each for each in seat.holders if each.request.id != request.instead_of]
    is_alike = group and all(group == client.group(code.share) for client in seat.clients)
    return is_alike and len(staying) < code.share_limit


def _lingers_for(holding, client):
    key = "user", "host"
    return holding.lingers and holding.claim.client.group(key) == client.group(key)


def may_free_first(state, request, holding):
    """Lingering units are freed before they enter or leave a leveled group, so may go to others."""
    return _lingers_for(holding, request.client) and any(
        holding in route.replaces and holding.claim.level_group != route.claim.level_group
        for part in request.parts
        for _, route in list_routes(state, request, part)
    )


def follow(state, request, route, seats=None):
    """Return the state after a grant by this route. `seats` is the response, if there is one."""
    claim = route.claim
    holder = _make_holder(state, request, route)
    codes = sold.usable_codes(state.codes, claim)
    shows_its_code = seats and claim.count == 1 and not (claim.price or isinstance(request, Book))
    if shows_its_code and terms.is_counted_per_code(state, request, claim):
        shown = seats.edition, seats.version
        codes = frozenset(code for code in codes if (code.edition, code.version) == shown) or codes
    if seat := route.joins:
        holding = replace(
            seat,
            claim=_merge(seat.claim, claim),
            holders=(*seat.holders, holder),
            timeout=None,
            lingers=False,
            codes=seat.codes | codes,
        )
    else:
        job = route.booking and (request.job, route.booking.claim.feature)
        holding = Holding(claim, request, (holder,), codes, seats.until if seats else inf, job)
    state = state.without(route.replaces).swap(route.joins, holding)
    if state.count_places(claim.counted):
        old = state.find_user(claim.counted, claim.client.user)
        new = old or NamedUser(claim.counted, claim.client.user)
        new = replace(new, first_used_hour=min(new.first_used_hour, state.hour))
        if not holding.is_booking:
            kinds = new.kinds | {code.options for code in holding.codes}
            new = replace(new, uses=new.uses | {terms.use_of_place(claim)}, kinds=kinds)
            new = replace(new, provers=new.provers | {claim.prover} - {""})
        state = state.swap_user(old, new)
    return state


def _make_holder(state, request, route):
    """An exchange keeps a timer, a sharer joins one, and a job step has none (reclaiming.rst)."""
    claim = route.claim
    if route.booking:
        return Holder(request, state.hour, None, has_timer=False)
    for old, holder in state.kept_by(request.instead_of) if request.instead_of else ():
        if holder.has_timer and old.claim.feature == claim.feature:
            return Holder(request, holder.since_hour, holder.time_limit, has_timer=True)
    names = claim.feature, claim.counted
    has_timer = any(rule.kind == "max_time" and rule.feature in names for rule in state.policy)
    rule = state.first_rule("max_time", claim)
    starts = [
        holder.since_hour
        for holder in (route.joins.holders if rule and route.joins else ())
        if holder.time_limit
        and holder.time_limit.time_s == rule.time_s
        and _count_seconds_left(state, route.joins, holder) > 0
    ]
    if starts and has_unknown_sharers(route.joins):
        return Holder(request, min(starts), None, has_timer)  # It may not see their timers.
    return Holder(request, max(starts, default=state.hour), rule, has_timer)


def _count_seconds_left(state, seat, holder):
    """Return the time until a program's time limit, or 0 if none applies."""
    rule = state.first_rule("max_time", replace(seat.claim, client=holder.request.client))
    return rule.time_s - (state.hour - holder.since_hour) * 3600 if rule else 0


def _merge(seat, joining):
    """Return the claim of a shared seat, which must cover all its programs."""
    return replace(
        seat,
        version=max(seat.version, joining.version),
        edition=seat.edition or joining.edition,
        support=seat.support or joining.support,
        prover=seat.prover or joining.prover,
        proof=seat.proof or joining.proof,
        is_shared=True,
    )


# Obstacles.


def find_obstacles(state, request, route):
    """Return all that stands in the way of a route, except for the queue."""
    is_licensed, is_unproved = (
        _is_licensed(state, route.claim),
        request.proof and not route.claim.prover,
    )
    found = obstacle_if("license", route.claim.feature, not is_licensed, is_unproved)
    for cause in ("terms", "named_users"):
        found += obstacle_if(cause, route.claim.feature, possible=is_unproved)
    found += _check_access(state, request, route)
    found += terms.check_named_users(state, route.claim)
    after = follow(state, request, route)
    if isinstance(request, TakeOffline):
        found += check_offline_rules(after, route.claim, request.hours)
    if route.claim.client.site:
        found += _check_site_rules(state, request, route)
    if not is_licensed:
        return found
    if state.sites and not route.joins:
        found += (_check_lease if state.island else _check_site_limits)(state, after, route)
    found += _check_limits(after, request, route)
    found += _check_reuse(state, request, route)
    found += _check_seats(state, after, route)
    found += terms.check_terms(state, after, route)
    found += terms.check_options(state, after, route)
    found += _check_cap(after, request, route)
    found += _check_reservations(state, after, route)
    return found


def _check_site_rules(state, request, route):
    """A site refuses what only the parent can count, and what would outlast its lease."""
    claim = route.claim
    certain = sites.is_counted_by_parent(state, claim) or (
        isinstance(request, TakeOffline) and sites.list_parent_rules(state, "offline", claim)
    )
    is_limited = sites.list_parent_rules(state, "limit", claim)
    certain = certain or (is_limited and not (route.booking or request.instead_of))
    yield from obstacle_if("parent", claim.feature, certain, is_limited)
    yield from check_lease_time(state, claim, request.hours)


def check_lease_time(state, claim, hours):
    site = state.find_site(claim.client.site)
    possible = hours > sites.find_shortest_lease_hours(state, claim)
    return obstacle_if("lease_time", claim.feature, site and hours > site.lease_hours, possible)


def _check_site_limits(state, after, route):
    """Check the site's own cap, the other sites' floors, and the leases of those without a link."""
    claim, counted = route.claim, route.claim.counted
    taken = after.count_taken(counted)
    takes_more, free = taken > state.count_taken(counted), state.capacity(counted) - taken
    site = state.find_site(claim.client.site)
    if site and sites.count_taken_at(after, site.name, counted) > site.cap:
        yield Obstacle("site_cap", claim.feature, takes_more)
    is_tight = 0 <= free < sites.count_oversold_at(state, claim.client.site, counted)
    yield from obstacle_if("terms", claim.feature, possible=is_tight)
    if away := sites.count_out_of_reach(state, claim):
        leased = sold.charge(sites.list_lease_claims(state, counted))
        yield from obstacle_if(
            "other_site", claim.feature, takes_more and free < leased, free < away
        )


def _check_lease(state, after, route):
    """Without its link, a site has only the leased seats of each code."""
    claim, counted = route.claim, route.claim.counted
    codes = sold.seat_codes(sites.list_leased_codes(state.find_site(state.island)), counted)
    was, now = (
        sold.count_unplaced(codes, terms.claims_on_codes(each, claim), counted)
        for each in (state, after)
    )
    usable = sold.usable_codes(codes, claim)
    room = sold.count_seats(usable)
    if (claim.prover or claim.offline_hours) and claim.units > 1:
        room = max((code.count for code in usable), default=0)
    if room == sold.count_seats(codes):
        return []
    return obstacle_if("terms", claim.feature, now > was, after.count_taken(counted) > room)


def _is_licensed(state, claim):
    is_priced = not claim.price or (claim.is_covered_by(claim.price) and claim.units < inf)
    return is_priced and sold.usable_codes(state.codes, claim)


def _check_access(state, request, route):
    """The first matching `allow` or `deny` rule decides, for the product and for its units."""
    claim = route.claim
    for feature in {claim.feature, claim.counted}:
        rules = state.rules("allow deny", feature, client=claim.client)
        if rules and rules[0].kind == "deny":
            is_booked = route.booking and feature in (route.booking.claim.feature, claim.counted)
            is_certain = not (is_booked or request.instead_of)
            yield Obstacle("hours" if rules[0].hours else "access", claim.feature, is_certain)
            if any(rule.kind == "deny" and not rule.hours for rule in rules[1:]):
                yield Obstacle("access", claim.feature, is_certain=False)


def _check_reuse(state, request, route):
    """Say whether the manual only permits the reuse of a seat, and does not promise it."""
    claim, codes = route.claim, state.seat_codes(route.claim.counted)
    for old in route.replaces:
        is_smaller = _is_same_product(old.claim, claim) and claim.count <= old.claim.count
        is_sure = old.lingers or (
            is_smaller and claim.units <= old.claim.units and not old.request.job
        )
        yield from obstacle_if(
            "reuse", claim.feature, possible=not is_sure or has_unknown_sharers(old)
        )
    if route.replaces and len(request.parts) > 1:
        is_over = state.count_taken(claim.counted) > state.capacity(claim.counted)
        yield from obstacle_if("seats", claim.feature, possible=is_over)
    if seat := route.joins:
        is_sure = (
            not (seat.is_outdated or seat.may_have_moved or seat.timeout or seat.request.job)
            and not any(holder.doom for holder in seat.holders)
            and all(code.share and claim.is_covered_by(code) for code in seat.codes)
            and all(_may_share(code, request, seat) for code in codes if code.share)
            and seat.codes <= terms.codes_with_a_place(state, claim)
            and not _may_need_other_place(state, claim, seat)
            and not (claim.prover and len({code.prover for code in codes}) > 1)
            and not _may_span_two_proofs(claim, seat)
        )
        differs = len({claim.edition, seat.claim.edition} - {""}) > 1 or not terms.may_run_alike(
            seat.codes, sold.usable_codes(state.codes, claim)
        )
        yield from obstacle_if("reuse", claim.feature, differs, not is_sure)


def _may_span_two_proofs(claim, seat):
    """One proof cannot cover the seats of codes with different terms."""
    is_first_proof = claim.prover and not seat.claim.prover
    return is_first_proof and claim.count > 1 and len({code.terms for code in seat.codes}) > 1


def _may_need_other_place(state, claim, seat):
    """Nobody takes a place of another version or edition just to share a seat (licenses.rst)."""
    is_new_user = all(client.user != claim.client.user for client in seat.clients)
    differs = any(
        its.version > other.version or its.options != other.options
        for its in seat.codes
        for other in sold.usable_codes(state.codes, claim)
    )
    return state.count_places(claim.counted) and is_new_user and differs


def has_unknown_sharers(holding):
    """After a failover, the new server cannot know whether more programs share a seat."""
    claim = holding.claim
    is_shareable = claim.is_shared or any(claim.client.group(c.share) for c in holding.codes)
    return holding.may_have_moved and not claim.price and (is_shareable or holding.is_outdated)


def _check_seats(state, after, route):
    claim, counted = route.claim, route.claim.counted
    capacity = state.capacity(counted)
    if booking := route.booking:
        used = sold.charge(step.claim for step in after.steps_of(booking))
        seats = sum(
            s.claim.count
            for s in after.steps_of(booking)
            if s.claim.feature == booking.claim.feature
        )
        yield from obstacle_if(
            "booking", claim.feature, used > booking.claim.units, seats > booking.claim.count
        )
        is_over = sold.charge(after.claims_in_use(counted)) > capacity
        yield from obstacle_if("seats", claim.feature, is_over and claim.units, is_over)
    elif not route.joins:
        before, taken = state.count_taken(counted), after.count_taken(counted)
        if taken > capacity:
            yield Obstacle("seats", claim.feature, is_certain=taken > before)


def _check_cap(after, request, route):
    claim = route.claim
    if not claim.price:
        return []
    held = [h for h in after.holdings if h.claim.price and h.claim.feature == claim.feature]
    if isinstance(request, Enlarge) and (old := after.find_booked(request.booking, claim.feature)):
        repriced = replace(old, claim=replace(old.claim, price=claim.price))
        held = [repriced if each is old else each for each in held]
    running = [each.claim for each in held if not each.is_booking]
    booked = [each.claim for each in held if not each.job]
    certain = False
    for claims in [running] if route.booking else [running, booked]:
        certain |= sold.exceeds_cap(after.codes, claims, claim)
        # A cap does not count the seats that a site granted before it (sites.rst).
        at_parent = [each for each in claims if not each.client.site]
        certain |= not route.replaces and sold.exceeds_cap_with_old_prices(
            after.codes, at_parent, claim
        )
    if claim.level_group and claim.price.add_up:
        certain |= claim.price.cost(sum(c.count for c in sold.list_added_up(running, claim))) == inf
    # Seats at a price that is no longer sold count against one of its successors.
    rivals = [
        each.claim.count
        for each in held
        if each is not route.booking
        if each.is_outdated or each.is_booking or each.claim.price.tariff == claim.price.tariff
    ]
    possible = sum(rivals) > sold.find_cap(after.codes, claim.price, claim.prover)
    return obstacle_if("cap", claim.feature, certain, possible) + _check_reserved_cap(
        after, route, held
    )


def _check_reserved_cap(after, route, held):
    """A grant must leave room under a product's cap for the others' unused reservations."""
    claim = route.claim
    cap = sold.find_cap(after.codes, claim.price, claim.prover)
    rules = [rule for rule in after.rules("reserve", claim.feature) if not rule.lend]
    own = next((rule for rule in rules if rule.matches(claim.client)), None)
    all_rules = list_reserve_rules(after, claim.counted)
    known = [h for h in held if not (h.site or is_reservation_unknown(h, all_rules))]

    def count_unused(holdings):
        return sum(
            max(0, rule.seats - count_usage(holdings, claim.feature, rule.matches)[0])
            for rule in rules
            if rule is not own
        )

    least = count_unused(held)
    most = count_unused(known)
    taken = sum(
        h.claim.count for h in held if not (h.job or h.site) and h.claim.counted == claim.counted
    )
    # Otherwise, the reservation can be served by own seats or at another price.
    is_only_way = not sold.seat_codes(after.license, claim.feature) and all(
        each.tariff == claim.price.tariff for each in after.prices(claim.feature)
    )
    takes_more = not (own or route.booking or route.replaces)
    is_short = least and taken + least > sold.find_cap(after.codes, claim.price) >= taken
    possible = most and sum(each.claim.count for each in held) + most > cap
    return obstacle_if(
        "reserved_cap", claim.feature, is_only_way and takes_more and is_short, possible
    )


def count_usage(holdings, feature, selects):
    """Return the seats of a feature that the selected clients hold, as the policy counts them.

    The result is a range, because the charge of a leveled group is split among its members.
    """
    held = [h for h in holdings if not h.job or feature not in (h.job[1], h.claim.counted)]
    own = [each.claim for each in held if any(map(selects, each.clients))]
    as_product = sum(claim.count for claim in own if claim.price and claim.feature == feature)
    own = [claim for claim in own if claim.counted == feature]
    rest = [
        h.claim for h in held if h.claim.counted == feature and not any(map(selects, h.clients))
    ]
    groups = {claim.level_group for claim in own} - {None}
    fellows = [claim for claim in rest if claim.level_group in groups]
    most = sold.charge(own + fellows)
    least = min(most - sold.charge(fellows), sold.charge(own))
    return as_product + least, as_product + most


def count_limited(holdings, rule, selects):
    """Like `count_usage`, for a rule that need not see the checkouts from before its policy."""
    least, most = count_usage(holdings, rule.feature, selects)
    if escaped := [each for each in holdings if each.may_escape(rule)]:
        groups = {each.claim.level_group for each in escaped} - {None}
        seen = [h for h in holdings if h not in escaped and h.claim.level_group not in groups]
        least, _ = count_usage(seen, rule.feature, selects)
    return least, most


def is_reservation_unknown(holding, rules):
    """A seat fills only one reservation, even if its holders have several."""
    own = [rule for rule in rules if any(map(rule.matches, holding.clients))]
    return len(own) > 1 or any(map(holding.may_escape, own))


def _leave_shared_seats(state, request):
    """In an exchange, the old checkout does not count toward the limits of the new (http.rst)."""
    for seat, holder in state.kept_by(request.instead_of):
        if others := tuple(each for each in seat.holders if each is not holder):
            state = state.swap(seat, replace(seat, holders=others))
    return state


def _check_limits(after, request, route):
    claim, client = route.claim, route.claim.client
    is_unsure = any(has_unknown_sharers(seat) for seat, _ in after.kept_by(request.instead_of))
    counted = _leave_shared_seats(after, request).holdings
    features = {claim.feature, claim.counted}
    if route.booking:
        features -= {route.booking.claim.feature, claim.counted}
    for rule in after.rules("limit", *features, client=client):
        scope = ("user",) if rule.each else ("host",) if rule.each_host else ()

        def selects(other, rule=rule, scope=scope):
            return rule.matches(other) and other.group(scope) == client.group(scope)

        limit = rule.each or rule.each_host or rule.together
        least, _ = count_limited(counted, rule, selects)
        _, most = count_limited(after.holdings if is_unsure else counted, rule, selects)
        if route.joins and any(map(selects, route.joins.clients)):
            least = 0
        elif route.replaces or (rule.feature != claim.feature):
            rest = [each for each in after.holdings if each.claim is not claim]
            before = count_usage([*rest, *route.replaces], rule.feature, selects)[0]
            least *= least > before
        yield from obstacle_if("limit", claim.feature, least > limit, most > limit)


def _check_reservations(state, after, route):
    """A grant must leave enough free seats for the unused part of other users' reservations."""
    claim, counted = route.claim, route.claim.counted
    reservations = list_reservations(state, counted)
    if route.joins or state.island or not reservations:
        return []
    rules = [rule for rule, _ in reservations]
    versions = _list_unused_versions(state.without(route.replaces), claim, rules)
    needs_version = versions and not terms.has_room_anywhere(state, route, versions)
    if route.booking:
        return obstacle_if("reservation", claim.feature, possible=needs_version)
    free = state.capacity(counted) - after.count_taken(counted)
    surely_free = free - sites.count_out_of_reach(state, claim)
    if any(rule.version or rule.feature != counted for rule in rules):
        # What these keep free depends on the codes and prices that the pool has chosen.
        unused = sum(max(0, n - _count_surely_used(after, r, counted)) for r, n in reservations)
        certain = _takes_reserved_seats(state, after, claim, reservations)
        return obstacle_if(
            "reservation", claim.feature, certain, needs_version or surely_free < unused
        )

    all_rules = list_reserve_rules(state, counted)
    overlap = any(is_reservation_unknown(each, all_rules) for each in after.holdings_of(counted))
    left, kept_least, kept_most, may_use_own = state.capacity(counted), 0, 0, False
    for rule in rules:
        seats = min(rule.seats, left)
        left -= seats
        least, most = count_usage(after.holdings_of(counted), counted, rule.matches)
        least = 0 if overlap else least
        if not rule.matches(claim.client):
            kept_least += max(0, seats - most)
        elif most <= seats and not overlap:
            return []
        else:
            may_use_own |= least <= seats
        kept_most += max(0, seats - least)
    takes_more = after.count_taken(counted) > state.count_taken(counted)
    certain = 0 <= free < kept_least and takes_more and not may_use_own
    return obstacle_if("reservation", claim.feature, certain, surely_free < kept_most)


def _count_surely_used(state, rule, counted):
    """Return the seats that fill a reservation, whichever codes and prices they are under."""
    rules = list_reserve_rules(state, counted)
    held = state.holdings_of(counted)
    if any(is_reservation_unknown(each, rules) for each in held):
        return 0
    if rule.feature != counted:
        held = [h for h in held if h.claim.feature == rule.feature and not h.claim.level_group]
        held = [h for h in held if not h.is_outdated]
    elif rule.version:
        held = [h for h in held if all(code.version >= rule.version for code in h.codes)]
        held = [h for h in held if not h.claim.level_group]
    return count_usage(held, counted, rule.matches)[0]


def _list_unused_versions(state, claim, rules):
    """Return a claim for the seats that each reservation of a version may keep from `claim`."""
    own = next((rule for rule in rules if rule.matches(claim.client)), None)
    return [
        Claim(claim.counted, unused, claim.client, rule.version)
        for rule in rules
        if rule.version and rule.feature == claim.counted and rule is not own
        if (unused := rule.seats - _count_surely_used(state, rule, claim.counted)) > 0
    ]


def _takes_reserved_seats(state, after, claim, reservations):
    """Return whether a claim leaves too little for the reservations of versions and products."""
    counted, left, unused = claim.counted, state.capacity(claim.counted), []
    taken = after.count_taken(counted)
    if not state.count_taken(counted) < taken <= left:
        return False
    for rule, most in reservations:
        if rule.matches(claim.client) and rule.feature in (counted, claim.feature):
            return False
        _, used = count_usage(after.holdings_of(counted), counted, rule.matches)
        seats = max(0, min(left, _count_surely_reserved(state, rule, counted)) - used)
        version = rule.version if rule.feature == counted else 0
        unused.append(Claim(counted, seats, claim.client, version or 0))
        left -= most

    def count_missing(state):
        used = [each for each in terms.claims_on_codes(state, claim) if not each.price]
        return sold.count_unplaced(state.codes, used + unused, counted)

    is_short = taken + sold.charge(unused) > state.capacity(counted)
    return is_short or count_missing(after) > count_missing(state) == 0


def _count_surely_reserved(state, rule, counted):
    """A product without seats of its own reserves its price (tokens.rst)."""
    if rule.feature == counted:
        return rule.seats
    if sold.seat_codes(state.license, rule.feature):
        return 0
    prices = state.prices(rule.feature)
    return min(each.cost(1) * rule.seats * (each.paid_with == counted) for each in prices)


def list_reserve_rules(state, counted):
    """Return the rules for a feature and its products, even those that keep no seats now."""
    features = {counted} | {code.feature for code in state.codes if code.paid_with == counted}
    return [rule for rule in state.policy if rule.kind == "reserve" and rule.feature in features]


def list_reservations(state, counted):
    """Return the rules that may reserve seats of a feature, each with the most that it reserves."""
    found = []
    for rule in list_reserve_rules(state, counted):
        if not rule.lend and rule.applies_at(state.hour):
            prices = [code for code in state.prices(rule.feature) if code.paid_with == counted]
            if rule.feature == counted:
                found.append((rule, rule.seats))
            elif prices:
                found.append((rule, max(code.cost(1) * rule.seats for code in prices)))
    return found


def check_offline_rules(state, claim, hours):
    """Check an offline seat, which `state` includes, against the limits on offline use."""
    codes = [*sold.usable_codes(state.codes, replace(claim, offline_hours=0))]
    codes += [claim.price] * bool(claim.price)
    is_restricted = any(code.offline_hours < hours for code in codes)
    yield from obstacle_if("offline", claim.feature, possible=is_restricted)
    # Even a free product needs a named place under a code that allows the offline time.
    needs_place = state.count_places(claim.counted) and not claim.units
    yield from obstacle_if("named_users", claim.feature, possible=is_restricted and needs_place)
    offline = [each for each in state.holdings if isinstance(each.request, TakeOffline)]
    for feature in {claim.feature, claim.counted}:
        for rule in state.rules("offline", feature, client=claim.client)[:1]:
            own, _ = count_usage(offline, feature, rule.matches)
            total, _ = count_usage(offline, feature, lambda client: True)
            is_counted = feature == claim.counted
            allowed = state.capacity(feature) - rule.keep if rule.keep and is_counted else inf
            is_over = own > (rule.together or inf) or own > allowed
            certain = not rule.time_s or (is_over and claim.units)
            possible = is_over or total > allowed or hours * 3600 > rule.time_s
            possible |= bool(rule.keep and not is_counted)
            yield from obstacle_if("offline", claim.feature, certain, possible)


def check_standing(state, holding):
    """Return what would keep a holding from being granted again, beside the rest of `state`."""
    claim, found = replace(holding.claim, proof=None), []
    rest = state.without([holding, *state.steps_of(holding)])
    if not claim.price:
        found = find_obstacles(rest, holding.request, Route(claim))
        return found + obstacle_if(
            "terms", claim.feature, possible=terms.are_heirs_full(rest, holding)
        )
    for price in state.prices(claim.feature):
        if holding.is_booking:  # It keeps its units, and its steps pay the current price.
            price = claim.price if claim.price in state.codes else price
        if price.paid_with == claim.counted and (
            holding.is_booking or price.cost(claim.count) <= claim.units
        ):
            count = claim.count if price.cost(claim.count) <= claim.units else 1
            route = Route(replace(claim, price=price, count=count, paid=claim.units))
            found.append(find_obstacles(rest, holding.request, route))
    best = min(found, key=lambda each: (is_blocked(each), len(each)), default=None)
    if best is None:
        return [Obstacle("license", claim.feature)]
    return best + obstacle_if("license", claim.feature, possible=holding.is_outdated)
