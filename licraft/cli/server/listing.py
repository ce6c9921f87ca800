"""`licraft server list`: list the pool's license servers."""

import click

from licraft.alerts.pool_alerts import servers_for_display
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.output import Columns, print_json, print_table
from licraft.schema.servers import ServerView

SERVER_COLUMNS: Columns[ServerView] = {
    "SERVER": lambda server: server.name,
    "ROLE": lambda server: _format_role(server),
    "STATE": lambda server: server.state,
    "IN USE": lambda server: server.in_use,
    "ALLOCATED": lambda server: server.allocated,
    "LEASE": lambda server: _format_lease(server),
    "STARTS": lambda server: server.incarnation,
    "URL": lambda server: server.url,
}


@click.command("list")
@with_pool_options
@watch_option
def list_servers(pool_options: PoolOptions) -> None:
    """List the license servers.

    Servers are listed in the order in which clients try them. ALLOCATED is the total of all
    features; of an uncounted feature, it includes only the seats in use. LEASE is how long the
    responding server may keep granting seats without contact with a majority. STARTS is the number
    of times that a server has started or rejoined the pool.

    By default, leases are renewed every second. JSON fields: `priority` and `servers`.

    \b
    licraft server list
    """
    with pool_options.create_client() as client:
        seen = client.pool()
    if pool_options.as_json:
        print_json({"priority": seen.priority, "servers": seen.servers})
        return
    rank = {name: place for place, name in enumerate(seen.priority)}
    by_priority = sorted(
        servers_for_display(seen), key=lambda server: rank.get(server.name, len(rank))
    )
    print_table(SERVER_COLUMNS, by_priority, ("STARTS", "LEASE"))


def _format_role(server: ServerView) -> str:
    """Format a server's role. A witness is also the leader until another server takes over."""
    if not server.witness:
        return server.role
    return "witness, leader" if server.role == "leader" else "witness"


def _format_lease(server: ServerView) -> str | None:
    """Format the remaining lease time, which is known only for the responding server."""
    return None if server.lease_remaining is None else f"{server.lease_remaining:.1f} s"
