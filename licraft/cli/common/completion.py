"""The Tab key completes features and servers with the names that the pool knows.

Nobody waits long for them, and nothing is said if there are none.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import re
import signal

import click
from click.shell_completion import CompletionItem

from licraft.cli.common.options import pool_options

PATIENCE_S = 1.0

_PLAIN = re.compile(r"\w[\w.+-]*", re.ASCII)
"""Names that mean nothing else to a shell, which types them as they are."""

_ASKED = {"feature": "feature", "name": "server", "server": "server"}
"""Arguments and options that are completed, each with the kind of name that it takes."""

_pool = pool_options(lambda pool: pool)


def complete_names(command: click.Command) -> None:
    """Have the arguments and options of a command, and of those below it, complete names."""
    if isinstance(command, click.Group):
        for below in command.commands.values():
            complete_names(below)
    asks_a_pool = any(param.name == "token_file" for param in command.params)
    if not asks_a_pool:
        return
    for param in command.params:
        to_be_named = param.name == "name" and command.name == "add"
        if param.name in _ASKED and not to_be_named:
            param.type = PoolName(_ASKED[param.name])


class PoolName(click.types.StringParamType):
    """A text that names something in the pool."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """The names that begin with the typed text; none if the pool does not answer at once."""
        importlib.import_module("licraft.client")  # The time for this is not the pool's.
        # A look-up of a host name cannot be ended, but this process can.
        signal.signal(signal.SIGALRM, lambda *_: os._exit(0))
        signal.setitimer(signal.ITIMER_REAL, PATIENCE_S)
        names: list[str] = []
        with contextlib.suppress(Exception):
            given = {name: ctx.params.get(name) for name in ("token", "token_file", "ca")}
            pool = _pool(servers=ctx.params.get("servers") or (), as_json=False, **given)
            with pool.client() as client:
                if self._kind == "server":
                    names = [server.name for server in client.pool().servers]
                else:
                    names = [view.feature for view in client.features()]
        signal.setitimer(signal.ITIMER_REAL, 0)
        return [
            CompletionItem(name)
            for name in names
            if name.startswith(incomplete) and _PLAIN.fullmatch(name)
        ]
