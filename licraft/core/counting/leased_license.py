"""The seat counts in a site's license, as they follow from its lease and the date."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import date

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.core.licenses.license_expiry import future_change_dates
from licraft.core.licenses.license_terms import parse_terms, terms_of_code
from licraft.core.pool.state import PoolState
from licraft.core.seats.quota import QuotaState
from licraft.core.site_records.sites import make_class_id
from licraft.core.site_records.uplink import FeatureLease


def list_statuses(state: PoolState, codes: Iterable[LicenseCode], day: date) -> list[CodeStatus]:
    """Return the status that each code would have on a day, in a license of only these codes."""
    file = LicenseFile(None, 0, "", tuple(codes))
    return license_code_statuses(file, state.pool, day, state.pool_key, state.version)


def advance_lease(lease: FeatureLease, day: date) -> FeatureLease:
    """Return a lease as it is on `day`. Seats that have no successor are kept, but not granted."""
    if not any(each.day <= day for each in lease.later.values()):
        return lease
    due = {id: each for id, each in lease.later.items() if each.day <= day}
    seats = Counter({id: count for id, count in lease.seats.items() if id not in due})
    holding = Counter(lease.kept)
    for id, succession in due.items():
        for new, count in succession.split(lease.seats.get(id, 0)).items():
            seats[new.id] += count
        for new, count in succession.split(lease.kept.get(id, 0)).items():
            holding[id] -= count
            holding[new.id] += count
    later = {id: each for id, each in lease.later.items() if id not in due}
    return replace(lease, seats=dict(+seats), kept=dict(+holding), later=later)


def count_code_seats(
    state: PoolState, ids: Sequence[str], codes: Sequence[LicenseCode], lease: FeatureLease
) -> list[int]:
    """Return the count for each of one feature's codes. `ids` names the class of each.

    A site's license has its parent's codes, with the leased seats as their counts. The site must
    follow a renewal without a link, and offline seats must be able to outlast it, so codes that
    start later get their counts now.

    For example, 3 seats are leased of a pro code that ends on Friday, and their succession names 2
    seats of a code that starts on Saturday. The first code gets 3, and the second 2.
    """
    today = state.pool_day
    counts = [0] * len(codes)
    statuses = list_statuses(state, codes, today)
    days = sorted({each.day for each in lease.later.values()})
    next_day = next(iter(days or future_change_dates(tuple(codes), today)), today)
    valid = _find_valid(statuses)
    lasting = set(_find_valid(list_statuses(state, codes, next_day)))
    staying = {ids[n]: n for n in valid if n in lasting}
    ending = {ids[n]: n for n in valid if n not in lasting}
    next_seats = advance_lease(lease, next_day).seats
    # Today's codes. If a class has two, the one that lasts gets the seats that stay in the class.
    for id, n in (staying | ending).items():
        count = lease.seats.get(id, 0)
        stays = min(count, next_seats.get(id, 0))
        counts[staying.get(id, n)] += stays
        counts[n] += count - stays
    # Codes that have not started get what their class is missing on each day of a succession.
    for day in days or [next_day]:
        missing = Counter(advance_lease(lease, day).seats)
        later = _find_valid(list_statuses(state, codes, day))
        for n in later:
            missing[ids[n]] -= counts[n]
        for id, n in {ids[n]: n for n in later if statuses[n] is CodeStatus.NOT_STARTED}.items():
            counts[n] += max(0, missing[id])
    # After a key rotation, the old key's code only gives proofs, for seats that its successor has.
    superseded = (n for n, status in enumerate(statuses) if status is CodeStatus.SUPERSEDED)
    for id, n in {ids[n]: n for n in superseded if ids[n] in lease.proofs}.items():
        bound = ((terms_of_code(codes[m]).key, counts[m]) for m in valid if codes[m].pool_key)
        covering = count_covering_seats(terms_of_code(codes[n]).key, bound, state.editions)
        counts[n] = max(0, min(lease.proofs[id], covering) - lease.seats.get(id, 0))
    return counts


def _find_valid(statuses: Sequence[CodeStatus]) -> list[int]:
    return [n for n, status in enumerate(statuses) if status is CodeStatus.VALID]


def count_covering_seats(terms: str, bound: Iterable[tuple[str, int]], editions: Editions) -> int:
    """Return how many `bound` seats, listed by their terms, stand for a superseded code's."""
    old = parse_terms(terms)
    fitting = [(key, count) for key, count in bound if editions.can_succeed(parse_terms(key), old)]
    return sum(count for _, count in [each for each in fitting if each[0] == terms] or fitting)


def count_claimed_seats(quotas: QuotaState, feature: str, terms: Mapping[str, str]) -> Counter[str]:
    """Return the seats that are known to be in use in each class. `terms` is by class ID."""
    held = quotas.terms.get(feature, {})
    signed = _count_signed_seats(quotas, feature)
    alike = Counter(terms.values())
    return +Counter(
        {
            id: held.get(key, 0) if alike[key] == 1 else signed.get(id, 0)
            for id, key in terms.items()
        }
    )


def _count_signed_seats(quotas: QuotaState, feature: str) -> dict[str, int]:
    signed = quotas.signed_terms.get(feature, {})
    return {make_class_id(feature, *key.split(" ", 1)): count for key, count in signed.items()}


def count_uncovered_proofs(
    quotas: QuotaState, feature: str, bound: Mapping[str, Mapping[str, int]]
) -> int:
    """Count each vendor key's proofs beyond its `bound` seats, which are by terms and class ID."""
    known = _count_signed_seats(quotas, feature)
    uncovered = 0
    for terms, count in quotas.proved_terms.get(feature, {}).items():
        classes = bound.get(terms, {})
        unknown = count - sum(known.get(id, 0) for id in classes)
        uncovered += sum(max(0, known.get(id, 0) + unknown - n) for id, n in classes.items())
    return uncovered
