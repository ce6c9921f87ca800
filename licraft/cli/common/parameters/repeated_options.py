"""The check for an option that is repeated with different values, of which click keeps the last."""

from collections.abc import Sequence
from copy import copy

import click


class WrapperCommand(click.Command):
    """A command whose arguments include another command line, so it checks its own options."""


def check_command_line(
    command: click.Command, args: Sequence[str], parent: click.Context | None = None
) -> None:
    """Check the options of a command, or of the subcommand that `args` begin with."""
    context = click.Context(command, parent, command.name, **command.context_settings)
    if isinstance(command, click.Group):
        if args and (subcommand := command.get_command(context, args[0])):
            check_command_line(subcommand, args[1:], context)
    elif not isinstance(command, WrapperCommand):
        check_repeated_options(context, args)


def check_repeated_options(context: click.Context, args: Sequence[str]) -> None:
    """Raise a usage error if an option that takes one value is given different ones."""
    if context.resilient_parsing:
        return
    options = [copy(each) for each in context.command.params if isinstance(each, click.Option)]
    single = [each for each in options if not (each.multiple or each.count)]
    for option in single:
        option.multiple = True
    parser = click.Command(None, params=[*options], add_help_option=False).make_parser(context)
    try:
        values = parser.parse_args(list(args))[0]
    except click.UsageError:
        return  # The command's own parser reports the mistake, or prints the help.
    for option in single:
        if len(set(values.get(option.name or "", ()))) > 1:
            name = "/".join([max(option.opts, key=len), *option.secondary_opts])
            context.fail(f"{name} is given more than once, but this command takes only one value")
