"""Output for people and scripts: tables, JSON and messages.

Results go to standard output, everything else to standard error.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Literal, NamedTuple, TypeVar

from licraft.cli.common.messages import at_terminal as at_terminal
from licraft.cli.common.messages import printable as printable
from licraft.cli.common.messages import say as say
from licraft.cli.common.messages import seats as seats

T = TypeVar("T")

Columns = Mapping[str, Callable[[T], object]]
"""The headings of a table, each with the function that gets a row's value."""

_INVISIBLE = re.compile("[\x7f-\x9f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]")
"""Characters that a terminal obeys or that turn a line round; JSON can escape them."""


def print_json(value: object) -> None:
    """Print an answer of the API, or a dict, as JSON."""
    import click
    import msgspec

    text = msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
    text = _INVISIBLE.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
    try:
        text.encode(sys.stdout.encoding or "utf-8")
    except UnicodeEncodeError:
        import json

        text = json.dumps(json.loads(text), indent=2)  # in ASCII
    click.echo(text)


def fitted(text: str) -> str:
    """A printable text in lines that fit the terminal; elsewhere on one line, for scripts."""
    text = printable(text)
    if not sys.stdout.isatty():
        return text
    from shutil import get_terminal_size
    from textwrap import fill

    width = max(20, get_terminal_size().columns)
    return fill(text, width, subsequent_indent="  ", break_on_hyphens=False)


class Column(NamedTuple):
    """A column of a table as text; numbers stand at its right."""

    name: str
    texts: list[str]
    numeric: bool
    width: int

    def cell(self, text: str) -> str:
        """A text as wide as the column."""
        blank = " " * (self.width - _width(text))
        return blank + text if self.numeric else text + blank


def laid_out(columns: Columns[T], rows: Iterable[T], missing: str = "-") -> list[Column]:
    """The columns of a table, each wide enough for its texts; `missing` stands for None."""
    items = list(rows)
    found = []
    for name, value_of in columns.items():
        values = [value_of(row) for row in items]
        texts = [missing if value is None else printable(str(value)) for value in values]
        width = max(map(_width, [name, *texts]))
        found.append(Column(name, texts, _is_numeric(values), width))
    return found


def fitting(
    columns: Sequence[Column],
    spare: Sequence[str],
    room: int,
    least: Callable[[Column], int] = attrgetter("width"),
) -> list[Column]:
    """The columns without those of `spare`, the first one first, for which there is no room.

    `least` says how wide a column has to be.
    """
    shown = list(columns)
    for name in spare:
        if sum(least(column) + 2 for column in shown) - 2 <= room:
            break
        shown = [column for column in shown if column.name != name]
    return shown


def lines_of(columns: Sequence[Column]) -> list[str]:
    """The lines of a table, the headings first."""
    rows = zip(*([column.name, *column.texts] for column in columns), strict=True)
    return ["  ".join(map(Column.cell, columns, row)) for row in rows]


def print_table(columns: Columns[T], rows: Iterable[T], spare: Sequence[str] = ()) -> None:
    """Print a table: with colors on a terminal, plain and whole elsewhere.

    If the terminal is too narrow, columns of `spare` are left out, the first one first.
    """
    import click

    table = laid_out(columns, rows)
    if sys.stdout.isatty():
        _print_on_terminal(table, spare)
        return
    for line in lines_of(table):
        click.echo(line.rstrip())


def listed(names: Sequence[str], most: int = 9) -> str:
    """Names in a sentence: `cad, cam and 3 more`."""
    left = len(names) - most
    parts = [*names[:most], f"{left} more"] if left > 0 else list(names)
    return " and ".join(filter(None, (", ".join(parts[:-1]), parts[-1]))) if parts else ""


def since(time: str) -> str:
    """How long ago a time of the API was, in its greatest units: `3h12m`, `2d4h`."""
    from datetime import UTC, datetime

    from licraft.values import shown_duration

    try:
        seconds = (datetime.now(UTC) - datetime.fromisoformat(time)).total_seconds()
    except (ValueError, TypeError):
        return "?"
    unit_s = next((unit for least, unit in _UNITS_S if seconds >= least), 1)
    return shown_duration(max(0, int(seconds / unit_s) * unit_s))


_UNITS_S = ((86_400, 3600), (600, 60))


def some(columns: Columns[T], *headings: str) -> Columns[T]:
    """Some columns of a table, in this order."""
    return {heading: columns[heading] for heading in headings}


def _width(text: str) -> int:
    """How many columns of a terminal a text takes: Chinese letters take two."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _is_numeric(column: Sequence[object]) -> bool:
    """Whether the values are numbers, some of which may be missing."""
    known = [value for value in column if value is not None]
    return all(isinstance(value, int | float) for value in known) and bool(known or not column)


_COLORS = {
    **dict.fromkeys(("up", "valid", "serving", "leader"), "green"),
    **dict.fromkeys(("down", "no_quorum", "expired", "bad_signature", "other_pool"), "red"),
    **dict.fromkeys(("draining", "recovering", "starting", "not_started", "new"), "yellow"),
}
_WRAPPED = 16
"""Longer texts may be wrapped on a narrow terminal, but for an ID, which people copy."""


def _least(column: Column) -> int:
    """How wide a column has to be on a terminal."""
    return column.width if _is_whole(column) else min(_WRAPPED, column.width)


def _is_whole(column: Column) -> bool:
    return column.numeric or column.name == "ID"


def _print_on_terminal(columns: Sequence[Column], spare: Sequence[str]) -> None:
    from rich import box
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    console = Console()
    shown = fitting(columns, spare, console.width, _least)
    table = Table(box=box.SIMPLE_HEAD, show_edge=False, padding=(0, 1, 0, 0), pad_edge=False)
    for column in shown:
        justify: Literal["left", "right"] = "right" if column.numeric else "left"
        table.add_column(column.name, justify=justify, overflow="fold", no_wrap=_is_whole(column))
    for row in zip(*(column.texts for column in shown), strict=True):
        table.add_row(*(Text(text, style=_COLORS.get(text, "")) for text in row))
    console.print(table)
    names = {column.name for column in shown}
    if left_out := [name for name in spare if name not in names]:
        say(f"the terminal is too narrow for {', '.join(left_out)}: widen it, or pipe to `less -S`")
