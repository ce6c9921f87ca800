"""`licraft holders`: list the current checkouts and their holders."""

import click
from msgspec import UNSET
from msgspec.structs import replace

from licraft.cli.common.checkout_filters import (
    combine_filters,
    least_complete,
    list_names,
    warn_if_incomplete,
)
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.output import Columns, print_json, print_table
from licraft.cli.common.views.holders import add_license_columns
from licraft.schema.checkouts import AuthorizationList, AuthorizationView

_COLUMNS: Columns[AuthorizationView] = {
    "ID": lambda checkout: checkout.id,
    "FEATURE": lambda checkout: checkout.feature,
    "SEATS": lambda checkout: checkout.count,
    "USER": lambda checkout: checkout.client.user,
    "HOST": lambda checkout: checkout.client.host,
    "PID": lambda checkout: checkout.client.pid,
    "APP": lambda checkout: checkout.client.app,
    "SERVER": lambda checkout: checkout.server,
    "GRANTED": lambda checkout: checkout.granted_at,
    "HEARTBEAT": lambda checkout: checkout.last_heartbeat,
}


@click.command()
@click.argument("more_features", metavar="[FEATURE]...", nargs=-1)
@click.option(
    "--feature",
    "features",
    metavar="FEATURE",
    multiple=True,
    help="Only this feature or product; repeat for more. Same as the argument FEATURE.",
)
@click.option(
    "--user",
    "users",
    metavar="USER",
    multiple=True,
    help="Only checkouts of this user; repeat for more.",
)
@click.option(
    "--host",
    "hosts",
    metavar="HOST",
    multiple=True,
    help="Only checkouts on this host; repeat for more.",
)
@click.option("--at", "server", metavar="SERVER", help="Only checkouts on this server or site.")
@with_pool_options
@watch_option
def holders(
    pool_options: PoolOptions,
    more_features: tuple[str, ...],
    features: tuple[str, ...],
    users: tuple[str, ...],
    hosts: tuple[str, ...],
    server: str | None,
) -> None:
    """List the current checkouts and who holds them.

    If the seats are units that pay for a product, PRODUCT names it. If a feature has several
    versions or editions, VERSION and OPTIONS show what each holder counts toward. SHARED WITH
    names the other users of a shared seat, and --user and --host match any of them. A parent pool
    also lists the holders at its sites, with SERVER as SITE/SERVER. --feature, --user and --host
    select the same checkouts as in `licraft revoke`. For offline seats and bookings, use `licraft
    offline list --all-machines` and `licraft booking list`.

    \b
    licraft holders cad
    licraft holders --host ws12
    licraft holders --user ann --json
    """
    filters = combine_filters(*map(list_names, (hosts, users, features + more_features)))
    site, slash, _ = (server or "").partition("/")
    with pool_options.create_client() as client:
        lists = [checkout_filter.fetch(client, site or server) for checkout_filter in filters]
    listing = _merge(lists) if len(lists) > 1 or filters[0].host else lists[0]
    if slash:  # SITE/SERVER, as the table prints it
        listing.authorizations = [each for each in listing.authorizations if each.server == server]
    if pool_options.as_json:
        print_json(listing)
    else:
        columns = add_license_columns(_COLUMNS, listing.authorizations)
        print_table(
            columns,
            listing.authorizations,
            ("PID", "GRANTED", "APP", "HEARTBEAT", "VERSION", "OPTIONS"),
        )
    warn_if_incomplete(listing)


def _merge(lists: list[AuthorizationList]) -> AuthorizationList:
    """Return one list that has each checkout once, and a `total` that counts only matches."""
    checkouts = {each.id: each for listing in lists for each in listing.authorizations}
    truncated = any(listing.truncated for listing in lists)
    return replace(
        least_complete(lists),
        authorizations=list(checkouts.values()),
        truncated=truncated,
        total=UNSET if truncated else len(checkouts),
    )
