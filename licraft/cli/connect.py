"""`licraft connect`: test a connection file or a pool directory, and install it."""

import os
from pathlib import Path

import click

from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.common.connection.installed import (
    install_connection,
    read_source,
    remember_pool_directory,
)
from licraft.cli.common.connection.pool_choice import KnownPool
from licraft.cli.common.parameters.input_files import expect_file, read_bytes
from licraft.cli.common.terminal.errors import OK, CommandError, exit_status_for
from licraft.cli.common.terminal.output import print_message, sanitize_for_terminal
from licraft.errors import LicraftError, NotAuthorized
from licraft.offline.connection_file import VARIABLE, parse_connection
from licraft.offline.license_files import MAX_FILE_BYTES
from licraft.util.file_kinds import FileKind
from licraft.util.portable.files import is_root

_MAX_LISTED_FEATURES = 8


@click.command()
@click.argument(
    "source", metavar="[FILE|POOL_DIR]", required=False, type=click.Path(path_type=Path)
)
@click.option(
    "--all-users/--user",
    default=None,
    help="Install the file for the whole machine, or for this user. Root defaults to the machine.",
)
@click.option("--no-test", is_flag=True, help="Install it without contacting the pool.")
def connect(source: Path | None, all_users: bool | None, no_test: bool) -> int:
    """Connect this machine to a pool, and test the connection.

    FILE is a connection file from `licraft pool connection` or the web UI; `-` is standard input.
    It replaces an earlier file for the same pool, but only if it passes the test. Applications and
    commands then find the pool by themselves.

    An administrator's file or a pool directory is used only by this user's commands. Without an
    argument, the installed connections are listed and tested.

    \b
    licraft connect acme.licraft
    licraft connect pool
    """
    for name in filter(
        os.environ.get, ("LICRAFT_SERVERS", "LICRAFT_TOKEN", "LICRAFT_CA", VARIABLE)
    ):
        print_message(f"{name} is set, and takes precedence over installed connections")
    if source is None:
        return _test_installed()
    if str(source) == "-":
        with expect_file("-", FileKind.CONNECTION):
            connection = parse_connection(read_bytes("-", MAX_FILE_BYTES), "on standard input")
    else:
        connection = read_source(source)
    if connection.admin and all_users:
        raise CommandError(
            f"{source} gives full control of the pool: for all users, install the file that "
            "`licraft pool connection` prints"
        )
    if not no_test and (status := _test(KnownPool(source, connection))):
        print_message("nothing was installed; --no-test installs it anyway")
        return status
    if source.is_dir():
        path = remember_pool_directory(source)
    else:
        if all_users is None:
            all_users = not connection.admin and is_root()
        path = install_connection(connection, all_users=all_users)
    whom = "your commands" if connection.admin else "all users" if all_users else "this user"
    click.echo(f"installed for {whom} as {path}")
    return OK


def _test_installed() -> int:
    known = PoolOptions((), False, None).create_finder().list_candidates()
    if not known:
        raise CommandError(
            "this machine has no connection: get the pool's connection file from your license "
            "administrator, and run `licraft connect FILE`"
        )
    return max([_test(each) for each in known])


def _test(known: KnownPool) -> int:
    """Contact a pool, print the result, and return the exit status."""
    try:
        with PoolOptions((), False, None).for_pool(known).create_client() as client:
            pool = client.pool().pool
            features = sorted({code.feature for code in client.license().codes})
    except LicraftError as error:
        if isinstance(error, NotAuthorized):
            problem = "the pool rejects its token: get a new file from your license administrator"
        else:
            problem = f"{error}; check that the server is running, and that no firewall blocks it"
        print_message(f"{known.source}: {problem}")
        return exit_status_for(error) or OK
    if (more := len(features) - _MAX_LISTED_FEATURES) > 0:
        features[-more:] = [f"{more} more"]
    offers = ", ".join(features) or "no license yet"
    click.echo(
        sanitize_for_terminal(f"{known.source}: reached the pool {pool}, which has {offers}")
    )
    return OK
