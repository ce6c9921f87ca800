"""Table, JSON and text output for commands.

Results go to standard output; all other messages go to standard error.
"""

import os
import re
import stat
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import repeat, zip_longest
from operator import attrgetter
from typing import NamedTuple

from licraft.cli.common.terminal.messages import format_seats as format_seats
from licraft.cli.common.terminal.messages import is_stderr_terminal as is_stderr_terminal
from licraft.cli.common.terminal.messages import print_message as print_message
from licraft.cli.common.terminal.messages import sanitize_for_terminal as sanitize_for_terminal
from licraft.errors import InvalidRequest
from licraft.util.plurals import format_list

type Columns[T] = Mapping[str, Callable[[T], object]]
"""Maps each column heading of a table to a function that returns a row's value for that column."""

_INVISIBLE = re.compile("[\x7f-\x9f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff]")
"""Terminal control and text-direction characters, which are escaped in JSON output."""


def print_json(value: object) -> None:
    """Print an API response or a dict as indented JSON."""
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


def wrap_to_terminal(text: str) -> str:
    """Sanitize `text` and wrap it to the terminal's width.

    If the output is not a terminal, the text stays on one line for scripts.
    """
    text = sanitize_for_terminal(text)
    if not sys.stdout.isatty():
        return text
    from shutil import get_terminal_size
    from textwrap import fill

    width = max(20, get_terminal_size().columns)
    return fill(text, width, subsequent_indent="  ", break_on_hyphens=False)


class TableColumn(NamedTuple):
    """A table column whose values have been converted to text.

    Numeric columns are right-aligned.
    """

    name: str
    texts: list[str]
    numeric: bool
    width: int

    def pad_cell(self, text: str) -> str:
        """Pad `text` to the width of the column."""
        blank = " " * (self.width - _display_width(text))
        return blank + text if self.numeric else text + blank

    def pad_cells(self) -> Iterable[str]:
        """Pad the heading and all texts to the width of the column."""
        texts = [self.name, *self.texts]
        if not "".join(texts).isascii():
            return map(self.pad_cell, texts)
        return map(str.rjust if self.numeric else str.ljust, texts, repeat(self.width))


def lay_out_columns[T](
    columns: Columns[T], rows: Iterable[T], missing: str = "-"
) -> list[TableColumn]:
    """Convert `rows` to text columns that are wide enough for their contents.

    A value of None is shown as the text `missing`.
    """
    items = list(rows)
    found = []
    for name, value_of in columns.items():
        values = [value_of(row) for row in items]
        texts = [missing if value is None else str(value) for value in values]
        whole = "".join(texts)  # One check per column, since a report can have 100,000 rows.
        if not whole.isprintable():
            texts = list(map(sanitize_for_terminal, texts))
        width = max(
            _display_width(name), *map(len if whole.isascii() else _display_width, texts), 0
        )
        found.append(TableColumn(name, texts, _is_numeric_column(values), width))
    return found


def fit_columns(
    columns: Sequence[TableColumn],
    optional: Sequence[str],
    max_width: int,
    min_width: Callable[[TableColumn], int] = attrgetter("width"),
) -> list[TableColumn]:
    """Drop optional columns from a table until the table fits within `max_width`.

    `optional` names the columns that may be dropped, in the order in which they are dropped.
    `min_width` is a function that returns the smallest acceptable width of a column.
    """
    shown = list(columns)
    for name in optional:
        if sum(min_width(column) + 2 for column in shown) - 2 <= max_width:
            break
        shown = [column for column in shown if column.name != name]
    return shown


def format_table_lines(columns: Sequence[TableColumn]) -> list[str]:
    """Return the lines of a table, starting with the headings."""
    return list(map("  ".join, zip(*(column.pad_cells() for column in columns), strict=True)))


def print_table[T](columns: Columns[T], rows: Iterable[T], optional: Sequence[str] = ()) -> None:
    """Print a table: in color on a terminal, otherwise as plain text with all columns.

    If the terminal is too narrow, the columns named in `optional` are dropped in that order.
    """
    import click

    table = lay_out_columns(columns, rows)
    if sys.stdout.isatty():
        _print_table_on_terminal(table, optional)
        return
    click.echo("\n".join(map(str.rstrip, format_table_lines(table))))


def join_names(names: Sequence[str], limit: int = 9) -> str:
    """Join names for use in a sentence, for example `cad, cam and 3 more`."""
    left = len(names) - limit
    return format_list([*names[:limit], f"{left} more"] if left > 0 else list(names))


def format_age(time: str) -> str:
    """Format the time elapsed since an API timestamp, for example `3h12m` or `2d4h`."""
    from datetime import UTC, datetime

    from licraft.util.value_parsing import format_duration

    try:
        seconds = (datetime.now(UTC) - datetime.fromisoformat(time)).total_seconds()
    except ValueError, TypeError:
        return "?"
    unit_s = next((unit for minimum, unit in _AGE_PRECISION_S if seconds >= minimum), 1)
    return format_duration(max(0, int(seconds / unit_s) * unit_s))


_AGE_PRECISION_S = ((86_400, 3600), (600, 60))


def select_columns[T](columns: Columns[T], *headings: str) -> Columns[T]:
    """Return the columns with the given `headings`, in that order."""
    return {heading: columns[heading] for heading in headings}


def _display_width(text: str) -> int:
    """Return the number of terminal cells that `text` occupies. Chinese characters take two."""
    if text.isascii():
        return len(text)
    from rich.cells import cell_len

    return cell_len(text)


def _is_numeric_column(column: Sequence[object]) -> bool:
    """Return whether all values in a column are numbers, ignoring missing values."""
    known = set(map(type, column)) - {type(None)}
    return all(issubclass(kind, int | float) for kind in known) and bool(known or not column)


_COLORS = {
    **dict.fromkeys(("up", "valid", "serving", "leader"), "green"),
    **dict.fromkeys(("down", "no_quorum", "expired", "bad_signature", "other_pool"), "red"),
    **dict.fromkeys(("draining", "recovering", "starting", "not_started", "new"), "yellow"),
}
_MIN_WRAP_WIDTH = 16
"""Longer texts may be wrapped on a narrow terminal, except for IDs, which users copy."""
_MIN_SQUEEZED_WIDTH = 4
"""The limit if a table is too wide even without its optional columns."""


def _min_column_width(column: TableColumn) -> int:
    """Return the smallest acceptable width of a column on a terminal."""
    return column.width if _must_not_wrap_column(column) else min(_MIN_WRAP_WIDTH, column.width)


def _must_not_wrap_column(column: TableColumn) -> bool:
    return column.numeric or column.name == "ID"


def _narrow_columns(columns: Sequence[TableColumn], max_width: int) -> list[TableColumn]:
    """Narrow the widest columns that may be wrapped, until the table fits within `max_width`."""
    widths = [column.width for column in columns]
    wrappable = [n for n, column in enumerate(columns) if not _must_not_wrap_column(column)]
    while wrappable and sum(widths) + 2 * (len(widths) - 1) > max_width:
        widest = max(wrappable, key=widths.__getitem__)
        if widths[widest] <= _MIN_SQUEEZED_WIDTH:
            break
        widths[widest] -= 1
    return [column._replace(width=width) for column, width in zip(columns, widths, strict=True)]


def _format_cell(column: TableColumn, text: str, has_color: bool) -> list[str]:
    """Return the padded lines of a cell, which is wrapped if it is wider than its column."""
    lines = [text]
    if _display_width(text) > column.width:
        from textwrap import wrap

        # `wrap` counts characters, not terminal cells, and would split an accent from its letter.
        lines = wrap(text, column.width, break_long_words=text.isascii(), break_on_hyphens=False)
        if not text.isascii():
            from rich.cells import chop_cells

            lines = [part for line in lines for part in chop_cells(line, column.width) or [line]]
    if has_color and text in _COLORS:
        from click import style

        return [style(column.pad_cell(line), _COLORS[text]) for line in lines]
    return list(map(column.pad_cell, lines))


def _format_rows(columns: Sequence[TableColumn], has_color: bool) -> Iterator[str]:
    """Yield the lines of a table's rows. Equal cells, which are common, are formatted once."""
    cells = []
    for column in columns:
        formatted = {text: _format_cell(column, text, has_color) for text in set(column.texts)}
        cells.append(map(formatted.__getitem__, column.texts))
    blanks = [" " * column.width for column in columns]
    for row in zip(*cells, strict=True):
        for line in zip_longest(*row):
            yield "  ".join(
                [part or blank for part, blank in zip(line, blanks, strict=True)]
            ).rstrip()


def _print_table_on_terminal(columns: Sequence[TableColumn], optional: Sequence[str]) -> None:
    from shutil import get_terminal_size

    import click

    from licraft.util.portable.shells import enable_escape_sequences

    width = get_terminal_size().columns
    shown = _narrow_columns(fit_columns(columns, optional, width, _min_column_width), width)
    is_plain = os.environ.get("NO_COLOR") or os.environ.get("TERM") in ("dumb", "unknown")
    has_color = not is_plain and enable_escape_sequences()
    headings = _format_rows([column._replace(texts=[column.name]) for column in shown], False)
    lines = [click.style(line, bold=True) if has_color else line for line in headings]
    is_unicode = (sys.stdout.encoding or "utf-8").lower().startswith("utf")
    lines.append(("─" if is_unicode else "-") * (sum(column.width + 2 for column in shown) - 2))
    click.echo("\n".join([*lines, *_format_rows(shown, has_color)]), color=True)
    names = {column.name for column in shown}
    if left_out := [name for name in optional if name not in names]:
        print_message(
            f"the terminal is too narrow for {', '.join(left_out)}: widen it, or pipe to `less -S`"
        )


def make_output_private() -> None:
    """Let only the owner read a file to which the shell has redirected standard output.

    Call this before creating a secret to print. Raises InvalidRequest if others can still read it.
    """
    try:
        descriptor = sys.stdout.fileno()
    except OSError, ValueError, AttributeError:  # It is closed, or captured in memory.
        return
    mode = os.fstat(descriptor).st_mode
    if sys.platform != "win32" and stat.S_ISREG(mode) and mode & (stat.S_IRWXG | stat.S_IRWXO):
        try:
            os.fchmod(descriptor, 0o600)
        except OSError as error:
            raise InvalidRequest(
                "the output contains a secret, and its file cannot be made private "
                f"({error.strerror}): redirect it to a new file"
            ) from None
