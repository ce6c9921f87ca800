"""`licraft ask`: asks a colleague for a seat."""

from __future__ import annotations

import click

from licraft.cli.common.failures import NotPossible
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import printable
from licraft.monitoring.events import LINGERING
from licraft.people import same_user


@click.command()
@click.argument("feature")
@click.option(
    "--user", metavar="USER", help="Ask this holder; default: the one with the oldest seat."
)
@click.option("--note", metavar="TEXT", default="", help="Your words, at most 200 characters.")
@pool_options
def ask(pool: PoolOptions, feature: str, user: str | None, note: str) -> None:
    """Ask a colleague for a seat.

    The holder's program hears of it with its next heartbeat, and `licraft exec` prints a line.
    Nothing is taken back. A holder is asked at most once in 10 minutes: the next `licraft ask`
    goes to the next one.

    \b
    licraft ask cad --note "for an hour, please"
    """
    from licraft.client.introduction import client_info

    me = client_info(None, None, None).user
    with pool.client() as client:
        client.feature(feature)  # It says if there is none of this name.
        holders = [
            each
            for each in client.authorizations(feature, user, limit=1000).authorizations
            if not each.id.startswith(LINGERING) and (user or not same_user(each.client.user, me))
        ]
        if not holders:
            whose = f"{user} has no" if user else "nobody else has a"
            raise NotPossible(f"{whose} seat of {feature}")
        asked = {each.checkout for each in client.asks(feature)}
        holder = next((each for each in holders if each.id not in asked), holders[0])
        made = client.ask(holder.id, note)
    whom = " on ".join(filter(None, (made.client.user, made.client.host))) or "the holder"
    pool.print(made, printable(f"{whom} is asked for {feature}, with the program's next heartbeat"))
