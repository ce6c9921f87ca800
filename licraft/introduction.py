"""A program's introduction to the servers: its user, machine, display and name.

`licraft exec` sends it before anything else is loaded, so this module needs no other.
"""

from __future__ import annotations

import getpass
import os
import socket
import sys

TYPE_CHECKING = False  # Python's own is in `typing`, which takes long to load.
if TYPE_CHECKING:
    from typing import Any


def introduction(
    user: str | None = None,
    host: str | None = None,
    app: str | None = None,
    project: str | None = None,
    display: str | None = None,
    client_id: str | None = None,
) -> dict[str, Any]:
    """This program as administrators see it, in fields of `wire.ClientInfo`.

    None stands for the environment's or the system's answer. `id` is present only if one was
    chosen, for programs that share a seat by it; other programs make up a random one.
    """
    if user is None:
        try:
            user = getpass.getuser()
        except (OSError, KeyError, ImportError):
            # A container's user id may have no name.
            user = str(os.getuid()) if hasattr(os, "getuid") else ""
    if app is None:
        app = os.environ.get("LICRAFT_APP") or os.path.basename(sys.argv[0] if sys.argv else "")
    texts = {
        "user": _short(user),
        "host": _short(socket.gethostname() if host is None else host),
        "app": _short(app),
    }
    optional = {
        "project": os.environ.get("LICRAFT_PROJECT", "") if project is None else project,
        "display": _display() if display is None else display,
        "id": os.environ.get("LICRAFT_CLIENT_ID", "") if client_id is None else client_id,
    }
    texts |= {name: short for name, text in optional.items() if (short := _short(text))}
    return {**texts, "pid": os.getpid()}


def _display() -> str:
    """The user's desktop session; empty if there is none. The C client uses the same rules."""
    if chosen := os.environ.get("LICRAFT_DISPLAY"):
        return chosen
    if x11 := os.environ.get("DISPLAY"):
        # `:10.0` and `:10.1` are screens of the display `:10`.
        host, colon, number = x11.rpartition(":")
        return host + colon + number.partition(".")[0] if colon else x11
    return os.environ.get("WAYLAND_DISPLAY") or os.environ.get("SESSIONNAME", "")


def _short(text: str) -> str:
    return "".join(filter(str.isprintable, text))[:128]
