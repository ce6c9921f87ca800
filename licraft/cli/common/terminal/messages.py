"""Human-readable messages on standard error.

The `licraft exec` supervisor imports this module, so every import here slows down every `exec`.
"""

import sys
from contextlib import suppress
from io import TextIOWrapper

from licraft.util.plurals import format_count

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from typing import Protocol, TextIO

    class Units(Protocol):
        """The price of a product: `count` seats of a counted `feature`."""

        @property
        def feature(self) -> str:
            """The name of the counted feature."""

        @property
        def count(self) -> int:
            """The number of units."""


def tolerate_unencodable_output() -> None:
    """Print unencodable characters as `?` on a terminal, and as backslash escapes elsewhere."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(errors="replace" if stream.isatty() else "backslashreplace")


def is_stderr_terminal() -> bool:
    """Return whether standard error is a terminal."""
    errors: TextIO | None = sys.stderr  # None if it is closed
    return errors is not None and errors.isatty()


def print_message(text: str) -> None:
    """Print one line with the prefix `licraft:` to standard error.

    Do nothing if the stream is closed.
    """
    errors: TextIO | None = sys.stderr
    if errors is not None:
        with suppress(OSError):  # The terminal may be gone.
            print(f"licraft: {sanitize_for_terminal(text)}", file=errors, flush=True)


def sanitize_for_terminal(text: str) -> str:
    """Replace control characters with spaces, since user and host names are untrusted input."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else " " for c in text)


def format_seats(count: int, feature: str = "", unit: str = "seat") -> str:
    """Format a number of seats, for example `2 seats of cad`."""
    return format_count(count, unit) + (f" of {feature}" if feature else "")


def format_paid(paid: Units | None) -> str:
    """Format what seats have cost, such as ` for 25 units`, or "" if they have no price."""
    return f" for {paid.count} {paid.feature}" if paid else ""
