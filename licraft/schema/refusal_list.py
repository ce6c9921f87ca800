"""The `Refuse:` lines of `vendor.pub`, which list canceled license codes and leaked pool keys.

`docs/reference/license-formats.rst` specifies them. The C client reads the same format.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date

MAX_KEY_FILE_BYTES = 1024 * 1024
ALWAYS = date.min
"""The last valid day of an entry without a date, which no clock can be set back to."""
SKIP_DIGITS = 6
"""How much of a canceled code's hash a nonce has, to ask for a proof under another code."""

ENTRY = re.compile(r"Refuse:\s*([\w:-]*)", re.ASCII)
_VALUE = re.compile(r"([0-9a-f]{16})(?::(\d{4}-\d\d-\d\d))?")


def hash_code(code: str) -> str:
    """Return a code's entry. The signature is left out, because base64 has several spellings."""
    return _hash(code.rpartition(".")[0])


def hash_pool_key(pool_key: str) -> str:
    """Return a pool key's entry."""
    return _hash(pool_key)


def _hash(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def parse_refusals(text: str) -> dict[str, date]:
    """Return the earliest last day of each hash in a key file. Raises ValueError."""
    refusals: dict[str, date] = {}
    for entry in ENTRY.findall(text):
        name, last_day = _parse_entry(entry)
        refusals[name] = min(last_day, refusals.get(name, last_day))
    return refusals


def _parse_entry(entry: str) -> tuple[str, date]:
    if match := _VALUE.fullmatch(entry):
        with suppress(ValueError):
            return match[1], date.fromisoformat(match[2]) if match[2] else ALWAYS
    raise ValueError(f"the line `Refuse: {entry[:40]}` is damaged")


def format_refusals(refusals: Mapping[str, date]) -> str:
    """Return the lines for a key file, sorted so that they reveal nothing about the sales."""
    return "".join(
        f"Refuse: {name}\n" if last_day == ALWAYS else f"Refuse: {name}:{last_day}\n"
        for name, last_day in sorted(refusals.items())
    )
