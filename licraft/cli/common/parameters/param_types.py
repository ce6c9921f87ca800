"""Click parameter types for durations, counts, fractions and dates.

They parse values as configuration files do, and their errors state the valid range.
`_describe_range` replaces click's notation in `--help`, such as `1<=x<=9`, with words. A range
without an upper limit is not worth showing there.
"""

import math
from collections.abc import Iterable
from typing import Any

import click

from licraft.util import value_parsing

_LARGEST_LIMIT_SHOWN = 10**9
"""A higher limit is only that of a number format, and no user will reach it."""


class DurationParam(click.FloatRange):
    """A click type for a duration such as `90`, `90s`, `1h30m` or `7d`, converted to seconds."""

    def __init__(self, low_s: float = 0.0, high_s: float | None = None) -> None:
        super().__init__(low_s, high_s)

    def _describe_range(self) -> str:
        if self.max is None:
            return ""
        return " to ".join(map(value_parsing.format_duration, (self.min or 0.0, self.max)))

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Convert an option's text or default value to seconds."""
        high_s = math.inf if self.max is None else self.max
        try:
            return value_parsing.parse_duration(value, self.min or 0.0, high_s)
        except ValueError as error:
            self.fail(f"{value!r}: expected {error}", param, ctx)


class CountParam(click.IntRange):
    """A click type for an integer within a range."""

    def __init__(self, low: int, high: int | None = None) -> None:
        super().__init__(low, high)

    def get_metavar(self, *_: Any, **__: Any) -> str:  # The parameters depend on click's version.
        """Return the placeholder for the value in `--help`."""
        return "N"

    def _describe_range(self) -> str:
        if self.max is None or self.max > _LARGEST_LIMIT_SHOWN:
            return ""
        return f"{self.min} to {self.max}"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        """Convert an option's text or default value to an integer."""
        high = math.inf if self.max is None else self.max
        try:
            return value_parsing.parse_count(value, int(self.min or 0), high)
        except ValueError as error:
            self.fail(f"{value!r}: expected {error}", param, ctx)


class FractionParam(click.FloatRange):
    """A click type for a fraction greater than 0 and at most 1."""

    def __init__(self) -> None:
        super().__init__(0, 1, min_open=True)

    def _describe_range(self) -> str:
        return "above 0, at most 1"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Convert an option's text to a fraction."""
        try:
            return super().convert(value, param, ctx)
        except click.BadParameter:
            self.fail(f"{value!r}: expected a number above 0, at most 1, such as 0.8", param, ctx)


class DateParam(click.types.StringParamType):
    """A click type for a date in the format YYYY-MM-DD."""

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> Any:
        """Convert an option's text to a `date`."""
        try:
            return value_parsing.parse_date(value)
        except ValueError as error:
            self.fail(f"{value!r}: expected {error}", param, ctx)


def collect_name_value_options[T](pairs: Iterable[tuple[str, T]]) -> dict[str, T]:
    """Collect NAME=VALUE options into a dict.

    A repeated name is a usage error, since a value would be lost.
    """
    found: dict[str, T] = {}
    for name, value in pairs:
        if name in found:
            raise click.BadParameter(f"{name!r} is given twice")
        found[name] = value
    return found
