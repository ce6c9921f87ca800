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


def require_confirmation(question: str) -> None:
    """Prompt for confirmation; exit if the user declines or there is no terminal."""
    if not (is_interactive() and click.confirm(question, err=True)):
        print_message("nothing was changed; use --yes to proceed without confirmation")
        raise SystemExit(DENIED)


def confirm_if_interactive(question: str) -> None:
    """Prompt for confirmation, but only on a terminal.

    Without a terminal the action proceeds, so that scripts written for earlier releases keep
    working.
    """
    if is_interactive():
        require_confirmation(question)


@contextmanager
def after_change(description: str) -> Iterator[None]:
    """Enclose the steps that follow a change, so that their failure does not hide the change."""
    try:
        yield
    except LicraftError:
        print_message(f"{description}, but the command could not finish")
        raise


yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
unannounced_option = click.option(
    "--yes", is_flag=True, help="Do not name the affected checkouts first."
)
"""For a command whose purpose is to end checkouts. A question would stop scripts."""
