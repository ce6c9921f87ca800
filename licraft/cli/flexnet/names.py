"""Names as the readers of `lmstat` take them: one word each, in ASCII.

Names of users and machines are chosen by people. None of them can look like another field or line.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from datetime import date, datetime
from hashlib import blake2b

_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_HANDLES = 2**30


def user(text: str) -> str:
    """A user's name without spaces."""
    return re.sub(r"[^!-~]", "_", _plain(text)) or "unknown"


def host(text: str) -> str:
    """A machine's name: labels of letters, digits and `-`, with dots between them."""
    labels = re.sub(r"[^A-Za-z0-9.-]", "-", _plain(text)).split(".")
    return ".".join(filter(None, labels)) or "unknown"


def vendor(text: str) -> str:
    """A vendor's name, which FlexNet has for a program."""
    return re.sub(r"\W", "_", _plain(text), flags=re.ASCII) or "licraft"


def group(text: str) -> str:
    """Some people as one word."""
    return re.sub(r"\W+", "_", _plain(text), flags=re.ASCII).strip("_") or "unnamed"


def version(text: str | None) -> str:
    """A version of digits and at least one dot: `2026` is `2026.0`, and any version `1.0`."""
    found = re.search(r"[0-9]+(?:\.[0-9]+)*", text or "1")
    number = found[0] if found else "1"
    return number if "." in number else f"{number}.0"


def servers(hosts: Sequence[str], configured: Sequence[str]) -> list[str]:
    """The names of a pool's servers: those of their machines, or else the configured ones.

    Readers tell servers apart by the part before the first dot.
    """
    labels = {name.lower().partition(".")[0] for name in hosts}
    usable = all(host(name) == name for name in hosts)
    if usable and len(labels) == len(hosts):
        return [*hosts]
    return [host(name.replace(".", "-")) for name in configured]


def handles(id: str) -> tuple[int, int]:
    """Two numbers for a checkout, always the same ones: the second is for when two share a first.

    They are in ranges of their own, so that a second one is never another checkout's first.
    """
    digest = blake2b(id.encode("utf-8", "replace"), digest_size=8).digest()
    first, second = int.from_bytes(digest[:4]), int.from_bytes(digest[4:])
    return 1 + first % (_HANDLES - 1), _HANDLES + second % _HANDLES


def day(when: date | None) -> str:
    """The last day of a license: `31-dec-2027`."""
    if when is None:
        return "permanent(no expiration date)"
    return f"{when.day}-{_MONTHS[when.month - 1]}-{when.year}"


def date_of(text: str | None) -> date | None:
    """A day of the API, `2027-12-31`."""
    return date.fromisoformat(text) if text else None


def now(when: datetime) -> str:
    """The time of a report: `Fri 12/18/2026 09:30`."""
    return f"{_DAYS[when.weekday()]} {when.month}/{when.day}/{when.year} {when:%H:%M}"


def start(when: datetime) -> str:
    """The time of a checkout: `Fri 12/18 9:02`."""
    return f"{_DAYS[when.weekday()]} {when.month}/{when.day} {when.hour}:{when:%M}"


def _plain(text: str) -> str:
    """A text with its accents dropped."""
    return "".join(c for c in unicodedata.normalize("NFKD", text) if not unicodedata.combining(c))
