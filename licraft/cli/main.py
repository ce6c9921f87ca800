"""The `licraft` command: its list of commands, and the handling of their failures.

The module of a command is imported when the command runs, so that `licraft --help` is quick and
`licraft exec` loads nothing of a server.
"""

from __future__ import annotations

import importlib
import os
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from importlib.util import find_spec
from typing import Any, NoReturn

import click

from licraft import __version__
from licraft.cli.common.failures import OK, end_with
from licraft.cli.common.messages import show_any_letter
from licraft.cli.common.save_reminder import remind_to_save
from licraft.cli.old_names import OLD_COMMANDS, OLD_GROUPS, renamed

GROUPS = {
    "Look at the pool": {
        "status": "Show the pool: servers, seats and trouble.",
        "check": "Tell each trouble of the pool once, for timers and monitoring.",
        "top": "Watch the pool live.",
        "why": "Say whether seats could be had now, and if not, why.",
        "free": "Print how many seats could be had now, for scripts.",
        "features": "Show the seats of every feature.",
        "holders": "List the checkouts, with their holders and seats.",
        "queue": "Show who waits for seats, and who is next.",
        "report": "Report on past use, and how many seats are enough.",
        "audit": "Show and verify the record of administrators' changes.",
    },
    "Hold seats": {
        "exec": "Check out seats, run a command, check them in.",
        "checkout": "Check out seats and hold them until Ctrl-C.",
        "offline": "Take seats along to a machine without a network.",
        "booking": "Book seats for a job before it begins.",
        "ask": "Ask a colleague for a seat.",
        "release": "Release a seat that you left on another machine.",
        "revoke": "Revoke checkouts (administrator).",
    },
    "Licenses and rules": {
        "license": "Request, install, show and check license files.",
        "policy": "Say who may use which features.",
        "seats": "Share seats out among the servers, or retire some.",
    },
    "Run a pool": {
        "demo": "Try licraft: run a whole pool on this machine.",
        "init": "Write the files of a new pool.",
        "deploy": "Give the servers their files from the pool's folder.",
        "run": "Run one license server in the foreground.",
        "server": "List, add, drain and remove license servers.",
        "pool": "Change, save and restore a pool.",
        "renew": "Renew the pool's certificates, and give them to its servers.",
        "token": "Change an access token, and list the users of the old one.",
        "admin": "Give administrators tokens of their own.",
        "notify": "Send a test notification (administrator).",
    },
    "Other tools, and vendors": {
        "lmstat": "Show the pool as FlexNet's lmstat does, for old tools.",
        "slurm": "Tell Slurm how many seats there are and are in use.",
        "openapi": "Print the description of the HTTP API (OpenAPI 3.0).",
        "vendor": "Make keys, license codes and license files (vendor).",
    },
}
COMMANDS = {name: line for group in GROUPS.values() for name, line in group.items()}
"""Each command with its line in `licraft --help`. `licraft.cli.NAME.NAME` is the command NAME."""

_GUESSES = {
    "help": "--help",
    "version": "--version",
    "start": "run",
    "install": "license install",
    "keygen": "vendor keygen",
    "drain": "server drain",
    "checkouts": "holders",
    "who": "holders",
}
"""Words that people try, with the commands that they mean."""


class Commands(click.Group):
    """The commands of `COMMANDS`; each is imported when it is needed."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """The names, in the order of the list."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import one command; None if there is none of this name."""
        if cmd_name not in COMMANDS:
            return None
        command: click.Command = getattr(
            importlib.import_module(f"licraft.cli.{cmd_name}"), cmd_name
        )
        if "_LICRAFT_COMPLETE" in os.environ:
            importlib.import_module("licraft.cli.common.completion").complete_names(command)
        return command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Read the options before the command; say where those of a command belong."""
        command = next((word for word in args if word in COMMANDS), None)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if command is None:
                raise
            ctx.fail(
                f"Options go behind their command: `licraft {command} ... {error.option_name}`"
            )

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Find the command that is named, also by an old name; suggest one for a mistyped name."""
        args, options = renamed(args)
        ctx.meta["licraft.args"] = args
        ctx.token_normalize_func = lambda word: options.get(word, word)
        meant = {name: name for name in COMMANDS} | OLD_GROUPS | OLD_COMMANDS | _GUESSES
        mistyped = args[0] not in COMMANDS and not ctx.resilient_parsing
        if mistyped and (near := get_close_matches(args[0], meant, 1)):
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{meant[near[0]]}'?")
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command; if it has outdated the pool's backup, ask for a new one."""
        status = super().invoke(ctx)
        if not status:
            remind_to_save(ctx.meta.get("licraft.args", ()))
        return status

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands for `--help`, without importing any."""
        width = max(map(len, COMMANDS))
        for title, group in GROUPS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), line) for name, line in group.items()])

    def main(  # type: ignore[override]  # click's own signature differs between its versions
        self, args: Sequence[str] | None = None, standalone_mode: bool = True, **extra: Any
    ) -> Any:
        """Run the command line; a failure becomes a message and an exit status."""
        try:
            status = super().main(args, standalone_mode=False, **extra)
        except (Exception, KeyboardInterrupt) as error:
            if not standalone_mode:
                raise
            end_with(error)
        if not standalone_mode:
            return status
        sys.exit(status if isinstance(status, int) else OK)


def _show_version(context: click.Context, _: click.Parameter, asked: bool) -> None:
    """Print the version, and whether the modules that every request passes are compiled."""
    if not asked or context.resilient_parsing:
        return
    spec = find_spec("licraft.core.record")
    compiled = spec is not None and not str(spec.origin).endswith(".py")
    click.echo(f"licraft, version {__version__}")
    click.echo(f"hot modules: {'compiled' if compiled else 'plain Python'}")
    context.exit()


@click.command(
    cls=Commands,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
def cli() -> None:
    """A floating-license server pool that never issues a seat too many.

    \b
    licraft demo                           try a whole pool on this machine
    licraft status --server http://alpha:7700
    licraft exec cad --wait 60 -- simulate model.inp

    Commands find the pool by --server or LICRAFT_SERVERS, and its access token by
    --token-file or LICRAFT_TOKEN.

    Exit status: 0 done, 1 denied, 2 wrong usage or configuration, 3 no server answers,
    4 the license is invalid or not newer, 5 the access token is missing or wrong,
    130 interrupted.
    """


def main(args: Sequence[str] | None = None) -> NoReturn:
    """Run `licraft` with these arguments, or with those of the process."""
    show_any_letter()
    cli.main(args, prog_name="licraft")
    sys.exit(OK)
