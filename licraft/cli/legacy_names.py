"""Legacy names of commands and options, which still work but are hidden from `--help`."""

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
"""Legacy command groups. Without a subcommand, each shows the help of its replacement."""

OLD_OPTIONS = {
    "holders": {"server-name": "at"},
    "seats add": {"to": "at"},
    "seats borrowing": {"only": "at"},
    "license verify": {"key": "pub"},
    "offline list": {"pool": "all-machines"},
    "offline return": {"for": "text"},
    "policy import": {"from": "product"},
}


def translate_legacy_names(args: list[str]) -> tuple[list[str], Mapping[str, str]]:
    """Replace a legacy command name in `args` with the current name.

    Return the new arguments and the mapping of that command's legacy options to their current
    names.
    """
    names_no_command = len(args) == 1 or args[1].startswith("-")
    table = OLD_COMMANDS | OLD_GROUPS if names_no_command else OLD_COMMANDS
    if old := _find_command_prefix(args, table):
        args = [*table[old].split(), *args[len(old.split()) :]]
    return args, OLD_OPTIONS.get(_find_command_prefix(args, OLD_OPTIONS), {})


def _find_command_prefix(args: list[str], table: Mapping[str, object]) -> str:
    """Return the command in `table` that `args` starts with, or "" if there is none."""
    return next((name for name in table if args[: len(name.split())] == name.split()), "")
