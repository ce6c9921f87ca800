"""Date helpers that turn the days a user asks for into the time range of a report."""

from dataclasses import dataclass
from datetime import date, datetime, timedelta, tzinfo

EARLIEST_DATE = date(2000, 1, 1)
_DEFAULT_DAYS = 30


@dataclass(frozen=True, slots=True)
class ReportPeriod:
    """The time range of a report.

    Hours and days are in the time zone `zone`, or else in the machine's time zone.
    """

    begin: datetime
    end: datetime
    zone: tzinfo | None = None

    @property
    def begin_ms(self) -> int:
        """The start in milliseconds since the Unix epoch."""
        return round(self.begin.timestamp() * 1000)

    @property
    def length_ms(self) -> int:
        """The length in milliseconds."""
        return max(1, round((self.end.timestamp() - self.begin.timestamp()) * 1000))


def default_first_day(end: datetime, by: str) -> date:
    """Return a report's default first day: 30 days back, or 12 months for a report by month."""
    if by != "month":
        return (end - timedelta(days=_DEFAULT_DAYS)).date()
    last = last_included_day(end)
    months = last.year * 12 + last.month - 12
    return date(months // 12, months % 12 + 1, 1)


def last_included_day(end: datetime) -> date:
    """Return the last calendar day of a period whose exclusive end is `end`."""
    return (end - timedelta(microseconds=1)).date()


def start_of_day(day: date, zone: tzinfo | None = None) -> datetime:
    """Return midnight at the start of a day, in `zone` or else in the machine's time zone."""
    day = max(day, EARLIEST_DATE)
    return datetime(day.year, day.month, day.day, tzinfo=zone).astimezone(zone)


def period_end(last: date | None, now: datetime, zone: tzinfo | None = None) -> datetime:
    """Return the end of the day `last`, or `now` if that day is None or has not ended yet."""
    return start_of_day(last + timedelta(days=1), zone) if last and last < now.date() else now


def floor_to_hour(time: datetime, zone: tzinfo | None = None) -> datetime:
    """Round a time down to the start of its hour, since reports cover whole hours."""
    return time.astimezone(zone).replace(minute=0, second=0, microsecond=0)
