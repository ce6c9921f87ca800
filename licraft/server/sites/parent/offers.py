"""How many seats of a feature the parent keeps for a site, and how many it lets the site grant.

These functions only calculate. `leasing` acquires the seats that are missing, and commits.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from msgspec import structs

from licraft.core.counting.lease_admission import (
    HeldSeats,
    LeaseRoom,
    admit_offer,
    move_to_sold_classes,
)
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import SeatClass
from licraft.server.sites.messages import FeatureReport, Trade, Wish, limit_wishes
from licraft.server.sites.parent.catalog import OfferedClass, list_sold_seats
from licraft.server.sites.parent.reseating import reseat_holders

type OfferedClasses = Mapping[str, OfferedClass]


@dataclass(frozen=True, slots=True)
class Offer:
    """The seats to keep and to offer by class ID, and those that the parent should try to add."""

    classes: dict[str, SeatClass]
    retained: Counter[str]
    offered: Counter[str]
    missing: list[Wish]
    must_wait: bool
    """Whether the site's earliest request gets no seats now, but could later."""


def plan_offer(
    state: PoolState,
    held_seats: HeldSeats,
    offered_classes: OfferedClasses,
    report: FeatureReport,
    cap: int,
    *,
    is_believed: bool,
    may_reseat: bool = False,
) -> Offer:
    """Answer a site's report from the seats that are held for it.

    Seats that the site holds beyond those, after an expiry or a write-off, are only a wish, unless
    the site `is_believed` because the parent's own count comes from a backup.
    """
    if _may_be_overdrawn(state, offered_classes):
        # Whatever the site has no valid lease for, the lost parent may have given to another.
        keeps = {} if report.may_have_ended else report.keeps
        report = structs.replace(report, keeps=keeps, more=[], first=None)
    if len(held_seats) == len(offered_classes) == 1 and not (report.more or report.first):
        # Most features in most requests are unchanged, and a request may list thousands.
        ((own, count),) = held_seats.items()
        if count and own.id in offered_classes and report.holds == report.keeps == {own.id: count}:
            there = Counter(report.holds)
            offer = trim_offer(state, there, held_seats, offered_classes, cap)
            return Offer(
                {own.id: offered_classes[own.id].seat_class}, there, offer, [], must_wait=False
            )
    moved = move_to_sold_classes(state, list_sold_seats(offered_classes), held_seats)
    if may_reseat and len(offered_classes) > 1 and moved == held_seats:
        moved, report = reseat_holders(state, list_sold_seats(offered_classes), held_seats, report)
    classes = {each.id: each for each in moved}
    classes |= {id: each.seat_class for id, each in offered_classes.items()}
    there = Counter({each.id: count for each, count in moved.items()})
    holds = _reclassify(report.holds, classes, there)
    there = there | holds if is_believed else there
    missing = [Wish((id,), count) for id, count in (holds - there).items() if id in offered_classes]
    if len(classes) > 1 and not Counter(report.holds) <= there:
        holds |= there  # Only its next report tells which of the new classes its holders need.
    keeps = _reclassify(report.keeps, offered_classes, there, may_exceed=False) & holds
    if len(classes) > 1 and not report.keeps.keys() <= classes.keys():
        keeps = holds  # The site chose its seats before they moved, and will choose again.
    kept_before = Counter(
        {id: count for id, count in (keeps & there).items() if id in offered_classes}
    )
    offer = kept_before.copy()
    usable = there
    if report.more and len(offered_classes) > 1 and there != offer:
        # Seats beyond what is sold of a class stay with their holders, and fulfill no wish.
        usable = admit_offer(state, list_sold_seats(offered_classes), held_seats, there) | offer
    for wish in report.more:
        fitting = tuple(id for id in wish.classes if id in offered_classes)
        count = wish.count
        for id in fitting:
            taken = min(count, usable[id] - offer[id])
            offer[id] = offer[id] + taken
            count = count - taken
        if count and fitting:
            missing.append(Wish(fitting, count))
    first = report.first.count if report.first else 0
    if is_unserved := offer.total() < kept_before.total() + first:
        offer = kept_before  # Two sites could otherwise each sit on half of what they need.
    unrecorded = there.total() - sum(held_seats.values())
    traded = _find_traded_seats(report.trades, offer - kept_before)
    offer = trim_offer(
        state, offer, held_seats, offered_classes, cap, unrecorded, traded or report.spare
    )
    retained = (holds & there) | offer
    most = report.count_seats_during_trades(cap)
    missing = list(limit_wishes(missing, most - there.total()))
    return Offer(
        classes, retained, offer, missing, is_unserved and retained.total() + first <= most
    )


def _find_traded_seats(trades: Sequence[Trade], added: Counter[str]) -> Counter[str]:
    """Return the seats that a site gives up for the `added` ones."""
    traded = Counter[str]()
    for trade in trades:
        if not added.keys().isdisjoint(trade.wish.classes):
            traded.update(trade.gives)
    return traded


def move_traded_seats(
    state: PoolState,
    held_seats: HeldSeats,
    offered_classes: OfferedClasses,
    report: FeatureReport,
    offer: Offer,
    unreserved: Mapping[frozenset[str], int],
) -> Offer:
    """Serve the trades that got no free seats, by moving their own seats to another class.

    The site may miss the answer and keep using the old class, so the new one must be able to
    succeed it. Any other move takes two exchanges: the parent stops offering the seats, and moves
    them once the site reports them as suspended. `unreserved` has the room that reservations leave
    in some sets of classes.
    """
    sold = list_sold_seats(offered_classes)
    added = offer.offered - Counter(report.keeps)
    before = offer.retained

    def fits(seats: Counter[str]) -> bool:
        return admit_offer(state, sold, held_seats, seats) == seats and all(
            sum(seats[id] - before[id] for id in ids) <= max(0, headroom)
            for ids, headroom in unreserved.items()
        )

    for trade in report.trades:
        given = +Counter(trade.gives)
        if not (given and given <= offer.offered and added.keys().isdisjoint(trade.wish.classes)):
            continue
        has_room = False
        for id in (id for id in offered_classes if id in trade.wish.classes):
            new = Counter({id: given.total()})
            retained = offer.retained - given + new
            if not fits(retained):
                continue
            has_room = True
            if trade.is_suspended or all(
                _can_succeed(state, offer.classes[id], offer.classes[old]) for old in given
            ):
                offered = offer.offered - given + new
                must_wait = offer.must_wait and report.first != trade.wish
                offer = replace(offer, retained=retained, offered=offered, must_wait=must_wait)
                break
        else:
            if has_room and trade.can_suspend:
                offer = replace(offer, offered=offer.offered - given)
    return offer


def _can_succeed(state: PoolState, new: SeatClass, old: SeatClass) -> bool:
    keeps_proof = not old.is_bound or (new.is_bound and new.signer == old.signer)
    return keeps_proof and state.editions.can_succeed(
        parse_terms(new.terms), parse_terms(old.terms)
    )


def _may_be_overdrawn(state: PoolState, offered_classes: OfferedClasses) -> bool:
    """Return whether, after a restore, the sites that have not reported may have too many seats."""
    own = next(iter(offered_classes.values()), None)
    seats = state.table.features.get(own.seat_class.feature) if own else None
    if seats is None or not seats.withheld:
        return False
    return seats.deployed + seats.withheld > seats.desired_seats_in_service


def _reclassify(
    seats: Mapping[str, int],
    classes: Mapping[str, object],
    there: Counter[str],
    *,
    may_exceed: bool = True,
) -> Counter[str]:
    """Convert the seats in a report to the current classes, which the site may not know yet."""
    found = Counter({id: count for id, count in seats.items() if id in classes})
    if not may_exceed:
        found &= there
    unknown = sum(seats.values()) - found.total()
    for id, spare in (there - found).items():
        if id in classes:
            found[id] = found[id] + min(spare, unknown)
            unknown = max(0, unknown - spare)
    if unknown and classes and may_exceed:
        found[next(iter(classes))] += unknown
    return +found


def trim_offer(
    state: PoolState,
    offer: Counter[str],
    held_seats: HeldSeats,
    offered_classes: OfferedClasses,
    cap: int,
    unrecorded: int = 0,
    spare: Mapping[str, int] | None = None,
) -> Counter[str]:
    """Lower an offer to what is admitted, to the site's cap, and by the parent's excess seats.

    After a restore, the site may have `unrecorded` seats beyond those that are held for it.
    Its `spare` seats go first.
    """
    if not offered_classes:
        return Counter()
    seats = state.table.features.get(next(iter(offered_classes.values())).seat_class.feature)
    left = min(cap, sum(held_seats.values()) + unrecorded - (seats.excess_seats if seats else 0))
    if len(offered_classes) > 1:
        offer = admit_offer(state, list_sold_seats(offered_classes), held_seats, offer)
    trimmed = offer.copy()
    excess = offer.total() - left
    for id, count in (*(spare or {}).items(), *reversed(offer.items())):
        taken = max(0, min(count, trimmed[id], excess))
        trimmed[id] = trimmed[id] - taken
        excess = excess - taken
    return +trimmed


def count_excess(
    state: PoolState, offered_class: OfferedClass, offered_classes: OfferedClasses
) -> int:
    """Return the room for more seats of a class, as a negative number."""
    return -LeaseRoom(state, list_sold_seats(offered_classes), state.quotas).count(
        offered_class.seat_class
    )
