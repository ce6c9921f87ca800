"""`licraft features`: show seat counts for all features, or per server for one feature."""

from collections.abc import Sequence
from fnmatch import fnmatchcase

import click
from msgspec import UNSET

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.watch import watch_option
from licraft.cli.common.terminal.errors import INSTALL_LICENSE_HINT
from licraft.cli.common.terminal.output import (
    Columns,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
    select_columns,
)
from licraft.cli.common.views.pool_summary import (
    NO_LIMIT,
    count_reserved_seats,
    count_used_seats,
    count_waiting_requests,
)
from licraft.cli.common.views.queue_messages import format_wait_reasons
from licraft.cli.common.views.seat_counts import format_available
from licraft.schema.features import AllocationView, FeatureList, FeatureView, ProductView
from licraft.util.plurals import format_count

FEATURE_COLUMNS: Columns[FeatureView] = {
    "FEATURE": lambda seats: seats.feature,
    "VERSION": lambda seats: _format_versions(seats) or seats.version,
    "IN USE": count_used_seats,
    "KEPT": count_reserved_seats,
    "IN SERVICE": lambda seats: _show_if_counted(seats, seats.seat_counts.total, NO_LIMIT),
    "LICENSED": lambda seats: _show_if_counted(seats, seats.entitled, "uncounted"),
    "LEASABLE": lambda seats: _show_if_counted(seats, seats.leasable, NO_LIMIT),
    "AT PARENT": lambda seats: _show_if_counted(seats, seats.obtainable),
    "AT SITES": lambda seats: seats.at_sites,
    "WITHHELD": lambda seats: seats.withheld or 0,
    "NAMED USERS": lambda seats: _format_named_users(seats) or None,
    "FREE POOL": lambda seats: _show_if_counted(seats, seats.free),
    "WAITING": count_waiting_requests,
    "SHORTAGES": lambda seats: seats.denied,
    "EXPIRES": lambda seats: seats.expires,
    "STATUS": lambda seats: _format_license_status(seats),
}
"""The columns of the table that lists all features."""

ALLOCATION_COLUMNS: Columns[tuple[str, AllocationView]] = {
    "SERVER": lambda part: part[0],
    "IN USE": lambda part: part[1].in_use,
    "ALLOCATED": lambda part: part[1].allocated,
    "TARGET": lambda part: part[1].target,
    "BORROWS": lambda part: "yes" if part[1].borrowing else "no",
    "THRESHOLD": lambda part: part[1].threshold,
    "FLOOR": lambda part: part[1].floor,
    "CAP": lambda part: part[1].cap,
}
"""The columns of the table that shows one feature's allocation on each server."""
_DISPLACED = "held for holders from an earlier license"

PRODUCT_COLUMNS: Columns[ProductView] = {
    "PRODUCT": lambda product: product.name,
    "PAID WITH": lambda product: product.paid_with,
    "PRICE": lambda product: product.price or None,
    "IN USE": lambda product: product.in_use + product.in_use_at_sites,
    "UNITS": lambda product: product.units + product.units_at_sites,
    "CAP": lambda product: product.cap,
    "LEVEL": lambda product: (
        ",".join(product.level) + (" (adds up)" if product.add_up else "") or None
    ),
    "EXPIRES": lambda product: product.expires,
    "STATUS": lambda product: product.status,
}
"""The columns of the table that lists products and their prices."""


@click.command()
@feature_parameter()
@click.option(
    "--match",
    metavar="PATTERN",
    help=("Only features whose name or products match this pattern, such as 'cad*' (quote it)."),
)
@click.option(
    "--trouble",
    "troubled",
    is_flag=True,
    help="Only features with a warning or with waiting requests.",
)
@with_pool_options
@watch_option
def features(
    pool_options: PoolOptions, feature: str | None, match: str | None, troubled: bool
) -> None:
    """Show the seat counts of every feature.

    VERSION is the newest licensed version, or the seats per version if there are several. LICENSED
    is the number of seats that the license codes grant. IN SERVICE adds any overdraft, and omits
    retired and withheld seats. Servers borrow from the FREE POOL, the seats in service that are
    neither allocated to a server nor offline, booked, leveled or leased. KEPT counts idle seats
    that are reserved, booked or held for a down or recovering server. WAITING counts requests in
    the whole pool. NAMED USERS shows how many of the licensed places are assigned.

    SHORTAGES counts the requests that the responding server has refused for lack of seats or units
    since it started. For the whole pool's denials, whatever their reason, see `licraft top`.

    In a pool with sites, AT SITES counts the leased seats, and IN USE includes their use at the
    last contact. At a site, the seats IN SERVICE are those leased now, of at most LEASABLE. AT
    PARENT is how many more the parent had at the last contact.

    A second table lists any products that are paid with another feature's seats. Their UNITS are
    part of that feature's seats IN USE, or of those KEPT if they are booked.

    With FEATURE, show that feature's seats on each server, or a product's prices.

    \b
    licraft features
    licraft features --match 'cad*' --trouble
    licraft features cad
    """
    if feature is not None and (match is not None or troubled):
        raise click.UsageError(
            "FEATURE cannot be combined with --match or --trouble, which filter the list of all "
            "features"
        )
    with pool_options.create_client() as client:
        if feature is not None:
            _print_feature_details(pool_options, client.feature(feature))
            return
        everything = client.features()
        parent = None if everything or pool_options.as_json else client.pool().parent
    found = [
        seats
        for seats in everything
        if (
            match is None
            or fnmatchcase(seats.feature, match)
            or any(fnmatchcase(product.name, match) for product in seats.products or ())
        )
        and (
            not troubled
            or seats.warning
            or count_waiting_requests(seats)
            or seats.status != "valid"
        )
    ]
    if pool_options.as_json:
        print_json(FeatureList(found))
        return
    print_features(
        FEATURE_COLUMNS, found, ("VERSION", "SHORTAGES", "LICENSED", "WAITING", "FREE POOL")
    )
    print_products([product for seats in found for product in seats.products or ()])
    if parent:
        print_message(f"the parent pool {parent} has leased nothing yet: see `licraft site show`")
    elif not everything:
        print_message(f"no license is installed: {INSTALL_LICENSE_HINT}")
    elif len(found) < len(everything):
        print_message(f"{len(found)} of {format_count(len(everything), 'feature')}")


def print_products(products: Sequence[ProductView]) -> None:
    """Print a blank line and a table of products, if there are any."""
    if products:
        click.echo()
        print_table(PRODUCT_COLUMNS, products, ("EXPIRES", "LEVEL", "CAP"))


def _show_if_counted(seats: FeatureView, number: object, default: str | None = None) -> object:
    return number if seats.seat_counts.is_counted else default


def _format_versions(seats: FeatureView) -> str:
    """Format a feature's seat count for each licensed version.

    Return "" if the feature is licensed for fewer than two versions.
    """
    return ", ".join(
        f"{v.version or 'any'}: {'uncounted' if v.uncounted else v.seats}" for v in seats.versions
    )


def print_features(
    columns: Columns[FeatureView], features: Sequence[FeatureView], spare: Sequence[str]
) -> None:
    """Print a table of features.

    The columns KEPT (reserved and booked seats) and NAMED USERS are omitted if no feature has any,
    and those about sites if they do not apply.
    """
    omitted = list_omitted_site_columns(features)
    shown = {
        name: get
        for name, get in columns.items()
        if name not in omitted
        and (name not in ("KEPT", "NAMED USERS", "WITHHELD") or any(map(get, features)))
    }
    print_table(shown, features, spare)


def list_omitted_site_columns(features: Sequence[FeatureView]) -> tuple[str, ...]:
    """Return the columns that have no meaning at a site, at a parent, or in another pool."""
    if any(each.leasable is not UNSET for each in features):
        return "LICENSED", "AT SITES"
    has_sites = any(each.at_sites is not UNSET for each in features)
    return ("LEASABLE", "AT PARENT") if has_sites else ("LEASABLE", "AT PARENT", "AT SITES")


def _format_named_users(seats: FeatureView) -> str:
    counts = seats.seat_counts
    return f"{counts.places_assigned} of {counts.places}" if counts.places else ""


def _format_license_status(seats: FeatureView) -> str:
    """Format a feature's license status for the feature table.

    Where relevant, the text includes the seats that are being taken out of service, the seats in
    use beyond the licensed number (overdraft), or the days until the license expires.
    """
    if seats.over:
        return f"{seats.status}, retiring {seats.over}"
    if seats.overdrawn:
        return f"{seats.status}, {seats.overdrawn} overdrawn"
    if seats.status == "valid" and seats.warning and seats.expires_in_days is not None:
        return f"{seats.status}, {format_count(seats.expires_in_days, 'day')} left"
    return seats.status


def _print_feature_details(pool_options: PoolOptions, seats: FeatureView) -> None:
    if pool_options.as_json:
        print_json(seats)
        return
    if seats.prices and not seats.servers:
        _print_product_details(seats)
        return
    counts = seats.seat_counts
    numbers = {
        "reserved": counts.reserved,
        "booked": counts.booked,
        "offline": counts.offline,
        "leveled": counts.leveled,
        "lingering": counts.lingering,
        "at sites": counts.at_sites,
        "held for a down or recovering server": counts.held_for_down,
        _DISPLACED: counts.held_for_displaced,
        "held for waiting requests": counts.held_for_queue,
        "withheld for sites": seats.withheld or 0,
        "retired": _show_if_counted(seats, seats.retired),
    }
    others = "".join(f", {count} {name}" for name, count in numbers.items() if count)
    source = f"{seats.entitled} licensed"
    if seats.leasable is not UNSET:
        source = f"{seats.obtainable} more at the parent, at most {seats.leasable}"
    total = (
        f"uncounted (no limit){others}"
        if counts.total is None
        else f"{counts.total} in service, {source}{others}; {seats.free} in the free pool"
    )
    facts = {
        "feature": seats.feature,
        "version": _format_versions(seats) or seats.version or "any",
        "license": f"{seats.status}{f', starts {seats.starts}' if seats.starts else ''},"
        f" {f'expires {seats.expires}' if seats.expires else 'never expires'}",
        f"{counts.unit}s": f"{counts.in_use} in use, {total}",
        "available": str(format_available(counts)),
        "users": f"{counts.places_assigned} of {format_count(counts.places, 'named user')} assigned"
        if counts.places
        else "",
        "free": ", ".join(
            f"{NO_LIMIT if v.uncounted else v.free} for {v.version or 'any'}"
            for v in seats.versions
        ),
        "options": "; ".join(
            f"{' '.join(each.options) or 'none'}: {each.in_use} "
            f"{'uncounted' if each.uncounted else f'of {each.seats}'} in use"
            + (f", {each.held_for_displaced} {_DISPLACED}" if each.held_for_displaced else "")
            for each in seats.by_options
        ),
        "overdraft": f"{seats.overdrawn} of {seats.overdraft} in use" if seats.overdraft else "",
        "demand": f"{count_waiting_requests(seats)} waiting, "
        f"{format_count(seats.denied, 'shortage')} at this server",
        "waiting": format_wait_reasons(seats.waiting_for) if seats.pool_waiting else "",
        "borrowing": f"{'on' if seats.borrowing.enabled else 'off'},"
        f" {seats.borrowing.pending} under way",
    }
    if not counts.is_counted:
        del facts["borrowing"]
    for name, fact in facts.items():
        if fact:
            click.echo(f"{name:<10} {sanitize_for_terminal(fact)}")
    if seats.warning:
        click.echo(f"! {sanitize_for_terminal(seats.warning)}")
    click.echo()
    print_allocations(ALLOCATION_COLUMNS, seats)
    print_products([*(seats.products or ()), *(seats.prices or ())])


def print_allocations(columns: Columns[tuple[str, AllocationView]], seats: FeatureView) -> None:
    """Print a feature's seats on each server; only those in use if the feature is uncounted."""
    shown = columns if seats.seat_counts.is_counted else select_columns(columns, "SERVER", "IN USE")
    print_table(shown, seats.servers.items())


def _print_product_details(seats: FeatureView) -> None:
    """Print the use and the prices of a product that has no seats of its own."""
    click.echo(f"{'product':<10} {sanitize_for_terminal(seats.feature)}")
    counts = seats.seat_counts
    at_sites = f", {counts.in_use_at_sites} of them at sites" if counts.in_use_at_sites else ""
    more = f"the unused units would pay for {counts.unused} more"
    rest = _show_if_counted(seats, more, "its units are uncounted")
    click.echo(f"{'seats':<10} {counts.in_use} in use{at_sites}; {rest}")
    if seats.warning:
        click.echo(f"! {sanitize_for_terminal(seats.warning)}")
    print_products(seats.prices or ())
