"""The next steps that a command prints, as commands that work when they are pasted."""

from __future__ import annotations

import shlex
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import click

from licraft.configuration.addresses import is_loopback
from licraft.configuration.pool_files import PlannedServer
from licraft.configuration.pool_folder import LOGIN

Step = tuple[str, Sequence[str]]
"""An instruction in one sentence, and the commands that carry it out."""


def print_steps(steps: Iterable[Step]) -> None:
    """Print numbered steps, with each command on a line of its own."""
    click.echo("\nNext, in this folder:")
    for number, (text, commands) in enumerate(steps, start=1):
        click.echo(f"\n{number}. {text}")
        for command in commands:
            click.echo(f"     {command}")


def program() -> str:
    """The shortest way to call licraft from here: its name if the shell finds it, or its path."""
    if shutil.which("licraft"):
        return "licraft"
    script = Path(sys.executable).parent / "licraft"
    if not script.exists():
        return f"{shlex.quote(sys.executable)} -m licraft"
    here = Path.cwd()
    shown = script.relative_to(here) if script.is_relative_to(here) else script
    return shlex.quote(str(shown))


def start_servers(
    directory: Path, servers: Sequence[PlannedServer], *, named: bool = False
) -> Iterator[Step]:
    """How to start servers whose files are in `directory`: all of it, or the `named` ones."""
    by_ssh = (directory / LOGIN).exists()
    here = [
        server
        for server in servers
        if is_loopback(server.host)
        and not (by_ssh or (directory / f"{server.name}.service").exists())
    ]
    if here:
        yield (
            "Start the servers, each in a terminal of its own:"
            if len(here) > 1
            else f"Start {here[0].name}, in a terminal of its own:",
            [f"{program()} run --config {path(directory, f'{s.name}.yaml')}" for s in here],
        )
    if others := [server for server in servers if server not in here]:
        hosts = ", ".join(dict.fromkeys(server.host for server in others))
        names = "".join(f" {server.name}" for server in others if named or here)
        yield (
            f"Install licraft on {hosts} (docs/packages.rst).\n"
            "   Then give each server its files and start it. That needs root there, or sudo:",
            [f"{program()} deploy{names} --dir {path(directory, '')}"],
        )


def path(directory: Path, name: str) -> str:
    """A file of `directory`, as a shell reads it."""
    return shlex.quote(str(directory / name))
