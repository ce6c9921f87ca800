"""Brute-force search for a single typo in a license code.

A failed signature shows that a code was changed, but not where. A code typed from paper usually has
only one wrong character, so this module tries every single edit until the signature verifies. That
takes seconds, so only `licraft vendor inspect` does it, never a server. It does not help a forger,
who would need a signed code with all but one character correct.
"""

from collections.abc import Iterator, Sequence
from string import ascii_letters, digits

from licraft.errors import LicenseError
from licraft.licensing.codes import read_code
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.pasted_text import PREFIX

_SYMBOLS = f"{ascii_letters}{digits}-_"
MAX_CHARS = 700


def altered_place(code: str, keys: Sequence[VendorPublicKey]) -> str | None:
    """Describe the location of a single typo in a license code.

    A typo is one character that was changed, swapped, added or lost.

    `code` must have no surrounding text. Returns None if no single edit fixes the signature, or if
    the code is longer than `MAX_CHARS`.
    """
    if len(code) > MAX_CHARS:
        return None
    for step, other in _generate_single_edits(code):
        if _has_valid_signature(other, keys):
            return step
    return None


def _has_valid_signature(code: str, keys: Sequence[VendorPublicKey]) -> bool:
    try:
        return read_code(code, keys).trusted
    except LicenseError:
        return False


def _generate_single_edits(code: str) -> Iterator[tuple[str, str]]:
    """Yield (description, text) for every text one edit away from `code`, the likeliest first."""
    first = len(PREFIX) + 1
    for at in range(first, len(code)):
        before = code[:at]
        here = code[at]
        after = code[at + 1 :]
        if after and after[0] != here:
            swapped = f"{before}{after[0]}{here}{after[1:]}"
            yield f"its characters {at + 1} and {at + 2} are swapped", swapped
    for at in range(first, len(code)):
        before = code[:at]
        here = code[at]
        after = code[at + 1 :]
        for symbol in _SYMBOLS:
            if symbol != here:
                step = f"its character {at + 1} is {here!r} but should be {symbol!r}"
                yield step, f"{before}{symbol}{after}"
    for at in range(first, len(code)):
        yield f"its character {at + 1}, {code[at]!r}, was added", code[:at] + code[at + 1 :]
    for at in range(first, len(code) + 1):
        for symbol in _SYMBOLS:
            step = f"{symbol!r} is missing before its character {at + 1}"
            yield step, f"{code[:at]}{symbol}{code[at:]}"
