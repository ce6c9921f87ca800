"""Keeps a parent's count of what the programs at its sites run, beyond the seats leased to them.

A site applies `core.counting.combinations` to its lease, so it never raises a combination of terms
above that. Its holders may be left from an earlier lease, however, and it may have missed the last
answer. The parent therefore remembers each lease that the next does not include (`SiteHolders`),
until the site reports what really runs. It pairs those holders with the leased seats, and keeps one
claim, without seats, for the terms that the seats lack.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from functools import partial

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
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.seats.quota import QuotaClaim
from licraft.core.site_records.sites import (
    HolderReport,
    SeatClass,
    SiteHolders,
    SiteLease,
    site_holders_id,
)

_ANYTHING = (RunningTerms(ANY_OPTIONS, "", ""),)
type _Bounds = tuple[SeatsByHolder, ...]


def record_leases(
    state: PoolState,
    name: str,
    before: Iterable[SiteLease],
    reports: Mapping[str, HolderReport],
    sales: Mapping[str, SoldTerms],
) -> None:
    """Record the current instance's `reports`, and the leases that a site had `before` now."""
    site = state.sites[name]
    old = _group_leases(before)
    for (instance, feature), leases in _group_leases(site.leases.values()).items():
        report = reports.get(feature) if instance == site.instance else None
        had = old.get((instance, feature), [])
        if report is None and _list_promises(had) == _list_promises(leases):
            continue
        id = site_holders_id(name, instance, feature)
        record = site.holders.get(id) or SiteHolders(instance, feature)
        extend = partial(_extend, state, _list_bounds(leases))
        earlier = extend(record.earlier, _list_bounds(had))
        if report is None:
            since = None if record.reported is None else extend(record.reported, _list_bounds(had))
            record = SiteHolders(instance, feature, earlier, since, record.reported_for)
        elif report.uncovered:
            digest = sales[feature].digest
            record = SiteHolders(
                instance, feature, earlier, earlier, digest, True, report.uncovered
            )
        else:
            sold = sales[feature]
            earlier = tuple(bound for bound in earlier if not _is_on_sale(state, bound, sold))
            running = extend((), [report.running])
            # The seats that it has returned need no bound: it can no longer grant them.
            both = extend(running, _list_bounds(had, dict(report.keeps)))
            record = SiteHolders(instance, feature, earlier, both, sold.digest, both == running)
        site.holders[id] = record


def update_claims(state: PoolState, name: str, sales: Mapping[str, SoldTerms]) -> None:
    """Bring the claims for a site's holders in line with its leases and the license."""
    site = state.sites[name]
    if site.withdrawn:
        _convert_withdrawn(state, name)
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
            earlier = _join(state, record.earlier, record.reported)
            record = site.holders[id] = SiteHolders(record.instance, record.feature, earlier)
        seater = HolderSeater(record.feature, sold.list_classes(), state.editions)
        if adjustments := _list_adjustments(seater, record, seats):
            claim = QuotaClaim(("",), record.feature, 0, adjustments=adjustments)
            state.quotas.add_claim(id, claim)


def _convert_withdrawn(state: PoolState, name: str) -> None:
    """Turn the classes that state version 7 has remembered into one bound for each lease."""
    site = state.sites[name]
    for instance, feature in _group_leases(site.leases.values()):
        bound = Counter[Holder]()
        for id, old in site.withdrawn.items():
            if old.seat_class.feature == feature:
                holder = _ANYTHING if id.startswith(SUMMARY) else (describe_class(old.seat_class),)
                bound[holder] += MAX_SEATS if holder is _ANYTHING else old.count
        record = SiteHolders(instance, feature, (tuple(bound.items()),) if bound else ())
        site.holders[site_holders_id(name, instance, feature)] = record
    site.withdrawn = {}


def _list_adjustments(seater: HolderSeater, record: SiteHolders, seats: HeldSeats) -> SeatsByHolder:
    """Return `QuotaClaim.adjustments`."""
    total = sum(seats.values())
    displaced = Counter[tuple[Holder, Holder]]()
    for bound in record.earlier if record.reported is None else record.reported:
        for each in seater.pair(tuple((holder, min(n, total)) for holder, n in bound), seats):
            pair = (describe_class(each.seat or next(iter(seats))),), each.holder
            count = min(each.seats, record.uncovered or total) if each.missing else 0
            displaced[pair] = max(displaced[pair], count)  # Only one of the bounds is reached.
    found = Counter[Holder]()
    for (seat, holder), count in displaced.items():
        found[tuple(dict.fromkeys(seat + holder))] += count
        found[seat] -= count
    return tuple((holder, count) for holder, count in found.items() if count)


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
    state: PoolState, leases: _Bounds, known: _Bounds, bounds: Iterable[SeatsByHolder]
) -> _Bounds:
    """Add those `bounds` that the `leases` do not include. Both begin with today's."""
    for number, bound in enumerate(bounds):
        if not any(
            is_within(state.editions, bound, own) for own in leases[: None if number else 1]
        ):
            known = _join(state, known, [bound])
    return known


def _join(state: PoolState, known: _Bounds, added: Iterable[SeatsByHolder]) -> _Bounds:
    """Return as few bounds as include all. If those are too many, the oldest count toward all."""
    for new in added:
        if not any(is_within(state.editions, new, old) for old in known):
            known = (*(old for old in known if not is_within(state.editions, old, new)), new)
    if len(known) <= MAX_REMEMBERED:
        return known
    most = max(sum(count for _, count in bound) for bound in known[: 1 - MAX_REMEMBERED])
    return ((_ANYTHING, most),), *known[1 - MAX_REMEMBERED :]


def _is_on_sale(state: PoolState, bound: SeatsByHolder, sold: SoldTerms) -> bool:
    """Return whether each of a bound's terms is on sale, so that a report replaces it."""
    classes = [describe_class(each) for each in sold.list_classes()]
    runs = (terms for holder, _ in bound for terms in holder)
    return all(any(includes(state.editions, each, terms) for each in classes) for terms in runs)
