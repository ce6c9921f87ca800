"""`licraft site list` and `licraft site show`."""

from collections.abc import Sequence

import click

from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.output import (
    Columns,
    join_names,
    print_json,
    print_message,
    print_table,
    wrap_to_terminal,
)
from licraft.cli.common.views.site_summary import (
    describe_parent,
    describe_site,
    format_leased_seats,
    format_local_time,
)
from licraft.core.site_records.sites import DEFAULT_LEASE_S
from licraft.schema.site_status import (
    ParentView,
    SiteClassView,
    SiteFeatureView,
    SiteRestriction,
    SiteView,
)
from licraft.schema.sites import SiteLimitsBody
from licraft.util.value_parsing import format_duration

_SITE_COLUMNS: Columns[SiteView] = {
    "SITE": lambda site: site.name,
    "STATE": lambda site: site.state,
    "LAST CONTACT": lambda site: site.last_contact and format_local_time(site.last_contact),
    "IN USE": lambda site: sum(each.in_use for each in site.features),
    "LEASED": lambda site: format_leased_seats(site.features),
    "UNTIL": lambda site: _format_first_end(site.features),
}
_FEATURE_COLUMNS: Columns[SiteFeatureView] = {
    "FEATURE": lambda each: each.feature,
    "IN USE": lambda each: each.in_use,
    "LEASED": lambda each: "uncounted" if each.uncounted else each.leased,
    "FLOOR": lambda each: each.floor,
    "CAP": lambda each: each.cap,
    "LEASE": lambda each: format_duration(each.lease),
    "UNTIL": lambda each: _format_first_end([each]),
}
_CLASS_COLUMNS: Columns[tuple[str, SiteClassView]] = {
    "FEATURE": lambda row: row[0],
    "LEASED": lambda row: row[1].leased,
    "VERSION": lambda row: row[1].version,
    "OPTIONS": lambda row: " ".join(map("=".join, row[1].options.items())) or None,
    "EXPIRES": lambda row: row[1].expires,
    "VENDOR KEY": lambda row: row[1].vendor,
}


def _format_first_end(features: Sequence[SiteFeatureView]) -> str | None:
    first = min((each.until for each in features if each.until), default=None)
    return first and format_local_time(first)


@click.command("list")
@with_pool_options
@watch_option
def list_(pool_options: PoolOptions) -> None:
    """List the sites of this pool.

    IN USE is as of the last contact. UNTIL is when a site's first seats end if there is no further
    contact. Times are in this machine's time zone.

    \b
    licraft site list
    """
    with pool_options.create_client() as client:
        found = client.sites()
        link = client.parent() if not found.sites and client.pool().parent else None
    if pool_options.as_json:
        print_json(found)
    elif link is not None:
        click.echo(wrap_to_terminal(describe_parent(link)))
        print_message(f"to list all sites, run this command against the pool {link.parent}")
    elif not found.sites:
        click.echo("this pool has no sites: add one with `licraft site add NAME > FILE`")
    else:
        print_table(_SITE_COLUMNS, found.sites, ("LAST CONTACT", "IN USE"))
        if withheld := [f"{count} {name}" for name, count in found.withheld.items()]:
            text = (
                f"Withheld since the restore, because sites may hold them: {join_names(withheld)}"
            )
            click.echo(wrap_to_terminal(text))
        _print_restrictions(found.restrictions)


@click.command()
@click.argument("name", required=False)
@with_pool_options
@watch_option
def show(pool_options: PoolOptions, name: str | None) -> None:
    """Show a site's connection, seats and limits.

    At the parent, give the site's name. At a site, no name is needed.

    --json prints the response of /v1/sites/NAME, or at a site that of /v1/parent.

    \b
    licraft site show lyon
    """
    with pool_options.create_client() as client:
        seen = client.pool()
        if seen.site and name in (None, seen.site):
            _print_parent(pool_options, client.parent())
        elif seen.site:
            raise click.UsageError(
                f"this pool is the site {seen.site}: only the pool {seen.parent} knows other sites"
            )
        elif name is None:
            raise click.UsageError(
                "this pool is not a site: give the name of one of its sites (`licraft site list`)"
            )
        else:
            print_site(pool_options, client.site(name))


def print_site(pool_options: PoolOptions, site: SiteView) -> None:
    """Print a site as its parent sees it."""
    if pool_options.as_json:
        print_json(site)
        return
    click.echo(wrap_to_terminal(describe_site(site)))
    _print_features(site.features, site.defaults)


def _print_parent(pool_options: PoolOptions, link: ParentView) -> None:
    if pool_options.as_json:
        print_json(link)
        return
    click.echo(wrap_to_terminal(describe_parent(link)))
    through = f", through {link.proxy}" if link.proxy else ""
    click.echo(wrap_to_terminal(f"parent: {', '.join(link.urls)}{through}"))
    if link.error:
        click.echo(wrap_to_terminal(f"last error: {link.error}"))
    if link.last_contact:
        _print_features(link.features, link.defaults)
    _print_restrictions(link.restrictions)


def _print_features(features: Sequence[SiteFeatureView], defaults: SiteLimitsBody) -> None:
    cap = "no cap" if defaults.cap is None else f"cap {defaults.cap}"
    lease = format_duration(defaults.lease or DEFAULT_LEASE_S)
    click.echo(f"defaults: floor {defaults.floor or 0}, {cap}, lease {lease}")
    if features:
        click.echo()
        print_table(_FEATURE_COLUMNS, features)
    if classes := [(row.feature, each) for row in features for each in row.classes]:
        click.echo()
        print_table(_CLASS_COLUMNS, classes)


def _print_restrictions(restrictions: Sequence[SiteRestriction]) -> None:
    if restrictions:
        click.echo("\nRefused at sites:")
    for each in restrictions:
        what = f"policy line {each.line} ({each.rule})" if each.rule else each.feature
        click.echo(wrap_to_terminal(f"  {what}: {each.reason}"))
