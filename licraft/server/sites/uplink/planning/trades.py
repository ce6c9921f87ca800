"""Plans trades: a site exchanges held seats for some of another class, without growing its lease.

A job step or a takeover already has its seats, but may need another license code for them. The site
cannot return those seats first, and may be unable to lease more.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from msgspec import structs

from licraft.core.counting.admission import find_replaced_claim
from licraft.core.counting.lease_admission import awaits_license_recount
from licraft.core.site_records import timeouts
from licraft.core.site_records.sites import OwnSeats
from licraft.server.sites.messages import MAX_QUEUED, MAX_WISHES, QueuedRequest, Trade, Wish
from licraft.server.sites.uplink.planning.class_mix import ClassMix
from licraft.server.sites.uplink.planning.model import Demand, FeaturePlan, Holdings


def add_trades(plan: FeaturePlan, holdings: Holdings, demand: Demand, now: float) -> FeaturePlan:
    """Ask for other classes in place of held seats that requests are waiting to use."""
    mix = holdings.class_mix
    if now < plan.trend.grown_s + timeouts.ARRIVAL_S:
        return plan
    # Suspended seats are an excess, which a takeover no longer counts as its own.
    own_seats = _list_own_seats(demand, plan.trend.own_seats if mix.seats.excess_seats else {})
    trend = replace(plan.trend, own_seats=own_seats)
    if own_seats:
        requests = demand.list_requests()
        unoffered = (Counter(holdings.kept) & Counter(holdings.holds)) - Counter(mix.leased)
        trades = _plan_suspended_trades(mix, requests, own_seats, unoffered, holdings.in_use)
        if trades := trades or _plan_trades(mix, requests, own_seats, holdings.idle):
            plan = _request_trades(plan, trades, takes_turns=demand.turns is not None)
            trend = replace(trend, before_trade=Counter(mix.leased))
    elif mix.total == mix.feature.limits.cap and (trade := _plan_reverse_trade(mix, holdings.kept)):
        plan = replace(plan, trades=[trade], more=[trade.wish])
    return replace(plan, trend=trend)


def _list_own_seats(demand: Demand, known: Mapping[str, OwnSeats]) -> dict[str, OwnSeats]:
    """Return the seats that waiting requests already have, by ticket. `known` takes precedence."""
    waiting = (each for row in demand.list_waiting_rows() for each in row.requests)
    return {each.ticket: own for each in waiting if (own := known.get(each.ticket, each.own_seats))}


def _plan_trades(
    class_mix: ClassMix,
    requests: Sequence[QueuedRequest],
    own_seats: Mapping[str, OwnSeats],
    idle: int,
) -> dict[QueuedRequest, Trade]:
    """Return the trades that would serve `requests`, whose `own_seats` are listed by ticket."""
    state = class_mix.state
    other_claims = state.quotas.copy_counters(class_mix.seats.feature, (), "")
    rest = replace(class_mix, state=replace(state, quotas=other_claims))
    headroom = class_mix.headroom
    replaced: set[str] = set()
    trades = {}
    for request in [each for each in requests if each.ticket in own_seats][:MAX_WISHES]:
        own = own_seats[request.ticket]
        for id in set(own.claim_ids) - replaced:  # Several steps may share one booking.
            if (claim := find_replaced_claim(state, id)) is not None:
                other_claims.adjust_counters(claim, -1)
        replaced.update(own.claim_ids)
        usable = _choose_spare(rest, min(own.needed, own.count + idle), request.classes)
        missing = own.needed - usable.total()
        if request.needs_proof and not missing and _is_split(rest, own.needed, request.classes):
            trades[request] = Trade(dict(usable), Wish(request.classes, own.needed))
        rest = replace(rest, leased=Counter(rest.leased) - usable)
        unfit = [id for id in rest.rank_by_rarity() if id not in request.classes]
        given = _choose_spare(rest, min(missing, own.count + idle - usable.total()), unfit)
        if given and missing - given.total() <= headroom:
            trades[request] = Trade(dict(given), Wish(request.classes, missing))
            rest = replace(rest, leased=Counter(rest.leased) - given)
            headroom -= missing - given.total()
    remaining = Counter(class_mix.leased)
    for request, trade in trades.items():
        given = Counter(trade.gives)
        if (
            trade.wish.count == given.total()
            and own_seats[request.ticket].are_idle
            and _covers_programs(class_mix, remaining - given, own_seats)
        ):
            trades[request] = structs.replace(trade, can_suspend=True)
            remaining -= given
    return trades


def _plan_suspended_trades(
    class_mix: ClassMix,
    requests: Sequence[QueuedRequest],
    own_seats: Mapping[str, OwnSeats],
    unoffered: Counter[str],
    in_use: int,
) -> dict[QueuedRequest, Trade]:
    """Return the trades of `unoffered` seats, which the parent keeps but the site cannot grant.

    Every step and takeover is admitted against the lease, so no program can start on those seats.
    """
    if not (unoffered and _covers_programs(class_mix, class_mix.leased, own_seats)):
        return {}
    whole = replace(class_mix, leased=Counter(class_mix.leased) + unoffered)
    idle = max(0, whole.total - in_use)
    trades = {}
    for request, trade in _plan_trades(whole, requests, own_seats, idle).items():
        if trade.can_suspend and Counter(trade.gives) <= unoffered:
            trades[request] = structs.replace(trade, is_suspended=True)
            unoffered = unoffered - Counter(trade.gives)
    return trades


def _plan_reverse_trade(class_mix: ClassMix, kept: Mapping[str, int]) -> Trade | None:
    """Undo a trade that its request did not use. Until then, the parent has `kept` both seats."""
    leased = Counter(class_mix.leased)
    for id, count in (Counter(kept) - leased).items():
        larger = replace(class_mix, leased=leased + Counter({id: count}))
        if needed := count - _choose_spare(larger, count, [id]).total():
            given = _choose_spare(larger, needed, [other for other in leased if other != id])
            if given:
                return Trade(dict(given), Wish((id,), given.total()))
    return None


def plan_vacating_trade(
    class_mix: ClassMix, wanted: Sequence[str], others: Sequence[str]
) -> Trade | None:
    """Give up the seats that other pools have `wanted`, if `others` would do for their holders."""
    given = _choose_spare(class_mix, class_mix.count_unleased(others), wanted)
    return Trade(dict(given), Wish(tuple(others), given.total())) if given else None


def _request_trades(
    plan: FeaturePlan, trades: Mapping[QueuedRequest, Trade], *, takes_turns: bool
) -> FeaturePlan:
    """Return a plan with `trades`, which asks for their seats even if the cap has no room."""
    plan = replace(plan, trades=list(trades.values()))
    if any(trade.is_suspended for trade in plan.trades):
        plan = replace(plan, more=(), first=None)
    # The planner has already asked for free seats that would complete one class for a proof.
    trades = {r: trade for r, trade in trades.items() if trade.gives.keys().isdisjoint(r.classes)}
    if not trades:
        return plan
    if takes_turns:
        return replace(plan, queue=_queue_trades(plan.queue, trades))
    request, trade = next(iter(trades.items()))
    first = plan.first
    if first is None or (first.classes == request.classes and first.count > trade.wish.count):
        more = [each.wish for each in trades.values()]
        return replace(plan, more=more, first=trade.wish, waited_s=request.waited_s)
    return plan


def _queue_trades(
    requests: Sequence[QueuedRequest], trades: Mapping[QueuedRequest, Trade]
) -> list[QueuedRequest]:
    queue = {(each.ticket, each.classes): each for each in requests}
    for request, trade in trades.items():
        queued = structs.replace(request, count=trade.wish.count)
        if trade.wish.count <= sum(trade.gives.values()):
            # It returns what it takes, and earlier requests may be waiting for its job to end.
            queued = structs.replace(queued, priority=1, overtakes=True)
        queue[request.ticket, request.classes] = queued
    return list(queue.values())[:MAX_QUEUED]


def _is_split(class_mix: ClassMix, count: int, ids: Sequence[str]) -> bool:
    """Return whether none of these classes has `count` spare seats, which one proof may need."""
    return all(_choose_spare(class_mix, count, [id]).total() < count for id in ids)


def _covers_programs(
    class_mix: ClassMix, leased: Mapping[str, int], own_seats: Mapping[str, OwnSeats]
) -> bool:
    """Return whether `leased` has the classes for all claims but those on idle `own_seats`."""
    rest = without_idle_seats(class_mix, own_seats)
    return rest.covers_holders(leased) and not awaits_license_recount(class_mix.seats)


def without_idle_seats(class_mix: ClassMix, own_seats: Mapping[str, OwnSeats]) -> ClassMix:
    """Return a copy that does not count the idle ones of these seats as in use."""
    state = class_mix.state
    other_claims = state.quotas.copy_counters(class_mix.seats.feature, (), "")
    for id in {id for own in own_seats.values() if own.are_idle for id in own.claim_ids}:
        if (claim := find_replaced_claim(state, id)) is not None:
            other_claims.adjust_counters(claim, -1)
    return replace(class_mix, state=replace(state, quotas=other_claims))


def _choose_spare(class_mix: ClassMix, count: int, order: Sequence[str]) -> Counter[str]:
    return Counter(class_mix.leased) - Counter(class_mix.shrink(count, order, {}))
