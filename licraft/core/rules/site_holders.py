"""Keeps a parent's count of what the programs at its sites run, beyond the seats leased to them.

A site applies `core.counting.combinations` to its lease, so it never raises a combination of terms
above that. Its holders may be left from an earlier lease, however, and it may have missed the last
answer. The parent therefore remembers each lease that the next does not include (`SiteHolders`),
until the site reports what really runs. It pairs those holders with the leased seats, and keeps one
claim, without seats, for the terms that the seats lack.

Sites of earlier releases send no such report. `core.rules.holder_claims` counts their holders.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import replace

from licraft.core.counting.holder_seating import (
    HolderSeater,
    describe_class,
    describe_lease,
    includes,
    is_within,
)
from licraft.core.counting.lease_admission import HeldSeats, list_held_seats
from licraft.core.counting.withdrawn_terms import MAX_REMEMBERED, SUMMARY, SoldTerms
from licraft.core.licenses.running_terms import ANY_OPTIONS, Holder, RunningTerms, SeatsByHolder
from licraft.core.pool.state import PoolState
from licraft.core.seats.quota import QuotaClaim
from licraft.core.site_records.sites import (
    HolderReport,
    SeatClass,
    SiteHolders,
    SiteLease,
    site_holders_id,
)

_ANYTHING = (RunningTerms(ANY_OPTIONS, "", ""),)
_Bounds = tuple[SeatsByHolder, ...]


def begin_reports(state: PoolState, name: str, instance: str) -> None:
    """Convert what the parent remembers of a site that has just been upgraded."""
    site = state.sites[name]
    for feature, seats in list_held_seats(state, site, instance).items():
        bound = Counter[Holder]()
        for id, old in site.withdrawn.items():
            if old.seat_class.feature == feature:
                is_summary = id.startswith(SUMMARY)
                holder = _ANYTHING if is_summary else (describe_class(old.seat_class),)
                bound[holder] += sum(seats.values()) if is_summary else old.count
        if bound:
            record = SiteHolders(instance, feature, (tuple(bound.items()),))
            site.holders[site_holders_id(name, instance, feature)] = record
    site.withdrawn = {}


def record_leases(
    state: PoolState,
    name: str,
    before: Iterable[SiteLease],
    reports: Mapping[str, HolderReport],
    sales: Mapping[str, SoldTerms],
) -> None:
    """Record the current instance's `reports`, and the leases that a site had `before` now."""
    site = state.sites[name]
    old, new = _group_leases(before), _group_leases(site.leases.values())
    for (instance, feature), leases in new.items():
        id = site_holders_id(name, instance, feature)
        report = reports.get(feature) if instance == site.instance else None
        had = old.get((instance, feature), [])
        if report is None and _list_promises(had) == _list_promises(leases):
            continue
        record = site.holders.get(id) or SiteHolders(instance, feature)
        covering = _list_bounds(leases)
        earlier = _extend(state, record.earlier, _list_bounds(had), covering)
        if report is not None:
            sold = sales[feature]
            earlier = tuple(bound for bound in earlier if not _is_on_sale(state, bound, sold))
            # The seats that it has returned need no bound: it can no longer grant them.
            running = _extend(state, (), [report.running], covering)
            reported = _extend(state, running, _list_bounds(had, dict(report.keeps)), covering)
            is_confirmed = reported == running
            record = SiteHolders(instance, feature, earlier, reported, sold.digest, is_confirmed)
        else:
            since = record.reported
            since = None if since is None else _extend(state, since, _list_bounds(had), covering)
            record = replace(record, earlier=earlier, reported=since, is_confirmed=False)
        if record.earlier or record.reported or id in site.holders:
            site.holders[id] = record


def update_claims(state: PoolState, name: str, sales: Mapping[str, SoldTerms]) -> None:
    """Bring the claims for a site's holders in line with its leases and the license."""
    site = state.sites[name]
    instances = {record.instance for record in site.holders.values()}
    held = {instance: list_held_seats(state, site, instance) for instance in instances}
    for id, record in list(site.holders.items()):
        state.quotas.remove_claim(id)
        seats = held[record.instance].get(record.feature)
        if not seats or not (record.earlier or record.reported):
            del site.holders[id]  # Without seats, it has no holders either.
            continue
        sold = sales[record.feature]
        if record.reported is not None and record.reported_for != sold.digest:
            earlier = _limit(_join(state, record.earlier, record.reported))
            record = site.holders[id] = SiteHolders(record.instance, record.feature, earlier)
        bounds = record.earlier if record.reported is None else record.reported
        seater = HolderSeater(record.feature, sold.list_classes(), state.editions)
        if adjustments := _list_adjustments(seater, bounds, seats):
            claim = QuotaClaim(("",), record.feature, 0, adjustments=adjustments)
            state.quotas.add_claim(id, claim)


def _list_adjustments(seater: HolderSeater, bounds: _Bounds, seats: HeldSeats) -> SeatsByHolder:
    """Return `QuotaClaim.adjustments`. Only one bound is reached, so they can share the seats."""
    total = sum(seats.values())
    displaced: dict[SeatClass | None, Counter[Holder]] = {}
    for bound in bounds:
        on_seats: dict[SeatClass | None, Counter[Holder]] = {}
        for each in seater.pair(tuple((holder, min(n, total)) for holder, n in bound), seats):
            if each.missing:
                on_seats.setdefault(each.seat, Counter())[each.holder] += each.seats
        for seat, holders in on_seats.items():
            displaced[seat] = _overlay(displaced.get(seat, Counter()), holders)
    found = Counter[Holder]()
    for seat, holders in displaced.items():
        own = () if seat is None else (describe_class(seat),)
        for holder, count in holders.items():
            found[tuple(dict.fromkeys(own + holder))] += count
            found[own] -= count
    return tuple((holder, count) for holder, count in found.items() if holder and count)


def _overlay(first: Counter[Holder], second: Counter[Holder]) -> Counter[Holder]:
    """Return the holders of as few seats as can have either the `first` or the `second` ones."""
    both = first & second
    first, second = first - both, second - both
    for one in first:
        for other in second:
            count = min(first[one], second[other])
            both[tuple(dict.fromkeys(one + other))] += count
            first[one] -= count
            second[other] -= count
    return both + first + second


def _group_leases(leases: Iterable[SiteLease]) -> dict[tuple[str, str], list[SiteLease]]:
    found: dict[tuple[str, str], list[SiteLease]] = {}
    for lease in leases:
        found.setdefault((lease.instance, lease.seat_class.feature), []).append(lease)
    return found


def _list_promises(leases: list[SiteLease]) -> list[object]:
    return [(each.seat_class, each.promised, each.succession) for each in leases]


def _list_bounds(leases: list[SiteLease], most: Mapping[str, int] | None = None) -> _Bounds:
    """Return what a site may run on its leases today, and after each day of a succession."""
    days = sorted({each.succession.day for each in leases if each.succession})
    bounds = []
    for day in (None, *days):
        seats = Counter[SeatClass]()
        for lease in leases:
            count = lease.promised
            count = count if most is None else min(count, most.get(lease.seat_class.id, 0))
            later = lease.succession
            is_due = later and day and later.day <= day
            seats += later.split(count) if later and is_due else Counter({lease.seat_class: count})
        bounds.append(describe_lease(seats))
    return tuple(bounds)


def _extend(
    state: PoolState, known: _Bounds, bounds: Iterable[SeatsByHolder], leases: _Bounds
) -> _Bounds:
    """Add those `bounds` that the `leases` do not include. Both begin with today's."""
    added = (
        bound
        for number, bound in enumerate(bounds)
        if not any(
            is_within(state.editions, bound, each) for each in (leases if number else leases[:1])
        )
    )
    return _limit(_join(state, known, added))


def _join(state: PoolState, known: _Bounds, added: Iterable[SeatsByHolder]) -> _Bounds:
    for new in added:
        if not any(is_within(state.editions, new, old) for old in known):
            known = (*(old for old in known if not is_within(state.editions, old, new)), new)
    return known


def _limit(bounds: _Bounds) -> _Bounds:
    """Merge the oldest bounds into one whose holders count toward all terms."""
    if len(bounds) <= MAX_REMEMBERED:
        return bounds
    most = max(sum(count for _, count in bound) for bound in bounds[: 1 - MAX_REMEMBERED])
    return ((_ANYTHING, most),), *bounds[1 - MAX_REMEMBERED :]


def _is_on_sale(state: PoolState, bound: SeatsByHolder, sold: SoldTerms) -> bool:
    """Return whether each of a bound's terms is on sale, so that a report replaces it."""
    classes = [describe_class(each) for each in sold.list_classes()]
    runs = (terms for holder, _ in bound for terms in holder)
    return all(any(includes(state.editions, each, terms) for each in classes) for terms in runs)
