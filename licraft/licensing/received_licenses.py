"""Recognition of what a vendor has sent: a license file or license codes, alone or in a message."""

import re
from contextlib import suppress
from dataclasses import dataclass

from licraft.errors import LicenseError
from licraft.licensing.license_file import decode_license_file, parse_license_file
from licraft.util.pasted_codes import find_codes

ADDITIVE_NOTE = "# The command adds these codes and keeps the installed ones."
"""Marks a file from a sales register, whose codes name all the codes that they replace."""

_FILE_KEY = re.compile(r'(?m)^[> \t{"]*(sequence"? *: *\d|- +code *:)|"sequence" *:')
_FIRST_KEY = re.compile(r"(?m)^[> ]*(pool|sequence|codes):")
_TITLE_LINE = re.compile(r'(?m)^# Licensed to ".*"\r?$')
_BLANK_LINE = re.compile(r"\n[> \t]*\n")
_QUOTED_LINE = re.compile(r"(?m)^>.*")


@dataclass(frozen=True, slots=True)
class ReceivedLicense:
    """The unverified codes in a text, and the text of their license file if they are in one."""

    codes: list[str]
    file: str | None
    has_additive_note: bool = False

    @property
    def is_additive(self) -> bool:
        """Whether the codes are meant to join the installed ones, instead of replacing them."""
        return bool(self.codes) and (self.file is None or self.has_additive_note)


def parse_received_license(text: str) -> ReceivedLicense:
    """Find the license in a text that was decoded with `surrogateescape`. Raises LicenseError.

    A text without any code counts as a license file, whose parser explains what is wrong.
    """
    if _FILE_KEY.search(text) and find_codes(reply := _QUOTED_LINE.sub("", text)):
        text = reply  # It may quote an earlier license file.
    codes = find_codes(text)
    if codes and not _FILE_KEY.search(_TITLE_LINE.sub("", text)):
        return ReceivedLicense(codes, None)
    # Only the words around a license file may be in another encoding.
    file = _cut_out_license_file(text).encode("utf-8", "surrogateescape")
    return ReceivedLicense(codes, decode_license_file(file), has_additive_note(text))


def has_additive_note(text: str) -> bool:
    """Return whether a license file says that it keeps the installed codes."""
    return "".join(ADDITIVE_NOTE.split()) in "".join(text.split())  # Mail changes spaces.


def _cut_out_license_file(text: str) -> str:
    """Drop the paragraphs of a message around a license file, unless that would lose a code."""
    paragraphs = _BLANK_LINE.split(text)
    own = [n for n, each in enumerate(paragraphs) if _FIRST_KEY.search(each) or find_codes(each)]
    if not own or own[-1] - own[0] + 1 == len(paragraphs) or _is_license_file(text):
        return text
    inner = "\n\n".join(paragraphs[own[0] : own[-1] + 1]) + "\n"
    return inner if _is_license_file(inner) else text


def _is_license_file(text: str) -> bool:
    with suppress(LicenseError):
        parse_license_file(decode_license_file(text.encode("utf-8", "surrogateescape")), ())
        return True
    return False
