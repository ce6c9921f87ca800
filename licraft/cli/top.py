"""`licraft top`: the pool on a terminal, as it changes."""

from __future__ import annotations

import asyncio
import os
import sys

import click

from licraft.cli.common.failures import OK
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.status import show


@click.command()
@pool_options
def top(pool: PoolOptions) -> int:
    """Watch the pool live.

    The fullest features come first. Enter shows the holders of a feature; `?` lists all
    keys, `q` quits. Without a terminal it prints the output of `licraft status`, once.

    \b
    licraft top
    """
    if pool.as_json or not _on_terminal():
        show(pool)
        return OK
    from licraft.cli.live.app import run

    return asyncio.run(run(pool))


def _on_terminal() -> bool:
    """Whether keys and pictures are possible."""
    return sys.stdin.isatty() and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
