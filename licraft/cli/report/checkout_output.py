"""Table, CSV and JSON output of past checkouts.

The rows are printed in batches, because the list can be huge.
"""

import json
from collections.abc import Iterator, Sequence
from datetime import datetime

import click
import msgspec

from licraft.cli.common.terminal.output import (
    Columns,
    format_table_lines,
    lay_out_columns,
    print_table,
)
from licraft.reports.model.checkout_rows import CheckoutReport, CheckoutRow
from licraft.reports.rendering.csv_report import encode_csv, format_csv_row
from licraft.util.headings import name_heading
from licraft.util.value_parsing import format_duration

_BATCH_SIZE = 1000
_PRODUCT_FIELDS = ("product", "product_seats", "mean_seats")
"""The fields that are printed only if a checkout has a product."""
_REASONS = {
    "time_limit": "time limit reached",
    "released": "released by its user",
    "no_seats": "no seats left",
}
_OPTIONAL_COLUMNS = ("SERVERS", "APP", "DURATION", "HOST")

COLUMNS: Columns[CheckoutRow] = {
    "FEATURE": lambda row: row.feature,
    "SEATS": lambda row: row.seats,
    "USER": lambda row: row.user or None,
    "HOST": lambda row: row.host or None,
    "APP": lambda row: row.app or None,
    "START": lambda row: _format_local_time(row.start) if row.start else "?",
    "END": lambda row: (
        _format_local_time(row.end) if row.end else "-" if row.status == "open" else "?"
    ),
    "DURATION": lambda row: "?" if row.seconds is None else _format_checkout_duration(row.seconds),
    "STATUS": lambda row: row.status.replace("_", " "),
    "SERVERS": lambda row: ",".join(row.servers) or None,
}


def print_checkout_table(rows: Sequence[CheckoutRow]) -> None:
    """Print the rows in aligned columns.

    A long table is printed as plain text even on a terminal.
    """
    columns = dict(COLUMNS)
    if _has_products(rows):
        first = {name: COLUMNS[name] for name in ("FEATURE", "SEATS")}
        columns = {**first, "PRODUCT": _format_product, **columns}
    if any(row.site for row in rows):
        columns["SITE"] = lambda row: row.site or None
    if any(row.kind != "online" or row.reason or row.mean_seats is not None for row in rows):
        columns["NOTE"] = _format_note_column
    in_units = {bool(row.product) for row in rows}
    columns = {name_heading(name, in_units): get for name, get in columns.items()}
    if len(rows) <= _BATCH_SIZE:
        print_table(columns, rows, _OPTIONAL_COLUMNS)
        return
    widths = dict.fromkeys(columns, 0)
    for part in _split_into_batches(rows):
        for column in lay_out_columns(columns, part):
            widths[column.name] = max(widths[column.name], column.width)
    for number, part in enumerate(_split_into_batches(rows)):
        table = [
            column._replace(width=widths[column.name]) for column in lay_out_columns(columns, part)
        ]
        lines = format_table_lines(table)[1 if number else 0 :]
        click.echo("\n".join(line.rstrip() for line in lines))


def print_checkout_csv(rows: Sequence[CheckoutRow]) -> None:
    """Print the rows as CSV, with the same fields as the JSON output."""
    omitted = _list_unused_fields(rows)
    fields = [name for name in CheckoutRow.__struct_fields__ if name not in omitted]
    is_ascii = all(f"{r.feature}{r.user}{r.host}{r.app}{r.product}{r.job}".isascii() for r in rows)
    click.echo(encode_csv(format_csv_row(fields), is_ascii=is_ascii), nl=False)
    for part in _split_into_batches(rows):
        lines = (
            format_csv_row(
                {**_row_to_dict(row, omitted), "servers": " ".join(row.servers)}.values()
            )
            for row in part
        )
        click.echo("".join(lines).encode(), nl=False)


def print_checkout_json(report: CheckoutReport) -> None:
    """Print the report as ASCII-only JSON, with one line per checkout."""
    click.echo("{")
    for name in ("begin", "end", "missing", "notes"):
        click.echo(f'  "{name}": {json.dumps(getattr(report, name))},')
    click.echo('  "checkouts": [', nl=False)
    omitted = _list_unused_fields(report.checkouts)
    for number, part in enumerate(_split_into_batches(report.checkouts)):
        lines = ",".join(f"\n    {json.dumps(_row_to_dict(row, omitted))}" for row in part)
        click.echo(("," if number else "") + lines, nl=False)
    click.echo("\n  ]\n}")


def _split_into_batches(rows: Sequence[CheckoutRow]) -> Iterator[Sequence[CheckoutRow]]:
    return (rows[start : start + _BATCH_SIZE] for start in range(0, len(rows), _BATCH_SIZE))


def _has_products(rows: Sequence[CheckoutRow]) -> bool:
    return any(row.product for row in rows)


def _list_unused_fields(rows: Sequence[CheckoutRow]) -> tuple[str, ...]:
    unused = () if _has_products(rows) else _PRODUCT_FIELDS
    return unused if any(row.site for row in rows) else (*unused, "site")


def _row_to_dict(row: CheckoutRow, omitted: Sequence[str]) -> dict[str, object]:
    """Return a row's fields as a dict, with times in the local time zone."""
    fields = msgspec.structs.asdict(row)
    for name in omitted:
        del fields[name]
    for name in ("start", "end", "offline_since"):
        if fields[name] is not None:
            fields[name] = fields[name].astimezone().isoformat(timespec="milliseconds")
    return fields


def _format_local_time(time: datetime) -> str:
    return time.astimezone().isoformat(" ", "seconds")[: len("2026-11-21 14:05:00")]


def _format_checkout_duration(seconds: float) -> str:
    return "<1s" if seconds < 1 else format_duration(round(seconds))


def _format_product(row: CheckoutRow) -> str | None:
    if not row.product:
        return None
    return row.product if row.product_seats == 1 else f"{row.product} ({row.product_seats} seats)"


def _format_note_column(row: CheckoutRow) -> str:
    if row.mean_seats is None:
        return _describe_checkout(row)
    mean = f"repriced, {round(row.mean_seats, 1):,} units on average"
    return "; ".join(filter(None, (_describe_checkout(row), mean)))


def _describe_checkout(row: CheckoutRow) -> str:
    if row.reason:
        return _REASONS.get(row.reason, row.reason)
    if row.kind == "loop":
        return f"{row.checkouts:,} brief checkout{'s' * (row.checkouts != 1)} in a loop"
    if row.kind == "booked":
        return f"booked by job {row.job}"
    if row.offline_since is not None:
        return f"offline since {_format_local_time(row.offline_since)}"
    return "" if row.kind == "online" else row.kind
