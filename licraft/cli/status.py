"""`licraft status`: show the pool's alerts, servers and features on one screen."""

import os
import time
from contextlib import suppress
from pathlib import Path

import click
import msgspec

from licraft.alerts.alerts import alert_type_of, needs_attention
from licraft.alerts.failover_text import describe_failover
from licraft.alerts.pool_alerts import collect_health_items, servers_for_display
from licraft.alerts.verdict import read_verdict, sort_by_severity
from licraft.cli.common.connection.fast_http import FastSession, fetch_json
from licraft.cli.common.connection.waiting_servers import find_waiting_servers
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.errors import QUORUM_HINT, CommandError
from licraft.cli.common.terminal.output import (
    Columns,
    format_age,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
    select_columns,
    wrap_to_terminal,
)
from licraft.cli.common.views.pool_summary import (
    count_used_seats,
    count_waiting_requests,
    format_pool_summary,
)
from licraft.cli.common.views.setup_steps import print_setup_steps
from licraft.cli.common.views.site_summary import describe_parent, describe_site
from licraft.cli.features import FEATURE_COLUMNS as FEATURES
from licraft.cli.features import print_features, print_products
from licraft.cli.server.listing import SERVER_COLUMNS as SERVERS
from licraft.errors import ClientError, LicraftError, NotAuthorized, PoolUnavailable
from licraft.schema.failovers import FailoverList, FailoverRecord
from licraft.schema.features import FeatureList, FeatureView
from licraft.schema.license_updates import VendorUpdates
from licraft.schema.pool import PoolView
from licraft.schema.servers import ServerView
from licraft.schema.site_status import ParentView, SiteList, SiteView
from licraft.util.clock import format_timestamp
from licraft.util.plurals import format_count

_MAX_FEATURES_SHOWN = _MAX_SITES_SHOWN = 20
_FAILOVER_SHOWN_S = 30 * 86400
_SERVER_COLUMNS: Columns[ServerView] = {
    **select_columns(SERVERS, "SERVER", "ROLE", "STATE", "IN USE", "ALLOCATED", "URL"),
    "VERSION": lambda server: server.version or None,
}
_FEATURE_COLUMNS = select_columns(
    FEATURES,
    *("FEATURE", "IN USE", "KEPT", "IN SERVICE", "AT PARENT", "AT SITES", "WITHHELD"),
    "NAMED USERS",
    *("FREE POOL", "WAITING", "EXPIRES", "STATUS"),
)


@click.command()
@with_pool_options
@watch_option
def status(pool_options: PoolOptions) -> None:
    """Show the pool's servers, seats and alerts.

    The first server that responds reports for the whole pool. Lines that begin with `!` are alerts.
    Lines that begin with `*` are information, such as a planned drain or advice about a seat
    shortage. A new pool's next steps are printed to standard error.

    Of more than 20 features or products, the 20 that most need attention are shown. Alerts do not
    change the exit status, so use `licraft check` for health checks.

    --json prints the response of /v1/pool plus `features`, and `last_failover` if there was one in
    the last 30 days. With sites, `site_status` has the response of /v1/sites or /v1/parent.

    \b
    licraft status
    licraft status --server https://alpha:7700 --json
    """
    try:
        print_status(pool_options)
    except PoolUnavailable as error:
        error.args = (f"{error}{_explain_changed_address(pool_options.urls)}",)
        raise


def _explain_changed_address(urls: tuple[str, ...]) -> str:
    """Return advice if one of the URLs is this machine's server, under a former address."""
    from licraft.cli.setup.layout import SYSTEM_LAYOUT, Layout, read_own_server
    from licraft.system.own_addresses import is_own_host

    home = Path(os.path.expanduser("~"))  # `Path.home` fails for a user without one.
    for layout in SYSTEM_LAYOUT, Layout.in_home(home):
        with suppress(CommandError, LicraftError, OSError):
            server = read_own_server(layout.pool)
            if server.settings.own_server_entry.api in urls and not is_own_host(server.host):
                return (
                    f"; {server.host} is no longer an address of this machine: run "
                    f"`licraft {' '.join(layout.setup_arguments)} --address NEW_ADDRESS`"
                )
    return ""


def print_status(pool_options: PoolOptions) -> None:
    """Fetch and print the pool's current status."""
    with FastSession(pool_options) as session:
        seen, features = _fetch_status(session)
        ends = _fetch_sites(session, seen)
        failover = _fetch_recent_failover(session, seen)
    found = collect_health_items(seen)
    found += find_waiting_servers(pool_options, seen)
    if pool_options.as_json:
        alerts = [alert.text for alert in found if not alert_type_of(alert).advice]
        more: dict[str, object] = {"features": features, "trouble": alerts, "concerns": found}
        more["health"] = read_verdict(seen)
        if failover is not None:
            more["last_failover"] = failover
        if ends is not None:
            more["site_status"] = ends
        print_json(msgspec.to_builtins(seen) | more)
        return
    click.echo(wrap_to_terminal(format_pool_summary(seen, features)))
    license = "leased" if seen.site else seen.license.sequence or "none"
    click.echo(
        f"pool {sanitize_for_terminal(seen.shown_as or seen.pool)}   leader "
        f"{sanitize_for_terminal(seen.leader or 'none')}   license "
        f"{license}   seen by {sanitize_for_terminal(seen.server)} "
        f"({sanitize_for_terminal(seen.state)})"
        + (f"\npublic URL {sanitize_for_terminal(seen.public_url)}" if seen.public_url else "")
    )
    if isinstance(ends, ParentView):
        click.echo(wrap_to_terminal(describe_parent(ends)))
    for alert in sort_by_severity(found):
        click.echo(wrap_to_terminal(f"{'!' if needs_attention(alert) else '*'} {alert.text}"))
    if failover is not None:
        click.echo(wrap_to_terminal(f"last failover: {describe_failover(failover, None)}"))
    for updates in seen.license_updates or ():
        click.echo(wrap_to_terminal(_describe_license_updates(updates)))
    if isinstance(seen.last_backup, str):
        age = f"{format_age(seen.last_backup)} ago" if seen.last_backup else "none recorded"
        click.echo(f"last backup: {age}")
    click.echo()
    print_table(_SERVER_COLUMNS, servers_for_display(seen), ("ROLE", "ALLOCATED", "VERSION"))
    if leveled := ", ".join(f"{each.leveled} {each.feature}" for each in features if each.leveled):
        click.echo(wrap_to_terminal(f"Also in use, by leveled products on any server: {leveled}"))
    if isinstance(ends, SiteList):
        click.echo()
        _print_most_relevant_sites(ends.sites)
    if features:
        click.echo()
        _print_most_relevant_features(features)
        _print_most_relevant_products(features)
    if seen.state == "starting" and seen.leader is None:
        print_message(QUORUM_HINT)
    print_setup_steps(seen)


def _describe_license_updates(updates: VendorUpdates) -> str:
    age = f"checked {format_age(updates.checked_at)} ago" if updates.checked_at else "never fetched"
    remark = f"the last attempt failed: {updates.error}" if updates.error else updates.note
    source = updates.url.rpartition("/")[0]
    return f"license updates from {source}: {'; '.join(filter(None, (age, remark)))}"


def _fetch_status(session: FastSession) -> tuple[PoolView, list[FeatureView]]:
    """Fetch the pool's status and features from the first server that responds."""
    seen = fetch_json(session, "/v1/pool", PoolView)
    listed = fetch_json(session, "/v1/features", FeatureList) if seen else None
    if seen and listed:
        return seen, listed.features
    with session.create_client() as client:
        return client.pool(), client.features()


def _fetch_recent_failover(session: FastSession, pool: PoolView) -> FailoverRecord | None:
    """Fetch the latest failover, if it is recent."""
    if len(pool.servers) == 1 and not pool.removed:
        return None
    listed = fetch_json(session, "/v1/failovers", FailoverList)
    records = listed.failovers if listed else []
    if listed is None:
        with suppress(ClientError), session.create_client() as client:
            records = client.failovers()
    oldest = format_timestamp(time.time() - _FAILOVER_SHOWN_S)
    return records[0] if records and records[0].failed_at >= oldest else None


def _fetch_sites(session: FastSession, pool_view: PoolView) -> ParentView | SiteList | None:
    """Fetch a site's connection to its parent, or a parent's sites. Guests may see neither."""
    if not (pool_view.site or pool_view.sites):
        return None
    if pool_view.site and (parent := fetch_json(session, "/v1/parent", ParentView)):
        return parent
    if not pool_view.site and (sites := fetch_json(session, "/v1/sites", SiteList)):
        return sites
    with suppress(NotAuthorized), session.create_client() as client:
        return client.parent() if pool_view.site else client.sites()
    return None


def _print_most_relevant_sites(sites: list[SiteView]) -> None:
    """Print a line for each site. Of too many, those that are not connected come first."""
    if (rest := len(sites) - _MAX_SITES_SHOWN) > 0:
        sites = sorted(sites, key=lambda site: site.state == "connected")
    for site in sites[:_MAX_SITES_SHOWN]:
        click.echo(wrap_to_terminal(describe_site(site)))
    if rest > 0:
        click.echo(f"and {format_count(rest, 'more site')}: `licraft site list`")


def _print_most_relevant_features(features: list[FeatureView]) -> None:
    """Print the feature table of `licraft status`.

    If there are too many features, only those with warnings or the highest demand are shown.
    """
    shown = features
    if len(features) > _MAX_FEATURES_SHOWN:
        wanted = sorted(
            features,
            key=lambda f: (not f.warning, -count_waiting_requests(f), -count_used_seats(f)),
        )
        shown = wanted[:_MAX_FEATURES_SHOWN]
    print_features(_FEATURE_COLUMNS, shown, ("WAITING", "FREE POOL"))
    if rest := len(features) - len(shown):
        click.echo(
            f"and {format_count(rest, 'more feature')}: `licraft features [--match PATTERN]`"
        )


def _print_most_relevant_products(features: list[FeatureView]) -> None:
    """Print the products that are paid with the features, if there are any.

    If there are too many, only those that are not valid or take the most units are shown.
    """
    products = [product for feature in features for product in feature.products or ()]
    rest = len(products) - _MAX_FEATURES_SHOWN
    if rest > 0:
        products.sort(key=lambda product: (product.status == "valid", -product.units))
    print_products(products[:_MAX_FEATURES_SHOWN])
    if rest > 0:
        click.echo(
            f"and {format_count(rest, 'more product')}: `licraft features [--match PATTERN]`"
        )
