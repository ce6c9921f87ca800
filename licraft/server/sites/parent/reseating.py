"""Moves a site's seats between classes, so that each of its programs takes only one seat.

After a license change, a class may have no room for a site's holder. Its seat then moves to any
class that has room, and back when a closer one has. Either move is safe even if the site misses the
answer, because the parent goes on counting the earlier lease (`core.rules.site_holders`).
"""

from collections import Counter
from collections.abc import Iterable, Sequence

from msgspec import structs

from licraft.core.counting.holder_seating import HolderSeater
from licraft.core.counting.lease_admission import (
    HeldSeats,
    LeaseRoom,
    admit_offer,
    count_other_claims,
    list_successors,
)
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import ClassSeats, SeatClass
from licraft.server.sites.messages import FeatureReport


def reseat_holders(
    state: PoolState, sold: Sequence[ClassSeats], seats: HeldSeats, report: FeatureReport
) -> tuple[HeldSeats, FeatureReport]:
    """Return the `seats` in their new classes, and the report as if the site knew of that."""
    feature = sold[0].seat_class.feature
    on_sale = [each.seat_class for each in sold]
    classes = {each.id: each for each in (*seats, *on_sale)}
    there = Counter({each.id: count for each, count in seats.items()})
    holds, keeps = Counter(report.holds), Counter(report.keeps)
    if report.trades or not holds <= there:
        return seats, report
    seater = HolderSeater(feature, on_sale, state.editions)
    seatings = seater.pair(tuple(report.running or ()), {classes[id]: n for id, n in holds.items()})
    displaced = [each for each in seatings if each.missing]
    if not (displaced or holds - keeps):
        return seats, report
    admitted = admit_offer(state, sold, seats, holds)
    room = LeaseRoom(state, sold, count_other_claims(state, feature, seats))
    for id, count in admitted.items():
        room.add(classes[id], count)

    def move(old: SeatClass, targets: Iterable[SeatClass], count: int) -> int:
        left = count
        for new in targets:
            taken = room.take(new, left)
            for each in there, holds:
                each[old.id] -= taken
                each[new.id] += taken
            keeps[new.id] += taken
            left -= taken
        return count - left

    # This includes seats that the site wants to return, but cannot while their holders run.
    movable = holds & admitted
    for id, count in (holds - (admitted | keeps)).items():
        move(classes[id], [*list_successors(state, classes[id], sold), *on_sale], count)
    for holder, old, count, missing in displaced:
        if old is not None and (count := min(count, movable[old.id])):
            lacks = {new: seater.count_missing_terms(holder, new) for new in on_sale}
            closer = sorted((new for new in on_sale if lacks[new] < missing), key=lacks.__getitem__)
            room.add(old, -count)
            moved = move(old, closer, count)
            room.add(old, count - moved)
            keeps[old.id] = max(0, keeps[old.id] - moved)
            movable[old.id] -= moved
    report = structs.replace(report, holds=dict(+holds), keeps=dict(+keeps))
    return {classes[id]: count for id, count in (+there).items()}, report


def split_use(state: PoolState, seats: HeldSeats, report: FeatureReport) -> Counter[SeatClass]:
    """Return which of a site's seats are in use. Holders that need nothing special have any."""
    wanted: list[tuple[SeatClass | None, int]] = list(seats.items())
    if report.running and len(seats) > 1:
        seater = HolderSeater(next(iter(seats)).feature, seats, state.editions)
        wanted[:0] = [(each.seat, each.seats) for each in seater.pair(tuple(report.running), seats)]
    used, left = Counter[SeatClass](), report.in_use
    for seat, count in wanted:
        if seat is not None:
            taken = min(left, count, seats[seat] - used[seat])
            used[seat] += taken
            left -= taken
    return used
