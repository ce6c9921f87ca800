"""The feature that a command is about, which is given as an argument or with `--feature`."""

from collections.abc import Callable
from typing import Any

import click

_GIVEN_AS_OPTION = "licraft.feature"


def feature_parameter[CommandT: Callable[..., Any]](
    help: str = "", *, required: bool = False
) -> Callable[[CommandT], CommandT]:
    """Add the argument FEATURE and the option `--feature`. Either sets the parameter `feature`."""

    def remember(context: click.Context, _: click.Parameter, value: str | None) -> None:
        context.meta[_GIVEN_AS_OPTION] = value

    def choose(context: click.Context, argument: click.Parameter, value: str | None) -> str | None:
        given = {value, context.meta.get(_GIVEN_AS_OPTION)} - {None}
        if len(given) > 1:
            context.fail("give the feature either as an argument or with --feature, not both")
        if required and not given:
            raise click.MissingParameter(ctx=context, param=argument)
        return next(iter(given), None)

    option = click.option(
        "--feature",
        "feature_option",
        metavar="FEATURE",
        is_eager=True,  # Its value must be known before the argument is processed.
        expose_value=False,
        callback=remember,
        help=f"{help} Same as the argument FEATURE.".lstrip(),
    )
    argument = click.argument(
        "feature", required=False, metavar="FEATURE" if required else "[FEATURE]", callback=choose
    )
    return lambda command: argument(option(command))
