"""The reference model: how operations, timers and responses change the state.

The model does not predict the pool's responses. It is told them, and looks for a sequential history
that explains them, as a linearizability checker does. It keeps every state that such a history can
end in, and raises `Disagreement` when there is none.
"""

from itertools import product, takewhile
from math import inf

from consistency import admission, bookings, responses, sites, sold, terms
from consistency import vocabulary as v
from consistency.responses import keep_possible, require
from consistency.state import NamedUser, State, Timer
from consistency.vocabulary import EXPIRY_GRACE_DAYS, TTL_S, Disagreement, replace

SLACK_S = 3
"""How much later than its nominal time a timer may take effect."""
RULE_CHANGES = v.InstallLicense | v.InstallPolicy | v.SetClockForward | v.AddUser | v.RemoveUser


class Model:
    def __init__(self, states=None):
        self.states = list(dict.fromkeys(states or [State()]))

    def step(self, operation, result, events, start_s, end_s):
        """Apply an operation with its immediate `result`, and then the `events` in any order."""

        def attempt(before, early):
            were_blocked = responses.list_blocked(before)
            states = [replace(before, now_s=start_s)]
            if early:
                states = _explain(states[0], events[:early], end_s, were_blocked, is_final=False)
            states = keep_possible(states, lambda each: [apply(each, operation, result, end_s)])
            states = [bookings.note_stalled_plans(each, end_s) for each in states]
            return keep_possible(states, lambda s: _explain(s, events[early:], end_s, were_blocked))

        # New rules take a moment to apply, in which a timer may free seats under the old ones.
        grants = list(takewhile(lambda each: isinstance(each, v.Granted), events))
        splits = range(len(grants) + 1) if isinstance(operation, RULE_CHANGES) else [0]
        self.states = keep_possible(product(self.states, splits), lambda each: attempt(*each))

    def list_outcomes(self, request):
        """Return a set with True if a request may be granted now, and False if it need not be."""
        states = [replace(each, pending=(*each.pending, request)) for each in self.states]
        may_deny = any(responses.find_excuses(state, request) for state in states)
        return {not may_deny, any(responses.may_grant(state, request) for state in states)}


def _explain(state, events, end_s, were_blocked, is_final=True):
    """Return the settled states that some order of the events and the due timers leads to."""
    settled, failures, seen = [], [], set()
    todo, held = [(state, tuple(events))], len(state.holdings)
    were_blocked = were_blocked | {
        request
        for request, holding in product(state.pending, state.holdings)
        if admission.may_free_first(state, request, holding)
    }
    while todo:
        if (node := todo.pop()) in seen:
            continue
        seen.add(node)
        state, rest = node
        timers = list(_list_timers(state, end_s))
        overdue = [after for is_overdue, after in timers if is_overdue]
        if overdue and is_final and not rest:
            todo.append((overdue[0], rest))  # Without events between them, any order will do.
            continue
        todo += [(after, rest) for _, after in timers]
        # A timer can free seats after the pool has tried a new request's better alternatives.
        hindered = were_blocked | {
            each for each in state.pending if not each.waits and len(state.holdings) < held
        }
        for event in rest or [None]:
            try:
                if event:
                    others = tuple(each for each in rest if each is not event)
                    todo += [(after, others) for after in _accept(state, event, end_s, hindered)]
                elif not is_final:
                    settled.append(state)
                else:
                    _check_settled(state)
                    settled.append(bookings.note_stalled_plans(state, end_s))
            except Disagreement as failure:
                failures.append((len(rest), failure))
    if not settled:
        raise min(failures, key=lambda each: each[0])[1]
    return settled


def _check_settled(state):
    for request in state.pending:
        responses.check_waiting(state, request)
    for holding in state.holdings:
        for holder in holding.holders if holding.is_checkout else ():
            due = [code for code, is_due in _list_losses(state, holding, holder) if is_due]
            require(holder.timeout or not due, f"kept its seat despite {due}", holding)


# Operations.


def apply(state, operation, result, end_s):
    """Return the state after an operation. `result` is a `Denied` if the pool has refused it."""
    is_done = not isinstance(result, v.Denied)
    held = state.kept_by(getattr(operation, "target", ""))
    if isinstance(operation, RULE_CHANGES):
        state = replace(state, outdated_requests=frozenset(state.pending))
    match operation:
        case v.BookInAdvance():
            return bookings.add_plan(state, operation, result)
        case v.Reduce():
            return bookings.reduce(state, operation, result, is_done)
        case v.Retire():
            return _retire(state, operation.feature, operation.seats, is_done)
        case v.Request():
            return replace(state, pending=(*state.pending, operation))
        case v.Renew():
            return responses.accept_renewal(state, operation, result, is_done)
        case v.AddUser():
            return _add_user(state, operation.feature, operation.user, is_done)
        case v.RemoveUser():
            return _remove_user(state, operation.feature, operation.user, is_done)
        case v.Release():
            return _release(state, *held[0], is_done)
        case v.WriteOff():
            return _write_off(state, held[0][0], is_done)
        case v.LateRetry():
            require(not is_done, "a late retry was granted", operation)
            return state
    require(is_done, f"{type(operation).__name__} refused", result)
    match operation:
        case v.Checkin():
            for holding, holder in held:
                state = _leave(state, holding, holder, end_s, may_linger=True)
        case v.GiveBack():
            for holding, _ in held:
                state = _end(state, holding)
            state = state.without_request(operation.target)
        case v.Abandon():
            timeout = Timer(state.now_s + 25, end_s + TTL_S + SLACK_S)
            for holding, holder in held:
                state = _update_holders(state, holding, [holder], timeout=timeout)
        case v.GoIdle():
            for holding, holder in held:
                state = _update_holders(state, holding, [holder], is_idle=True)
        case v.Revoke():
            state = _update_holders(state, held[0][0], held[0][0].holders, doom="removed")
        case v.Withdraw():
            state = state.without_request(operation.target)
        case v.MoveToFront():
            state = replace(state, at_front=(operation.target, *state.at_front))
        case v.InstallLicense():
            state = _install_license(state, operation.codes)
        case v.InstallPolicy():
            state = _note_new_policy(state, operation.rules)
        case v.SetClockForward():
            state = _note_new_codes(state, replace(state, hour=state.hour + operation.hours))
            state = bookings.start_plans(_unsettle_linger(state, is_later=True))
        case v.Outage():
            state = _note_outage(state, operation, end_s)
        case v.SetLimits(name=name, floor=floor, cap=cap, lease_hours=hours):
            state = sites.update_site(state, name, floor=floor, cap=cap, lease_hours=hours)
    return state


def reconnect(state, island):
    """Return the state after a site's link has returned, with the parent's license and policy."""
    current = replace(island, license=state.license)
    if island.policy != state.policy:
        current = _note_new_policy(current, state.policy)
    for holding in _unsettle_linger(_note_new_codes(island, current)).holdings:
        state = state.swap(None, holding)
    return sites.update_site(state, island.island, is_cut_off=False, lease=(), kept=())


def _update_holders(state, holding, some, **changes):
    holders = tuple(replace(each, **changes) if each in some else each for each in holding.holders)
    return state.swap(holding, replace(holding, holders=holders))


def _end(state, holding):
    """End an offline seat or a booking. Steps that are still running keep their seats."""
    for step in state.steps_of(holding):
        state = state.swap(step, replace(step, job=None))
    return state.swap(holding, None)


def _leave(state, holding, holder, end_s, may_linger=False):
    """End one program's checkout. After the last one, the seat lingers or is free."""
    rest = tuple(each for each in holding.holders if each is not holder)
    if rest:
        return state.swap(holding, replace(holding, holders=rest))
    claim = replace(holding.claim, client=holder.request.client)
    times_s = _list_linger_times(state, holding, claim) if may_linger and not holding.job else [0]
    lingers = any(times_s)
    if admission.has_unknown_sharers(holding):
        times_s = [0, TTL_S + max(times_s)]
    if not any(times_s):
        return state.swap(holding, None)
    timeout = Timer(state.now_s + min(times_s), end_s + max(times_s) + SLACK_S)
    kept = replace(holding, claim=claim, holders=(), timeout=timeout, lingers=lingers)
    return state.swap(holding, kept)


def _list_governing_codes(state, holding):
    """Return the codes whose options may apply to a holding."""
    claim = holding.claim
    codes = [claim.price] if claim.price else list(holding.codes)
    if holding.is_outdated:
        codes += [code for code in state.license if code.feature == claim.feature]
    return codes


def _list_linger_times(state, holding, claim):
    """Return how long a seat would linger under each code that it may be under."""
    codes = _list_governing_codes(state, holding)
    rule = state.first_rule("linger", claim)
    times_s = [max(code.linger_s, rule.time_s if rule else 0) for code in codes]
    may_not = holding.is_outdated or holding.request.job or (rule and holding.may_escape(rule))
    return times_s + [0] * bool(may_not)


def _note_new_policy(state, rules):
    holdings = tuple(replace(each, predates_policy=each.is_checkout) for each in state.holdings)
    return _unsettle_linger(replace(state, policy=rules, holdings=holdings))


def _install_license(state, codes):
    """A grace period counts from the last day that any file licensed (licenses.rst)."""
    today = state.hour // 24
    ended = {
        (c.feature, bool(c.paid_with), min(today, c.expires))
        for c in state.license
        if c.starts <= today
    }
    after = replace(state, license=codes, licensed_until=state.licensed_until | ended)
    return _note_new_codes(state, after)


def _note_new_codes(before, state):
    changed = {code.feature for code in set(before.codes) ^ set(state.codes)}
    for holding in state.holdings:
        if changed & {holding.claim.feature, holding.claim.counted}:
            holders = holding.holders
            is_shareable = any(code.share for code in state.seat_codes(holding.claim.feature))
            if is_shareable and not all(code.share for code in holding.codes):
                holders = tuple(_restart_timeout(state, each) for each in holders)
            was, now = (
                min((code.version for code in each.seat_codes(holding.claim.counted)), default=0)
                for each in (before, state)
            )
            version = max(holding.assumed_version, was if now < was else 0)
            new = replace(holding, holders=holders, is_outdated=True, assumed_version=version)
            beside = frozenset(before.seat_codes(holding.claim.counted))
            ended = [
                c for c in beside - set(state.codes) if terms.may_run_alike([c], holding.codes)
            ]
            if ended:
                replaced = holding.replaced.union(sold.list_replaced(ended, state.codes))
                new = replace(new, neighbors=beside, replaced=replaced)
            heirs = terms.list_heirs(holding, beside, state.seat_codes(holding.claim.counted))
            state = state.swap(holding, replace(new, heirs=heirs))
    for user in state.named_users:
        if user.feature in changed:
            kinds = _follow_places(user, state.seat_codes(user.feature))
            state = state.swap_user(user, replace(user, uses=frozenset(), kinds=kinds))
    return _unsettle_linger(state) if changed else state


def _follow_places(user, codes):
    """A place whose code is gone moves to one with the same application options, if any.

    It may also move to other server options, in order to keep or regain its version or key.
    """
    current = {code.options for code in codes}
    kinds = user.kinds & current
    for kind in user.kinds - current:
        edition, *_ = kind
        kinds |= {code.options for code in codes if code.application_options == edition} or {kind}
    for edition, *_ in user.kinds:
        alike = [code for code in codes if code.application_options == edition]
        if len({(code.version, code.prover) for code in alike}) > 1:
            kinds |= {code.options for code in alike}
    return kinds


def _restart_timeout(state, holder):
    """A program's own timeout starts when its seat becomes shareable (licenses.rst)."""
    latest_s = state.now_s + TTL_S + 2 * SLACK_S
    return replace(holder, timeout=holder.timeout and Timer(holder.timeout.earliest_s, latest_s))


def _unsettle_linger(state, is_later=False):
    """A new license or policy, or a later time of day, can end the lingering of a seat."""
    for old in state.holdings:
        if old.lingers and (is_later or not all(_list_linger_times(state, old, old.claim))):
            state = state.swap(old, replace(old, timeout=Timer(0, old.timeout.latest_s)))
    return state


def _note_outage(state, operation, end_s):
    """Running programs keep their seats. Other seats may be freed early, or up to a `ttl` late."""
    blurred = Timer(state.now_s, end_s + TTL_S + SLACK_S)
    for old in (each for each in state.holdings if each.site == operation.site):
        holders = tuple(replace(each, timeout=each.timeout and blurred) for each in old.holders)
        new = replace(
            old,
            holders=holders,
            timeout=old.timeout and blurred,
            may_have_moved=old.may_have_moved or isinstance(operation, v.Failover),
        )
        state = state.swap(old, new)
    return state


def _release(state, holding, holder, is_done):
    client = replace(holder.request.client, project="", display="")  # See reclaiming.rst.
    is_allowed = state.first_rule("self_release", replace(holding.claim, client=client))
    if is_done:
        require(is_allowed and not holding.job, "released against the policy", holding)
        return _update_holders(state, holding, holding.holders, doom="released")
    codes = [*holding.codes, *state.seat_codes(holding.claim.counted)]
    has_excuse = holding.request.job or any(
        code.share and "user" not in code.share for code in codes
    )
    require(not is_allowed or has_excuse, "release refused", holding)
    return state


def _write_off(state, holding, is_done):
    proof = holding.claim.proof
    if is_done:
        require(not (proof and proof.no_write_off), "written off against the license", holding)
        return _end(state, holding)
    codes = [*holding.codes, *filter(None, [proof, holding.claim.price])]
    is_protected = holding.is_outdated or any(code.no_write_off for code in codes)
    require(is_protected, "write-off refused", holding)
    return state


def _retire(state, feature, seats, is_done):
    allowed, left = state.count_allowed(feature), state.capacity(feature) - seats
    require(is_done == (0 <= left <= allowed < inf), "wrong response to a retirement", is_done)
    retired = dict(state.retired) | {feature: allowed - left}
    return replace(state, retired=tuple(sorted(retired.items()))) if is_done else state


def _add_user(state, feature, name, is_done):
    old, users, places = (
        state.find_user(feature, name),
        state.users_of(feature),
        state.count_places(feature),
    )
    if is_done:
        require(old or len(users) < places, "named too many users", name)
        if old and old.removal:
            # The user moves to the end of the list, so a suspended user keeps the freed place.
            uses = frozenset() if len(users) > places else old.uses
            return state.swap_user(old, None).swap_user(None, replace(old, removal=None, uses=uses))
        return state.swap_user(old, old or NamedUser(feature, name))
    taken = sum(len(each.kinds) or 1 for each in users)
    require(not places or (not old and taken >= places), "refused to name a user", name)
    return state


def _remove_user(state, feature, name, is_done):
    old = state.find_user(feature, name)
    require(is_done == bool(old) or not state.count_places(feature), "wrong list of users", name)
    if not is_done or not old or old.removal:
        return state
    if old.first_used_hour == inf:
        return state.swap_user(old, None)
    removal = Timer(state.now_s + TTL_S, state.now_s + 2 * TTL_S)
    return state.swap_user(
        old,
        replace(
            old,
            removal=removal,
            removed_hour=state.hour,
            free_hour=_find_reassignment_hour(state, old),
        ),
    )


# Timers.


def _list_timers(state, now_s):
    """For each timer that may have fired, yield whether it must have, and the state after it."""
    for holding in state.holdings:
        if holding.until_hour <= state.hour:
            yield True, _end(state, holding)
        if holding.timeout and holding.timeout.earliest_s <= now_s:
            yield holding.timeout.latest_s <= now_s, state.swap(holding, None)
        elif any(admission.may_free_first(state, each, holding) for each in state.pending):
            yield False, state.swap(holding, None)
        for holder in holding.holders:
            if holder.timeout and (holder.timeout.earliest_s <= now_s or holder.doom):
                yield holder.timeout.latest_s <= now_s, _leave(state, holding, holder, now_s)
    for user in state.named_users:
        if user.removal and _may_free_place(state, user, now_s):
            has_waited = state.hour > user.first_used_hour + v.Code.reassign_hours
            yield user.removal.latest_s <= now_s and has_waited, state.swap_user(user, None)


def _may_free_place(state, user, now_s):
    """See named-users.rst, "Remove a user". The `ttl` also passes when the clock moves."""
    held = [each for each in state.holdings_of(user.feature) if each.claim.client.user == user.user]
    return (
        state.hour >= min(user.free_hour, _find_reassignment_hour(state, user))
        and (user.removal.earliest_s <= now_s or user.removed_hour < state.hour)
        and all(each.is_checkout for each in held)
    )


def _find_reassignment_hour(state, user):
    waits = [code.reassign_hours for code in state.seat_codes(user.feature)]
    return user.first_used_hour + max(waits, default=0)


# Events.


def _accept(state, event, end_s, were_blocked):
    """Return the states that an event can lead to."""
    if isinstance(event, v.Granted | v.Denied):
        request = next((each for each in state.pending if each.id == event.id), None)
        require(request, "a booking started too early", event)
        if isinstance(event, v.Denied):
            responses.check_denial(state, request, event)
            return [state.without_request(request.id)]
        states = responses.accept_grant(state, request, event, were_blocked)
        if isinstance(request, v.Enlarge):
            states = [bookings.merge_added_seats(each, request) for each in states]
        # A seat that was paid with other units is not taken over but checked in, so it may linger.
        paid = {each.paid_with or each.feature for each in event.seats}
        for old, _ in state.kept_by(request.instead_of):
            if old.claim.counted not in paid:
                states = [each.without([old]).swap(None, old) for each in states]
        return [
            _finish_exchange(each, request, end_s, may_linger).without_request(request.id)
            for each in states
            for may_linger in {False, bool(request.instead_of)}
        ]
    held = [each for each in state.held_by(event.id) if each[0].claim.feature == event.feature]
    require(held, "a heartbeat for seats that are not held", event)
    holding, holder = held[0]
    if isinstance(event, v.Reproved):
        return [_accept_proof(state, holding, holder, event.proof)]
    if isinstance(event, v.Merged):
        return [_merge_seats(state, holding, holder, event.into, end_s)]
    reasons = [code for code, _ in _list_losses(state, holding, holder)]
    require(event.code in reasons, f"lost its seat with {event.code}", holding)
    if not event.is_confirmed:  # The seat is not renewed, and times out (reclaiming.rst).
        kept_s = 15 if event.code in ("idle", "time_limit") else 0
        timeout = Timer(state.now_s + kept_s, end_s + TTL_S + SLACK_S)
        return [_update_holders(state, holding, [holder], timeout=timeout)]
    return [_leave(state, holding, holder, end_s)]


def _merge_seats(state, old, holder, into, end_s):
    """A group with two seats moves to one of them, and the other times out (licenses.rst)."""
    feature = old.claim.feature
    seat = next((each for each, _ in state.held_by(into) if each.claim.feature == feature), old)
    if seat is old:
        return state
    require(admission.may_join(state, holder.request, old.claim, seat), "merged wrongly", old)
    require(terms.may_run_alike(old.codes, seat.codes), "merged across editions", old)
    rest = tuple(each for each in old.holders if each is not holder)
    timeout = None if rest else Timer(state.now_s, end_s + TTL_S + SLACK_S)
    state = state.swap(old, replace(old, holders=rest, timeout=timeout, may_have_moved=True))
    return state.swap(seat, replace(seat, holders=(*seat.holders, holder)))


def _finish_exchange(state, request, end_s, may_linger):
    for holding, holder in state.kept_by(request.instead_of):
        state = _leave(state, holding, holder, end_s, may_linger)
    return state


def _list_losses(state, holding, holder):
    """Yield each code with which a heartbeat may fail, and whether it must (limits.rst)."""
    claim = replace(holding.claim, client=holder.request.client)
    if holder.doom:
        yield holder.doom, True
    if sites.may_be_excess(state, holding):
        yield "no_seats", False
    if holder.is_idle and (rule := state.first_rule("idle", claim)):
        allows = [code.min_idle_s <= v.IDLE_S for code in _list_governing_codes(state, holding)]
        if any(allows) or holding.is_outdated:
            yield "idle", all(allows) and not (holding.request.job or holding.may_escape(rule))
    rule = state.first_rule("max_time", claim)
    if rule and not holding.job and (state.hour - holder.since_hour) * 3600 >= rule.time_s:
        # Under a newer rule, the program first gets a warning period.
        yield "time_limit", rule is holder.time_limit and not holding.request.job
    user = state.find_user(claim.counted, claim.client.user)
    if user and user.removal:
        yield "removed", bool(state.count_places(claim.counted))
    today = state.hour // 24
    for feature in {claim.feature, claim.counted}:
        codes = [code for code in state.license if code.feature == feature]
        codes = [code for code in codes if bool(code.paid_with) == (feature != claim.counted)]
        last_days = [code.expires for code in codes if code.starts <= today]
        kind = feature, feature != claim.counted
        earlier = [each[2] for each in state.licensed_until if each[:2] == kind]
        if last_days and max(last_days + earlier) + EXPIRY_GRACE_DAYS < today:
            yield "not_licensed", len(last_days) == len(codes)


def _has_successor(state, holding):
    """Return whether a code can prove a seat, and all that may compete with it for that code."""
    old = holding.claim.proof
    if not old or old.paid_with or holding.claim.is_shared or state.count_places(old.feature):
        return False
    taken = state.count_taken(old.feature)
    return not state.sites and any(
        sold.can_succeed(new, old) and new.prover == old.prover and taken <= new.count
        for new in state.seat_codes(old.feature)
    )


def _accept_proof(state, holding, holder, proof):
    """A program moves to another code only if that has room, and keeps a code that is valid."""
    if not proof:
        has_reason = holding.is_outdated and not _has_successor(state, holding)
        require(has_reason, "lost its proof", holding)
        return state
    claim = holding.claim
    if claim.price or proof not in state.codes:
        return state
    after = state.swap(
        holding,
        replace(
            holding,
            claim=replace(claim, proof=proof, edition=proof.edition, support=proof.support),
            codes=holding.codes | {proof},
        ),
    )
    proved = [each for each in after.claims_in_use(claim.counted) if each.proof is proof]
    if claim.proof and claim.proof.terms != proof.terms:
        # A shared seat may also have programs that trust another key.
        moved = [replace(each, is_shared=False, prover=proof.prover) for each in proved]
        excess = sold.count_unplaced(state.codes, moved, claim.counted)
        require(not excess, "moved to a code without room", holding)
    return after
