"""Earlier names of commands and options. Scripts may go on using them; no help shows them."""

from __future__ import annotations

from collections.abc import Mapping

OLD_COMMANDS = {
    "authorizations": "holders",
    "checkin": "revoke",
    "servers": "server list",
    "leader transfer": "server lead",
    "pool request": "license request",
    "distribution show": "seats show",
    "distribution set": "seats distribute",
    "allocations add": "seats add",
    "borrowing set": "seats borrowing",
    "booking slurm": "booking slurm-job",
}
OLD_GROUPS = {
    "leader": "server",
    "distribution": "seats",
    "allocations": "seats",
    "borrowing": "seats",
}
"""Without a command, these show the help of the group that has their commands now."""

OLD_OPTIONS = {
    "holders": {"server-name": "at"},
    "seats add": {"to": "at"},
    "seats borrowing": {"only": "at"},
    "license verify": {"key": "pub"},
    "offline list": {"pool": "all-machines"},
    "offline return": {"for": "text"},
    "policy import": {"from": "product"},
}


def renamed(args: list[str]) -> tuple[list[str], Mapping[str, str]]:
    """A command line with today's name of its command, and that command's old options."""
    names_no_command = len(args) == 1 or args[1].startswith("-")
    table = OLD_COMMANDS | OLD_GROUPS if names_no_command else OLD_COMMANDS
    if old := _begun(args, table):
        args = [*table[old].split(), *args[len(old.split()) :]]
    return args, OLD_OPTIONS.get(_begun(args, OLD_OPTIONS), {})


def _begun(args: list[str], table: Mapping[str, object]) -> str:
    """The command of a table with which a command line begins; empty if there is none."""
    return next((name for name in table if args[: len(name.split())] == name.split()), "")
