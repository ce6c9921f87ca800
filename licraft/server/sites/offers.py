"""How many seats of a feature the parent keeps for a site, and how many it lets the site grant.

These functions only calculate. `leasing` acquires the seats that are missing, and commits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from msgspec import structs

from licraft.core.license_terms import parse_terms
from licraft.core.product_version import count_too_old_versions
from licraft.core.sites import SeatClass, Site
from licraft.core.state import PoolState
from licraft.server.sites.catalog import OfferedClass
from licraft.server.sites.messages import FeatureReport, Wish, limit_wishes

HeldSeats = dict[SeatClass, int]
OfferedClasses = Mapping[str, OfferedClass]


@dataclass(frozen=True, slots=True)
class Offer:
    """The seats to keep and to offer by class ID, and those that the parent should try to add."""

    classes: dict[str, SeatClass]
    kept: Counter[str]
    offered: Counter[str]
    missing: list[Wish]
    must_wait: bool
    """Whether the site's earliest request gets no seats now, but could later."""


def list_held_seats(state: PoolState, site: Site, instance: str) -> dict[str, HeldSeats]:
    """Return the seats that the parent keeps for one instance of a site, by feature."""
    found: dict[str, HeldSeats] = {}
    for id, lease in site.leases.items():
        if lease.instance == instance and id in state.kept:
            found.setdefault(lease.seat_class.feature, {})[lease.seat_class] = state.kept[id].count
    return found


def plan_offer(
    state: PoolState,
    held: HeldSeats,
    offered: OfferedClasses,
    report: FeatureReport,
    cap: int,
    *,
    is_believed: bool,
) -> Offer:
    """Answer a site's report from the seats that are `held` for it.

    Seats that the site holds beyond those, after an expiry or a write-off, are only a wish, unless
    the site `is_believed` because the parent's own count comes from a backup.
    """
    if _may_be_overdrawn(state, offered):
        # Whatever the site has no valid lease for, the lost parent may have given to another.
        keeps = {} if report.may_have_ended else report.keeps
        report = structs.replace(report, keeps=keeps, more=[], first=None)
    if len(held) == len(offered) == 1 and not (report.more or report.first):
        # Most features in most requests are unchanged, and a request may list thousands.
        ((own, count),) = held.items()
        if count and own.id in offered and report.holds == report.keeps == {own.id: count}:
            there = Counter(report.holds)
            offer = trim_offer(state, there, there, offered, cap)
            return Offer({own.id: own}, there, offer, [], must_wait=False)
    successors = {old.id: _find_successor(old, offered) for old in held}
    classes = {id: each.seat_class for id, each in offered.items()}
    classes |= {each.id: each for each in successors.values()}
    there = Counter[str]()
    for old, count in held.items():
        there[successors[old.id].id] += count
    renamed = {id: each.id for id, each in successors.items()}
    holds = _reclassify(report.holds, renamed, classes, there)
    keeps = _reclassify(report.keeps, renamed, classes, there) & holds
    there = there | holds if is_believed else there
    missing = [Wish((id,), count) for id, count in (holds - there).items() if id in offered]
    kept_before = Counter({id: count for id, count in (keeps & there).items() if id in offered})
    offer = kept_before.copy()
    for wish in report.more:
        fitting, count = tuple(id for id in wish.classes if id in offered), wish.count
        for id in fitting:
            taken = min(count, there[id] - offer[id])
            offer[id], count = offer[id] + taken, count - taken
        if count and fitting:
            missing.append(Wish(fitting, count))
    first = report.first.count if report.first else 0
    if is_unserved := offer.total() < kept_before.total() + first:
        offer = kept_before  # Two sites could otherwise each sit on half of what they need.
    offer = trim_offer(state, offer, there, offered, cap)
    kept = (holds & there) | offer
    missing = list(limit_wishes(missing, cap - there.total()))
    return Offer(classes, kept, offer, missing, is_unserved and kept.total() + first <= cap)


def _may_be_overdrawn(state: PoolState, offered: OfferedClasses) -> bool:
    """Return whether, after a restore, the sites that have not reported may have too many seats."""
    own = next(iter(offered.values()), None)
    seats = state.table.features.get(own.seat_class.feature) if own else None
    if seats is None or not seats.withheld:
        return False
    return seats.deployed + seats.withheld > seats.desired_seats_in_service


def _find_successor(old: SeatClass, offered: OfferedClasses) -> SeatClass:
    """Return the class under which seats go on after their license code has been replaced."""
    if old.id in offered or not offered:
        return old
    terms = parse_terms(old.terms)

    def likeness(new: OfferedClass) -> tuple[object, ...]:
        own, is_bound = parse_terms(new.seat_class.terms), new.seat_class.is_bound
        return own.can_succeed(terms), own.options == terms.options, is_bound == old.is_bound

    return max(offered.values(), key=lambda each: (*likeness(each), each.seats)).seat_class


def _reclassify(
    seats: Mapping[str, int],
    renamed: Mapping[str, str],
    classes: Mapping[str, SeatClass],
    there: Counter[str],
) -> Counter[str]:
    """Convert the seats in a report to the current classes, which the site may not know yet."""
    found, unknown = Counter[str](), 0
    for id, count in seats.items():
        if renamed.get(id, id) in classes:
            found[renamed.get(id, id)] += count
        else:
            unknown += count
    for id, spare in (there - found).items():
        found[id], unknown = found[id] + min(spare, unknown), max(0, unknown - spare)
    if unknown and classes:
        found[next(iter(classes))] += unknown
    return +found


def trim_offer(
    state: PoolState, offer: Counter[str], there: Counter[str], offered: OfferedClasses, cap: int
) -> Counter[str]:
    """Lower an offer to the site's cap, and by as many seats as the parent has too many in use."""
    if not offered:
        return Counter()
    seats = state.table.features.get(next(iter(offered.values())).seat_class.feature)
    left = min(cap, there.total() - (seats.excess_seats if seats else 0))
    trimmed = Counter[str]()
    for id, count in offer.items():
        trimmed[id] = max(
            0, min(count, left, there[id] - count_excess(state, offered[id], offered))
        )
        left -= trimmed[id]
    return +trimmed


def count_excess(state: PoolState, own: OfferedClass, offered: OfferedClasses) -> int:
    """Return by how many seats a class is overdrawn. A negative number means that it has room."""
    feature, terms, rights = own.seat_class.feature, own.seat_class.terms, state.rights
    licensed = sum(each.seats for each in offered.values() if each.seat_class.terms == terms)
    found = [rights.terms.get(feature, {}).get(terms, 0) - licensed]
    seats = state.table.features.get(feature)
    versions = seats.versions if seats else ()
    for place in range(count_too_old_versions(versions, own.code.version or ""), 0, -1):
        there = sum(count for _, count in versions[place:])
        found.append(rights.count_newer_version_seats(feature, versions, place) - there)
    return max(found)
