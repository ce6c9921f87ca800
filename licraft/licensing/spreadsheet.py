"""Reading and appending to a CSV file that users also edit as a spreadsheet.

Spreadsheets change the separator, the encoding, and the format of numbers and dates. Users add
columns and titles, and sort the rows. Columns are therefore located by their headings, and new rows
follow the file's existing format. The bytes of existing rows are never changed.
"""

import codecs
import csv
import io
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, timedelta
from itertools import chain, islice

from licraft.errors import LicenseError

_HEADINGS_WITHIN = 30
_SEPARATORS = ",;\t|"
_BOM_ENCODINGS = {
    codecs.BOM_UTF8: "utf-8",
    codecs.BOM_UTF16_LE: "utf-16-le",
    codecs.BOM_UTF16_BE: "utf-16-be",
}
_WINDOWS_ENCODING = "cp1252"
"""The encoding of Excel's plain "CSV" in America and western Europe. Sales registers are
stored data, so one that was saved in it must still open."""

# A leading apostrophe prevents text from being run as a formula, even if a spreadsheet in another
# locale splits the cell at a different separator. It also prevents `007` and `2027.10` from being
# converted to numbers.
_STARTS = "(^|[,;|:^~])"
_FORMULA = """[ "']*[-+=@\u2212\uff0b\uff0d\uff1d\uff20\ufe62\ufe63\ufe66\ufe6b]"""
_NUMBER = r"(?!'*[1-9]\d{0,10}$)'*[\d(.][\d .,:/%()eE+-]*$"
_GUARD = re.compile(f"{_STARTS}(?={_FORMULA})|^(?={_NUMBER})")
_GUARDED_FORMULA = re.compile(f"{_STARTS}'(?={_FORMULA})")
_GUARDED_NUMBER = re.compile(f"^'(?={_NUMBER})")

_DATE_FORMATS = [
    form.replace("Y", year)
    for form in ("%Y %m %d", "%d %m %Y", "%m %d %Y", "%d %b %Y", "%b %d %Y", "%d %B %Y", "%B %d %Y")
    for year in "Yy"
]
_SPREADSHEET_EPOCH = date(1899, 12, 30)
"""The date from which spreadsheets count serial day numbers."""


class CsvSheet:
    """A CSV file with a heading row, whose separator and encoding are detected automatically."""

    def __init__(self, data: bytes, needed: Sequence[str]) -> None:
        """Parse a file that has all the `needed` headings. Raises LicenseError."""
        self._data = data
        self._bom = next((mark for mark in _BOM_ENCODINGS if data.startswith(mark)), b"")
        self._encoding = _BOM_ENCODINGS.get(self._bom) or (
            "utf-8" if _is_utf8(data) else _WINDOWS_ENCODING
        )
        self._text = data[len(self._bom) :].decode(self._encoding, "replace")
        self.is_encoding_guessed = self._encoding == _WINDOWS_ENCODING
        """Whether the file is not valid Unicode and is assumed to be Windows-1252."""
        self._last_lines = [0]
        self._separator, self._first, self.headings = self._find_headings(needed)

    def iter_rows(self) -> Iterator[tuple[int, dict[str, str], list[str]]]:
        """Yield each data row's spreadsheet row number, its cells by heading, and all its cells."""
        number = self._first
        try:
            for row in islice(self._parse_rows(self._separator, self._first), self._first, None):
                number += 1
                cells = [_unescape_cell(c.strip()) if "'" in c else c.strip() for c in row]
                if list(map(normalize_heading, row)) != self.headings:
                    yield number, dict(zip(self.headings, cells, strict=False)), cells
        except csv.Error as error:
            raise LicenseError(f"row {number + 1}: its quotes do not match ({error})") from None

    def line_of(self, row: int) -> int:
        """Return the line on which a row from `iter_rows` starts. A cell may have several lines."""
        return self._last_lines[row - 1] + 1

    def with_column(self, heading: str) -> CsvSheet:
        """Return a copy with one more heading, or this sheet if a row would read differently."""
        lines = io.StringIO(self._text, newline="").readlines()
        top = "".join(lines[: self._last_lines[self._first]]).rstrip("\r\n")
        with suppress(UnicodeEncodeError, LicenseError):
            at = len(self._bom + top.encode(self._encoding))
            cell = (self._separator + heading).encode(self._encoding)
            wider = CsvSheet(self._data[:at] + cell + self._data[at:], [heading])
            if wider.headings == [*self.headings, heading] and (
                list(wider.iter_rows()) == list(self.iter_rows())
            ):
                return wider
        return self

    def render_with_new_rows(self, rows: Iterable[Mapping[str, object]]) -> bytes:
        """Return the file's bytes with `rows` appended. Values without a column are dropped."""
        end = "\n" if "\n" in self._text and "\r\n" not in self._text else "\r\n"
        text = "" if self._text.endswith(("\n", "\r")) else end
        for row in rows:
            text += (
                self._separator.join(_format_cell(row.get(name)) for name in self.headings) + end
            )
        try:
            more = text.encode(self._encoding)
        except UnicodeEncodeError as error:
            raise LicenseError(
                f'its encoding cannot represent {text[error.start]!r}: save it as "CSV UTF-8"'
            ) from None
        # Excel recognizes UTF-8 only if the file starts with a byte order mark.
        needs_mark = self._encoding == "utf-8" and not self._bom and not text.isascii()
        return (codecs.BOM_UTF8 if needs_mark else b"") + self._data + more

    def _find_headings(self, needed: Sequence[str]) -> tuple[str, int, list[str]]:
        """Return the separator, the number of the heading row, and the headings."""
        for separator in _SEPARATORS:
            with suppress(csv.Error):
                for number, row in enumerate(
                    islice(self._parse_rows(separator), _HEADINGS_WITHIN), 1
                ):
                    headings = list(map(normalize_heading, row))
                    if set(needed) <= set(headings):
                        if twice := [name for name in needed if headings.count(name) > 1]:
                            raise LicenseError(f"two columns are called `{twice[0]}`: rename one")
                        return separator, number, headings
        if len(needed) == 1:
            raise LicenseError(f"no row has the heading `{needed[0]}` in a column of its own")
        names = " and ".join(f"`{name}`" for name in needed)
        raise LicenseError(f"no row has the headings {names}, each in a column of its own")

    def _parse_rows(self, separator: str, strict_after: int | None = None) -> Iterator[list[str]]:
        """Yield all rows. Only in the first `strict_after`, such as titles, may quotes be stray."""
        lines = io.StringIO(self._text, newline="")
        lenient = csv.reader(lines, delimiter=separator, skipinitialspace=True)
        strict = csv.reader(lines, lenient.dialect, strict=True)
        self._last_lines = [0]
        for row in chain(islice(lenient, strict_after), strict):
            self._last_lines.append(lenient.line_num + strict.line_num)
            # A spreadsheet that expected another separator saves each line as one quoted cell.
            whole = len(row) == 1 and separator in row[0] and not re.search("[\r\n]", row[0])
            yield next(csv.reader(row, delimiter=separator)) if whole else row


def make_empty_sheet(headings: Iterable[str]) -> bytes:
    """Return the bytes of a CSV file (RFC 4180) that has only a heading row."""
    return codecs.BOM_UTF8 + ",".join(headings).encode() + b"\r\n"


def parse_possible_dates(cell: str) -> set[date]:
    """Return the dates that a cell could mean: two for `01/02/2030`, none for an unknown format."""
    with suppress(ValueError):
        if re.fullmatch(r"\d{5}", cell):
            return {_SPREADSHEET_EPOCH + timedelta(days=int(cell))}
        return {date.fromisoformat(cell[:10])}
    words = " ".join(re.findall(r"\w+", cell)[:3])
    found = set()
    for form in _DATE_FORMATS:
        with suppress(ValueError):
            found.add(datetime.strptime(words, form).date())
    return found


def _is_utf8(data: bytes) -> bool:
    try:
        data.decode("utf-8")
    except UnicodeDecodeError:
        return False
    return True


def normalize_heading(cell: str) -> str:
    """Return a heading in lowercase, with underscores between its words."""
    return "_".join(cell.casefold().split())


def _format_cell(value: object) -> str:
    """Format a value as a CSV cell, escaped so that it never runs as a formula.

    Text is quoted unless it has only letters, digits, underscores, dots and hyphens.
    """
    if not isinstance(value, str):
        return "" if value is None else str(value)
    text = _GUARD.sub(r"\1'", "".join(c if c.isprintable() else " " for c in value))
    return text if re.fullmatch(r"[\w.-]*", text) else '"' + text.replace('"', '""') + '"'


def _unescape_cell(cell: str) -> str:
    """Remove the apostrophes that keep a spreadsheet from evaluating a CSV cell.

    This reverses `_format_cell`, which escapes both formulas and numbers. A value such as `0,-` has
    both kinds of escape. Its number escape can be recognized only after the formula escape is gone,
    so formula escapes are removed first.
    """
    return _GUARDED_NUMBER.sub("", _GUARDED_FORMULA.sub(r"\1", cell))
