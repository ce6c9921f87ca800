"""A usage report as CSV, which spreadsheets open as data and never as formulas.

A spreadsheet's list separator depends on the country: it may split the lines elsewhere than at
commas. So no part of a text behind any separator begins like a formula.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from licraft.reports.advice import next_year
from licraft.reports.results import ENOUGH_FOR, UsageReport, cells

# The signs - + = @, also the minus sign and those of full and small width.
_SIGNS = "-+=@\u2212\uff0b\uff0d\uff1d\uff20\ufe62\ufe63\ufe66\ufe6b"
_FORMULA = re.compile(f"""(^|[;|:^~])(?=[ "]*[{_SIGNS}])""")
_SAFE = re.compile(r"(\w[\w ./@+-]*|[0-9]{4}[0-9T-]{7}([0-9]+[:.+-])+[0-9]+)?", re.ASCII)
"""Most names, and times in ISO 8601: they need neither an apostrophe nor quotes."""
_PLAIN = re.compile(r"[\w ./@+-]*")


def usage_csv(report: UsageReport) -> str:
    """The features, or their use by each user, machine, group, hour or month."""
    rows: list[Iterable[object]]
    if report.by:
        heads = ["feature", report.by, "peak", "seat_hours", "requests", "denied"]
        if report.by == "month":
            heads += ["wanted", *(f"enough_for_{percent}_percent" for percent in ENOUGH_FOR)]
            heads += ["licensed"]
        rows = list(map(cells, report.shares))
    else:
        heads = ["feature", "seats", "peak", "mean", "seat_hours", "requests", "waited", "denied"]
        heads += ["idle", *(f"enough_for_{percent}_percent" for percent in ENOUGH_FOR)]
        heads += ["offline_hours", "lingering_hours", "licensed", "buy"]
        heads += ["wanted", "enough_in_busiest_month", "next_year"]
        rows = [
            (
                use.feature,
                use.seats,
                use.peak,
                use.mean,
                use.seat_hours,
                use.requests,
                use.waited,
                sum(use.denied.values()),
                use.idle,
                *use.enough.values(),
                use.offline_hours,
                use.lingering_hours,
                use.licensed,
                use.buy,
                max(use.wanted_days, default=0),
                use.needed,
                next_year(use),
            )
            for use in report.features
        ]
    return as_csv(heads, rows)


def as_csv(heads: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    """A table with its line of heads (RFC 4180)."""
    return "".join(map(csv_line, [heads, *rows]))


def csv_line(values: Iterable[object]) -> str:
    """One line of a table."""
    return ",".join(map(_cell, values)) + "\r\n"


def printable(text: str) -> str:
    """The text with a space for each control and direction character, as commands print it."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else " " for c in text)


def _cell(value: object) -> str:
    """A value as a cell; a text is in quotes unless it is plain."""
    if not isinstance(value, str):
        return "" if value is None else str(value)
    if _SAFE.fullmatch(value):
        return value
    text = _FORMULA.sub(r"\1'", printable(value))
    return text if _PLAIN.fullmatch(text) else '"' + text.replace('"', '""') + '"'
