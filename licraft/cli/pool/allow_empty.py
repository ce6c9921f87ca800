"""`licraft pool allow-empty`: let servers start although their data is gone."""

from datetime import UTC, datetime
from pathlib import Path

import click

from licraft.cli.common.terminal.confirmation import require_confirmation, yes_option
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import sanitize_for_terminal
from licraft.provisioning.formed_marker import MARKER_SUFFIX, write_permit


@click.command("allow-empty")
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=Path, file_okay=False, exists=True),
    default=Path(),
    help="The directory with the servers' configuration files; default: the current directory.",
)
@yes_option
def allow_empty(directory: Path, yes: bool) -> None:
    """Let servers that have lost their data start afresh.

    A server that has run before waits if its data directory is empty. After this command, each
    server may start empty once, within a day. Unless they have `join: true`, the servers then form
    a new pool, which does not count the old pool's offline seats, named users and site leases.

    The command deletes nothing. Servers that read their configuration from the directory stop
    waiting by themselves. For the others, run `licraft deploy` afterward.

    \b
    licraft pool allow-empty --dir pool
    """
    suffixes = {path.suffix for path in directory.glob("*")}
    if suffixes.isdisjoint({".yaml", ".yml", ".json", ".conf", MARKER_SUFFIX}):
        raise CommandError(
            f"{directory} has no server configuration files: use --dir to specify their directory"
        )
    if not yes:
        require_confirmation(
            "servers without data would form a new pool, which grants the old pool's seats again. "
            "Continue only if their data is lost for good"
        )
    write_permit(directory, datetime.now(UTC))
    click.echo(
        sanitize_for_terminal(f"each server in {directory} may start empty once, within a day")
    )
    click.echo("If the servers were deployed from there, run `licraft deploy` now.")
