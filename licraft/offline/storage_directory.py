"""The location of the directory in which this machine stores its offline seats.

Every checkout, including `licraft exec`, looks in this directory first, so this module imports only
what Python has already loaded at startup.
"""

from __future__ import annotations

import os
import sys

SEAT_SUFFIX = ".seat"
ASKED_SUFFIX = ".asked"
RETURNING_SUFFIX = ".returning"
HELD_SUFFIX = ".held"

# For each platform: the variable that names the application state directory, and its default.
_STATE_DIRECTORIES = {
    "win32": ("LOCALAPPDATA", "~/AppData/Local"),
    "darwin": ("", "~/Library/Application Support"),
}
_DEFAULT_STATE_DIRECTORY = ("XDG_STATE_HOME", "~/.local/state")


def offline_directory() -> str:
    """Return the directory of this user's offline seats. LICRAFT_OFFLINE overrides the default."""
    return os.environ.get("LICRAFT_OFFLINE") or os.path.join(state_directory(), "offline")


def state_directory() -> str:
    """Return the directory in which clients keep this user's state."""
    variable, usual = _STATE_DIRECTORIES.get(sys.platform, _DEFAULT_STATE_DIRECTORY)
    place = os.environ.get(variable) or os.path.expanduser(usual)
    return os.path.join(place, "licraft")


def has_offline_seats() -> bool:
    """Return whether this machine has any offline seat files, whether or not they are valid."""
    return any(name.endswith(SEAT_SUFFIX) for name in _list_file_names())


def has_interrupted_operations() -> bool:
    """Return whether an offline checkout, renewal or return may have been interrupted.

    The local files may then be out of sync with the pool.
    """
    names = _list_file_names()
    return any(
        name.endswith((ASKED_SUFFIX, RETURNING_SUFFIX))
        or (name.endswith(SEAT_SUFFIX) and name[: -len(SEAT_SUFFIX)] + HELD_SUFFIX not in names)
        for name in names
    )


def _list_file_names() -> list[str]:
    try:
        return os.listdir(offline_directory())
    except OSError:
        return []
