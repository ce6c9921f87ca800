"""Shell tab completion of feature and server names, which are fetched from the pool.

The lookup has a short timeout and fails silently.
"""

import contextlib
import importlib
import os
import re
import threading

import click
from click.shell_completion import CompletionItem

from licraft.cli.common.parameters.options import with_pool_options

LOOKUP_TIMEOUT_S = 1.0

_SHELL_SAFE_NAME = re.compile(r"\w[\w.+-]*", re.ASCII)
"""Names without shell metacharacters. The shell inserts completions without quoting them."""

_COMPLETED_PARAMETERS = {
    "feature": "feature",
    "features": "feature",
    "feature_option": "feature",
    "more_features": "feature",
    "name": "server",
    "server": "server",
}
"""Maps the name of each completed argument or option to the kind of name that it takes."""

_build_pool_options = with_pool_options(lambda pool: pool)


def enable_name_completion(command: click.Command, group: str | None = None) -> None:
    """Enable completion of feature and server names for `command` and its subcommands."""
    if isinstance(command, click.Group):
        for below in command.commands.values():
            enable_name_completion(below, command.name)
    asks_a_pool = any(param.name == "token_file" for param in command.params)
    if not asks_a_pool:
        return
    names_a_member = group == "server" and command.name != "add"
    for param in command.params:
        if param.name in _COMPLETED_PARAMETERS and (param.name != "name" or names_a_member):
            param.type = CompletableNameParam(_COMPLETED_PARAMETERS[param.name])


class CompletableNameParam(click.types.StringParamType):
    """A string parameter type that completes to the pool's feature names or server names."""

    def __init__(self, kind: str) -> None:
        self._kind = kind

    def shell_complete(
        self, ctx: click.Context, param: click.Parameter, incomplete: str
    ) -> list[CompletionItem]:
        """Return the names that start with the typed text, or none if the pool is slow."""
        importlib.import_module("licraft.client")  # Import time must not count toward the timeout.
        # A DNS lookup cannot be interrupted, so exit the whole process on timeout.
        timeout = threading.Timer(LOOKUP_TIMEOUT_S, os._exit, [0])
        timeout.daemon = True
        timeout.start()
        names: list[str] = []
        with contextlib.suppress(Exception):
            options = ("token", "token_file", "ca", "connection", "pool_directory")
            given = {name: ctx.params.get(name) for name in options}
            with ctx.scope(cleanup=False):  # No context is current during completion.
                pool = _build_pool_options(
                    servers=ctx.params.get("servers") or (), as_json=False, **given
                )
            with pool.create_client() as client:
                if self._kind == "server":
                    names = [server.name for server in client.pool().servers]
                else:
                    names = [view.feature for view in client.features()]
        timeout.cancel()
        return [
            CompletionItem(name)
            for name in names
            if name.startswith(incomplete) and _SHELL_SAFE_NAME.fullmatch(name)
        ]
