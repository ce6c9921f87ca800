"""Finds the time that a report is about, from the days that somebody asks for."""

from __future__ import annotations

from datetime import date, datetime, timedelta, tzinfo

OLDEST = date(2000, 1, 1)
_DAYS = 30


def usual_first(end: datetime, by: str) -> date:
    """The first day if none is given: for a table by month, of twelve months with the last."""
    if by != "month":
        return (end - timedelta(days=_DAYS)).date()
    last = last_day(end)
    months = last.year * 12 + last.month - 12
    return date(months // 12, months % 12 + 1, 1)


def last_day(end: datetime) -> date:
    """The last day of a time that has this end."""
    return (end - timedelta(microseconds=1)).date()


def midnight(day: date, zone: tzinfo | None = None) -> datetime:
    """The beginning of a day in a time zone, or in that of this machine."""
    day = max(day, OLDEST)
    return datetime(day.year, day.month, day.day, tzinfo=zone).astimezone(zone)


def end_of(last: date | None, now: datetime, zone: tzinfo | None = None) -> datetime:
    """The end of a last day; `now` if that day is not over, or not given."""
    return midnight(last + timedelta(days=1), zone) if last and last < now.date() else now


def whole_hour(time: datetime, zone: tzinfo | None = None) -> datetime:
    """The beginning of the hour in which a log begins: a report counts whole hours."""
    return time.astimezone(zone).replace(minute=0, second=0, microsecond=0)
