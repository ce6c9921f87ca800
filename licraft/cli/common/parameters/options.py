"""Shared click options for connecting to a pool and for requesting seats."""

import functools
import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Concatenate

import click
from click.core import ParameterSource

from licraft.cli.common.connection.connection_settings import DEFAULT_URL as DEFAULT_URL
from licraft.cli.common.connection.connection_settings import PoolOptions as PoolOptions
from licraft.cli.common.connection.connection_settings import read_token as read_token
from licraft.cli.common.connection.connection_settings import resolve_token
from licraft.cli.common.parameters.param_types import CountParam, DurationParam

as_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON, for scripts.")
display_option = click.option(
    "--display",
    metavar="DISPLAY",
    help="Query for this display; default: your display, unless --host is another machine.",
)

_SEAT_COMMANDS = ("exec", "checkout", "take", "make", "why", "free")
"""The functions of the commands that choose among several pools as an application does."""

_POOL_OPTIONS = (
    click.option(
        "--server",
        "servers",
        metavar="URL",
        multiple=True,
        is_eager=True,  # `find_pool_directory` depends on it.
        help="A license server of the pool, as URL or port@host; repeat for more. Default:"
        f" LICRAFT_SERVERS, the installed connection, or {DEFAULT_URL}.",
    ),
    click.option(
        "--connection",
        metavar="FILE|POOL",
        is_eager=True,
        help="A connection file, or the name of a pool that `licraft connect` has installed.",
    ),
    click.option(
        "--token",
        metavar="TOKEN",
        help=(
            "The access token. A file or LICRAFT_TOKEN is safer, because other users can see "
            "command-line arguments."
        ),
    ),
    click.option(
        "--token-file",
        type=click.Path(path_type=Path, dir_okay=False),
        help="The file with the access token. Default: the token in LICRAFT_TOKEN.",
    ),
    click.option(
        "--ca",
        type=click.Path(path_type=Path, exists=True, dir_okay=False),
        envvar="LICRAFT_CA",
        show_envvar=True,
        help="The CA certificates (PEM) to verify https servers with. Default: the system's.",
    ),
    as_json_option,
)

_dir_option = click.option(
    "--dir",
    "pool_directory",
    metavar="POOL_DIR",
    type=click.Path(exists=True, file_okay=False),
    help="Take the servers, the administrator token and the CA from this pool directory.",
)


def with_pool_options[**P, R](
    command: Callable[Concatenate[PoolOptions, P], R],
) -> Callable[..., R]:
    """Add the pool connection options to a click command.

    The command receives them as a `PoolOptions` in its first argument.
    """
    return _dir_option(with_connection_options(command))


def with_connection_options[**P, R](
    command: Callable[Concatenate[PoolOptions, P], R],
) -> Callable[..., R]:
    """Like `with_pool_options`, for a command that defines --dir itself."""

    @functools.wraps(command)
    def with_pool(
        *args: Any,
        servers: tuple[str, ...],
        token: str | None,
        token_file: Path | None,
        ca: Path | None,
        as_json: bool,
        connection: str | None = None,
        pool_directory: str | None = None,
        **options: Any,
    ) -> R:
        if token is not None and token_file is not None:
            raise click.UsageError("--token and --token-file cannot be used together")
        if connection and pool_directory:
            raise click.UsageError("--connection and --dir cannot be used together")
        # The variables may be left over from another pool, so these options override all of them.
        source = connection or pool_directory
        context = click.get_current_context()
        is_named = bool(source) or _is_directory_given(context)
        if is_named and context.get_parameter_source("ca") is ParameterSource.ENVIRONMENT:
            ca = None
        if ca:
            from licraft.cli.common.parameters.input_files import reject_wrong_file
            from licraft.util.file_kinds import FileKind

            reject_wrong_file(ca, FileKind.CERTIFICATE)
        if not token and (token_file or not is_named):
            token = resolve_token(token_file)
        addresses = ",".join(servers) or ("" if is_named else os.environ.get("LICRAFT_SERVERS", ""))
        pool_options = PoolOptions(addresses, as_json, ca, token or None)
        pool_options.source = source
        pool_options.features = _list_named_features(options)
        pool_options.takes_seats = command.__name__ in _SEAT_COMMANDS
        return command(pool_options, *args, **options)

    wrapped: Callable[..., R] = with_pool
    for option in reversed(_POOL_OPTIONS):
        wrapped = option(wrapped)
    return wrapped


def _is_directory_given(context: click.Context) -> bool:
    """Return whether --dir is on the command line, whichever way the command defines it."""
    return any(
        context.get_parameter_source(each.name or "") is ParameterSource.COMMANDLINE
        for each in context.command.params
        if "--dir" in each.opts
    )


def _list_named_features(options: dict[str, Any]) -> tuple[str, ...]:
    """Return the features among a command's parameters, which may have the form FEATURE=N."""
    named = (options.get("feature"), *options.get("features", ()), *options.get("alternatives", ()))
    return tuple(re.sub(r"=\d+$", "", each) for each in named if each and isinstance(each, str))


def find_remembered_directory() -> Path | None:
    """Return the pool directory from `licraft connect`, unless anything points to another pool."""
    from licraft.cli.common.connection.installed import list_admin_sources

    context = click.get_current_context(silent=True)
    params = context.params if context else {}
    if (
        any(isinstance(params.get(n), str | tuple) and params[n] for n in ("servers", "connection"))
        or any(map(os.environ.get, ("LICRAFT_SERVERS", "LICRAFT_CONNECTION")))
        or len(sources := list_admin_sources()) != 1
    ):
        return None
    from licraft.provisioning.pool_directory import list_configuration_files

    return sources[0] if sources[0].is_dir() and not list_configuration_files(Path()) else None


def find_pool_directory() -> Path:
    """Return the default of --dir for a command that works on the pool directory."""
    return find_remembered_directory() or Path()


def _parse_license_options(
    _context: click.Context, _parameter: click.Parameter, values: tuple[str, ...]
) -> dict[str, str]:
    options: dict[str, str] = {}
    for text in values:
        name, equals, value = text.partition("=")
        if not (name and equals):
            raise click.BadParameter(f"{text!r}: expected NAME=VALUE, such as edition=pro")
        if options.setdefault(name, value) != value:
            raise click.BadParameter(f"{name} is given twice, with different values")
    return options


license_option = click.option(
    "--option",
    "options",
    metavar="NAME=VALUE",
    multiple=True,
    callback=_parse_license_options,
    help="Use only seats whose license code has this option; repeat for more.",
)


alternatives_option = click.option(
    "--or",
    "alternatives",
    metavar="FEATURE",
    multiple=True,
    help="Take this feature if the ones before it are not available; repeat for more.",
)


def seat_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add --count, --wait, --version and --option to a command that checks out seats."""
    for option in (
        license_option,
        click.option(
            "--version", metavar="V", help="The version of the application that needs the seats."
        ),
        click.option(
            "--wait",
            type=DurationParam(),
            default=0.0,
            metavar="TIME",
            help="Wait up to this long for free seats: 90 (seconds), 30m, 12h.",
        ),
        click.option(
            "-n",
            "--count",
            type=CountParam(1),
            default=1,
            show_default=True,
            help="The number of seats.",
        ),
    ):
        command = option(command)
    return command
