"""The schedule of a policy rule: a date range, days of the week, and hours of the day.

from: 2027-01-11
until: 2027-01-15
days: mon-fri
hours: 8:00-18:00
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from zoneinfo import ZoneInfo

from licraft.util.value_parsing import parse_date

SCHEDULE_KEYS = ("from", "until", "days", "hours")
_WEEK = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_HOURS = re.compile(r"(\d{1,2})(?::([0-5]\d))?\s*-\s*(\d{1,2})(?::([0-5]\d))?")
_DAY_MINUTES = 24 * 60
_LAST_DAY = date(9999, 12, 1)
_ONE_DAY = timedelta(days=1)
_DAYS_SPANNED_BY_WEEK = 8
"""A full week that starts in the middle of a day spans eight calendar days."""


def to_utc_datetime(time_s: float) -> datetime:
    """Convert a Unix time to a datetime in UTC."""
    return datetime.fromtimestamp(time_s, UTC)


@dataclass(frozen=True)
class RuleSchedule:
    """The times at which a policy rule is active, in the time zone `zone`.

    `hours` holds the start and end as minutes since midnight. If the end is before the start, the
    range runs overnight and belongs to the day on which it starts.
    """

    begins: date = date.min
    ends: date = date.max
    weekdays: frozenset[int] = frozenset()
    hours: tuple[int, int] = (0, _DAY_MINUTES)
    zone: tzinfo = UTC

    def is_active(self, moment: datetime) -> bool:
        """Return whether the schedule is active at time `moment`."""
        if self is ALWAYS:
            return True
        local = moment.astimezone(self.zone)
        today = local.date()
        minute = local.hour * 60 + local.minute
        begin, end = self.hours
        if begin >= end and minute < end:
            today -= _ONE_DAY
        elif minute < begin or (begin < end <= minute):
            return False
        in_week = not self.weekdays or today.weekday() in self.weekdays
        return in_week and self.begins <= today <= self.ends

    def list_transitions(self, after: datetime) -> Iterator[datetime]:
        """Yield the times later than `after` at which the schedule may turn on or off.

        A schedule repeats weekly, and its pattern changes only on its start and end dates. So at
        most three weeks are covered: the week from `after`, the week from the start date, and the
        week from the end date.
        """
        today = after.astimezone(self.zone).date()
        bounds = (day for day in (self.begins, self.ends) if today < day < _LAST_DAY)
        for first in (today, *bounds):
            for number in range(_DAYS_SPANNED_BY_WEEK):
                day = datetime.combine(first + number * _ONE_DAY, time(), self.zone)
                for minute in self.hours:
                    local = day + timedelta(minutes=minute)
                    if (moment := local.astimezone(UTC)) > after:
                        yield moment

    def __str__(self) -> str:
        parts = [
            f"from {self.begins}" if self.begins > date.min else "",
            f"until {self.ends}" if self.ends < date.max else "",
            f"on {format_weekdays(self.weekdays)}" if self.weekdays else "",
            "{} to {}".format(*map(_format_time_of_day, self.hours))
            if self.hours != ALWAYS.hours
            else "",
        ]
        return " ".join(part for part in parts if part)


ALWAYS = RuleSchedule()


def format_weekdays(weekdays: frozenset[int]) -> str:
    """Format days of the week in policy syntax, such as `sat, sun`."""
    return ", ".join(_WEEK[n] for n in sorted(weekdays))


def parse_schedule(raw_rule: Mapping[str, object], zone: tzinfo) -> RuleSchedule:
    """Parse a rule's schedule keys. Raise ValueError with the reason if they are invalid."""
    if not any(key in raw_rule for key in SCHEDULE_KEYS):
        return ALWAYS
    begins = _parse_date(raw_rule, "from", date.min)
    ends = _parse_date(raw_rule, "until", date.max)
    if ends < begins:
        raise ValueError("until: it ends before it begins")
    weekdays = _parse_weekdays(str(raw_rule["days"])) if "days" in raw_rule else frozenset()
    hours = _parse_hours(str(raw_rule["hours"])) if "hours" in raw_rule else ALWAYS.hours
    return RuleSchedule(begins, ends, weekdays, hours, zone)


def parse_time_zone(name: object) -> tzinfo:
    """Return the time zone for a name such as Europe/Berlin. Raises ValueError."""
    try:
        return ZoneInfo(str(name)) if name is not None else UTC
    except KeyError, ValueError, OSError:
        raise ValueError(f"`{name}` is not a time zone: use a name such as Europe/Berlin") from None


def _parse_date(raw_rule: Mapping[str, object], key: str, default: date) -> date:
    try:
        return parse_date(raw_rule[key]) if key in raw_rule else default
    except ValueError as error:
        raise ValueError(f"{key}: expected {error}") from None


def _parse_weekdays(text: str) -> frozenset[int]:
    """Parse `mon-fri` or `sat, sun` into weekday numbers, with Monday as 0."""
    found: set[int] = set()
    for part in text.lower().split(","):
        first, _, last = (name.strip()[:3] for name in part.partition("-"))
        if first not in _WEEK or (last or first) not in _WEEK:
            raise ValueError("days: expected days of the week such as `mon-fri` or `sat, sun`")
        begin, end = _WEEK.index(first), _WEEK.index(last or first)
        found.update(n % 7 for n in range(begin, end + 1 + (7 if end < begin else 0)))
    return frozenset(found)


def _parse_hours(text: str) -> tuple[int, int]:
    match = _HOURS.fullmatch(text.strip())
    begin, end = (int(match[n]) * 60 + int(match[n + 1] or 0) for n in (1, 3)) if match else (0, 0)
    if begin == end or max(begin, end) > _DAY_MINUTES:
        raise ValueError("hours: expected two times of the day such as `8:00-18:00`")
    return begin, end


def _format_time_of_day(minute: int) -> str:
    return f"{minute // 60}:{minute % 60:02}"
