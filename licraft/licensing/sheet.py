"""A CSV file that people also save with a spreadsheet: reads its rows, and adds more.

Spreadsheets change the separator, the encoding and the form of numbers and days. People add columns
and titles, and sort. So columns are found by their headings, and new rows follow the form that the
file has. The bytes of earlier rows never change.
"""

from __future__ import annotations

import codecs
import csv
import io
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from itertools import islice

from licraft.errors import LicenseError

_HEADINGS_WITHIN = 30
_SEPARATORS = ",;\t|"
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_MARKS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_WINDOWS = "cp1252"
"""The encoding of Excel's plain "CSV" in America and western Europe."""

# An apostrophe keeps a text from becoming a formula, also where a spreadsheet of another country
# splits the cell at another separator. It also keeps `007` and `2027.10` from becoming numbers.
_STARTS = "(^|[,;|:^~])"
_FORMULA = """[ "']*[-+=@\u2212\uff0b\uff0d\uff1d\uff20\ufe62\ufe63\ufe66\ufe6b]"""
_NUMBER = r"(?!'*[1-9]\d{0,10}$)'*[\d(.][\d .,:/%()eE+-]*$"
_GUARD = re.compile(f"{_STARTS}(?={_FORMULA})|^(?={_NUMBER})")
_GUARDED_FORMULA = re.compile(f"{_STARTS}'(?={_FORMULA})")
_GUARDED_NUMBER = re.compile(f"^'(?={_NUMBER})")

_DAYS = [
    form.replace("Y", year)
    for form in ("%Y %m %d", "%d %m %Y", "%m %d %Y", "%d %b %Y", "%b %d %Y", "%d %B %Y", "%B %d %Y")
    for year in "Yy"
]
_DAY_ZERO = date(1899, 12, 30)
"""Spreadsheets count days from this one."""


class Sheet:
    """The rows of a CSV file below its headings."""

    def __init__(self, data: bytes, needed: Sequence[str]) -> None:
        """Read a file that has the `needed` headings; raises LicenseError."""
        if data.startswith(_WORKBOOKS):
            raise LicenseError('it is a workbook: save it as "CSV UTF-8"')
        self._data = data
        self._mark = next((mark for mark in _MARKS if data.startswith(mark)), b"")
        self._encoding = _MARKS.get(self._mark) or ("utf-8" if _is_utf8(data) else _WINDOWS)
        self._text = data[len(self._mark) :].decode(self._encoding, "replace")
        self.guessed = self._encoding == _WINDOWS
        """Whether the encoding is a guess."""
        self._separator, self._first, self._headings = self._find_headings(needed)

    def rows(self) -> Iterator[tuple[int, dict[str, str], list[str]]]:
        """Each row: its number in a spreadsheet, its cells by their headings, and all its cells."""
        number = self._first
        try:
            for row in islice(self._split(self._separator, strict=True), self._first, None):
                number += 1
                cells = [_unguarded(c.strip()) if "'" in c else c.strip() for c in row]
                if list(map(_heading, row)) != self._headings:
                    yield number, dict(zip(self._headings, cells, strict=False)), cells
        except csv.Error as fault:
            raise LicenseError(f"row {number + 1}: its quotes do not match ({fault})") from None

    def with_rows(self, rows: Iterable[Mapping[str, object]]) -> bytes:
        """The file with more rows; values without a column are left out."""
        end = "\n" if "\n" in self._text and "\r\n" not in self._text else "\r\n"
        text = "" if self._text.endswith(("\n", "\r")) else end
        for row in rows:
            text += self._separator.join(_cell(row.get(name)) for name in self._headings) + end
        try:
            more = text.encode(self._encoding)
        except UnicodeEncodeError as fault:
            raise LicenseError(
                f'its encoding has no {text[fault.start]!r}: save it as "CSV UTF-8"'
            ) from None
        # Excel takes a file for UTF-8 only if it has the mark.
        needs_mark = self._encoding == "utf-8" and not self._mark and not text.isascii()
        return (codecs.BOM_UTF8 if needs_mark else b"") + self._data + more

    def _find_headings(self, needed: Sequence[str]) -> tuple[str, int, list[str]]:
        """The separator, the number of the row with the headings, and the headings."""
        for separator in _SEPARATORS:
            with suppress(csv.Error):
                for number, row in enumerate(islice(self._split(separator), _HEADINGS_WITHIN), 1):
                    headings = list(map(_heading, row))
                    if set(needed) <= set(headings):
                        if twice := [name for name in needed if headings.count(name) > 1]:
                            raise LicenseError(f"two columns are called `{twice[0]}`: rename one")
                        return separator, number, headings
        names = " and ".join(f"`{name}`" for name in needed)
        raise LicenseError(f"no row has the headings {names}, each in a column of its own")

    def _split(self, separator: str, strict: bool = False) -> Iterator[list[str]]:
        lines = io.StringIO(self._text, newline="")
        for row in csv.reader(lines, delimiter=separator, skipinitialspace=True, strict=strict):
            # A spreadsheet that expects another separator has each line in one cell, and quotes it.
            whole = len(row) == 1 and separator in row[0] and not re.search("[\r\n]", row[0])
            yield next(csv.reader(row, delimiter=separator)) if whole else row


def empty_sheet(headings: Iterable[str]) -> bytes:
    """A file with headings alone (RFC 4180)."""
    return codecs.BOM_UTF8 + ",".join(headings).encode() + b"\r\n"


def days_meant(cell: str) -> set[date]:
    """The days that a cell may stand for: two for `01/02/2030`, none for an unknown form."""
    with suppress(ValueError):
        if re.fullmatch(r"\d{5}", cell):
            return {_DAY_ZERO + timedelta(days=int(cell))}
        return {date.fromisoformat(cell[:10])}
    words = " ".join(re.findall(r"\w+", cell)[:3])
    found = set()
    for form in _DAYS:
        with suppress(ValueError):
            found.add(datetime.strptime(words, form).date())
    return found


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


def _heading(cell: str) -> str:
    return "_".join(cell.casefold().split())


def _cell(value: object) -> str:
    """A value as a cell; a text is in quotes unless it is plain."""
    if not isinstance(value, str):
        return "" if value is None else str(value)
    text = _GUARD.sub(r"\1'", "".join(c if c.isprintable() else " " for c in value))
    return text if re.fullmatch(r"[\w.-]*", text) else '"' + text.replace('"', '""') + '"'


def _unguarded(cell: str) -> str:
    """A text without its apostrophes; `0,-` is a number only without the one before its sign."""
    return _GUARDED_NUMBER.sub("", _GUARDED_FORMULA.sub(r"\1", cell))
