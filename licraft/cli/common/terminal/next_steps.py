"""The "next steps" that setup commands print, with shell commands ready to paste."""

import os
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import click

from licraft.config.addresses import is_loopback
from licraft.provisioning.archive import find_own_archive
from licraft.provisioning.pool_directory import SSH_LOGIN_FILE
from licraft.provisioning.pool_files import PlannedServer
from licraft.util.portable.shells import quote_argument

type NextStep = tuple[str, Sequence[str]]
"""An instruction in one sentence, and the commands that carry it out."""


def print_next_steps(steps: Iterable[NextStep]) -> None:
    """Print numbered steps, with each command on its own line."""
    click.echo("\nNext steps, from this directory:")
    for number, (text, commands) in enumerate(steps, start=1):
        click.echo(f"\n{number}. {text}")
        for command in commands:
            click.echo(f"     {command}")


def licraft_shell_command() -> str:
    """Return the shortest shell command that runs licraft.

    This is the executable's name if it is on PATH, and otherwise its path.
    """
    archive = find_own_archive()
    script = (archive / "bin" if archive else Path(sys.executable).parent) / "licraft"
    if sys.platform == "win32":
        script = script.with_suffix(".exe")
    on_path = shutil.which("licraft")
    # During an upgrade, the command on PATH is another release.
    if on_path and (not archive or script.samefile(on_path)):
        return "licraft"
    if not script.exists():
        return f"{quote_argument(sys.executable)} -m licraft"
    here = Path.cwd()
    shown = script.relative_to(here) if here in script.parent.parents else script
    return quote_argument(str(shown))


def steps_to_start_servers(
    directory: Path, servers: Sequence[PlannedServer], *, named: bool = False
) -> Iterator[NextStep]:
    """Yield the instructions for starting `servers`, whose files are in `directory`.

    If `named` is true, the suggested `licraft deploy` command names these servers. Otherwise it
    deploys to the whole pool.
    """
    by_ssh = (directory / SSH_LOGIN_FILE).exists()
    local = [
        server
        for server in servers
        if is_loopback(server.host)
        and not (by_ssh or (directory / f"{server.name}.service").exists())
    ]
    if local and sys.platform == "win32":
        yield (
            "Servers do not run on Windows. Copy the directory to Linux or WSL, and run there:",
            [f"licraft run --config {server.name}.yaml" for server in local],
        )
    elif local:
        yield (
            "Start the servers, each in its own terminal:"
            if len(local) > 1
            else f"Start {local[0].name} in its own terminal:",
            [
                f"{licraft_shell_command()} run --config {quote_path(directory, f'{s.name}.yaml')}"
                for s in local
            ],
        )
    if others := [server for server in servers if server not in local]:
        hosts = ", ".join(dict.fromkeys(server.host for server in others))
        names = "".join(f" {server.name}" for server in others if named or local)
        yield (
            f"Install licraft on {hosts}, and start each server. This requires root or sudo there:"
            if find_own_archive()
            else f"Install licraft on {hosts} (docs/operate/installation.rst).\n"
            "   Then deploy and start each server. This requires root or sudo on its machine:",
            [f"{licraft_shell_command()} deploy{names} --dir {quote_path(directory, '')}"],
        )


def steps_to_grow_pool(directory: Path, new: PlannedServer, servers: int) -> Iterator[NextStep]:
    """Yield what remains of "Grow to three servers", now that the pool has `servers` members."""
    licraft = ("sudo " if "SUDO_USER" in os.environ else "") + licraft_shell_command()
    ports = f"{new.api_port}:{new.peer_port}"
    if servers == 2:
        yield (
            "Add a third server, with its address:",
            [f"{licraft} server add NAME ADDRESS:{ports}"],
        )
    yield f"Open TCP ports {new.api_port} and {new.peer_port} on all the servers' machines.", []
    login = "" if (directory / SSH_LOGIN_FILE).exists() else " --ssh 'admin@{host}'"
    action = "Install and start" if find_own_archive() else "Install licraft there. Then start"
    yield (
        f"{action} the new servers, with an SSH account that can use sudo:",
        [f"{licraft} deploy{login}"],
    )
    yield "Copy the connection file that this command writes to each desktop.", []


def quote_path(directory: Path, name: str) -> str:
    """Return the path of the file `name` in `directory`, quoted for a shell."""
    return quote_argument(str(directory / name))
