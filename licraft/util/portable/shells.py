"""What the user's shell does with arguments and output: sh, or cmd and PowerShell on Windows."""

import os
import re
import shlex
import sys
from collections.abc import Iterable, Iterator
from glob import glob
from io import TextIOWrapper

COPY_COMMAND = "copy" if sys.platform == "win32" else "cp"
MOVE_COMMAND = "move" if sys.platform == "win32" else "mv"
SHOW_COMMAND = "type" if sys.platform == "win32" else "cat"
SUDO_PREFIX = "" if sys.platform == "win32" else "sudo "
"""On Windows, the user opens a terminal as administrator instead."""


def find_system_program(name: str) -> str:
    """Return the path of one of Windows' programs. A search would try the current directory."""
    return os.path.join(os.environ.get("SYSTEMROOT", r"C:\Windows"), "System32", f"{name}.exe")


def quote_argument(word: str) -> str:
    """Quote a word of a command that is printed for the user to paste."""
    return _quote_for_windows(word) if sys.platform == "win32" else shlex.quote(word)


def _quote_for_windows(word: str) -> str:
    # cmd knows only double quotes, and a backslash before one would escape it.
    if re.fullmatch(r"[\w.:\\/+=~-]+", word):
        return word
    return '"' + re.sub(r'(\\*)("|\Z)', r"\1\1\2\2", word) + '"'


def join_command(words: Iterable[str]) -> str:
    """Return a command for the user to paste."""
    return " ".join(map(quote_argument, words))


def expand_file_arguments(words: Iterable[str]) -> Iterator[str]:
    """Expand `~` and wildcards in file names, which the shells of Windows leave to the program.

    Quotes are gone by now, so a word must look like a path: `*` and `ws-*` are patterns for names.
    """
    for word in words:
        path = os.path.expanduser(word) if re.match(r"~[\\/]", word) else word
        is_pattern = re.search(r"[*?]", path) and re.search(r"[\\/]|\.\w+\Z", path)
        yield from (sorted(glob(path)) if is_pattern else []) or [path]


def enable_escape_sequences() -> bool:
    """Make Windows' classic console interpret escape sequences. Return False if it cannot."""
    if sys.platform == "win32":
        import ctypes
        import msvcrt

        console = ctypes.c_void_p(msvcrt.get_osfhandle(1))  # sys.stdout may be a buffer.
        mode = ctypes.c_ulong()
        virtual_terminal_processing = 4
        kernel = ctypes.WinDLL("kernel32")
        return bool(
            kernel.GetConsoleMode(console, ctypes.byref(mode))
            and kernel.SetConsoleMode(console, mode.value | virtual_terminal_processing)
        )
    return True


def use_utf8_for_redirected_output() -> None:
    """On Windows, write the same bytes to files and pipes as on other systems.

    Python would use the ANSI code page, which is not valid in JSON or in licraft's own files, and
    would add a second carriage return to each row of a CSV file.
    """
    if sys.platform == "win32":
        encoding = None if os.environ.get("PYTHONIOENCODING") else "utf-8"
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, TextIOWrapper) and not stream.isatty():
                stream.reconfigure(encoding=encoding, errors=stream.errors, newline="\n")
