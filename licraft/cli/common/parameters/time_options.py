"""Parsing of date and time options, as people type them and as commands print them."""

import re
import sys
from dataclasses import dataclass
from datetime import date, datetime, time
from typing import Any

import click

from licraft.cli.common.parameters.param_types import DateParam
from licraft.util import value_parsing

_TIME = re.compile(
    r"(?:(.+)[T ])?([0-9]{1,2})(:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]+)?)?)"
    r" ?([A-Z]{1,5}|[+-][0-9]{2}(?::?[0-9]{2})?)?"
)
_EXAMPLES = "14:05, 2026-11-21 or '2026-11-21 14:05'"
_YEARS = range(2000, 3000 if sys.platform == "win32" else 9000)
"""Windows cannot convert later local times."""


@dataclass(frozen=True, slots=True)
class PartialDateTime:
    """A date, a time of day, or both, as given on the command line."""

    day: date | None
    time_of_day: time | None

    def to_datetime(self, today: date, option: str) -> datetime:
        """Return the value as a local datetime.

        The date defaults to `today`, and the time to midnight.
        """
        given = datetime.combine(self.day or today, self.time_of_day or time())
        if given.year not in _YEARS:
            raise click.UsageError(
                f"{option} {given.date()}: expected a year from 2000 to {_YEARS[-1]}"
            )
        moment = given.astimezone()
        if given.tzinfo is None and moment != (other := given.replace(fold=1).astimezone()):
            exists = moment.replace(tzinfo=None) == given
            reason = (
                f"that time occurred twice; write {moment.isoformat()} or {other.isoformat()}"
                if exists
                else "that time was skipped when the clocks were set forward"
            )
            raise click.UsageError(f"{option} '{given}': {reason}")
        return moment


class DateOrTimeParam(click.types.StringParamType):
    """A click parameter type for a date, a time of day, or both.

    It accepts `14:05`, `2026-11-21`, `2026-11-21 14:05:30`, and ISO 8601. A time may end with a UTC
    offset, `UTC`, or the abbreviation of the local time zone.
    """

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        """Parse an option's text into a `PartialDateTime`."""
        text = str(value).strip()
        found = _TIME.fullmatch(text)
        if found is None and (":" in text or not re.search("[0-9]{4}", text)):
            self.fail(f"{value!r}: expected a time such as {_EXAMPLES}", param, ctx)
        day, hour, rest, offset = found.groups() if found else (text, "", "", "")
        if offset and offset.isalpha() and not (offset := _find_zone_offset(offset)):
            self.fail(
                f"{value!r}: expected a time such as 14:05, 14:05 UTC or 14:05+01:00", param, ctx
            )
        try:
            if hour == "24":  # Python would take this for the start of the same day.
                raise ValueError(hour)
            clock = time.fromisoformat(f"{hour:0>2}{rest}{offset or ''}") if found else None
        except ValueError:
            self.fail(f"{value!r}: expected a time from 00:00 to 23:59:59", param, ctx)
        try:
            return PartialDateTime(value_parsing.parse_date(day) if day else None, clock)
        except ValueError as error:
            self.fail(f"{value!r}: expected {error}", param, ctx)


class DayParam(DateParam):
    """A click parameter type for a local day, which may be given by any time on that day."""

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        """Parse an option's text into a `date`."""
        if not re.match(r"\s*2[0-9]{3}-.*:", str(value)):
            return super().convert(value, param, ctx)
        given = DateOrTimeParam().convert(value, param, ctx)
        return datetime.combine(given.day, given.time_of_day).astimezone().date()


def _find_zone_offset(name: str) -> str:
    """Return the UTC offset for an abbreviation, or "". Those of other places are ambiguous."""
    seasons = (datetime(date.today().year, month, 1).astimezone() for month in (1, 7))
    local = {each.tzname(): f"{each:%z}" for each in seasons}
    return "Z" if name in ("Z", "UTC", "GMT") else local.get(name, "")
