"""`licraft queue`: the requests that wait for seats, in the order in which they are served."""

from __future__ import annotations

import click

from licraft.cli.common.options import PoolOptions, pool_options
from licraft.cli.common.output import Columns, fitted, listed, print_json, print_table, say, since
from licraft.cli.common.place import reason_text, waited_of_late
from licraft.cli.common.watch import watch_option
from licraft.monitoring.queue import QueuedView, QueueList

_USUAL, _FIRST = 100, 0

_COLUMNS: Columns[QueuedView] = {
    "PLACE": lambda waits: waits.place,
    "FEATURE": lambda waits: waits.feature,
    "SEATS": lambda waits: waits.count,
    "USER": lambda waits: waits.client.user,
    "HOST": lambda waits: waits.client.host,
    "WAITS FOR": lambda waits: since(waits.since),
    "SERVER": lambda waits: waits.server,
    "PRIORITY": lambda waits: {_USUAL: None, _FIRST: "first"}.get(waits.priority, waits.priority),
    "REASON": lambda waits: reason_text(waits.reason),
    "ID": lambda waits: waits.id,
}


@click.command()
@click.argument("feature", required=False)
@click.option("--first", metavar="ID", help="Serve this one before all others (administrator).")
@pool_options
@watch_option
def queue(pool: PoolOptions, feature: str | None, first: str | None) -> None:
    """Show who waits for seats, and who is next.

    It is one order for the whole pool: a lower PRIORITY comes first, by the policy, and of equal
    ones the request that has waited for longer. REASON says why it waits. A request that waits for
    a limit, for opening hours or for its booking holds up nobody else.

    \b
    licraft queue cad --watch
    licraft queue --first a209f514b8473486 --token-file admin.token
    """
    with pool.client() as client:
        if first is not None:
            client.serve_first(first)
            pool.print({"first": first}, f"{first} is served first")
            return
        found = client.queue(feature)
    if pool.as_json:
        print_json(found)
        return
    print_table(_COLUMNS, found.waiting, ("HOST", "SERVER", "PRIORITY"))
    _explain(found)


def _explain(found: QueueList) -> None:
    """Say how long people usually wait, and which requests the table lacks."""
    for feature, usual_s in sorted(found.usual.items()):
        click.echo(fitted(f"{feature}: {waited_of_late(usual_s)}"))
    if rest := found.total - len(found.waiting):
        say(f"and {rest} more")
    if found.silent:
        say(f"who waits at {listed(found.silent)} is missing: no answer came from there")
