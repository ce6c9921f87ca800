"""Reading of orders from a CSV file, as spreadsheets and shops export it.

A customer can keep any code, and a term that is left out is unlimited. A column or a cell whose
meaning is uncertain is therefore an error, and is never guessed. Only the vendor can skip it.
"""

import json
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date
from typing import Any

from licraft.errors import LicenseError, TextError
from licraft.licensing.codes import MAX_ID_CHARS, ORDER_FIELDS, find_missing_term, read_order
from licraft.licensing.inheritance import LIMIT_FIELDS
from licraft.licensing.lint import suggest_spelling
from licraft.licensing.quoting import shown
from licraft.licensing.spreadsheet import CsvSheet, normalize_heading, parse_possible_dates
from licraft.util.text_input import decode_text

_COLUMNS = {
    **{name: name for name in ORDER_FIELDS if name != "pool_history"},
    **{"seats": "count", "trial": "trial_days", "option": "options", "e_mail": "email"},
    **{"order_id": "id", "machine_id": "machine", "customer_name": "customer"},
}
"""The field of an order for each heading."""
_NOTE_COLUMNS = ("note", "notes", "comment", "comments", "remark", "remarks")
_LIMITING_FIELDS = (
    *("starts", "expires", "version", "pool", "pool_key", "machine", "options", "trial_days"),
    *("named_users", "renews", "replaces", *LIMIT_FIELDS),
)
_MAPPING_ADVICE = "name the wanted columns with --column FIELD=HEADING"
_MAX_NAMED_COLUMNS = 200
_DATE_FIELDS = ("starts", "expires")
_FLAGS = {
    **dict.fromkeys(("true", "yes", "y", "x", "1"), True),
    **dict.fromkeys(("false", "no", "n", "0"), False),
}
_PLACEHOLDER = re.compile(r"#[A-Z/0]+[!?]|#?(?i:n/a|null)|NA|NaN|None|\\N|[-#?\u2013\u2014]+")
_TOTALS_ROW = re.compile(r"(?i)(grand )?(totals?|sum):?[\d\s.,]*")
_NUMERIC_DATE = re.compile(r"([0-9]{1,4})([-/.]) ?([0-9]{1,2})\2 ?([0-9]{1,4})")
_MIDNIGHT = re.compile(r"[T ](0?0:00(:00(\.0+)?)?Z?|12:00(:00)? AM)$")
_SERIAL_OR_NAMED_DATE = re.compile(
    r"[4-7]\d{4}|20\d{6}|(\d\d?\W+[A-Za-z]+|[A-Za-z]+\W+\d\d?)\W+(\d\d){1,2}"
)
_DAY_FIRST = "day/month/year"
_MONTH_FIRST = "month/day/year"
_YEAR_FIRST = "year/month/day"


@dataclass(frozen=True, slots=True)
class OrderLine:
    """An order, and the line on which it starts. It has either `fields` or an `error`."""

    number: int
    fields: Mapping[str, Any]
    error: str = ""


def read_order_table(
    data: bytes,
    ignored: Iterable[str],
    warn: Callable[[str], None],
    columns: Sequence[tuple[str, str]] = (),
    defaults: Sequence[tuple[str, str]] = (),
) -> list[OrderLine]:
    """Parse a CSV file of orders, without the `ignored` columns.

    `columns` pairs fields with headings. If there are any, all other columns are ignored.
    `defaults` pairs fields with the values for orders that have none. Raises LicenseError for a
    fault that does not concern a single order.
    """
    mapping = [(_find_field(field), normalize_heading(heading)) for field, heading in columns]
    fixed = {_find_field(field): value for field, value in defaults}
    if len(fixed) < len(defaults):
        raise LicenseError("two defaults are for the same field: remove one")
    sheet = _open_mapped_sheet(data, mapping) if mapping else _open_sheet(data)
    try:
        decode_text(data, "", len(data))  # Only a sales register may be in Windows-1252.
    except TextError as error:
        raise LicenseError(str(error)) from None
    skipped = {*_NOTE_COLUMNS, *map(normalize_heading, ignored)}
    fields = None if mapping else _map_columns(sheet.headings, skipped)
    rows = {
        sheet.line_of(number): cells
        for number, _, cells in sheet.iter_rows()
        if any(cells[1:]) or (any(cells) and not cells[0].startswith("#"))
    }
    if rows and _TOTALS_ROW.fullmatch(" ".join(rows[max(rows)]).strip()):
        warn(f"line {rows.popitem()[0]} is skipped as a row of totals")
    if fields is None:
        _reject_unmapped_terms(sheet.headings, mapping, skipped)
        fields = list(dict.fromkeys(field for field, _ in mapping))
        rows = {line: _select_cells(sheet.headings, mapping, cells) for line, cells in rows.items()}
    dates = [
        cell
        for cells in rows.values()
        for field, cell in zip(fields, cells, strict=False)
        if field in _DATE_FIELDS
    ]
    date_order = _infer_date_order(dates, warn)
    orders = []
    for line, cells in rows.items():
        try:
            orders.append(OrderLine(line, _parse_row(fields, cells, date_order, fixed)))
        except LicenseError as error:
            orders.append(OrderLine(line, {}, str(error)))
    return orders


def _open_sheet(data: bytes) -> CsvSheet:
    with suppress(LicenseError):
        return CsvSheet(data, ["renews"])  # A renewal inherits its feature.
    try:
        return CsvSheet(data, ["feature"])
    except LicenseError as error:
        if "no row" not in str(error):
            raise
        raise LicenseError(f"{error}. For a shop's export, {_MAPPING_ADVICE}") from None


def _open_mapped_sheet(data: bytes, mapping: Sequence[tuple[str, str]]) -> CsvSheet:
    for field, count in Counter(field for field, _ in mapping).items():
        if count > 1 and field != "id":
            raise LicenseError(f"two columns give `{field}`: remove one")
    for _, heading in mapping:  # The error then names the heading that is missing.
        CsvSheet(data, [heading])
    return CsvSheet(data, [heading for _, heading in mapping])


def _find_field(name: str) -> str:
    if field := _COLUMNS.get(normalize_heading(name).replace("-", "_")):
        return field
    raise LicenseError(
        f"{shown(name)} is not a field of an order{suggest_spelling(name, _COLUMNS)}"
    )


def _reject_unmapped_terms(
    headings: Sequence[str], mapping: Sequence[tuple[str, str]], skipped: Collection[str]
) -> None:
    used = {name for pair in mapping for name in pair}
    for heading in headings:
        field = _COLUMNS.get(heading.replace("-", "_"))
        if field in _LIMITING_FIELDS and not used & {field, heading} and heading not in skipped:
            raise LicenseError(
                f"no --column names the column `{heading}`, so the codes would not have its limit: "
                f"add --column {field}={heading}, or skip it with --ignore-column {heading}"
            )


def _select_cells(
    headings: Sequence[str], mapping: Sequence[tuple[str, str]], cells: Sequence[str]
) -> list[str]:
    """Return a row's cell for each mapped field, up to the first one that the row is missing.

    An ID may have several parts, such as an order's number and an article. Shops write `#1001`.
    """
    if any(cells[len(headings) :]):  # An unquoted separator has shifted the cells.
        return [*[""] * len(headings), *cells[len(headings) :]]
    by_heading = dict(zip(headings, cells, strict=False))
    selected = []
    for field in dict.fromkeys(field for field, _ in mapping):
        if any(name == field and heading not in by_heading for name, heading in mapping):
            break
        parts = [by_heading[heading] for name, heading in mapping if name == field]
        if field == "id":
            parts = [part.removeprefix("#") for part in parts]
        selected.append(":".join(filter(None, parts)))
    return selected


def _map_columns(headings: Sequence[str], ignored: Collection[str]) -> list[str | None]:
    """Return each column's field: None if it is ignored, and "" if it has no heading."""
    fields = [
        None if heading in ignored else _COLUMNS.get(heading.replace("-", "_"), "")
        for heading in headings
    ]
    unknown = [name for name, field in zip(headings, fields, strict=True) if name and field == ""]
    if len(unknown) == 1:
        raise LicenseError(
            f"the column {shown(unknown[0])} is not a field of an order"
            f"{suggest_spelling(unknown[0], _COLUMNS)}: rename it, or skip it with --ignore-column"
        )
    if unknown:
        names = ", ".join(map(shown, unknown[:_MAX_NAMED_COLUMNS]))
        raise LicenseError(
            f"{len(unknown)} columns are not fields of an order: {names}. Rename them, skip each "
            f"with --ignore-column, or {_MAPPING_ADVICE}"
        )
    for field, count in Counter(filter(None, fields)).items():
        if count > 1:
            raise LicenseError(f"two columns give `{field}`: remove one")
    return fields


def _parse_row(
    fields: Sequence[str | None], cells: Sequence[str], date_order: str, defaults: Mapping[str, str]
) -> dict[str, Any]:
    if missing_cell := next(filter(None, fields[len(cells) :]), None):
        # Without its last terms, a row that was cut off would sell more than was ordered.
        raise LicenseError(f"it ends before the column `{missing_cell}`: add the empty cells")
    order: dict[str, Any] = {}
    texts = dict(defaults)
    for index, cell in enumerate(cells):
        field = fields[index] if index < len(fields) else ""
        if cell and field == "":
            raise LicenseError(
                f"{shown(cell)} is in column {index + 1}, which has no heading: add one, or put "
                "quotes around a value that contains the separator"
            )
        if cell and field:
            texts[field] = cell
    for field, cell in texts.items():
        try:
            # Some exports write ="007" to keep a spreadsheet from dropping the zeros.
            order[field] = _parse_cell(field, re.sub(r'^="(.+)"$', r"\1", cell), date_order)
        except ValueError as error:
            raise LicenseError(f"`{field}` is {shown(cell)}; expected {error}") from None
    if not order.keys() & {"renews", "replaces"}:
        if "paid_with" not in order and (names := sorted(order.keys() & {"order", "price"})):
            raise LicenseError(
                f"`{names[0]}` is a term of a price code, and needs `paid_with`: if the column "
                "means something else, rename it, or skip it with --ignore-column"
            )
        if missing := find_missing_term(order):
            other = ", and so is `machine`" if missing == "count" and "machine" in fields else ""
            raise LicenseError(f"`{missing}` is missing{other}")
    return read_order(json.dumps(order), with_customer=True)


def _parse_cell(field: str, cell: str, date_order: str) -> object:
    """Convert a cell to its value in a JSON order. Raises ValueError with what was expected."""
    if _PLACEHOLDER.fullmatch(cell):
        raise ValueError("a value or an empty cell")
    match field:
        case "count" | "named_users" | "grace_days" | "order":
            if number := re.fullmatch(r"\+?([0-9]{1,12})([.,]00?)?", cell):
                return int(number[1])
            raise ValueError("a whole number without separators")
        case "uncounted" | "no_write_off" | "add_up" | "any_pool":
            if cell.lower() in _FLAGS:
                return _FLAGS[cell.lower()]
            raise ValueError("yes or no")
        case "starts" | "expires":
            return _normalize_date(cell, date_order)
        case "customer":  # Joiners and direction marks are invisible, but not printable.
            return re.sub("[\u200b-\u200f]", "", cell)
        case "replaces" | "without":
            return re.findall(r"[^\s,;]+", cell)
        case "options":
            return _parse_options(cell)
        case "id" if not re.fullmatch(rf"[A-Za-z0-9._:-]{{1,{MAX_ID_CHARS}}}", cell):
            raise ValueError(f"at most {MAX_ID_CHARS} letters, digits and . _ : -")
        case "version" if re.fullmatch(r"\d+[,'\s][\d.,]+", cell):
            raise ValueError("a version such as 2027.1: format the column as text")
    return cell


def _parse_options(cell: str) -> dict[str, str]:
    parts = re.split(r"[\s;,](?=[^\s;,=]+=)", cell)
    pairs = [part.strip().rstrip(";,").partition("=") for part in parts]
    options = {name.strip(): value.strip() for name, equals, value in pairs if name and equals}
    if len(options) < len(pairs):
        raise ValueError("NAME=VALUE pairs with different names, separated by spaces")
    return options


def _read_numeric_date(cell: str) -> dict[str, date]:
    """Return the dates that a cell such as `01/02/2030` can mean, by the order of its parts."""
    found = _NUMERIC_DATE.fullmatch(_MIDNIGHT.sub("", cell))
    if found is None:
        return {}
    first, separator, second, third = found.groups()
    layouts = {_DAY_FIRST: (third, second, first)}
    if separator != "." or len(first) == 4:
        layouts |= {_MONTH_FIRST: (third, first, second), _YEAR_FIRST: (first, second, third)}
    dates = {}
    for order, (year, month, day) in layouts.items():
        if len(year) in (2, 4):
            with suppress(ValueError):
                dates[order] = date(int(f"20{year}"[-4:]), int(month), int(day))
    return dates


def _infer_date_order(cells: Iterable[str], warn: Callable[[str], None]) -> str:
    """Return the only order of day, month and year that fits all of a file's dates, or ""."""
    # Dates with dots or a leading year are never ambiguous, and say nothing about the others.
    local = [cell for cell in cells if re.match(r"\d\d?[-/]", cell)]
    readings = [dates for dates in map(_read_numeric_date, local) if dates]
    orders = {_DAY_FIRST, _MONTH_FIRST, _YEAR_FIRST}.intersection(*readings)
    if len(orders) != 1:
        return ""
    (order,) = orders
    if any(len(dates) > 1 for dates in readings):
        warn(f"dates are read as {order}, the only order that fits all of them")
    return order


def _normalize_date(cell: str, order: str) -> str:
    """Rewrite a date as YYYY-MM-DD. Other text, such as `1y`, is checked when it is signed."""
    readings = _read_numeric_date(cell)
    days = {readings[order]} if order in readings else set(readings.values())
    if _SERIAL_OR_NAMED_DATE.fullmatch(cell):
        days = {day for day in parse_possible_dates(cell) if day.year >= 2000}
    if len(days) > 1:
        raise ValueError(f"YYYY-MM-DD, because it can mean {' or '.join(sorted(map(str, days)))}")
    return str(days.pop()) if days else cell
