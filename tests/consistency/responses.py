"""Which responses to a request are right: grants, denials, and silence while it waits."""

from math import inf

from consistency import admission, sites, sold, terms
from consistency.admission import find_obstacles, follow, list_routes
from consistency.obstacles import DENIAL_CODES, Obstacle, Route, is_blocked, obstacle_if
from consistency.vocabulary import Book, Checkout, Disagreement, TakeOffline, replace

FINAL_CAUSES = {"license", "named_users", "access", "offline", "parent", "lease_time"}
"""A request does not wait for these obstacles to go away."""
NOT_COMPETING = FINAL_CAUSES | {"limit", "hours", "booking", "cap", "site_cap"}
"""A request with one of these obstacles does not hold up the queue."""
SHORTAGES = {"seats", "terms", "reservation", "queue"}
"""A request with only these obstacles waits for seats, and must not starve."""
TURNS_PER_NEED = 2
"""How often a request may lose its turn for each kind of seats that it can be short of."""
OLD_CLIENT_TOLERANCE_HOURS = 24
"""For how long after its code's last day a client of 0.5.1 accepts an offline seat."""
LICENSE_CAUSES = {"license", "named_users", "seats", "terms", "cap"}
WAITING_FOR_NO_REASON = "left waiting for no reason"


def require(condition, kind, detail=""):
    if not condition:
        raise Disagreement(kind, detail)


def name_causes(obstacles):
    return ", ".join(sorted({each.cause for each in obstacles if each.is_certain}))


def keep_possible(choices, attempt):
    """Return the states that `attempt` gives for any choice. If all choices fail, so does this."""
    states, failures = [], []
    for choice in choices:
        try:
            states += attempt(choice)
        except Disagreement as failure:
            failures.append(failure)
    if not states:
        for other in list(dict.fromkeys(map(str, failures)))[1:]:
            failures[0].add_note(f"or {other}")
        raise failures[0]
    return list(dict.fromkeys(states))


# Denials.


def find_excuses(state, request, parts=None, in_queue=True):
    """Return the obstacles that justify not granting a request. Without any, it must be granted."""
    part, *rest = parts or request.parts
    excuses, later = [], []
    may_lack_routes = request in state.outdated_requests and (
        request.alternatives or state.prices(part)
    )
    for _, route in sorted(list_routes(state, request, part), key=lambda each: each[0]):
        obstacles = find_obstacles(state, request, route)
        if in_queue:
            obstacles += _check_queue(state, request, route)
        if rest:
            after = (
                state
                if Obstacle("license", route.claim.feature) in obstacles
                else follow(state, request, route)
            )
            later += find_excuses(after, request, rest, in_queue)
        if not (obstacles or later or may_lack_routes):
            return []
        excuses += obstacles
    return excuses + later


def check_denial(state, request, denial):
    if denial.code == "resend":
        has_lost_booking = getattr(request, "job", None) and not state.held_by(request.job)
        is_outdated = request in state.outdated_requests or has_lost_booking
        require(is_outdated, "told to resend without a new price", denial)
        return
    excuses = find_excuses(state, request)
    require(excuses, f"denied with {denial.code} for no reason", denial)
    if denial.is_referral:
        require(may_refer(state, request), "referred to the parent for no reason", denial)
        return
    _check_stays_at_site(state, request, excuses)
    if request in state.outdated_requests:  # The price that it was waiting for may be gone.
        excuses += [Obstacle("license", part, is_certain=False) for part in request.parts]
    fitting = [each for each in excuses if denial.code in DENIAL_CODES[each.cause]]
    if denial.cause in DENIAL_CODES:
        fitting = [each for each in fitting if each.cause == denial.cause]
    require(fitting, f"wrong cause {denial.code}", f"{denial}, not {set(excuses)}")
    names = {each.feature for each in fitting}
    names |= {code.paid_with for code in state.license if code.feature in names} - {""}
    require(any(name in denial.detail for name in names), "wrong feature", f"{denial}, not {names}")
    if request.waits and not any(each.cause in FINAL_CAUSES for each in fitting):
        require(may_never_fit(state, request), "denied instead of waiting", denial)


def may_refer(state, request):
    """Return whether the parent has a way to serve a request that its site does not have."""
    claims = [route.claim for route in _list_all_routes(state, request)]
    names = {*request.parts, *request.alternatives}
    names |= {code.paid_with for code in state.license if code.feature in names}
    if any(sites.needs_parent(code) for code in state.license if code.feature in names):
        return request.client.site
    return request.client.site and any(
        sites.list_parent_rules(state, "limit reserve", claim) for claim in claims
    )


def _check_stays_at_site(state, request, excuses):
    """A site must refer a checkout that only the parent can grant."""
    may_move = isinstance(request, Checkout) and not (request.job or request.instead_of)
    is_limited = any(each.cause in ("limit", "site_cap") for each in excuses)
    if may_move and not (state.island or is_limited) and may_refer(state, request):
        moved = replace(request, client=sites.at_parent(request.client))
        state = state.without_request(request.id)
        state = replace(state, pending=(*state.pending, moved))
        require(find_excuses(state, moved), "not referred to the parent", request)


def may_never_fit(state, request):
    """Return whether a request could be denied even if nobody else held any seats."""
    own_booking = tuple(holding for holding, _ in state.held_by(request.job))
    return find_excuses(replace(state, holdings=own_booking), request, in_queue=False)


def check_waiting(state, request):
    require(request.waits, "no response", request)
    has_reason = state.may_be_stalled(request) or find_excuses(state, request)
    require(has_reason, WAITING_FOR_NO_REASON, request)


# The queue (seats.rst).


def _list_earlier(state, request, claim):
    """Yield the requests ahead in the queue for the same seats, each with its route to them."""
    position = state.queue_position(request, claim)
    for other in state.pending:
        for part in other.parts if other is not request else ():
            for _, route in list_routes(state, other, part):
                is_rival = (
                    route.claim.counted == claim.counted or route.claim.feature == claim.feature
                )
                if is_rival and state.queue_position(other, route.claim) < position:
                    yield other, route


def _check_queue(state, request, route):
    """Free seats, and room in a quota, may be set aside for an earlier request."""
    if route.joins:
        return
    claim = route.claim
    limits = set(state.rules("limit", claim.feature, claim.counted, client=claim.client))
    for other, its in _list_earlier(state, request, claim):
        causes = {each.cause for each in find_obstacles(state, other, its) if each.is_certain}
        if route.booking or its.booking:
            competes = route.booking is its.booking
        else:
            competes = not (causes & NOT_COMPETING or _must_overtake(state, claim))
            competes &= not ("terms" in causes and _leaves_enough(state, request, claim, its.claim))
        competes |= "cap" in causes and its.claim.feature == claim.feature
        competes |= "site_cap" in causes and other.client.site == claim.client.site
        shares_limit = any(rule.matches(other.client) for rule in limits)
        yield from obstacle_if("queue", claim.feature, possible=competes or shares_limit)
        yield from obstacle_if("limit", claim.feature, possible=shares_limit)


def _leaves_enough(state, request, claim, waiting):
    """A request that waits for some codes does not hold up the free seats of the others."""
    own, its = (sold.usable_codes(state.codes, each) for each in (claim, waiting))
    if (
        state.sites
        or claim.price
        or claim.version
        or claim.prover
        or admission.list_reservations(state, claim.counted)
    ):
        return False
    is_related = any(
        a.edition == b.edition or (a.support and a.support == b.support) for a in own for b in its
    )
    wanted = sum(route.claim.units for _, route in _list_earlier(state, request, claim))
    free = state.capacity(claim.counted) - state.count_taken(claim.counted)
    return not is_related and claim.units + wanted <= free


def _must_overtake(state, claim):
    """`overtake` promises only the free seats of one server, so this needs a pool of one."""
    rule = state.has_one_server and state.first_rule("overtake", claim)
    return rule and (claim.count if rule.feature == claim.feature else claim.units) <= rule.seats


def list_blocked(state):
    """Return the waiting requests that may be waiting for anything but free seats."""
    return ({each.request for each in state.plans} - set(state.pending)) | {
        request
        for request in state.pending
        if state.may_be_stalled(request)
        or any(each.cause not in SHORTAGES for each in find_excuses(state, request, in_queue=False))
    }


def _list_overtaken(state, after, request, route, were_blocked):
    """Yield the earlier requests that need the seats of a grant, and how often each may lose."""
    claim = route.claim
    overtake = state.first_rule("overtake", claim)
    reservations = admission.list_reservations(state, claim.counted)
    if (
        state.allows_any_order
        or after.count_taken(claim.counted) <= state.count_taken(claim.counted)
        or (overtake and claim.count <= overtake.seats)
        or any(rule.matches(claim.client) for rule, _ in reservations)
    ):
        return
    for other, its in _list_earlier(state, request, claim):
        if its.claim.counted != claim.counted:
            continue
        if other.client.site != claim.client.site and sites.is_within_floor(after, claim):
            continue
        if _are_equal(state, request, other):
            yield other.id, 0
        elif other not in were_blocked and _is_harmed(state, after, request, other, its.claim):
            yield other.id, _find_bound(state, other, its.claim, claim)


def _list_all_routes(state, request):
    return [route for part in request.parts for _, route in list_routes(state, request, part)]


def _are_equal(state, one, other):
    """Return whether two checkouts need the same seats under the same rules."""

    def describe(request):
        routes = _list_all_routes(state, request)
        if not isinstance(request, Checkout) or any(r.joins or r.replaces for r in routes):
            return request
        if request in state.outdated_requests and any(
            r.claim.price or request.alternatives for r in routes
        ):
            return request
        client = request.client
        rules = [rule for rule in state.policy if rule.matches(sites.at_parent(client))]
        is_personal = any(rule.kind == "limit" for rule in rules) or any(
            r.claim.level_group or state.count_places(r.claim.counted) for r in routes
        )
        wish = request.parts, request.alternatives, request.version, request.edition, request.proof
        return wish, request.job, rules, client if is_personal else client.site

    return describe(one) == describe(other)


def _is_harmed(state, after, request, waiter, wanted):
    """Return whether the grant of `request` takes seats that a waiter could have had or kept."""
    if not (excuses := find_excuses(state, waiter)):
        return is_blocked(find_excuses(after, waiter, in_queue=False))
    usable = terms.codes_with_a_place(state, wanted)
    return (
        len(_list_all_routes(state, waiter)) == 1
        and any(holding.codes <= usable for holding, _ in after.held_by(request.id))
        and {each.cause for each in excuses} <= SHORTAGES
        and is_blocked(excuses)
        and not may_never_fit(state, waiter)
    )


def _find_bound(state, waiter, wanted, taken):
    """Return how many later requests may take a waiter's seats. With only one need, none may."""
    codes = state.seat_codes(wanted.counted)
    rules = [rule for rule, _ in admission.list_reservations(state, wanted.counted)]
    is_mixed = len({code.terms for code in codes}) > 1
    needs_edition = is_mixed and not wanted.price and bool(waiter.edition)
    # Seats from an earlier license can fill the total while the edition has room.
    may_lack_total = any(each.is_outdated for each in state.holdings_of(wanted.counted))
    needs = (
        len(_list_all_routes(state, waiter))
        + (is_mixed and bool(waiter.proof))
        + (is_mixed and bool(state.count_places(wanted.counted)))
        + any(code.version < waiter.version for code in codes)
        + any(rule.version or needs_edition or rule.matches(waiter.client) for rule in rules)
        + (needs_edition and (taken.edition != waiter.edition or may_lack_total))
    )
    return 0 if needs == 1 else TURNS_PER_NEED * (needs + needs_edition) * wanted.units


def _count_overtakes(state, after, request, route, were_blocked):
    """Return `after` with the grant counted against the bound of each request that it passes."""
    bounds = dict(_list_overtaken(state, after, request, route, were_blocked))
    for id, bound in bounds.items():
        require(bound, "served out of turn", f"{request.id} before {id}")
        require(
            state.overtaken.count(id) < bound, "starved", f"{id}, most recently by {request.id}"
        )
    return replace(after, overtaken=tuple(sorted((*after.overtaken, *bounds))))


# Grants.


def may_grant(state, request, parts=None):
    """Return whether a request has routes without a certain obstacle, and may be served now."""
    part, *rest = parts or request.parts
    for _, route in list_routes(state, request, part):
        if not is_blocked(find_obstacles(state, request, route)):
            after = follow(state, request, route)
            passed = _list_overtaken(state, after, request, route, list_blocked(state))
            is_next = all(state.overtaken.count(id) < bound for id, bound in passed)
            if is_next and (not rest or may_grant(after, request, rest)):
                return True
    return False


def accept_grant(state, request, grant, were_blocked):
    """Return the states that a grant can lead to."""
    require(len(grant.seats) == len(request.parts), "granted in part", grant)
    start, states = state, [state]
    for part, seats in zip(request.parts, grant.seats, strict=True):

        def accept(state, part=part, seats=seats):
            return _accept_seats(start, state, request, part, seats, were_blocked)

        states = keep_possible(states, accept)
    return states


def _accept_seats(start, state, request, part, seats, were_blocked):
    """`start` is the state before the first part, which may have freed seats for this one."""
    routes = list_routes(state, request, part)

    def attempt(choice):
        rank, wanted = choice
        route = replace(wanted, claim=_claim_as_granted(state, request, wanted.claim, seats))
        obstacles = find_obstacles(state, request, route)
        require(not is_blocked(obstacles), f"granted despite {name_causes(obstacles)}", request.id)
        after = follow(state, request, route, seats)
        _check_payment(state, after, route, seats)
        _check_takeover(state, request, route)
        _check_proof(state, request, wanted, seats)
        if after.count_taken(route.claim.counted) > start.count_taken(route.claim.counted):
            after = _count_overtakes(state, after, request, route, were_blocked)
        if not (request.waits or request in were_blocked) and len(request.parts) == 1:
            _check_preference(state, request, route, [r for its, r in routes if its < rank])
            _check_edition(state, request, wanted, seats)
        if plan := state.find_plan(request):
            require(seats.until == plan.until_hour, "an advance booking's end has moved", seats)
        elif request.hours:
            (holding,) = (h for h, _ in after.held_by(request.id) if h.claim is route.claim)
            check_end(after, holding, request.hours)
        return [after]

    matching = [(rank, route) for rank, route in routes if _is_shown(request, route.claim, seats)]
    matching = list(
        {_describe_route(route): (rank, route) for rank, route in matching[::-1]}.values()
    )
    require(matching, "granted at a price that is not on offer", seats)
    return keep_possible(matching, attempt)


def _describe_route(route):
    """Return what matters about a route. It makes no difference which of two equal codes pays."""
    price = route.claim.price
    return price and (price.tariff, price.terms), route.joins, route.replaces, route.booking


def _is_shown(request, claim, seats):
    """Return whether a response can be about this way to pay."""
    if not (price := claim.price):
        return seats.feature == claim.feature and not seats.paid_with
    has_terms = (seats.version, seats.edition) == (price.version, price.edition)
    return (
        (seats.feature, seats.paid_with) == (claim.feature, price.paid_with)
        and (has_terms or isinstance(request, Book))
        and seats.proof in (None, price)
    )


def _claim_as_granted(state, request, claim, seats):
    """The holder relies on the terms in the response, which may be more than it asked for."""
    require(request.edition in ("", seats.edition), "granted another edition", seats)
    require(request.version <= seats.version, "granted an older version", seats)
    proof = seats.proof
    return replace(
        claim,
        edition=proof.edition if proof else seats.edition,
        support=proof.support if proof else seats.support,
        prover=(proof and proof.prover) or "",
        proof=proof,
        offline_hours=claim.offline_hours and seats.until - state.hour,
    )


def _check_payment(state, after, route, seats):
    claim = route.claim
    if claim.level_group:
        rest = state.without(route.replaces)
        added = after.count_taken(claim.counted) - rest.count_taken(claim.counted)
        require(seats.units == added or route.replaces, "wrong price", f"{seats}, not {added}")
    elif claim.price:
        require(seats.units == claim.units, "wrong price", f"{seats}, not {claim.units}")


def _check_proof(state, request, route, seats):
    claim = route.claim
    if not seats.proof:
        require(not claim.prover, "granted without a proof", request.id)
        return
    require(seats.proof in state.codes, "proved with an invalid code", seats)
    if request.proof:
        allowed_s = max(code.max_ttl_s for code in sold.usable_codes(state.codes, claim))
        require(seats.ttl_s <= min(seats.proof.max_ttl_s, allowed_s), "ttl above max_ttl", seats)


def _is_open(state, request, route):
    return not find_obstacles(state, request, route) and not any(
        _check_queue(state, request, route)
    )


def _check_preference(state, request, route, preferred):
    # An offline seat prefers the codes that give it a proof, and that last long enough.
    if route.replaces or route.joins or isinstance(request, TakeOffline):
        return
    price = route.claim.price
    for better in preferred:
        is_same = price and better.claim.price and better.claim.price.tariff == price.tariff
        if not is_same or better.replaces or better.booking is not route.booking:
            require(not _is_open(state, request, better), "a better route was open", better)


def _check_takeover(state, request, route):
    """A request ends no lingering seats beside one that is enough alone."""
    claim = route.claim
    if len(route.replaces) > 1 and len(request.parts) == 1 and not request.instead_of:
        for old in route.replaces:
            is_enough = old.claim.feature == claim.feature and old.claim.units >= claim.units
            if is_enough and not (claim.level_group or old.claim.level_group):
                alone = replace(route, replaces=(old,))
                require(not _is_open(state, request, alone), "ended too many lingering seats")


def _check_edition(state, request, route, seats):
    """A request for any edition gets the most plentiful one that has room, except at a site."""
    claim = route.claim
    if claim.client.site:
        return
    is_plain = route == Route(claim) and not (claim.price or request.hours)
    if not is_plain or claim.edition or not seats.edition or state.count_places(claim.feature):
        return

    codes = state.seat_codes(claim.feature)

    def size(*options):
        return sold.count_seats(code for code in codes if code.application_options == options)

    granted = size(seats.edition, seats.support)  # 0 if the seats are of several kinds.
    for edition, support in {code.application_options for code in codes if code.edition}:
        is_leased = sites.is_edition_leased(state, claim.feature, edition)
        if size(edition, support) > granted > 0 and edition != seats.edition and not is_leased:
            better = Route(replace(claim, edition=edition, support=support))
            require(not _is_open(state, request, better), "took a scarce edition", request.id)


# The ends of offline seats and bookings.


def check_end(state, holding, hours, old_end=-inf):
    end = holding.until_hour
    earliest, latest = _find_end_range(state, holding, hours, old_end)
    require(end <= max(latest, old_end), "lasts too long", f"{holding} until {end}, not {latest}")
    require(end >= earliest, "ends too early", f"{holding} at {end}, not {earliest}")


def _find_end_range(state, holding, hours, old_end=-inf):
    """An offline seat lasts as long as requested, but only while it fits each day's license."""
    claim = holding.claim
    latest = earliest = state.hour + hours
    if site := state.find_site(holding.site):
        latest = min(latest, state.hour + site.lease_hours)
        earliest = min(earliest, state.hour + sites.find_shortest_lease_hours(state, claim))
    if isinstance(holding.request, TakeOffline):
        is_renewed = _is_renewed_throughout(state, holding, hours)
        codes = [*holding.codes, *state.seat_codes(claim.counted) * holding.is_outdated]
        for code in codes + state.prices(claim.feature) * bool(claim.price):
            code_end = inf if is_renewed else (code.expires + 1) * 24
            earliest = min(earliest, state.hour + code.offline_hours, code_end)
        if rule := state.first_rule("offline", claim):
            latest = min(latest, state.hour + rule.time_s // 3600)
        if claim.proof:
            latest = min(latest, state.hour + claim.proof.offline_hours)
        if claim.proof and not (holding.request.accepts_renewals or site):
            latest = min(latest, (claim.proof.expires + 1) * 24 + OLD_CLIENT_TOLERANCE_HOURS)
        for midnight in range((state.hour // 24 + 1) * 24, latest, 24):
            lasting = [h for h in state.holdings if midnight < h.until_hour < inf or h is holding]
            then = replace(state, hour=midnight, policy=(), holdings=tuple(lasting))
            if then.codes != state.codes:
                earliest = earliest if is_renewed else min(earliest, midnight)
                users = tuple(replace(each, uses=frozenset()) for each in then.named_users)
                unproved = replace(holding, claim=replace(claim, offline_hours=0))
                then = replace(then, named_users=users).swap(holding, unproved)
                if midnight >= old_end and is_blocked(admission.check_standing(then, unproved)):
                    latest = min(latest, midnight)
    return min(earliest, latest), latest


def _is_renewed_throughout(state, holding, hours):
    """Return whether a seat's codes last, or have successors with room for all that is held."""
    claim = holding.claim
    is_ordinary = not (claim.price or state.sites or state.retired or holding.is_outdated)
    if not (is_ordinary and holding.request.accepts_renewals) or state.count_places(claim.feature):
        return False
    codes = holding.codes
    taken = state.count_taken(claim.feature)

    def is_enough(new, old):
        return new.prover == old.prover and new.count >= taken and new.offline_hours >= hours

    for day in range(state.hour // 24 + 1, (state.hour + hours) // 24 + 1):
        valid = sold.seat_codes(sold.valid_codes(state.license, day), claim.feature)
        pairs = [(new, old) for new in valid for old in codes if sold.can_succeed(new, old)]
        if {old for _, old in pairs} != codes or not all(is_enough(*pair) for pair in pairs):
            return False
        codes = {new for new, _ in pairs}
    return True


def accept_renewal(state, renewal, response, is_granted):
    """A renewal is judged like a new request, beside the holdings that outlast the old end."""
    holdings = [holding for holding, _ in state.held_by(renewal.target)]
    if not is_granted:
        excuses = [
            each for holding in holdings for each in admission.check_standing(state, holding)
        ]
        for holding in holdings:
            excuses += admission.check_lease_time(state, holding.claim, renewal.hours)
            if holding.claim.proof:  # A new ticket must not prove less time than the old one.
                end, _ = _find_end_range(state, holding, holding.until_hour - state.hour)
                excuses += obstacle_if(
                    "license", holding.claim.feature, possible=end < holding.until_hour
                )
        require(excuses or not holdings, "renewal denied for no reason", response)
        return state
    require(holdings, "renewed after its end", response)
    for old, seats in zip(holdings, response.seats, strict=True):
        prover = (seats.proof and seats.proof.prover) or ""
        claim = replace(
            old.claim,
            edition=seats.edition,
            support=seats.support,
            proof=seats.proof,
            prover=prover,
            offline_hours=min(1, old.claim.offline_hours),
        )
        tickets = old.old_tickets | {(old.claim.prover, old.until_hour)}
        until_hour = max(seats.until, state.hour + 1)
        new = replace(old, claim=claim, until_hour=until_hour, old_tickets=tickets)
        state = state.swap(old, new)
        if seats.until > old.until_hour:
            lasting = tuple(each for each in state.holdings if each.until_hour > old.until_hour)
            obstacles = admission.check_standing(replace(state, holdings=lasting), new)
            causes = LICENSE_CAUSES | (set() if old.is_booking else {"limit", "offline"})
            obstacles = [each for each in obstacles if each.cause in causes]
            require(not is_blocked(obstacles), f"renewed despite {name_causes(obstacles)}", new)
            if (price := seats.proof) and price.paid_with:
                shown = sum(
                    h.claim.count for h in lasting if h.claim.proof == price and not h.is_checkout
                )
                require(
                    shown <= sold.find_cap(state.codes, price, prover), "renewed despite cap", new
                )
        check_end(state, new, renewal.hours, old.until_hour)
    return state
