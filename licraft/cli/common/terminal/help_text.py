"""Formatting that applies to the `--help` of every command."""

import re

import click

_EXAMPLES = re.compile(r"(?m)^( *)\x08\n(?! *Examples:)")
"""Matches click's mark for a paragraph that is not rewrapped, which only examples use."""


def prepare_help(command: click.Command) -> click.Command:
    """Add a heading to examples, and let the summaries of subcommands wrap instead of being cut."""
    command.help = _EXAMPLES.sub(r"\g<0>\1Examples:\n", command.help or "")
    for subcommand in command.commands.values() if isinstance(command, click.Group) else ():
        subcommand.short_help = prepare_help(subcommand).get_short_help_str(limit=200)
    return command
