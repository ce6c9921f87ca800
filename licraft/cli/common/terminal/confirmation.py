"""Confirmation prompts for actions that cannot be undone or could lock clients out."""

from __future__ import annotations

import sys

import click

from licraft.cli.common.terminal.errors import DENIED
from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message


def require_confirmation(question: str) -> None:
    """Prompt for confirmation; exit if the user declines or there is no terminal."""
    if not (sys.stdin.isatty() and is_stderr_terminal() and click.confirm(question, err=True)):
        print_message("nothing was changed; use --yes to proceed without confirmation")
        raise SystemExit(DENIED)


def confirm_if_interactive(question: str) -> None:
    """Prompt for confirmation, but only on a terminal.

    Without a terminal the action proceeds, so that scripts written for earlier releases keep
    working.
    """
    if sys.stdin.isatty() and is_stderr_terminal():
        require_confirmation(question)


yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
