"""Confirmation prompts for actions that cannot be undone or could lock clients out."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

import click

from licraft.cli.common.terminal.errors import DENIED
from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message
from licraft.errors import LicraftError


def is_interactive() -> bool:
    """Return whether somebody can see a prompt and answer it."""
    return is_stderr_terminal() and sys.stdin.isatty()


def require_confirmation(consequence: str) -> None:
    """Say what the command would lose or widen, and exit unless the user agrees on a terminal.

    Call this before any change, and only if there is such a consequence and --yes is absent.
    """
    print_message(consequence)
    if not (is_interactive() and click.confirm("Continue?", err=True)):
        print_message("nothing was changed; use --yes to proceed without confirmation")
        raise SystemExit(DENIED)


@contextmanager
def after_change(description: str) -> Iterator[None]:
    """Enclose the steps that follow a change, so that their failure does not hide the change."""
    try:
        yield
    except LicraftError:
        print_message(f"{description}, but the command could not finish")
        raise


yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
