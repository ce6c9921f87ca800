"""`licraft top`: a live view of the pool in the terminal."""

import asyncio
import os
import sys

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.terminal.errors import OK
from licraft.cli.status import print_status


@click.command()
@with_pool_options
def top(pool_options: PoolOptions) -> int:
    """Watch the pool live.

    Features with waiting requests come first, then the fullest. Press Enter to show a feature's
    holders, `?` to list all keys, and `q` to quit. Without a terminal, this prints the output of
    `licraft status` once.

    Waiting requests, denials and events are shown too. A feature that pays for products lists their
    units; open it to see their prices.

    \b
    licraft top
    """
    if pool_options.as_json or not _has_interactive_terminal():
        print_status(pool_options)
        return OK
    from licraft.cli.top.app import run_top

    return asyncio.run(run_top(pool_options))


def _has_interactive_terminal() -> bool:
    """Return whether standard input and output are a terminal that supports a full-screen
    display.
    """
    return sys.stdin.isatty() and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
