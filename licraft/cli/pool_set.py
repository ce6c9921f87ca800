"""`licraft pool set`: changes the `ttl` of a running pool, or the name that people see."""

from __future__ import annotations

import click

from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import printable
from licraft.cli.common.types import Duration
from licraft.pool_bodies import MAX_TTL_S
from licraft.values import shown_duration


@click.command("set")
@click.option(
    "--ttl",
    type=Duration(0.2, MAX_TTL_S),
    metavar="TIME",
    help="For how long programs may go on without an answer of a server.",
)
@click.option("--name", metavar="TEXT", help='The name that people see; "" for the pool\'s own.')
@pool_options
def set_pool(pool: PoolOptions, ttl: float | None, name: str | None) -> None:
    """Change the pool's ttl, or the name that people see (administrator).

    Programs get a new ttl with their next heartbeat, and keep their seats. With a long one they
    outlast a reboot of all servers; but the seats of a crashed program, and new seats after a loss
    of power, take as long to come. License codes stay bound to the pool's own name.

    \b
    licraft pool set --ttl 10m
    licraft pool set --name "Acme Robotics"
    """
    if ttl is None and name is None:
        raise click.UsageError("nothing to change: give --ttl or --name")
    with pool.client() as client:
        seen = client.set_pool(ttl=ttl, shown_as=name)
    shown = f", shown as {printable(seen.shown_as)}," if seen.shown_as else ""
    pool.print(
        {"pool": seen.pool, "shown_as": seen.shown_as, "ttl": seen.ttl},
        f"the pool {printable(seen.pool)}{shown} has a ttl of {shown_duration(seen.ttl)}",
    )
