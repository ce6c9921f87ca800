"""The `licraft` entry point: the command table, lazy loading and error handling.

A command's module is imported only when the command runs, so that `licraft --help` is fast and
`licraft exec` loads no server code.
"""

import importlib
import os
import sys
from collections.abc import Sequence
from difflib import get_close_matches
from importlib.util import find_spec
from itertools import takewhile
from typing import TYPE_CHECKING, Any, NoReturn

import click

from licraft import __version__
from licraft.cli.backup.reminder import remind_to_back_up
from licraft.cli.common.parameters.repeated_options import check_command_line
from licraft.cli.common.terminal.errors import OK, CommandError, exit_with_error
from licraft.cli.common.terminal.help_text import prepare_help
from licraft.cli.common.terminal.messages import tolerate_unencodable_output
from licraft.cli.platforms import explain_unavailable
from licraft.util.portable.shells import expand_file_arguments, use_utf8_for_redirected_output

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

HELP_SECTIONS = {
    "Get started": {
        "demo": "Try licraft: run a complete pool on this machine.",
        "setup": "Make this machine a license server for your desktops.",
        "connect": "Connect this machine to a pool, and test the connection.",
        "status": "Show the pool's servers, seats and alerts.",
        "license": "Request, install, show and verify license files.",
        "exec": "Check out seats, run a command, check them in.",
    },
    "Monitor the pool": {
        "check": "Report new and resolved alerts, for cron jobs and monitoring.",
        "top": "Watch the pool live.",
        "why": "Check whether seats are available, and explain why not.",
        "free": "Print the number of available seats, for scripts.",
        "features": "Show the seat counts of every feature.",
        "holders": "List the current checkouts and who holds them.",
        "queue": "Show the requests that are waiting for seats.",
        "report": "Report past usage and how many seats you need.",
        "audit": "Show and verify the audit log of administrative changes.",
    },
    "Use seats": {
        "checkout": "Check out seats and hold them until Ctrl-C.",
        "offline": "Check out seats for offline use.",
        "machine-id": "Print this machine's ID, for a node-locked license.",
        "booking": "Book seats for a job before it starts.",
        "ask": "Ask a colleague to release a seat.",
        "release": "Release your seat after a crash, or on another machine.",
        "revoke": "Revoke checkouts (administrator).",
    },
    "Control who gets seats": {
        "policy": "Control who may use which features.",
        "named-users": "List, assign and remove the named users of a feature.",
        "seats": "Distribute seats among the servers, or retire seats.",
    },
    "Run a pool": {
        "init": "Create the configuration files for a new pool.",
        "deploy": "Copy the files in the pool directory to the servers.",
        "run": "Run one license server in the foreground.",
        "kubernetes": "Start and scale the pods of the Helm chart.",
        "server": "List, add, drain and remove license servers.",
        "site": "Connect offices that keep working when their link is down.",
        "pool": "Configure, back up and restore a pool.",
        "renew": "Renew the pool's certificates, or replace its CA.",
        "token": "Rotate and revoke the pool's access tokens.",
        "admin": "Manage personal access tokens for administrators.",
        "notify": "Send a test notification (administrator).",
    },
    "Integrations and vendor tools": {
        "lmstat": "Show the pool in FlexNet's lmstat format, for legacy tools.",
        "slurm": "Update Slurm's license counts from the pool.",
        "openapi": "Print the OpenAPI 3.0 specification of the HTTP API.",
        "vendor": "Create keys, license codes and license files (vendor).",
    },
}
COMMANDS = {name: line for group in HELP_SECTIONS.values() for name, line in group.items()}
"""The one-line summary of each command in `licraft --help`, by command name."""

_SUGGESTIONS = {
    "help": "--help",
    "version": "--version",
    "start": "run",
    "install": "license install",
    "keygen": "vendor keygen",
    "drain": "server drain",
    "checkin": "revoke",
    "authorizations": "holders",
    "checkouts": "holders",
    "who": "holders",
    "backup": "pool save",
    "restore": "pool restore",
}
"""Words that users often try as a command, mapped to the command to suggest."""

_SUBCOMMAND_SUGGESTIONS = {
    "booking add": "booking make",
    "booking create": "booking make",
    "booking remove": "booking end",
    "license list": "license show",
    "offline checkin": "offline return",
    "offline checkout": "offline take",
    "policy list": "policy show",
    "pool backup": "pool save",
    "pool show": "status",
    "pool status": "status",
    "token list": "admin list",
}
"""The same for words that users try after the name of a command group."""


class _UnavailableCommand(click.Command):
    """A command that cannot run on this system. It says so, whatever its arguments are."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(name, help=f"{COMMANDS[name]}\n\n{reason}.")
        self._reason = reason

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Ignore everything except a request for help."""
        own = takewhile(lambda word: word != "--", args)
        return super().parse_args(ctx, [word for word in own if word in ctx.help_option_names])

    def invoke(self, ctx: click.Context) -> NoReturn:
        """Raise the explanation."""
        raise CommandError(self._reason)


class LazyCommandGroup(click.Group):
    """The top-level click group, which imports each command in `COMMANDS` on first use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in the order shown by `--help`."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command, or return None if the name is unknown."""
        if cmd_name not in COMMANDS:
            return None
        if reason := explain_unavailable(cmd_name):
            return _UnavailableCommand(cmd_name, reason)
        name = cmd_name.replace("-", "_")
        module = importlib.import_module(f"licraft.cli.{name}")
        if hasattr(module, "__path__"):  # A command with several modules is a package.
            module = importlib.import_module(f"{module.__name__}.command")
        command = prepare_help(getattr(module, name))
        if "_LICRAFT_COMPLETE" in os.environ:
            from licraft.cli.completion import enable_name_completion

            enable_name_completion(command)
        return command

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command's name or a global option, without importing any command."""
        from click.shell_completion import CompletionItem

        names = [name for name in COMMANDS if name.startswith(incomplete)]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=COMMANDS[name]) for name in names), *options]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the global options.

        If a subcommand's option appears before the subcommand's name, the error explains that
        mistake.
        """
        command = next((word for word in args if word in COMMANDS), None)
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            if command is None:
                raise
            ctx.fail(f"Options go after the command: `licraft {command} ... {error.option_name}`")

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Look up a command by its name, and suggest a correction for a typo."""
        ctx.meta["licraft.args"] = args
        meant = {name: name for name in COMMANDS} | _SUGGESTIONS
        mistyped = args[0] not in COMMANDS and not ctx.resilient_parsing
        if mistyped and (near := get_close_matches(args[0], meant, 1)):
            ctx.fail(f"No such command '{args[0]}'. Did you mean '{meant[near[0]]}'?")
        guess = " ".join(args[:2])
        if guess in _SUBCOMMAND_SUGGESTIONS and not ctx.resilient_parsing:
            ctx.fail(f"No such command '{guess}'. Did you mean '{_SUBCOMMAND_SUGGESTIONS[guess]}'?")
        name, command, rest = super().resolve_command(ctx, args)
        if command is not None and not (ctx.resilient_parsing or explain_unavailable(args[0])):
            check_command_line(command, rest, ctx)
        return name, command, rest

    def invoke(self, ctx: click.Context) -> Any:
        """Run a command, then remind the user to back up the pool if the last backup is now
        stale.
        """
        status = super().invoke(ctx)
        if not status:
            remind_to_back_up(ctx.meta.get("licraft.args", ()))
        return status

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands for `--help`, without importing any."""
        width = max(map(len, COMMANDS))
        for title, group in HELP_SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), line) for name, line in group.items()])

    def main(  # type: ignore[override]  # click's own signature differs between its versions
        self, args: Sequence[str] | None = None, standalone_mode: bool = True, **extra: Any
    ) -> Any:
        """Run the command line, converting an exception to an error message and an exit status."""
        try:
            status = super().main(args, standalone_mode=False, **extra)
        except (Exception, KeyboardInterrupt) as error:
            if not standalone_mode:
                raise
            exit_with_error(error)
        if not standalone_mode:
            return status
        sys.exit(status if isinstance(status, int) else OK)


def _show_version(context: click.Context, _: click.Parameter, is_requested: bool) -> None:
    """Print the version and whether the performance-critical modules are compiled."""
    if not is_requested or context.resilient_parsing:
        return
    spec = find_spec("licraft.core.seats.ledger")
    compiled = spec is not None and not str(spec.origin).endswith(".py")
    click.echo(f"licraft, version {__version__}")
    click.echo(f"hot modules: {'compiled' if compiled else 'plain Python'}")
    context.exit()


@click.command(
    cls=LazyCommandGroup,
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
    """A floating-license server pool that never grants more seats than are licensed.

    \b
    Examples:
    licraft demo                           try a whole pool on this machine
    sudo licraft setup                     install a license server
    licraft status --server https://alpha:7700
    licraft exec cad --wait 60 -- simulate model.inp

    Commands use the pool that `licraft connect` has installed. To name another, use --dir or
    --connection, or --server and --token-file, or LICRAFT_SERVERS and LICRAFT_TOKEN.

    Exit status: 0 success, 1 denied, 2 usage or configuration error, 3 no server responded, 4
    license invalid or not newer, 5 access token missing or wrong, 130 interrupted.
    """


def main(args: Sequence[str] | None = None) -> NoReturn:
    """Run `licraft` with `args`, which default to the process's command-line arguments."""
    use_utf8_for_redirected_output()
    tolerate_unencodable_output()
    if sys.platform == "win32" and args is None:
        # click would also expand a plain `*`, and variables in any text.
        args = list(expand_file_arguments(sys.argv[1:]))
    cli.main(args, prog_name="licraft")
    sys.exit(OK)
