"""Which seats a license has on each day: which end soon, which have ended, and which begin."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import date, timedelta

from licraft.core.license import CodeStatus, LicenseCode, LicenseFile, counts
from licraft.core.versions import KNOWN

NOTICE_DAYS = (30, 14, 7, 1)
"""How many days ahead people are told, each time once."""

_DAY = timedelta(days=1)
_STEPS = 50
"""The most later days in a plan: one feature can have 5,000 codes, each with days of its own."""

Plan = tuple[tuple[date, int], ...]
"""The seats of a feature today, and from each later day on which their number changes."""


def plans(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> dict[str, Plan]:
    """How many seats the license grants of each feature today, and on later days.

    `state_version` is that of the pool's state.
    """
    found = {}
    for feature, codes in by_feature(license).items():
        part, steps = replace(license, codes=codes), [(today, -1)]
        for day in (today, *_changes(codes, today)[:_STEPS]):
            count = counts(part, pool, day, pool_key, state_version)[feature]
            if count != steps[-1][1]:
                steps.append((day, count))
        found[feature] = tuple(steps[1:])
    return found


def _changes(codes: tuple[LicenseCode, ...], today: date) -> list[date]:
    """The later days on which a code begins, or has ended."""
    days = {code.starts for code in codes if code.starts}
    days |= {code.expires + _DAY for code in codes if code.expires and code.expires < date.max}
    return sorted(day for day in days if day > today)


def seats_on(plan: Plan, day: date) -> int:
    """How many seats there are on a day."""
    return next((seats for since, seats in reversed(plan) if since <= day), 0)


@dataclass(frozen=True, slots=True)
class Expiring:
    """`seats` of a feature end with the UTC day `day`, in `days` days.

    `notice` is the one of `NOTICE_DAYS` that is due.
    """

    feature: str
    day: date
    days: int
    seats: int
    notice: int


def last_day(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> date | None:
    """The last day with all the seats of today, by a license of one feature; None for no end."""
    (plan,) = plans(license, pool, today, pool_key, state_version).values()
    end = next((day for day, count in plan if count < plan[0][1]), None)
    if end is not None:
        return end - _DAY
    ends = [code.expires for code in license.codes]
    return None if None in ends else max(filter(None, ends))  # It lies beyond the plan.


def licensed_until(
    license: LicenseFile,
    feature: str,
    seats: int,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> date | None:
    """The last day until which a feature has so many seats, or all that it has today.

    None if that has no end. Codes that follow each other without a gap count as one. The days
    beyond the feature's plan count as not licensed.
    """
    own = replace(license, codes=tuple(code for code in license.codes if code.feature == feature))
    plan = plans(own, pool, today, pool_key, state_version).get(feature, ((today, 0),))
    enough = max(1, min(seats, plan[0][1]))
    unplanned = next(iter(_changes(own.codes, today)[_STEPS:]), None)
    end = next((day for day, count in plan if count < enough), unplanned)
    return None if end is None else end - _DAY


def expiring(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> dict[str, Expiring]:
    """For each feature the next day, within 30, after which the license grants fewer seats.

    A code that another one replaces at once takes no seat away, nor does one for another pool.
    `state_version` is that of the pool's state.
    """
    ending: dict[date, set[str]] = {}
    for code in license.codes:
        day = code.expires
        if day is None or day == date.max or (day - today).days > NOTICE_DAYS[0]:
            continue
        if code.status(pool, today, pool_key) is CodeStatus.VALID:
            ending.setdefault(day, set()).add(code.feature)
    found: dict[str, Expiring] = {}
    for day in sorted(ending):
        features = ending[day] - found.keys()
        part = replace(license, codes=tuple(c for c in license.codes if c.feature in features))
        before, after = (
            counts(part, pool, when, pool_key, state_version) for when in (day, day + _DAY)
        )
        days = (day - today).days
        notice = min(n for n in NOTICE_DAYS if days <= n)
        for feature in features:
            if (fewer := before[feature] - after[feature]) > 0:
                found[feature] = Expiring(feature, day, days, fewer, notice)
    return found


def expired(
    license: LicenseFile, pool: str, today: date, pool_key: str | None = None
) -> dict[str, date]:
    """The last licensed day of each feature that has expired, and has no valid code any more."""
    ends: dict[str, date] = {}
    valid = set()
    for code in license.codes:
        status = code.status(pool, today, pool_key)
        if status is CodeStatus.VALID:
            valid.add(code.feature)
        elif status is CodeStatus.EXPIRED and code.expires:
            ends[code.feature] = max(code.expires, ends.get(code.feature, code.expires))
    return {feature: day for feature, day in ends.items() if feature not in valid}


def last_start(
    license: LicenseFile,
    known: LicenseFile,
    pool: str,
    today: date,
    until: date,
    pool_key: str | None = None,
) -> date | None:
    """The latest start, up to the day `until`, of a code that `known` lacks; None if there is none.

    Starts after the first end of a code that is valid today do not count.
    """
    old = {code.code for code in known.codes}
    valid = [c for c in license.codes if c.status(pool, today, pool_key) is CodeStatus.VALID]
    until = min([until, *(code.expires for code in valid if code.expires)])
    starts = [
        code.starts
        for code in license.codes
        if code.starts and today < code.starts <= until and code.code not in old
    ]
    return max(starts, default=None)


def by_feature(license: LicenseFile) -> dict[str, tuple[LicenseCode, ...]]:
    """The codes of each feature."""
    groups: dict[str, list[LicenseCode]] = {}
    for code in license.codes:
        groups.setdefault(code.feature, []).append(code)
    return {feature: tuple(group) for feature, group in groups.items()}
