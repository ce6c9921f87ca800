"""`licraft release`: a user releases a seat of their own."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import click

from licraft.cli.common.failures import NotPossible
from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import printable, say, seats
from licraft.errors import Denied
from licraft.people import is_machine

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.monitoring.releases import OwnSeat
    from licraft.wire import ClientInfo

_POLL_S = 0.5
_SHOWN = 10


@click.command()
@click.argument("feature")
@click.option("--host", metavar="HOST", help="Release all your seats of FEATURE on this machine.")
@click.option("--id", metavar="ID", help="Release this checkout; `licraft holders` lists the IDs.")
@click.option("--no-wait", is_flag=True, help="Do not wait until the seats are free.")
@pool_options
def release(
    pool: PoolOptions, feature: str, host: str | None, id: str | None, no_wait: bool
) -> None:
    """Release a seat that you left on another machine.

    The policy has to allow it, with a `self_release` rule. The program that has the seat loses it
    at its next heartbeat, and may end without saving. Only then is the seat free; this command
    waits for that. If you have several checkouts on other machines, choose with --host or --id.

    \b
    licraft release cad
    licraft release cad --host ws12
    """
    from licraft.client.introduction import client_info

    if host and id:
        raise click.UsageError("give --host or --id, not both")
    me = client_info(None, None, None)
    with pool.client() as client:
        client.feature(feature)  # It says if there is none of this name.
        chosen = _choose(client.own_seats(feature), feature, me, host, id)
        released = [each for seat in chosen if (each := _release(client, seat)) is not None]
        what = f"{seats(sum(each.count for each in chosen), feature)} on {_host(chosen[0])}"
        if not no_wait:
            _wait_until_free(client, feature, released)
    later = ": free once the program there has been notified" if no_wait and released else ""
    ids = [each.checkout for each in chosen]
    pool.print({"released": ids, "free": not later}, printable(f"released {what}{later}"))


def _choose(
    own: list[OwnSeat], feature: str, me: ClientInfo, host: str | None, id: str | None
) -> list[OwnSeat]:
    """The checkouts that the options name, or else the only one on another machine."""
    if id:
        found, where = [each for each in own if each.checkout == id], f"with the ID {id}"
    elif host:
        found, where = [each for each in own if is_machine(host, each.client.host)], f"on {host}"
    else:
        found = [each for each in own if not is_machine(me.host, each.client.host)]
        where = "on another machine"
    if not found:
        hint = f"; for those on {_host(own[0])}, add --host" if own and not (id or host) else ""
        raise NotPossible(printable(f"{me.user} has no seat of {feature} {where}{hint}"))
    allowed = [each for each in found if not each.refusal]
    if len(allowed) > 1 and not host:
        for each in allowed[:_SHOWN]:
            say(printable(f"{each.checkout}: {each.client.app or 'a program'} on {_host(each)}"))
        raise NotPossible(f"you have {len(allowed)} such checkouts: choose with --host or --id")
    if not allowed:
        raise NotPossible(printable(found[0].refusal))
    for each in found if host else ():
        if each.refusal:
            say(printable(f"{each.checkout} stays: {each.refusal}"))
    return allowed


def _release(client: Client, seat: OwnSeat) -> OwnSeat | None:
    """Release a checkout; None if it has ended meanwhile."""
    try:
        return client.release_seat(seat.checkout)
    except Denied as error:
        if error.code != "not_found":
            raise
        return None


def _wait_until_free(client: Client, feature: str, released: list[OwnSeat]) -> None:
    """Wait until the checkouts have ended; a shared one may take two ttls."""
    ids, ttl_s = {each.checkout for each in released}, client.pool().ttl
    deadline_s, has_said = time.monotonic() + 3 * ttl_s, False
    while any(each.checkout in ids for each in client.own_seats(feature)):
        if time.monotonic() > deadline_s:
            raise NotPossible("the seat is released, but not free yet: see `licraft status`")
        if not has_said:
            say(f"waiting for the program's next heartbeat; if it is silent, about {ttl_s:.0f} s")
            has_said = True
        time.sleep(_POLL_S)  # The seat is freed by a heartbeat of another program.


def _host(seat: OwnSeat) -> str:
    return seat.client.host or "an unnamed machine"
