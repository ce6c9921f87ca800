"""How a license's seat counts change over time as its license codes start and expire."""

from dataclasses import dataclass, replace
from datetime import date, timedelta

from licraft.core.licenses.license import (
    UNCOUNTED_SEATS,
    CodeStatus,
    LicenseCode,
    LicenseFile,
    licensed_seat_counts,
)
from licraft.core.state_version import LATEST_STATE_VERSION

EXPIRY_WARNING_DAYS = (30, 14, 7, 1)
"""How many days before an expiration a warning is sent, once for each value."""

_DAY = timedelta(days=1)
MAX_SCHEDULE_DATES = 50
"""The limit on future dates in a schedule. A feature can have 5,000 codes with distinct dates."""

type SeatSchedule = tuple[tuple[date, int], ...]
"""A feature's seat count today and from each later date on which the count changes."""


def licensed_seat_schedules(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> dict[str, SeatSchedule]:
    """Return each feature's licensed seat count today and on each date when it changes.

    `state_version` is the pool's state format version, which selects the rules for replaced license
    codes. A feature that has only price codes is left out.
    """
    found = {}
    for feature, codes in group_codes_by_feature(license).items():
        if all(code.price for code in codes):
            continue
        part = replace(license, codes=codes)
        steps = [(today, -1)]
        for day in schedule_dates(codes, today):
            count = licensed_seat_counts(part, pool, day, pool_key, state_version)[feature]
            if count != steps[-1][1]:
                steps.append((day, count))
        found[feature] = tuple(steps[1:])
    return found


def schedule_dates(codes: tuple[LicenseCode, ...], today: date) -> list[date]:
    """Return today and the next dates on which one of a feature's codes starts or has expired."""
    return [today, *future_change_dates(codes, today)[:MAX_SCHEDULE_DATES]]


def future_change_dates(codes: tuple[LicenseCode, ...], today: date) -> list[date]:
    """Return the future dates on which a license code becomes valid or stops being valid."""
    days = {code.starts for code in codes if code.starts}
    days |= {code.expires + _DAY for code in codes if code.expires and code.expires < date.max}
    return sorted(day for day in days if day > today)


def seats_on_date(plan: SeatSchedule, day: date) -> int:
    """Return a feature's licensed seats on `day`, given its schedule of seat count changes."""
    return next((seats for since, seats in reversed(plan) if since <= day), 0)


@dataclass(frozen=True, slots=True)
class UpcomingExpiry:
    """An upcoming expiration: `seats` seats of a feature expire after the UTC date `day`.

    `days` is the number of days left, and `warning_days` is the value in `EXPIRY_WARNING_DAYS`
    whose warning is due. If a price code expires, `seats` is 0. `is_uncounted` means that the
    feature stops being uncounted.
    """

    feature: str
    day: date
    days: int
    seats: int
    warning_days: int
    is_uncounted: bool = False


def last_day_with_current_seats(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> date | None:
    """Return the last date on which today's number of seats is still licensed.

    Return None if the seats never expire. `license` must contain the codes of a single feature.
    """
    (plan,) = licensed_seat_schedules(license, pool, today, pool_key, state_version).values()
    end = next((day for day, count in plan if count < plan[0][1]), None)
    if end is not None:
        return end - _DAY
    ends = [code.expires for code in license.codes if code.price is None]
    return None if None in ends else max(filter(None, ends))  # The date is past the schedule.


def licensed_until(
    license: LicenseFile,
    feature: str,
    seats: int,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> date | None:
    """Return the last date on which at least `seats` seats of a feature are licensed.

    Return None if the seats never expire. `seats` is capped at the number licensed today. A license
    code that starts as soon as another one ends extends the date.

    Only a limited number of future start and expiration dates are examined. The result is never
    later than the period that they cover.
    """
    own = replace(license, codes=tuple(code for code in license.codes if code.feature == feature))
    plan = licensed_seat_schedules(own, pool, today, pool_key, state_version).get(
        feature, ((today, 0),)
    )
    enough = max(1, min(seats, plan[0][1]))
    unplanned = next(iter(future_change_dates(own.codes, today)[MAX_SCHEDULE_DATES:]), None)
    end = next((day for day, count in plan if count < enough), unplanned)
    return None if end is None else end - _DAY


def find_upcoming_expiries(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> dict[str, UpcomingExpiry]:
    """Return each feature's next loss of licensed seats, if it is within 30 days.

    The expiration of a license code is ignored if another code replaces it without a gap, or if it
    is for another pool. `state_version` is the pool's state format version.
    """
    ending: dict[date, set[str]] = {}
    for code in license.codes:
        day = code.expires
        if day is None or day == date.max or (day - today).days > EXPIRY_WARNING_DAYS[0]:
            continue
        if code.status(pool, today, pool_key) is CodeStatus.VALID:
            ending.setdefault(day, set()).add(code.feature)
    found: dict[str, UpcomingExpiry] = {}
    for day in sorted(ending):
        features = ending[day] - found.keys()
        part = replace(license, codes=tuple(c for c in license.codes if c.feature in features))
        before, after = (
            licensed_seat_counts(part, pool, when, pool_key, state_version)
            for when in (day, day + _DAY)
        )
        days = (day - today).days
        notice = min(n for n in EXPIRY_WARNING_DAYS if days <= n)
        for feature in features:
            if (fewer := before.get(feature, 0) - after.get(feature, 0)) > 0:
                is_uncounted = before[feature] >= UNCOUNTED_SEATS > after.get(feature, 0)
                found[feature] = UpcomingExpiry(feature, day, days, fewer, notice, is_uncounted)
    return found


def find_expired_features(
    license: LicenseFile, pool: str, today: date, pool_key: str | None = None
) -> dict[str, date]:
    """Return the last licensed date of each feature whose license has expired.

    A feature that still has a valid license code is not included.
    """
    ends: dict[str, date] = {}
    valid = set()
    for code in license.codes:
        status = code.status(pool, today, pool_key)
        if status is CodeStatus.VALID:
            valid.add(code.feature)
        elif status is CodeStatus.EXPIRED and code.expires and not code.cancels:
            ends[code.feature] = max(code.expires, ends.get(code.feature, code.expires))
    return {feature: day for feature, day in ends.items() if feature not in valid}


def latest_start_date_of_new_codes(
    license: LicenseFile,
    existing: LicenseFile,
    pool: str,
    today: date,
    until: date,
    pool_key: str | None = None,
) -> date | None:
    """Return the latest future start date among newly added license codes, or None.

    A code is new if it is in `license` but not in `existing`. A start date is ignored if it is
    later than `until`, or if any currently valid code expires before that start date.
    """
    old = {code.code for code in existing.codes}
    valid = [c for c in license.codes if c.status(pool, today, pool_key) is CodeStatus.VALID]
    until = min([until, *(code.expires for code in valid if code.expires)])
    starts = [
        code.starts
        for code in license.codes
        if code.starts and today < code.starts <= until and code.code not in old
    ]
    return max(starts, default=None)


def group_codes_by_feature(license: LicenseFile) -> dict[str, tuple[LicenseCode, ...]]:
    groups: dict[str, list[LicenseCode]] = {}
    for code in license.codes:
        groups.setdefault(code.feature, []).append(code)
    return {feature: tuple(group) for feature, group in groups.items()}
