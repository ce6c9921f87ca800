"""Finding license codes in a text that an email client or word processor has altered.

A code contains only letters, digits, `-`, `_` and dots. It is therefore safe to remove whitespace,
line breaks, email quote markers and invisible characters, and to turn dashes back into hyphens. All
signatures have the same length, so the end of a code can be found even inside a whole email.

Adjacent character classes in the patterns are disjoint, which keeps matching linear.
"""

from __future__ import annotations

import re
from itertools import pairwise

PREFIX = "LIC1"
SIGNATURE_CHARS = 86
"""The length of an Ed25519 signature in base64url, without padding."""
QUOTES = "\"'`\u2018\u2019\u201a\u201b\u201c\u201d\u201e\u201f\u00ab\u00bb\u2039\u203a<>|"
BLANK = " \t\r\n\u00a0\u200b\ufeff"

# Soft hyphens, zero-width characters, bidirectional marks and byte order marks.
_INVISIBLE = "\u00ad\u034f\u061c\u180e\u200b-\u200f\u202a-\u202e\u2060-\u2064\u2066-\u206f\ufeff"
_HYPHENS = "\u2010-\u2012\u2212\ufe58\ufe63\uff0d"
# Word processors substitute one of these for a single or a double hyphen.
_LONG_DASHES = "\u2013-\u2015"
_SYMBOLS = rf"A-Za-z0-9_\-{_HYPHENS}{_LONG_DASHES}"
_BLANKS = rf"\s{_INVISIBLE}"

LONG_DASH = re.compile(f"[{_LONG_DASHES}]")
FOREIGN_CHARACTER = rf"[^.{_SYMBOLS}{_BLANKS}]"
"""A pattern for a character that cannot be part of a pasted code."""
CODE = re.compile(
    rf"(?<![\w.-]){PREFIX}\.[{_BLANKS}]*[{_SYMBOLS}][{_SYMBOLS}{_BLANKS}]*\."
    rf"(?:[{_BLANKS}]*[{_SYMBOLS}]){{{SIGNATURE_CHARS}}}(?!\.?[{_SYMBOLS}])"
)
# A payload starts with `{"`, which base64 encodes as `eyJ` or similar.
_CODE_START = re.compile(rf"(?i:{PREFIX}\.)[{_BLANKS}]*ey|(?<![\w.-])eyJ")
_BLANK_RUN = re.compile(f"[{_BLANKS}]+")
_HYPHEN = re.compile(f"[{_HYPHENS}]")
# Email quote markers and quoted-printable soft line breaks.
_EMAIL_MARKERS = re.compile(r"(?m:^[^\S\n]*(?:[>|][^\S\n]*)+)|=[^\S\n]*\n")


def split_codes(text: str) -> list[str]:
    """Extract the license codes from a text, dropping the words around them.

    Fragments that look like damaged codes are returned too, and a text without any code is returned
    whole. The caller then gets an error when it parses them, so bad input is never silently
    ignored.
    """
    return find_codes(text) or ([text] if text.strip(QUOTES + BLANK) else [])


def find_codes(text: str) -> list[str]:
    """Return the license codes in a text, and the fragments that look like damaged codes."""
    bare = blank_email_markers(text)
    parts: list[str] = []
    end = 0
    for code in CODE.finditer(bare):
        parts += _find_fragments(bare[end : code.start()])
        parts.append(code[0])
        end = code.end()
    return parts + _find_fragments(bare[end:])


def _find_fragments(text: str) -> list[str]:
    """Return the parts of a text that start like a license code."""
    places = [found.start() for found in _CODE_START.finditer(text)]
    return [text[begin:end] for begin, end in pairwise([*places, len(text)])]


def blank_email_markers(text: str) -> str:
    """Replace email quote markers with spaces, so that positions in error messages stay correct."""
    return _EMAIL_MARKERS.sub(lambda marks: " " * len(marks[0]), text)


def unwrap_code(text: str) -> str:
    """Remove the blanks from a pasted code, and restore its hyphens, except for long dashes."""
    return _HYPHEN.sub("-", _BLANK_RUN.sub("", text))


def expand_long_dashes(code: str) -> tuple[str, ...]:
    """Return the codes that an unwrapped code could stand for, the likelier first."""
    if LONG_DASH.search(code):
        return LONG_DASH.sub("-", code), LONG_DASH.sub("--", code)
    return (code,)
