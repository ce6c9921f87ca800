"""Where applications look for node-locked and trial licenses, and how they read the files."""

from __future__ import annotations

import codecs
import errno
import os
import re
import stat
import sys
from functools import lru_cache

from msgspec import Struct

from licraft.util.pasted_codes import (
    PREFIX,
    SIGNATURE_CHARS,
    expand_long_dashes,
    find_codes,
    unwrap_code,
)
from licraft.util.portable.ownership import is_trusted_descriptor
from licraft.util.saved_email import decode_email_parts
from licraft.util.text_input import decode_text

MAX_FILE_BYTES = 1024 * 1024
_MAX_SKIPPED_FILES = 10
"""How many of the other files in a directory an error may name."""
_SUFFIXES = (".lic", ".lic.txt")
CONNECTION_SUFFIXES = (".licraft", ".licraft.txt")
"""Connection files share the license directories."""
_CODE = re.compile(rf"{PREFIX}\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]{{{SIGNATURE_CHARS}}}")
_QUOTED_PRINTABLE = re.compile(r"=(09|0A|0D|20|2D|2E|5F)")
"""The escapes that a mail program may put into a code or next to it."""
_UNICODE_MARKS = (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, codecs.BOM_UTF32_BE)


class UntrustedOwnerError(OSError):
    """A file belongs neither to this user nor to an administrator."""


class LicenseSource(Struct, frozen=True):
    """A file that may contain licenses, or their `text`.

    `is_named` is false for a file that was only found in a default directory. A file that
    `is_skipped` because of its name is only mentioned in errors.
    """

    name: str
    is_named: bool = True
    text: str | None = None
    is_skipped: bool = False


def license_directories() -> list[str]:
    """Return the user's and the machine's directory for license files."""
    if sys.platform == "win32":
        user = os.environ.get("APPDATA") or os.path.expanduser(r"~\AppData\Roaming")
        machine = os.environ.get("PROGRAMDATA") or r"C:\ProgramData"
    elif sys.platform == "darwin":
        machine = "/Library/Application Support"
        user = os.path.expanduser(f"~{machine}")
    else:
        user = os.environ.get("XDG_CONFIG_HOME", "")
        if not os.path.isabs(user):  # The XDG specification says to ignore a relative path.
            user = os.path.expanduser("~/.config")
        machine = "/etc"
    return [os.path.join(parent, "licraft", "licenses") for parent in (user, machine)]


def list_sources(license: str | os.PathLike[str] | None) -> list[LicenseSource]:
    """Return the places to search, in order. `license` is text with codes, or a path."""
    sources = []
    if isinstance(license, str) and _has_codes(license):
        sources.append(LicenseSource("the program's own license", text=license))
    elif license:
        sources += list_path(os.fspath(license))
    variable = os.environ.get("LICRAFT_LICENSE", "")
    if _has_codes(variable):
        sources.append(LicenseSource("the text in LICRAFT_LICENSE", text=variable))
    else:
        for path in filter(None, (each.strip().strip('"') for each in variable.split(os.pathsep))):
            sources += list_path(path)
    for directory in license_directories():
        sources += list_path(directory, is_named=False)
    return sources


def _has_codes(setting: str) -> bool:
    """Return whether a setting is license text, as opposed to a path such as `PUBLIC1.lic`."""
    return bool(setting and extract_codes(setting.encode(errors="replace")))


def list_path(path: str, *, is_named: bool = True) -> list[LicenseSource]:
    """Return the files in a directory, or else the path itself, to be read or reported."""
    itself = [LicenseSource(path, is_named)]
    try:
        names = sorted(os.listdir(path))
    except (FileNotFoundError, ValueError):
        return itself if is_named else []
    except OSError:
        # A service account is often unable to enter the home directory that it has inherited.
        return itself if is_named or os.path.exists(os.path.dirname(path)) else []
    files: list[LicenseSource] = []
    skipped: list[LicenseSource] = []
    for name in names:
        if name.lower().endswith(CONNECTION_SUFFIXES):
            continue
        if name.lower().endswith(_SUFFIXES):
            files.append(LicenseSource(os.path.join(path, name), is_named))
        elif not name.startswith(".") and len(skipped) < _MAX_SKIPPED_FILES:
            skipped.append(LicenseSource(os.path.join(path, name), False, is_skipped=True))
    return (itself if is_named and not files else files) + skipped


def read_codes(source: LicenseSource) -> tuple[tuple[str, ...], ...]:
    """Return the possible readings of each code in a source. Raises OSError.

    A code that is damaged beyond repair has no readings.
    """
    if source.text is not None:
        return extract_codes(source.text.encode(errors="replace"))
    return extract_codes(read_regular_file(source.name, MAX_FILE_BYTES))


@lru_cache(maxsize=16)
def extract_codes(content: bytes) -> tuple[tuple[str, ...], ...]:
    """Return the possible readings of each code in a file, however the file was saved."""
    parts = (content, *decode_email_parts(content))
    return tuple(dict.fromkeys(code for part in parts for code in _extract_from_part(part)))


def _extract_from_part(content: bytes) -> list[tuple[str, ...]]:
    text = decode_text(content, "", len(content), "replace")
    if "\ufffd" in text and not content.startswith(_UNICODE_MARKS):
        # Only the dashes and spaces of a word processor matter, and the signature confirms them.
        text = content.decode("cp1252", "replace").replace("\r", "\n")
    # UTF-16 without a byte order mark has a NUL next to every ASCII character.
    text = _QUOTED_PRINTABLE.sub(lambda found: chr(int(found[1], 16)), text.replace("\0", ""))
    return [
        tuple(found[0] for found in map(_CODE.match, expand_long_dashes(code)) if found)
        for code in map(unwrap_code, find_codes(text))
        if code.startswith(f"{PREFIX}.ey")
    ]


def read_regular_file(
    path: str, limit: int, *, follow_links: bool = True, check_owner: bool = False
) -> bytes:
    """Read a file of at most `limit` bytes, without blocking on a FIFO. Raises OSError."""
    extra = getattr(os, "O_NONBLOCK", 0) | (0 if follow_links else getattr(os, "O_NOFOLLOW", 0))
    if "\0" in path:
        raise OSError(errno.EINVAL, "not a valid path")
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | extra)) as file:
        if check_owner and not is_trusted_descriptor(file.fileno()):
            raise UntrustedOwnerError(errno.EPERM, "another user owns it")
        status = os.fstat(file.fileno())
        if not stat.S_ISREG(status.st_mode):
            raise OSError(errno.EINVAL, "not a regular file")
        if status.st_size > limit:
            raise OSError(errno.EFBIG, f"larger than {limit // 1024} KiB")
        return file.read(status.st_size)
