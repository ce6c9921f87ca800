"""Parsing of user names from a text file, a spreadsheet, an address line or licraft's own output.

A misread name would take a licensed place, so anything ambiguous raises TextError.
"""

import csv
import io
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import NamedTuple

from licraft.errors import TextError

MAX_LIST_BYTES = 8 * 1024 * 1024
_MAX_NAME_CHARS = 256
_HEADINGS = (
    *("samaccountname", "login", "loginname", "logonname", "userlogonname", "username"),
    *("benutzername", "user", "nameduser", "benutzer", "userid", "uid", "accountname"),
    *("userprincipalname", "upn", "email", "emailaddress", "emailaddresses", "mail", "account"),
    "name",
)
"""The headings of a column of user names, the most reliable first."""
_HEADINGS_WITHIN = 30
_ALIGNED = "  "
_SEPARATORS = (",", ";", "\t", "|", _ALIGNED)
_INVISIBLE = re.compile("[\x1a\u00ad\u200b\u200e\u200f\u202a-\u202e\u2060\ufeff]")
# The API replaces tabs and line breaks in names with their Control Pictures.
_BLANKS = " \t\r\n\u2409\u240a\u240d\u3000"
_QUOTES = "\"'\u2018\u2019\u201c\u201d\u201e"
_SEVERAL_NAMES = re.compile(r"[,;|\t\r\n\u2409\u240a\u240d\uff0c\uff1b\u3001]|@.*[@ ]|\\.*\\")
_NOT_A_NAME = re.compile(r"^[-?]*$|^[-*\u2022] |^[#=]|[\x00-\x1f\ufffd]|^\d\.\d+E\+\d+$")
_ADDRESS = re.compile(r"[^<>@]*<(?:mailto:)?([^<>@\s]+@[^<>@\s]+)>|(\S+@\S+) <\2>")
_QUOTED_DISPLAY_NAME = re.compile(r'"[^"<>]*" *(?=<)')
_COMMENT_OR_RULE = re.compile(r"#(?!N/A|[A-Z/0]+[!?]).*|sep=.?|```\w*|[-=+:|\u2500\s]*")
_ADD_HEADING = "put the heading `user` above the login names"


class _Row(NamedTuple):
    line: int
    cells: list[str]


def strip_name(text: str) -> str:
    """Remove invisible characters from a name, and the blanks and quotes around it."""
    return _INVISIBLE.sub("", text).replace("\u00a0", " ").strip(_BLANKS + _QUOTES)


def parse_user_name(text: str) -> str:
    """Return the single user name in a text such as `ann` or `Ann Lee <ann@acme.com>`."""
    name = strip_name(text).removeprefix("mailto:")
    if not 0 < len(name) <= _MAX_NAME_CHARS:
        raise TextError("the user name is blank or too long")
    if address := _ADDRESS.fullmatch(name):
        name = address[1] or address[2]
    if _SEVERAL_NAMES.search(name):
        raise TextError(f"{name!r} looks like several names: give one login name at a time")
    if _NOT_A_NAME.search(name):
        raise TextError(f"{name!r} is not a user name")
    return name


def parse_typed_users(text: str) -> list[str]:
    """Return the names in an argument or form field. A single line is never a heading."""
    if re.search(r"[\r\n]|^[\[{]", text.strip()):
        return parse_user_list(text)
    return _split_line(text) or [parse_user_name(text)]


def parse_user_list(text: str, source: str = "the list") -> list[str]:
    """Return the names in the text of a file. `source` identifies the file in errors."""
    text = re.sub("\r\n?", "\n", _INVISIBLE.sub("", text))
    is_json = text.lstrip().startswith(("{", "["))
    names = _read_json(text, source) if is_json else list(_read_table(text, source))
    if not names:
        raise TextError("there are no user names in it", source)
    return names


def _split_line(line: str) -> list[str]:
    line = _QUOTED_DISPLAY_NAME.sub("", line)
    names: list[str] = []
    for part in re.split("[;\t\uff1b]", line):
        # Outlook writes `Lee, Ann <ann@acme.com>; ...`.
        is_one = ";" in line and part.count("@") == 1 and part.rstrip().endswith(">")
        if not is_one and re.fullmatch('"[^",]*,[^",]*"', part.strip()):
            is_one = True
        items = list(filter(strip_name, [part] if is_one else re.split("[,\uff0c\u3001]", part)))
        if "<" in part and "@" in part and not all("@" in item for item in items):
            raise TextError(f"{part[:80]!r} is ambiguous: end each address with a semicolon")
        names += map(parse_user_name, items)
    return names


def _read_table(text: str, source: str) -> Iterator[str]:
    for separator in _SEPARATORS:
        rows = _iter_rows(text, separator, source)
        with suppress(TextError):  # With the wrong separator, quotes seem not to match.
            if headings := _skip_to_headings(rows):
                return _read_column(rows, headings, source, is_aligned=separator == _ALIGNED)
    return _read_plain_list(text, source)


def _iter_rows(text: str, separator: str, source: str) -> Iterator[_Row]:
    if separator == _ALIGNED:
        text = "\n".join(re.sub("  +", "\t", line.strip()) for line in text.split("\n"))
        separator = "\t"
    reader = csv.reader(io.StringIO(text), delimiter=separator, skipinitialspace=True, strict=True)
    try:
        for row in reader:
            cells = list(map(strip_name, row))
            if cells[:1] == ["#"] or not _COMMENT_OR_RULE.fullmatch("".join(cells)):
                yield _Row(reader.line_num, cells)
    except csv.Error:
        raise TextError("the quotes do not match", source, reader.line_num) from None


def _normalize_heading(cell: str) -> str:
    word = re.sub("[ _:*-]", "", cell.lower()) if _ALIGNED not in cell else cell
    return word if word in _HEADINGS else word.removesuffix("s")


def _skip_to_headings(rows: Iterator[_Row]) -> list[str]:
    """Return the headings, or [] if there are none or the rows above them could be users."""
    above: list[list[str]] = []
    for row in islice(rows, _HEADINGS_WITHIN):
        filled = list(filter(None, row.cells))
        if any(_normalize_heading(cell) in _HEADINGS for cell in filled):
            are_titles = all(len(each) < len(filled) or " " in " ".join(each) for each in above)
            return row.cells if are_titles and "@" not in "".join(filled) else []
        above.append(filled)
    return []


def _read_column(
    rows: Iterator[_Row], headings: list[str], source: str, *, is_aligned: bool
) -> Iterator[str]:
    known = list(map(_normalize_heading, headings))
    heading = next(each for each in _HEADINGS if each in known)
    if known.count(heading) > 1:
        raise TextError(f"two columns are called `{heading}`: rename one", source)
    if sum(map(bool, known)) == 1:  # If other columns are filled, this was only a title.
        known = known[: known.index(heading) + 1]
    for line, cells in rows:
        if cells == headings or dict(zip(headings, cells, strict=False)).get("STATUS") == "removed":
            continue
        with _locate_errors(source, line):
            if any(cells[len(known) :]) or (is_aligned and len(cells) != len(known)):
                raise TextError("this row does not have the same columns as the headings")
            name = parse_user_name(dict(zip(known, cells, strict=False)).get(heading, ""))
            _reject_prose(name, allow_spaces=heading != "name")
        yield name


def _read_plain_list(text: str, source: str) -> Iterator[str]:
    numbered = enumerate(map(str.strip, text.split("\n")), start=1)
    lines = [(number, line) for number, line in numbered if not _COMMENT_OR_RULE.fullmatch(line)]
    for number, line in lines:
        with _locate_errors(source, number):
            names = _split_line(line)
            if len(lines) > 1 and len(names) > 1 and not all("@" in name for name in names):
                raise TextError(f"there are several columns: {_ADD_HEADING}, one in each row")
            for name in names:
                _reject_prose(name, allow_spaces=False)
        yield from names


def _reject_prose(name: str, *, allow_spaces: bool) -> None:
    if _normalize_heading(name) in _HEADINGS:
        raise TextError(f"{name!r} may be a heading: delete what is above it, or add it separately")
    if re.search(r"(?i):|^(grand |sub)?total( |$)|^\(?\d+ \w", name) or name.count(" ") > 2:
        raise TextError(f"{name!r} is not a user name: delete this line")
    if " " in name and not allow_spaces:
        raise TextError(f"{name!r} has a space: separate names with commas, or {_ADD_HEADING}")


def _read_json(text: str, source: str) -> list[str]:
    """Read an array of names, or the JSON of `licraft named-users` or `licraft holders`."""
    try:
        match json.loads(text):
            case {"features": [{"users": [*users]}]} | {"users": [*users]}:
                names = [each["user"] for each in users if each.get("status") != "removed"]
            case {"changes": [*changes]}:
                names = [each["user"] for each in changes]
            case {"authorizations": [*checkouts]}:
                names = [each["client"]["user"] for each in checkouts]
            case [*names]:
                pass
            case _:
                raise ValueError
        return list(map(parse_user_name, names))
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        expected = "an array of names, or the output of `licraft named-users list FEATURE --json`"
        raise TextError(f"expected {expected}", source) from None


@contextmanager
def _locate_errors(source: str, line: int) -> Iterator[None]:
    try:
        yield
    except TextError as error:
        raise TextError(str(error), source, line) from None
