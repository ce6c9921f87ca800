"""Full-screen terminal control and keyboard decoding for `licraft top`."""

import os
import re
import sys
import termios
import tty
from collections.abc import Sequence
from typing import Any

from rich.console import Console, ConsoleDimensions, Group
from rich.text import Text

_KEY_NAMES = {
    "\r": "enter",
    "\n": "enter",
    "\t": "tab",
    "\x7f": "backspace",
    "\x08": "backspace",
    "\x1b": "escape",
    "\x04": "q",
    **{f"\x1b{kind}A": "up" for kind in "[O"},
    **{f"\x1b{kind}B": "down" for kind in "[O"},
    **{f"\x1b{kind}C": "right" for kind in "[O"},
    **{f"\x1b{kind}D": "left" for kind in "[O"},
    **dict.fromkeys(("\x1b[H", "\x1bOH", "\x1b[1~", "\x1b[7~"), "home"),
    **dict.fromkeys(("\x1b[F", "\x1bOF", "\x1b[4~", "\x1b[8~"), "end"),
    "\x1b[5~": "page up",
    "\x1b[6~": "page down",
}
_KEY_PATTERN = re.compile(r"\x1b[\[O][0-9;]*[A-Za-z~]|.", re.DOTALL)


def decode_keys(typed: bytes) -> list[str]:
    """Decode terminal input into key names and printable characters, dropping anything else."""
    found = (
        _KEY_NAMES.get(key, key) for key in _KEY_PATTERN.findall(typed.decode(errors="ignore"))
    )
    return [key for key in found if key in _KEY_NAMES.values() or key.isprintable()]


class Terminal:
    """The terminal on standard input and output.

    A `with` block enters and leaves full-screen mode.
    """

    def __init__(self) -> None:
        self.input = sys.stdin.fileno()
        self._output = sys.stdout.fileno()
        self._saved_attributes: list[Any] | None = None
        screen = os.fdopen(self._output, "w", encoding="utf-8", errors="replace", closefd=False)
        self._console = Console(file=screen, force_terminal=True)

    def __enter__(self) -> Terminal:
        self.enter_full_screen()
        return self

    def __exit__(self, *_: object) -> None:
        self.restore()

    def enter_full_screen(self) -> None:
        """Switch to the alternate screen, and read keys immediately without echoing them."""
        if self._saved_attributes is None:
            self._saved_attributes = termios.tcgetattr(self.input)
        tty.setcbreak(self.input)
        self._console.set_alt_screen(True)
        self._console.show_cursor(False)

    def restore(self) -> None:
        """Return to the normal screen and restore the terminal's original settings."""
        before = self._saved_attributes
        self._saved_attributes = None
        if before is not None:
            try:
                self._console.show_cursor(True)
                self._console.set_alt_screen(False)
                termios.tcsetattr(self.input, termios.TCSADRAIN, before)
            except OSError, termios.error:
                pass  # The terminal is gone.

    def size(self) -> tuple[int, int]:
        """Return the terminal's size as (columns, lines)."""
        try:
            columns, lines = os.get_terminal_size(self._output)
        except OSError:
            columns = 0
            lines = 0
        return columns or 80, lines or 24

    def draw(self, lines: Sequence[Text]) -> None:
        """Replace the contents of the screen with `lines`."""
        self._console.size = ConsoleDimensions(*self.size())
        whole = self._console.options.update(no_wrap=True, overflow="crop")
        self._console.update_screen(Group(*lines), options=whole)
