"""Messages for people, on standard error.

The attendant of a command imports this: each module costs every `licraft exec` time.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from io import TextIOWrapper

TYPE_CHECKING = False  # Python's own is in `typing`, which takes long to load.
if TYPE_CHECKING:
    from typing import TextIO


def show_any_letter() -> None:
    """Print a letter that a terminal cannot show as `?`; elsewhere it must not be lost."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="replace" if stream.isatty() else "backslashreplace")


def at_terminal() -> bool:
    """Whether standard error is a terminal, where people read."""
    errors: TextIO | None = sys.stderr  # None where it is closed
    return errors is not None and errors.isatty()


def say(text: str) -> None:
    """Print one line on standard error, for people; nothing if it is closed."""
    errors: TextIO | None = sys.stderr
    if errors is not None:
        with suppress(OSError):  # The terminal may be gone.
            print(f"licraft: {printable(text)}", file=errors, flush=True)


def printable(text: str) -> str:
    """Replace control characters by spaces: names come from users and their machines."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else " " for c in text)


def seats(count: int, feature: str = "") -> str:
    """A number of seats in words: `2 seats of cad`."""
    return f"{count} seat{'' if count == 1 else 's'}" + (f" of {feature}" if feature else "")
