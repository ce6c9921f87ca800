"""The passphrase of a vendor's private key: from a file, from the environment, or typed.

It is no argument: other users see the arguments of a process, and the shell keeps them.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from licraft.cli.common.failures import NotPossible
from licraft.licensing.keys import MAX_PASSPHRASE_CHARS
from licraft.texts import decode, read_bytes

VARIABLE = "LICRAFT_VENDOR_PASSPHRASE"
_MAX_BYTES = 4 * MAX_PASSPHRASE_CHARS + 8


def given(file: Path | None) -> list[str]:
    """The passphrase in `file`, or else that in the environment; nothing if there is none.

    A byte order mark and white space around it are no part of it, and its non-breaking spaces are
    usual ones. Version 0.1.0 took all as it was: that reading comes second, for the keys that it
    has locked.
    """
    data = read_bytes(file, _MAX_BYTES) if file else os.fsencode(os.environ.get(VARIABLE, ""))
    # A passphrase need not be UTF-8: `surrogateescape` keeps its bytes.
    passphrase = decode(data, str(file or VARIABLE), _MAX_BYTES, "surrogateescape")
    passphrase = passphrase.replace("\u00a0", " ").strip()
    if "\n" in passphrase or (file and not passphrase):
        raise NotPossible(f"{file or VARIABLE}: expected one line, the passphrase")
    before = data.decode("utf-8", "surrogateescape").removesuffix("\n").removesuffix("\r")
    return list(dict.fromkeys([passphrase, before])) if passphrase else []


def ask(prompt: str, *, twice: bool = False) -> str:
    """Have the passphrase typed at the terminal, unseen; NotPossible where there is none."""
    if not has_terminal():
        raise NotPossible(
            f"there is no terminal to ask for a passphrase ({prompt}): give it in {VARIABLE} or by"
            " --passphrase-file FILE"
        )
    answer: str = click.prompt(prompt, hide_input=True, confirmation_prompt=twice, err=True)
    return answer


def has_terminal() -> bool:
    """Whether the process has a terminal, also where standard input is a pipe."""
    if sys.stdin.isatty():
        return True
    try:
        os.close(os.open("/dev/tty", os.O_RDWR))
    except OSError:
        return False
    return True
