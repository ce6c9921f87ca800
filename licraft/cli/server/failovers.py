"""`licraft server failovers` and `transfers`: how checkouts and seats moved between servers."""

from datetime import datetime

import click

from licraft.alerts.failover_text import describe_failover
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.output import print_json, print_message, wrap_to_terminal


@click.command()
@with_pool_options
@watch_option
def failovers(pool_options: PoolOptions) -> None:
    """List the failovers, and what became of the checkouts.

    A failover is recorded when a server fails or is stopped while other servers run. The last 200
    are listed, newest first, in local time. JSON field: `failovers`.

    \b
    licraft server failovers
    """
    with pool_options.create_client() as client:
        records = client.failovers()
    if pool_options.as_json:
        print_json({"failovers": records})
        return
    if not records:
        print_message("no failover has been recorded")
    for record in records:
        click.echo(wrap_to_terminal(describe_failover(record, None)))


@click.command()
@with_pool_options
@watch_option
def transfers(pool_options: PoolOptions) -> None:
    """List the recent transfers of seats between servers.

    Each line names the source, the target and the reason. The last 100 transfers are listed, newest
    first, in local time. JSON field: `transfers`.

    \b
    licraft server transfers
    """
    with pool_options.create_client() as client:
        listed = client.transfers()
    if pool_options.as_json:
        print_json({"transfers": listed})
        return
    if not listed:
        print_message("no seats have moved between servers recently")
    for transfer in listed:
        time = datetime.fromisoformat(transfer.time).astimezone()
        click.echo(wrap_to_terminal(f"{time:%Y-%m-%d %H:%M:%S}  {transfer.text}"))
