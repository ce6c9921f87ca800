"""`licraft admin`: manage personal access tokens for administrators.

Each token has a name and a role.
"""

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.output import (
    Columns,
    make_output_private,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
)
from licraft.schema.administrators import (
    ADMINISTERS,
    HELPDESK,
    MAX_TOKEN_S,
    READS,
    AdministratorView,
)

_COLUMNS: Columns[AdministratorView] = {
    "NAME": lambda each: each.name,
    "ROLE": lambda each: each.role,
    "SINCE": lambda each: each.since,
    "EXPIRES": lambda each: each.expires or "never",
}


@click.group()
def admin() -> None:
    """Manage personal access tokens for administrators.

    The audit log records the name that belongs to a personal token. The pool's shared client and
    admin tokens remain valid.
    """


@admin.command()
@click.argument("name")
@click.option(
    "--role",
    type=click.Choice([HELPDESK, READS, ADMINISTERS]),
    required=True,
    help="`helpdesk` sees current use, revokes seats, reorders the queue and assigns named users. "
    "`reads` is read-only. It can view reports and the audit log, but not backups or server logs.",
)
@click.option(
    "--expires",
    type=DurationParam(1, MAX_TOKEN_S),
    metavar="TIME",
    help="How long the token is valid. By default, it lasts as long as your own.",
)
@with_pool_options
def add(pool_options: PoolOptions, name: str, role: str, expires: float | None) -> None:
    """Create a personal access token and print it once (administrator).

    The token is valid on all servers, for the web UI and for commands. The role `administers` has
    the same rights as admin.token, and the other roles cannot check out seats. Backups do not
    include personal tokens.

    \b
    licraft admin add erika --role administers --token-file admin.token
    licraft admin add hank --role helpdesk --expires 30d
    """
    make_output_private()
    with pool_options.create_client() as client:
        made = client.add_administrator(name, role, expires_in=expires)
    pool_options.print_result(made, made.token)
    if not pool_options.as_json:
        end = f", and it expires at {made.expires}" if made.expires else ""
        print_message(f"give this token to {name}: the pool cannot show it again{end}")


@admin.command("list")
@with_pool_options
def list_(pool_options: PoolOptions) -> None:
    """List the administrators who have a personal access token (administrator).

    \b
    licraft admin list
    """
    with pool_options.create_client() as client:
        found = client.administrators()
    if pool_options.as_json:
        print_json({"administrators": found})
    elif found:
        print_table(_COLUMNS, found)
    else:
        click.echo("no personal tokens exist: create one with `licraft admin add NAME`")


@admin.command()
@click.argument("name")
@with_pool_options
def remove(pool_options: PoolOptions, name: str) -> None:
    """Revoke a personal access token (administrator).

    A server that is disconnected from the pool learns of the revocation when it reconnects.

    \b
    licraft admin remove erika
    """
    with pool_options.create_client() as client:
        client.remove_administrator(name)
    pool_options.print_result(
        {"removed": name}, f"revoked the token of {sanitize_for_terminal(name)}"
    )
