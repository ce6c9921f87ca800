"""Rendering of a usage report as a single, self-contained and printable HTML file."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from html import escape

from licraft.reports.model.recommendations import (
    format_denial_counts,
    format_recommendation,
    list_advice,
)
from licraft.reports.model.usage_model import (
    DIRECT_USE,
    NAMED_USER_COLUMNS,
    PERCENTILES,
    PRODUCT_COLUMNS,
    UNCOUNTED,
    FeatureUsage,
    MonthUsageRow,
    UsageReport,
    describe_unit_rows,
    list_products,
    optional_hour_columns,
    seats_cell,
    usage_row_cells,
)
from licraft.reports.rendering.csv_report import blank_unprintable
from licraft.reports.rendering.svg_chart import MAX_DAILY_BARS, Bar, render_bar_chart
from licraft.util.headings import name_heading

MAX_DETAILED_FEATURES = 100
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")
_PRODUCT_HEAD = '<th style="text-align:left">'

_STYLE = """
:root { --paper: #fbfbf9; --ink: #1c2024; --soft: #5d666f; --line: #e4e5e1; --seat: 47 111 115;
  --bad: #b3261e; color-scheme: light dark; font: 15px/1.45 system-ui, sans-serif;
  font-variant-numeric: tabular-nums; }
@media (prefers-color-scheme: dark) { :root { --paper: #14171a; --ink: #e9ebe8; --soft: #9aa4ad;
  --line: #2c3238; --seat: 111 185 181; --bad: #f2857c; } }
* { box-sizing: border-box; margin: 0; }
body { background: var(--paper); color: var(--ink); max-width: 1000px; margin: 0 auto;
  padding: 28px 20px 60px; }
h1 { font-size: 26px; letter-spacing: -.02em; } h2 { font-size: 18px; overflow-wrap: anywhere; }
section { margin-top: 34px; } p { margin: 4px 0 12px; } .soft, caption, th { color: var(--soft); }
.bad { color: var(--bad); } .wide { overflow-x: auto; }
table { border-collapse: collapse; width: 100%; }
th, td { text-align: right; padding: 5px 0 5px 12px; font-weight: 400; vertical-align: top;
  border-bottom: 1px solid var(--line); }
th:first-child, td:first-child, .name { text-align: left; padding-left: 0;
  overflow-wrap: anywhere; }
td:first-child { min-width: 7em; } .name + .name { padding-left: 12px; }
table:has(.name + .name) th:nth-child(2) { text-align: left; }
caption { text-align: left; font-size: 13px; padding-bottom: 4px; }
.week { table-layout: fixed; margin-top: 14px; min-width: 640px; }
.week td, .week th { border: 1px solid var(--paper); padding: 2px 0; text-align: center;
  font-size: 11px; }
.week tr > :first-child { width: 40px; min-width: 0; text-align: left; }
svg { display: block; width: 100%; height: auto; font-size: 11px; fill: var(--soft); }
.use { fill: rgb(var(--seat) / .75); } .lack { fill: var(--bad); } .scale { stroke: var(--line); }
.there { stroke: var(--ink); stroke-width: 1.5; stroke-dasharray: 5 3; }
figcaption { color: var(--soft); font-size: .87em; }
figcaption span { display: inline-block; width: 14px; height: 10px; margin: 0 5px 0 12px; }
figcaption .use { background: rgb(var(--seat) / .75); margin-left: 0; }
figcaption .lack { background: var(--bad); }
figcaption .there { height: 4px; border-top: 2px dashed var(--ink); }
.count { paint-order: stroke; stroke: var(--paper); stroke-width: 4px; }
.buy { font-size: 1.15em; padding-left: 1.2em; margin: 10px 0 16px; }
@media print { :root { --paper: #fff; --ink: #000; --soft: #444; --line: #bbb; --seat: 47 111 115;
  --bad: #b3261e; color-scheme: light; font-size: 11px; print-color-adjust: exact; }
  .week { min-width: 0; } section { break-inside: avoid; } thead { display: table-header-group; } }
"""


def render_usage_html(report: UsageReport) -> str:
    """Return the report as a complete HTML document, with user-supplied text escaped."""
    begin = datetime.fromisoformat(report.begin)
    end = datetime.fromisoformat(report.end)
    when = f"{begin:%Y-%m-%d} to {end - timedelta(seconds=1):%Y-%m-%d}"
    used = [usage for usage in report.features if usage.requests or usage.denied]
    more = optional_hour_columns(report.features)
    used.sort(key=lambda usage: (-usage.seat_hours, usage.feature))
    in_units = [usage.in_units for usage in report.features]
    seats = name_heading("Seats", in_units)
    footnote = describe_unit_rows(report.features)
    parts = [
        "<!doctype html>",
        '<html lang="en"><meta charset="utf-8">',
        '<meta name="viewport" content="width=device-width">',
        f"<title>License use, {when}</title><style>{_STYLE}</style>",
        f"<h1>How many {seats.lower()} are enough?</h1><p class=soft>License use, {when}</p>",
        *(f"<p class=bad>{_escape_text(note)}</p>" for note in report.notes),
        *_render_purchase_list(report.features),
        _render_table(
            (
                "Feature",
                seats,
                *(f"For {percent}%" for percent in PERCENTILES),
                *("Never used", "Peak", "Mean", "Requests", "Waited", "Denied"),
                *map(str.capitalize, more),
            ),
            [
                (
                    usage.feature,
                    seats_cell(usage.seats, usage),
                    *usage.enough.values(),
                    usage.idle,
                    usage.peak,
                    usage.mean,
                    usage.requests,
                    usage.waited,
                    sum(usage.denied.values()),
                    *(get(usage) for get in more.values()),
                )
                for usage in report.features
            ],
        ),
        f"<p class=soft>With the {seats.lower()} under <b>For 99%</b>, 99 % of the requests would "
        "have been granted at once. This includes requests that waited or were denied for lack of "
        f"{seats.lower()}.</p>",
        *([f"<p class=soft>{_escape_text(footnote)}</p>"] if footnote else []),
        *_render_named_users(report.features),
        *_render_products(report.features),
        *(_render_feature_section(usage, begin) for usage in used[:MAX_DETAILED_FEATURES]),
    ]
    if report.by not in ("", "product"):
        heads = [
            "Feature",
            report.by.capitalize(),
            "Peak",
            name_heading("Seat-hours", in_units),
            "Requests",
            "Denied",
        ]
        if report.by == "month":
            heads += ["Wanted", *(f"For {percent}%" for percent in PERCENTILES), "Licensed"]
        rows = [
            (name, whose or "-", *rest)
            for name, whose, *rest in map(usage_row_cells, report.shares)
        ]
        if any(group_row.product for group_row in report.shares):
            heads.insert(2, "Product")
            products = (group_row.product or "-" for group_row in report.shares)
            rows = [(*row[:2], name, *row[2:]) for row, name in zip(rows, products, strict=True)]
        table = _render_table(heads, rows)
        parts.append(f"<section><h2>By {report.by}</h2>{table}</section>")
    return "\n".join(parts) + "\n</html>\n"


def _render_purchase_list(features: Sequence[FeatureUsage]) -> list[str]:
    """Render the list of purchase recommendations for features that have too few seats."""
    advice = list_advice(features)
    items = (f"<li><b>{_escape_text(name)}</b>: {_escape_text(text)}" for name, text in advice)
    return [f"<ul class=buy>{''.join(items)}</ul>"] if advice else []


def _render_named_users(features: Iterable[FeatureUsage]) -> list[str]:
    rows = [
        (usage.feature, *(get(usage.named_users) for get in NAMED_USER_COLUMNS.values()))
        for usage in features
        if usage.named_users
    ]
    table = _render_table(("Feature", *NAMED_USER_COLUMNS), rows)
    return [f"<section><h2>Named users</h2>{table}</section>"] if rows else []


def _render_products(features: Iterable[FeatureUsage]) -> list[str]:
    rows = [
        (feature, row.product or DIRECT_USE, *(get(row) for get in PRODUCT_COLUMNS.values()))
        for feature, row in list_products(features)
    ]
    if not rows:
        return []
    return [
        "<section><h2>By product</h2>",
        _render_table(("Feature", "Product", *PRODUCT_COLUMNS), rows),
        "<p class=soft>These units are included in the table above. <b>At peak</b> is a product's "
        "part of the feature's peak. <b>At cap</b> counts the requests that the product's cap held "
        "up. <b>Unmet</b> is the units that requests waited for or were denied.</p></section>",
    ]


def _render_feature_section(usage: FeatureUsage, begin: datetime) -> str:
    denied = format_denial_counts(usage)
    return (
        f"<section><h2>{_escape_text(usage.feature)}</h2><p>{_escape_text(format_recommendation(usage))}"
        + (f" <span class=bad>Denied: {_escape_text(denied)}.</span>" if denied else "")
        + f"</p>{_render_demand_chart(usage, begin)}{_render_week_heat_map(usage)}</section>"
    )


def _render_demand_chart(usage: FeatureUsage, begin: datetime) -> str:
    """Render a chart of the demand per month, or per day if the period is short."""
    seats = "units" if usage.in_units else "seats"
    if len(usage.days) > MAX_DAILY_BARS:
        bars = [_make_month_bar(month, first=month is usage.months[0]) for month in usage.months]
        about = (
            f"{seats.title()} that would have been enough for 99 % of the requests in each month"
        )
        shortfall_label = f"shortfall beyond the licensed {seats}"
        there = "licensed"
    else:
        days = [begin + timedelta(days=number) for number in range(len(usage.days))]
        bars = [
            Bar(
                wanted,
                wanted - peak,
                usage.seats,
                f"{day:%Y-%m-%d}: {peak:,} in use, {wanted:,} wanted",
                _format_day_label(day, len(days)),
            )
            for day, peak, wanted in zip(days, usage.days, usage.wanted_days, strict=True)
        ]
        about = f"The most {seats} in use on each day"
        shortfall_label = f"additional {seats} queued for or denied"
        there = "in service today"
    key = f"<span class=use></span>{about}"
    if any(bar.shortfall for bar in bars):
        key += f" <span class=lack></span>{shortfall_label}"
    if any(bar.available is not None for bar in bars):
        key += f" <span class=there></span>{there}"
    return f"<figure>{render_bar_chart(bars, about)}<figcaption>{key}</figcaption></figure>"


def _make_month_bar(month: MonthUsageRow, *, first: bool) -> Bar:
    wanted = month.enough["99"]
    there = month.licensed
    shortfall = 0 if there is None else max(0, wanted - there)
    year, number = month.name.split("-")
    title = f"{month.name}: {wanted:,} wanted" + ("" if there is None else f", {there:,} licensed")
    label = _MONTHS[int(number) - 1] + (f"\n{year}" if first or number == "01" else "")
    return Bar(wanted, shortfall, there, title, label)


def _format_day_label(day: datetime, days: int) -> str:
    """Return the axis label for a day. If the chart spans over a week, only Mondays are labeled."""
    return f"{day.day} {_MONTHS[day.month - 1]}" if days <= 7 or not day.weekday() else ""


def _render_week_heat_map(usage: FeatureUsage) -> str:
    """Render the mean usage in each hour of the week as a heat map with values."""
    maximum = max(usage.week) or 1.0
    rows = []
    for day, name in enumerate(_DAYS):
        cells = "".join(
            '<td style="background:rgb(var(--seat) / '
            f'{mean / maximum * 0.6:.2f})">{_format_compact_number(mean)}</td>'
            for mean in usage.week[day * 24 : day * 24 + 24]
        )
        rows.append(f"<tr><th>{name}</th>{cells}</tr>")
    hours = "".join(f"<th>{hour}</th>" for hour in range(24))
    return (
        "<div class=wide><table class=week>"
        f"<caption>{'Units' if usage.in_units else 'Seats'} in use on average, by hour</caption>"
        f"<tr><th></th>{hours}</tr>{''.join(rows)}</table></div>"
    )


def _format_compact_number(mean: float) -> str:
    if mean < 0.05:
        return ""
    return (
        f"{mean:.1f}" if mean < 10 else f"{mean / 1000:.1f}k" if mean >= 10_000 else f"{mean:.0f}"
    )


def _render_table(heads: Iterable[str], rows: Iterable[tuple[object, ...]]) -> str:
    head = "".join(
        f"{_PRODUCT_HEAD if text == 'Product' else '<th>'}{_escape_text(text)}</th>"
        for text in heads
    )
    body = "".join(f"<tr>{''.join(map(_render_cell, row))}</tr>" for row in rows)
    return (
        f"<div class=wide><table><thead><tr>{head}</tr></thead><tbody>{body}</tbody></table></div>"
    )


def _render_cell(value: object) -> str:
    if value is UNCOUNTED:  # It stands in a column of numbers.
        return f"<td>{UNCOUNTED}</td>"
    if isinstance(value, str):
        return f"<td class=name>{_escape_text(value)}</td>"
    return f"<td>{'-' if value is None else f'{value:,}'}</td>"


def _escape_text(text: str) -> str:
    """HTML-escape user-supplied text, and blank out control and bidirectional characters."""
    return escape(blank_unprintable(text))
