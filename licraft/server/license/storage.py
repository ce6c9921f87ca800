"""Reading license files from disk, and atomically replacing the copy in the data directory."""

import contextlib
from pathlib import Path

from licraft.errors import TextError
from licraft.licensing.license_file import explain_wrong_license
from licraft.schema.fields import MAX_LICENSE_BYTES
from licraft.util.atomic_files import write_atomically
from licraft.util.text_input import read_text


def read_license_text(path: Path) -> str | TextError:
    """Return the text of a license file, or the error if it cannot be read."""
    try:
        return read_text(path, MAX_LICENSE_BYTES)
    except TextError as error:
        reason = explain_wrong_license(path)
        return TextError(reason, str(path)) if reason else error


def backup_path(path: Path) -> Path:
    """Return the path at which `write_with_backup` keeps the previous version of a file."""
    return path.with_suffix(".previous")


def write_with_backup(path: Path, text: str) -> None:
    """Replace a file atomically and durably, keeping its old content in a `.previous` file."""
    new = text.encode()
    old = None
    with contextlib.suppress(OSError):
        old = path.read_bytes()
    if old == new:
        return
    if old is not None:
        write_atomically(backup_path(path), old)
    write_atomically(path, new)
