"""Where this machine keeps the seats that may be used without a network.

Every checkout looks here first, `licraft exec` too: nothing is loaded for it that Python has not
loaded already.
"""

from __future__ import annotations

import os
import sys

SEAT, ASKED, RETURNING, HELD = ".seat", ".asked", ".returning", ".held"

# The variable that names the folder for programs' state, and that folder's default.
_PLACES = {
    "win32": ("LOCALAPPDATA", "~/AppData/Local"),
    "darwin": ("", "~/Library/Application Support"),
}
_ELSEWHERE = ("XDG_STATE_HOME", "~/.local/state")


def folder() -> str:
    """The folder of this user's offline seats; LICRAFT_OFFLINE names another."""
    if given := os.environ.get("LICRAFT_OFFLINE"):
        return given
    variable, usual = _PLACES.get(sys.platform, _ELSEWHERE)
    place = os.environ.get(variable) or os.path.expanduser(usual)
    return os.path.join(place, "licraft", "offline")


def has_seats() -> bool:
    """Whether there are any offline seats here, good ones or not."""
    return any(name.endswith(SEAT) for name in _names())


def has_interrupted() -> bool:
    """Whether the pool may keep more for this machine than its files say."""
    names = _names()
    return any(
        name.endswith((ASKED, RETURNING))
        or (name.endswith(SEAT) and name[: -len(SEAT)] + HELD not in names)
        for name in names
    )


def _names() -> list[str]:
    try:
        return os.listdir(folder())
    except OSError:
        return []
