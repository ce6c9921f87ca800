"""Finds the place where a license code was changed, if it was one place.

A signature tells that a code was changed, and not where. But a code that was typed from paper
usually has one wrong character. So all codes that differ in one place are tried, until a signature
fits. That takes seconds: `licraft vendor inspect` does it, and no server. It does not help a
forger: it needs a signed code with all characters but one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from string import ascii_letters, digits

from licraft.errors import LicenseError
from licraft.licensing.codes import read_code
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.paste import PREFIX

_SYMBOLS = f"{ascii_letters}{digits}-_"
MAX_CHARS = 700


def altered_place(code: str, keys: Sequence[VendorPublicKey]) -> str | None:
    """Say which character of a code was changed, swapped, added or lost; None if that is not found.

    `code` is a line without anything around it. Long codes are not tried.
    """
    if len(code) > MAX_CHARS:
        return None
    for step, other in _one_step_away(code):
        if _is_signed(other, keys):
            return step
    return None


def _is_signed(code: str, keys: Sequence[VendorPublicKey]) -> bool:
    try:
        return read_code(code, keys).trusted
    except LicenseError:
        return False


def _one_step_away(code: str) -> Iterator[tuple[str, str]]:
    """Every text that differs from `code` in one place, after the difference; likely ones first."""
    first = len(PREFIX) + 1
    for at in range(first, len(code)):
        before, here, after = code[:at], code[at], code[at + 1 :]
        if after and after[0] != here:
            swapped = f"{before}{after[0]}{here}{after[1:]}"
            yield f"its characters {at + 1} and {at + 2} changed places", swapped
    for at in range(first, len(code)):
        before, here, after = code[:at], code[at], code[at + 1 :]
        for symbol in _SYMBOLS:
            if symbol != here:
                step = f"its character {at + 1} is {here!r} and was {symbol!r}"
                yield step, f"{before}{symbol}{after}"
    for at in range(first, len(code)):
        yield f"its character {at + 1}, {code[at]!r}, was added", code[:at] + code[at + 1 :]
    for at in range(first, len(code) + 1):
        for symbol in _SYMBOLS:
            step = f"{symbol!r} is missing before its character {at + 1}"
            yield step, f"{code[:at]}{symbol}{code[at:]}"
