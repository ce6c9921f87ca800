"""Parsers for the durations, counts, dates and URLs that users write.

They are shared by configuration files, environment variables, command-line options and orders. Each
parser raises a ValueError whose text is written to follow the word "expected", as in "a duration
such as ...".
"""

from __future__ import annotations

import math
import re
from datetime import date, datetime, timedelta
from typing import NamedTuple
from urllib.parse import urlsplit

NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")
"""The pattern of a valid pool name or server name."""
NAME_DESCRIPTION = "a name of at most 64 letters, digits and . _ -, a letter or digit first"
_UNITS_MS = {
    **dict.fromkeys(("ms", "millisecond", "milliseconds"), 1),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1_000),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60_000),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3_600_000),
    **dict.fromkeys(("d", "day", "days"), 86_400_000),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400_000),
}
_NO_EXPIRY_WORDS = ("forever", "infinite", "never", "none", "permanent", "perpetual", "unlimited")
_DISPLAY_UNITS = ("d", "h", "m", "s", "ms")
_DURATION_PART = re.compile(r"\s*([0-9]+(?:\.[0-9]+)?)\s*([a-z]+)")
_CALENDAR_TERM = re.compile(r"([1-9][0-9]{0,3})\s*(?:(y|yrs?|years?)|mos?|months?)")
_MAX_CHARS = 100
MAX_URL_CHARS = 512
_URL_WITH_PATH = re.compile(r"(\w+://[^/]+)((?:/[A-Za-z0-9._~-]+)+)/?")
_BARE_HOST = re.compile(r"[A-Za-z0-9-]{1,20}(?:\.[A-Za-z0-9-]{1,63}){0,8}")
"""Its first label is too short for a misplaced token, which an error must not repeat."""
_EXPECTED_SERVER_URL = (
    "a URL with scheme, host and port, such as http://alpha:7700, and nothing after the port"
)
_EXPECTED_POOL_URL = "a URL such as http://alpha:7700 or https://gateway.example.com/licenses"
_NON_ISO_DATE_FORMATS = (
    *("%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%m-%d-%Y", "%Y/%m/%d", "%Y%m%d"),
    *("%d %B %Y", "%d %b %Y", "%d-%b-%Y", "%B %d, %Y", "%b %d, %Y"),
)


def parse_duration(value: object, low_s: float = 0.0, high_s: float = math.inf) -> float:
    """Parse a duration such as `90s`, `1h30m`, `7d` or `2 hours` into seconds.

    A number without a unit means seconds.
    """
    seconds = _duration_to_seconds(value)
    if not low_s <= seconds <= high_s:
        maximum = f" to {format_duration(high_s)}" if high_s < math.inf else " up"
        raise ValueError(
            f"a duration such as 90s, 1h30m or 7d, from {format_duration(low_s)}{maximum}"
        )
    return seconds


def parse_count(value: object, low: int = 0, high: float = math.inf) -> int:
    """Parse an integer. Separators are rejected, because `1,000` can mean one or one thousand."""
    try:
        found = int(value) if isinstance(value, (int, str)) else low - 1
    except ValueError:
        found = low - 1
    if not low <= found <= high:
        bounds = f"from {low} to {high}" if high < math.inf else f"of at least {low}"
        raise ValueError(f"a whole number {bounds}")
    return found


def format_duration(seconds: float) -> str:
    """Format seconds as a duration that `parse_duration` accepts, such as `1h30m`."""
    if seconds == math.inf:
        return "any time"
    rest = round(seconds * 1000)
    parts = []
    for unit in _DISPLAY_UNITS:
        count, rest = divmod(rest, _UNITS_MS[unit])
        if count:
            parts.append(f"{count}{unit}")
    return "".join(parts) or "0s"


def parse_date(value: object) -> date:
    """Parse a date such as `2027-12-31`.

    A trailing time of 00:00:00, which spreadsheets add, is ignored.
    """
    text = value.strip()[:_MAX_CHARS] if isinstance(value, str) else ""
    found = _try_parse_date(re.sub("[T ]00:00(:00)?$", "", text), "%Y-%m-%d")
    if found:
        return found
    if re.fullmatch(r"\d{4}-\d\d?-\d\d?", text):
        raise ValueError(f"a valid date as YYYY-MM-DD, but {text} does not exist")
    meant = {other for form in _NON_ISO_DATE_FORMATS if (other := _try_parse_date(text, form))}
    if len(meant) == 1:
        raise ValueError(f"YYYY-MM-DD: write {meant.pop()}")
    reason = (
        ", because the order of day and month is ambiguous" if meant else ", such as 2027-12-31"
    )
    raise ValueError(f"YYYY-MM-DD{reason}")


def parse_end_date(value: object, first: date | None, today: date) -> date:
    """Parse the last day of a license term: a date such as `2027-12-31`, or a length such as `30d`.

    A length is counted in whole days, calendar months (`6mo`) or years (`1y`), starting with the
    day `first`, or with tomorrow if `first` is None.
    """
    if term := _CALENDAR_TERM.fullmatch(str(value).strip().lower()):
        months = int(term[1]) * (12 if term[2] else 1)
        return _end_of_months(first or today + timedelta(days=1), months)
    try:
        return parse_date(value)
    except ValueError as error:
        if str(value).strip().lower() in _NO_EXPIRY_WORDS:
            raise ValueError("YYYY-MM-DD, or `never` for a license without an end") from None
        days = (
            _duration_to_seconds(value) / 86400 if str(value).strip()[-1:].isalpha() else math.nan
        )
        before = first.toordinal() - 1 if first else today.toordinal()
        if not 1 <= days <= date.max.toordinal() - before or days % 1:
            if re.fullmatch(r"[\d.]{1,4} ?[A-Za-z]*|[A-Za-z ]+", str(value)):
                raise ValueError("YYYY-MM-DD, or a length such as 30d, 6mo or 1y") from None
            raise error
        return date.fromordinal(before + int(days))


def _end_of_months(first: date, months: int) -> date:
    """Return the last day of a term of calendar months that begins on `first`."""
    year, month = divmod(first.year * 12 + first.month - 1 + months, 12)
    if year >= date.max.year:
        raise ValueError(f"YYYY-MM-DD, or a length that ends before the year {date.max.year}")
    start = date(year, month + 1, 1)
    following = (start + timedelta(days=31)).replace(day=1)
    return min(start + timedelta(days=first.day - 1), following) - timedelta(days=1)


class ServerUrl(NamedTuple):
    """The parsed URL of a license server. `path` is empty, or a prefix such as `/licenses`."""

    scheme: str
    host: str
    port: int | None
    path: str = ""

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        port = "" if self.port is None else f":{self.port}"
        return f"{self.scheme}://{host}{port}{self.path}"


def parse_pool_url(value: object) -> ServerUrl:
    """Parse a URL through which clients reach a pool. Unlike a server's own, it may have a path.

    A path that goes on into the API (`/v1/...`) is rejected, because it was pasted by mistake.
    """
    text = value.strip() if isinstance(value, str) else ""
    text = text.partition("/#/")[0]  # The address of a view in the web UI.
    if _BARE_HOST.fullmatch(text):
        raise ValueError(f"a URL with scheme and port, such as https://{text}:7700")
    found = _URL_WITH_PATH.fullmatch(text) if len(text) <= MAX_URL_CHARS else None
    if found is None:
        return _parse_origin(text, _EXPECTED_POOL_URL)
    origin, path = found.groups()
    segments = path.split("/")
    if "." in segments or ".." in segments or "v1" in segments:
        raise ValueError(f"{_EXPECTED_POOL_URL}, without /v1, /. or /.. in its path")
    return _parse_origin(origin, _EXPECTED_POOL_URL)._replace(path=path)


def is_scheme_omitted(addresses: str) -> bool:
    """Return whether a server list only implies HTTP for a server, which may then expect HTTPS.

    Unless a connection file lists that server, it gets a token's fingerprint before the token.
    """
    return any(part.strip() and "://" not in part for part in re.split("[,;]", addresses))


def relay_url(pool_url: str, server: str) -> str:
    """Return the URL that reaches one particular server through any URL of its pool."""
    return f"{pool_url}/server-{server}"


def parse_server_url(value: object) -> ServerUrl:
    """Parse `http://alpha:7700`, `https://alpha` or `alpha:7700`. The default scheme is http."""
    return _parse_origin(value, _EXPECTED_SERVER_URL)


def _parse_origin(value: object, description: str) -> ServerUrl:
    expected = ValueError(description)
    text = value.strip() if isinstance(value, str) else ""
    if not text.isascii() or not text.isprintable() or len(text) > MAX_URL_CHARS:
        raise expected
    short = "://" not in text
    try:
        parts = urlsplit(f"http://{text}" if short else text)
        host, port = parts.hostname or "", parts.port
    except ValueError:
        raise expected from None
    extras = parts.path not in ("", "/") or parts.query or parts.fragment
    if parts.scheme not in ("http", "https") or extras or re.search("[ @]", parts.netloc):
        raise expected
    if not host or port == 0 or (short and port is None):
        raise expected
    # RFC 6874 writes %25 before the zone ID of an IPv6 address.
    return ServerUrl(
        parts.scheme, re.sub("%25(?=.)", "%", host, count=1) if ":" in host else host, port
    )


def _try_parse_date(text: str, form: str) -> date | None:
    try:
        return datetime.strptime(text, form).date()
    except ValueError:
        return None


def _duration_to_seconds(value: object) -> float:
    """Convert a duration to seconds. Return NaN, which fails every range check, if it is
    invalid.
    """
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        return to_float_or_nan(value)
    if not isinstance(value, str) or len(value) > _MAX_CHARS:
        return math.nan
    text = value.strip()
    try:
        return float(text)
    except ValueError:
        parts = list(_DURATION_PART.finditer(text))
    units = [_UNITS_MS.get(part[2], math.nan) for part in parts]
    # Each unit may appear once, largest first. Anything else, such as `5m5m`, is a mistake.
    whole = bool(parts) and "".join(part[0] for part in parts) == text
    if not whole or units != sorted(set(units), reverse=True):
        return math.nan
    return sum(float(part[1]) * unit for part, unit in zip(parts, units, strict=False)) / 1000


def to_float_or_nan(value: object) -> float:
    """Convert a number to a float. Return NaN, which fails every range check, for other values."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        return math.nan
    try:
        return float(value)
    except OverflowError:
        return math.inf
