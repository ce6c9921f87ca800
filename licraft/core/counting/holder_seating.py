"""Pairs what a site's holders run with the seats that it has leased.

Any pairing is safe, because a pair counts toward the terms of both. A good one blocks fewer seats.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import product
from typing import NamedTuple

from licraft.core.counting.combinations import CombinationRoom
from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.running_terms import ANY_OPTIONS, Holder, RunningTerms, SeatsByHolder
from licraft.core.product_version import find_latest_covered
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.site_records.sites import SeatClass


class Seating(NamedTuple):
    """Holders on seats of one class, or on none. The seats lack `missing` of their terms."""

    holder: Holder
    seat: SeatClass | None
    seats: int
    missing: int


def describe_class(seat_class: SeatClass) -> RunningTerms:
    """Return the most that a site can run on a seat of a class."""
    terms = parse_terms(seat_class.terms)
    signer = seat_class.signer if seat_class.is_bound else None
    return RunningTerms(terms.options, find_latest_covered(terms.version), signer)


def describe_lease(seats: Mapping[SeatClass, int]) -> SeatsByHolder:
    """Return the most that a site can run on these seats."""
    found = Counter[Holder]()
    for seat_class, count in seats.items():
        found[(describe_class(seat_class),)] += count
    return tuple((+found).items())


def includes(editions: Editions, terms: RunningTerms, other: RunningTerms) -> bool:
    """Return whether `terms` include all of `other`, whether or not that is on sale."""
    has_options = terms.options in (other.options, ANY_OPTIONS) or set(
        editions.of(terms.options)
    ).issuperset(editions.of(other.options))
    has_version = other.version is None or (
        terms.version is not None and reach(terms.version) >= reach(other.version)
    )
    return has_options and has_version and other.signer in (None, terms.signer)


def is_within(editions: Editions, bound: SeatsByHolder, other: SeatsByHolder) -> bool:
    """Return True only if `other` has a seat for each holder in `bound`, with all that it runs."""
    left = Counter(dict(bound)) - Counter(dict(other))
    free = Counter(dict(other)) - Counter(dict(bound))
    for holder, seat in product(left, free):
        if all(any(includes(editions, its, each) for its in seat) for each in holder):
            count = min(left[holder], free[seat])
            left[holder] -= count
            free[seat] -= count
    return not left.total()


class HolderSeater:
    """Finds seats for the holders of a feature, of which the classes `sold` are on sale."""

    def __init__(self, feature: str, sold: Iterable[SeatClass], editions: Editions) -> None:
        self._editions = editions
        self._room = CombinationRoom(feature, tuple((c.terms, 0) for c in sold), {}, editions)

    def count_missing_terms(self, holder: Holder, seat_class: SeatClass) -> int:
        """Return for how many terms a holder must be counted in addition to its seat."""
        seat = describe_class(seat_class)
        has_other_key = any(each.signer not in (None, seat.signer) for each in holder)
        return self._room.count_missing_terms(holder, seat) + has_other_key

    def pair(self, holders: SeatsByHolder, seats: Mapping[SeatClass, int]) -> list[Seating]:
        """Give each holder the closest seat. Those that need the most choose first."""

        def weigh(terms: RunningTerms) -> tuple[object, ...]:
            version = () if terms.version is None else reach(terms.version)
            return version, len(self._editions.of(terms.options)), terms.signer is not None

        left, free = Counter(dict(holders)), Counter(seats)
        choosy = sorted(left, key=lambda holder: max(map(weigh, holder)), reverse=True)
        plain = sorted(free, key=lambda each: weigh(describe_class(each)))
        pairs = [(h, seat, self.count_missing_terms(h, seat)) for h, seat in product(choosy, plain)]
        found = []
        for holder, seat, missing in sorted(pairs, key=lambda pair: pair[2]):
            if (count := min(left[holder], free[seat])) > 0:
                left[holder] -= count
                free[seat] -= count
                found.append(Seating(holder, seat, count, missing))
        return found + [Seating(holder, None, count, 1) for holder, count in (+left).items()]
