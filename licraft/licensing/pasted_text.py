"""Recovery of one license code from pasted text, with errors that say what is wrong and where.

`licraft.util.pasted_codes` explains which changes can be undone. Verifying the signature confirms
that the recovered text is correct.
"""

import re

from licraft.errors import LicenseError
from licraft.licensing.quoting import character
from licraft.util.delivered_text import find_email_parts, unwrap_email
from licraft.util.file_kinds import FileKind, identify_file
from licraft.util.pasted_codes import (
    BLANK,
    CODE,
    FOREIGN_CHARACTER,
    LONG_DASH,
    QUOTES,
    blank_email_markers,
    expand_long_dashes,
    unwrap_code,
)
from licraft.util.pasted_codes import PREFIX as PREFIX
from licraft.util.pasted_codes import SIGNATURE_CHARS as SIGNATURE_CHARS
from licraft.util.pasted_codes import split_codes as split_codes
from licraft.util.saved_email import decode_email_parts, is_email

_SEQUENCE = re.compile(r"(?m)^ *sequence:")


def find_mailed_license(content: bytes) -> str:
    """Return the license file or the codes in a saved email, or "" for any other file.

    Raises LicenseError if an email has no license, or if choosing a license file would lose codes,
    other than quoted ones.
    """
    parts = find_email_parts(content, rf"{PREFIX}\.")
    if not parts and is_email(content) and PREFIX.encode() not in content:
        raise LicenseError(_describe_email_without_license(content))
    files = list(filter(_SEQUENCE.search, parts))
    if not files:
        return "\n".join(parts)
    attached = files[-1]  # Attachments follow the body, which may repeat them.
    codes = CODE.findall(re.sub("(?m)^>.*", "", "\n".join(parts)))
    if not set(map(unwrap_code, codes)) <= set(map(unwrap_code, CODE.findall(attached))):
        raise LicenseError("this email has several licenses: save each as a file of its own")
    return attached


def _describe_email_without_license(content: bytes) -> str:
    text = "this is an email without a license in its text or its attachments"
    kinds = (identify_file(part) for part in reversed(decode_email_parts(content)))
    decorations = None, FileKind.HTML, FileKind.IMAGE, FileKind.BINARY
    if kind := next((each for each in kinds if each not in decorations), None):
        return f"{text}. It has {kind.noun}: {kind.advice}"
    return f"{text}: ask your vendor for the license file"


def readings(text: str) -> tuple[str, ...]:
    """Return the license codes that a pasted text could stand for, the likelier first.

    Word processors replace either one or two hyphens with a long dash, so a text with long dashes
    has two candidates. Raises LicenseError, with the position, for a character that cannot occur in
    a code.
    """
    text = unwrap_email(text, rf"{PREFIX}\.") if "\n" in text else text
    bare = blank_email_markers(text)
    found = CODE.findall(bare)
    if len(found) > 1:
        raise LicenseError(f"there are {len(found)} license codes in one text: give one at a time")
    bare = found[0] if found else bare
    begin = len(bare) - len(bare.lstrip(QUOTES + BLANK))
    bare = " " * begin + bare[begin:].rstrip(QUOTES + BLANK + ",;")
    code = unwrap_code(bare)
    if not code.startswith(f"{PREFIX}."):
        raise LicenseError(f"not a license code: {_explain_missing_prefix(text)}")
    foreign = re.search(FOREIGN_CHARACTER, bare)
    if foreign:
        raise LicenseError(
            f"{place(text, foreign.start())} of the license code is {character(foreign[0])}, "
            "which no code contains: was it changed in transit?"
        )
    if code.count(".") == 3:
        code = code.removesuffix(".")  # A sentence-ending period.
    return expand_long_dashes(code)


def long_dash(text: str) -> str:
    """Describe the first long dash, such as an em dash, in a pasted text.

    The description includes the position. Returns "" if the text has no long dash.
    """
    found = LONG_DASH.search(text)
    if not found:
        return ""
    return f"{place(text, found.start())} of the license code is {character(found[0])}"


def _explain_missing_prefix(text: str) -> str:
    """Explain what is wrong with the start of a text that lacks the license code prefix."""
    found = text.find(f"{PREFIX}.")
    begin = text.lstrip(QUOTES + BLANK)[: len(PREFIX) + 1]
    if found < 0 and begin.upper() == f"{PREFIX}.":
        return f"it begins with {begin!r}, not `{PREFIX}.`: codes are case-sensitive"
    where = f"; a code may begin at {place(text, found)}: paste only that part"
    return f"it does not begin with `{PREFIX}.`{where if found > 0 else ''}"


def place(text: str, index: int) -> str:
    """Format an index into a pasted text as "character N" or "character N of line M"."""
    before = text[:index]
    if "\n" not in text.strip():
        return f"character {len(before.lstrip()) + 1}"
    return f"character {index - before.rfind(chr(10))} of line {before.count(chr(10)) + 1}"
