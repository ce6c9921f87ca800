"""`licraft queue`: list the requests that are waiting for seats, in the order of service."""

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.previews import fetch_preview, make_change
from licraft.cli.common.terminal.output import (
    Columns,
    format_age,
    join_names,
    print_json,
    print_message,
    print_table,
    wrap_to_terminal,
)
from licraft.cli.common.views.products import add_product_column
from licraft.cli.common.views.queue_messages import format_typical_wait, format_wait_reason
from licraft.cli.common.views.site_listings import (
    warn_of_unreached_sites,
)
from licraft.schema.queue import QueuedView, QueueList

_USUAL = 100
_FIRST = 0

_COLUMNS: Columns[QueuedView] = {
    "POSITION": lambda waits: waits.place,
    "FEATURE": lambda waits: waits.feature,
    "SEATS": lambda waits: waits.count,
    "USER": lambda waits: waits.client.user,
    "HOST": lambda waits: waits.client.host,
    "WAITED": lambda waits: format_age(waits.since),
    "SERVER": lambda waits: waits.server,
    "PRIORITY": lambda waits: {_USUAL: None, _FIRST: "first"}.get(waits.priority, waits.priority),
    "REASON": lambda waits: format_wait_reason(waits.reason),
    "ID": lambda waits: waits.id,
}


@click.command()
@feature_parameter()
@click.option(
    "--first", metavar="ID", help=("Move this request to the front of the queue (administrator).")
)
@with_pool_options
@watch_option
def queue(pool_options: PoolOptions, feature: str | None, first: str | None) -> None:
    """Show the requests that are waiting for seats.

    Each feature has one queue for the whole pool. It is ordered by PRIORITY, which the policy sets
    (lowest first; default: 100), and then by time waited. REASON shows why a request is waiting. A
    request that is waiting for a limit, a version, opening hours or its booking does not block
    other requests. A parent pool also lists the requests at its sites.

    \b
    licraft queue cad --watch
    licraft queue --first a209f514b8473486 --token-file admin.token
    """
    with pool_options.create_client() as client:
        if first is not None:
            preview = fetch_preview(client, "move-to-front", first)
            result = make_change(client, "move-to-front", first, preview.etag, client.serve_first)
            for line in preview.lines:
                print_message(line)
            pool_options.print_result({"first": first}, result)
            return
        found = client.queue(feature, sites=True)
    if pool_options.as_json:
        print_json(found)
        return
    columns = add_product_column(_COLUMNS, found.waiting)
    print_table(columns, found.waiting, ("HOST", "SERVER", "PRIORITY"))
    _print_queue_notes(found)


def _print_queue_notes(listing: QueueList) -> None:
    """Print any deadlocks and the typical waiting times, and warn if the table omits requests."""
    for deadlock in listing.deadlocks or ():
        click.echo(wrap_to_terminal(f"! {deadlock}"))
    for feature, usual_s in sorted(listing.usual.items()):
        click.echo(wrap_to_terminal(f"{feature}: {format_typical_wait(usual_s)}"))
    if rest := listing.total - len(listing.waiting):
        print_message(f"and {rest} more")
    warn_of_unreached_sites(listing.unreached)
    if listing.silent:
        print_message(f"the list is incomplete: no response from {join_names(listing.silent)}")
