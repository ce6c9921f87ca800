"""Asks before a step that cannot be undone, or may lock programs out."""

from __future__ import annotations

import sys

import click

from licraft.cli.common.failures import DENIED
from licraft.cli.common.messages import at_terminal, say


def ask(question: str) -> None:
    """Ask the person at the terminal; without a yes, or without a terminal, end the command."""
    if not (sys.stdin.isatty() and at_terminal() and click.confirm(question, err=True)):
        say("nothing was changed; --yes goes on all the same")
        raise SystemExit(DENIED)


def ask_at_terminal(question: str) -> None:
    """Ask only if a person is at the terminal: scripts go on, as they did in earlier releases."""
    if sys.stdin.isatty() and at_terminal():
        ask(question)


yes_option = click.option("--yes", is_flag=True, help="Do not ask, also at a terminal.")
