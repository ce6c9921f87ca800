"""Formatting of names, versions and dates for `lmstat` output.

Parsers of that output expect each name to be a single ASCII word. User and host names are
untrusted, so they are sanitized to keep them from looking like another field or line.
"""

import re
import unicodedata
from collections.abc import Sequence
from datetime import date, datetime

from licraft.util.blake2 import blake2b

_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_HANDLES = 2**30


def format_user(text: str) -> str:
    """Format a user name as ASCII without spaces."""
    return re.sub(r"[^!-~]", "_", _strip_accents(text)) or "unknown"


def format_host(text: str) -> str:
    """Format a host name as dot-separated labels of letters, digits and `-`."""
    labels = re.sub(r"[^A-Za-z0-9.-]", "-", _strip_accents(text)).split(".")
    return ".".join(filter(None, labels)) or "unknown"


def format_vendor(text: str) -> str:
    """Format a vendor name as one word, since FlexNet uses it as the vendor daemon's name."""
    return re.sub(r"\W", "_", _strip_accents(text), flags=re.ASCII) or "licraft"


def format_group(text: str) -> str:
    """Format the description of a group of users as one word."""
    return re.sub(r"\W+", "_", _strip_accents(text), flags=re.ASCII).strip("_") or "unnamed"


def format_display(feature: str, count: int) -> str:
    """Format a count of a feature for the display field of a checkout: `sim`, or `solve:4`."""
    return format_user(feature if count == 1 else f"{feature}:{count}")


def format_version(text: str | None) -> str:
    """Format a version as digits with at least one dot.

    For example, `2026` becomes `2026.0`. None becomes `1.0`.
    """
    found = re.search(r"[0-9]+(?:\.[0-9]+)*", text or "1")
    number = found[0] if found else "1"
    return number if "." in number else f"{number}.0"


def choose_server_names(hosts: Sequence[str], configured: Sequence[str]) -> list[str]:
    """Return the names under which `lmstat` output lists a pool's servers.

    Normally these are the host names, `hosts`. Tools that parse the output read a name only up to
    its first dot. If two host names would look the same to such a tool, or one cannot be printed
    unchanged, the names in `configured` are used instead.
    """
    labels = {name.lower().partition(".")[0] for name in hosts}
    usable = all(format_host(name) == name for name in hosts)
    if usable and len(labels) == len(hosts):
        return [*hosts]
    return [format_host(name.replace(".", "-")) for name in configured]


def derive_handles(id: str) -> tuple[int, int]:
    """Derive a FlexNet handle (a checkout's number) and a fallback from a checkout id.

    The same id always gives the same pair. Use the fallback if another checkout already has the
    handle. Fallbacks come from a separate numeric range, so they never collide with regular
    handles.
    """
    digest = blake2b(id.encode("utf-8", "replace"), digest_size=8).digest()
    first = int.from_bytes(digest[:4])
    second = int.from_bytes(digest[4:])
    return 1 + first % (_HANDLES - 1), _HANDLES + second % _HANDLES


def format_license_date(moment: date | None) -> str:
    """Format a license date such as `31-dec-2027`. None means that the license is permanent."""
    if moment is None:
        return "permanent(no expiration date)"
    return f"{moment.day}-{_MONTHS[moment.month - 1]}-{moment.year}"


def parse_api_date(text: str | None) -> date | None:
    """Parse an API date such as `2027-12-31`; return None if there is no date."""
    return date.fromisoformat(text) if text else None


def format_report_time(moment: datetime) -> str:
    """Format the time of a report, for example `Fri 12/18/2026 09:30`."""
    return f"{_DAYS[moment.weekday()]} {moment.month}/{moment.day}/{moment.year} {moment:%H:%M}"


def format_start_time(moment: datetime) -> str:
    """Format the start time of a checkout, for example `Fri 12/18 9:02`."""
    return f"{_DAYS[moment.weekday()]} {moment.month}/{moment.day} {moment.hour}:{moment.minute:02}"


def _strip_accents(text: str) -> str:
    if text.isascii():
        return text
    return "".join(c for c in unicodedata.normalize("NFKD", text) if not unicodedata.combining(c))
