"""The `lmutil` executable, a replacement for FlexNet's for tools that call it.

When invoked through a link named after a subcommand, such as `lmstat`, it runs that subcommand.
"""

import sys
from collections.abc import Sequence
from io import TextIOWrapper
from pathlib import Path
from typing import NoReturn

import click

from licraft.cli.common.parameters.repeated_options import check_command_line
from licraft.cli.common.terminal.errors import DENIED, OK, exit_status_for, print_error
from licraft.cli.common.terminal.output import print_message
from licraft.cli.flexnet.lmutil_commands import lmcksum, lmdiag, lmhostid, lmremove, lmver
from licraft.cli.lmstat import lmstat

COMMANDS: dict[str, click.Command] = {
    "lmstat": lmstat,
    "lmcksum": lmcksum,
    "lmdiag": lmdiag,
    "lmremove": lmremove,
    "lmver": lmver,
    "lmhostid": lmhostid,
}
_REPLACEMENTS = {
    "lmdown": "systemctl stop licraft",
    "lmreread": "licraft license install FILE",
    "lmnewlog": "licraft report",
    "lmswitchr": "licraft report",
    "lmborrow": "licraft offline take FEATURE",
}
"""The command to suggest for each FlexNet subcommand that this `lmutil` does not support."""


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run `lmutil` with `arguments`, which default to the process's command line."""
    called = Path(sys.argv[0]).stem
    words = list(sys.argv[1:] if arguments is None else arguments)
    if called in COMMANDS:
        words.insert(0, called)
    name, *rest = words or ["--help"]
    known = ", ".join(COMMANDS)
    if isinstance(sys.stdout, TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")
    if name in ("--help", "-help", "-h"):
        click.echo(f"lmutil COMMAND ..., where COMMAND is one of {known}")
        sys.exit(OK)
    command = COMMANDS.get(name)
    if command is None:
        instead = f"use `{_REPLACEMENTS[name]}`" if name in _REPLACEMENTS else f"it has {known}"
        print_message(f"lmutil has no {name}: {instead}")
        sys.exit(DENIED)
    try:
        check_command_line(command, rest)
        status = command.main(rest, prog_name=name, standalone_mode=False)
    except (Exception, KeyboardInterrupt) as error:
        if (failed := exit_status_for(error)) is None:
            raise
        print_error(error)
        sys.exit(failed)
    sys.exit(status if isinstance(status, int) else OK)
