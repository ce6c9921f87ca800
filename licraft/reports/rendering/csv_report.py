"""Rendering of reports as CSV, escaped so that spreadsheets never run a cell as a formula.

A spreadsheet's list separator depends on its locale, so it may split lines at characters other than
commas. Text that looks like a formula is therefore escaped after every possible separator.
"""

import re
from collections.abc import Iterable
from functools import cache

from msgspec.structs import astuple

from licraft.reports.model.recommendations import forecast_next_year
from licraft.reports.model.usage_model import (
    DIRECT_USE,
    PERCENTILES,
    FeatureUsage,
    UsageReport,
    list_products,
    seats_cell,
    usage_row_cells,
)
from licraft.schema.usage_report import NamedUsage, ProductUsage

# The characters - + = @, plus the Unicode minus sign and the fullwidth and small variants.
_SIGNS = "-+=@\u2212\uff0b\uff0d\uff1d\uff20\ufe62\ufe63\ufe66\ufe6b"
_FORMULA = re.compile(f"""(^|[;|:^~])(?=[ "]*[{_SIGNS}])""")
_SAFE = re.compile(r"(\w[\w ./@+-]*|[0-9]{4}[0-9T-]{7}([0-9]+[:.+-])+[0-9]+)?", re.ASCII)
"""Matches most names and ISO 8601 times, which need neither escaping nor quoting."""
_PLAIN = re.compile(r"[\w ./@+-]*")


def render_usage_csv(report: UsageReport) -> str:
    """Return a usage report as CSV, with a row per feature or per row of its `by` breakdown."""
    rows: list[Iterable[object]]
    if report.by == "product":
        return render_product_csv(report)
    if report.by:
        heads = ["feature", report.by, "peak", "seat_hours", "requests", "denied"]
        if report.by == "month":
            heads += ["wanted", *(f"enough_for_{percent}_percent" for percent in PERCENTILES)]
            heads += ["licensed"]
        rows = list(map(usage_row_cells, report.shares))
        if any(group_row.product for group_row in report.shares):
            heads += ["product"]
            rows = [
                (*usage_row_cells(group_row), group_row.product or "")
                for group_row in report.shares
            ]
    else:
        heads = ["feature", "seats", "peak", "mean", "seat_hours", "requests", "waited", "denied"]
        heads += ["idle", *(f"enough_for_{percent}_percent" for percent in PERCENTILES)]
        heads += ["offline_hours", "lingering_hours", "licensed", "buy"]
        heads += ["wanted", "enough_in_busiest_month", "next_year"]
        rows = [
            (
                usage.feature,
                seats_cell(usage.seats, usage),
                usage.peak,
                usage.mean,
                usage.seat_hours,
                usage.requests,
                usage.waited,
                sum(usage.denied.values()),
                usage.idle,
                *usage.enough.values(),
                usage.offline_hours,
                usage.lingering_hours,
                seats_cell(usage.licensed, usage),
                usage.buy,
                max(usage.wanted_days, default=0),
                usage.needed,
                forecast_next_year(usage),
            )
            for usage in report.features
        ]
        if any(usage.products for usage in report.features):
            heads += ["unit_hours_by_product", "needed_for"]
            more = map(_describe_products, report.features)
            rows = [(*row, *cells) for row, cells in zip(rows, more, strict=True)]
        if any(usage.named_users for usage in report.features):
            heads += (f"named_{name}" for name in NamedUsage.__struct_fields__)
            blank = (None,) * len(NamedUsage.__struct_fields__)
            rows = [
                (*row, *(astuple(usage.named_users) if usage.named_users else blank))
                for row, usage in zip(rows, report.features, strict=True)
            ]
    return format_csv(heads, rows)


def render_product_csv(report: UsageReport) -> str:
    """Return the products of a usage report's counted features as CSV."""
    rows = ((feature, *astuple(row)) for feature, row in list_products(report.features))
    return format_csv(("feature", *ProductUsage.__struct_fields__), rows)


def _describe_products(usage: FeatureUsage) -> tuple[str, str]:
    """Return a feature's products as text, because rows of their own would count units twice."""
    products = usage.products or ()
    hours = ", ".join(f"{row.product or DIRECT_USE}: {row.unit_hours}" for row in products)
    return hours, ", ".join(name or DIRECT_USE for name in usage.needed_for or ())


def format_csv(heads: Iterable[str], rows: Iterable[Iterable[object]]) -> str:
    """Format a header row and data rows as CSV (RFC 4180)."""
    format_text = cache(_format_cell)  # A long report repeats the same few thousand names.
    lines = [
        ",".join(
            ["" if v is None else format_text(v) if isinstance(v, str) else str(v) for v in row]
        )
        for row in [heads, *rows]
    ]
    return "\r\n".join(lines) + "\r\n"


def encode_csv(text: str, *, is_ascii: bool = True) -> bytes:
    """Encode a CSV file or its beginning. Pass whether the rest of the file `is_ascii`.

    Excel reads UTF-8 only after a byte order mark. Some scripts do not expect one, so it is left
    out where it makes no difference.
    """
    return text.encode("utf-8" if is_ascii and text.isascii() else "utf-8-sig")


def format_csv_row(values: Iterable[object]) -> str:
    """Format one CSV row, including its line ending."""
    return ",".join(map(_format_cell, values)) + "\r\n"


def blank_unprintable(text: str) -> str:
    """Replace each control and bidirectional character with a space, as command output does."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else " " for c in text)


def _format_cell(value: object) -> str:
    """Format a value as a CSV cell, with formulas escaped and quotes added where needed."""
    if not isinstance(value, str):
        return "" if value is None else str(value)
    if _SAFE.fullmatch(value):
        return value
    text = _FORMULA.sub(r"\1'", blank_unprintable(value))
    return text if _PLAIN.fullmatch(text) else '"' + text.replace('"', '""') + '"'
