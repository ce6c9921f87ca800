"""`licraft lmstat`: pool status in the format of FlexNet's `lmstat`."""

import platform
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import chain
from typing import TYPE_CHECKING, Any

import click

from licraft import __version__
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import DurationParam
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.unattended_connections import connect_to_each_pool
from licraft.cli.flexnet import formatting, report
from licraft.cli.flexnet.output import report_flexnet_error, write_lines
from licraft.cli.flexnet.server_option import (
    FlexnetError,
    license_path_option,
    list_flexnet_pools,
)
from licraft.cli.flexnet.snapshot import LmstatSnapshot, build_license_lines, build_server_system
from licraft.errors import LicraftError
from licraft.schema.pool import PoolView

if TYPE_CHECKING:
    from licraft.client import Client


@dataclass(frozen=True)
class LmstatSelection:
    """The report sections that the user selected with `lmstat` options.

    A field is the empty string if its option was given without a value.
    """

    feature: str | None = None
    vendor: str | None = None
    licenses: str | None = None
    server: str | None = None
    everything: bool = False
    only_in_use: bool = False
    vendors_only: bool = False

    @property
    def includes_features(self) -> bool:
        """Whether the report includes feature usage."""
        asked = self.feature is not None or self.vendor is not None
        return self.everything or self.only_in_use or asked

    @property
    def includes_status(self) -> bool:
        """Whether the report has anything but the license table, which -i alone selects."""
        wants_servers = self.server is not None or self.vendors_only
        return self.licenses is None or self.includes_features or wants_servers

    @property
    def includes_servers(self) -> bool:
        """Whether the status includes the servers, which -vd alone omits."""
        return not self.vendors_only or self.server is not None or self.includes_features

    @property
    def includes_vendors(self) -> bool:
        """Whether the status includes the vendors, which -s alone omits."""
        return self.server is None or self.vendors_only or self.includes_features

    def limit_to(self, feature: str) -> LmstatSelection:
        """Return this selection for only one feature."""
        if self.licenses is None:
            return replace(self, feature=feature)
        return replace(self, licenses=feature, feature=feature if self.includes_features else None)


def _optional_value_option(name: str, field: str, metavar: str, help: str) -> Callable[..., Any]:
    """Return a click option whose value may be omitted."""
    return click.option(
        name, field, metavar=f"[{metavar}]", is_flag=False, flag_value="", help=help
    )


@click.command()
@click.argument("only_feature", metavar="[FEATURE]", required=False)
@click.option("-a", "everything", is_flag=True, help="Show everything.")
@click.option("-A", "only_in_use", is_flag=True, help="Show everything, but only features in use.")
@_optional_value_option("-f", "feature", "FEATURE", "Show only this feature.")
@_optional_value_option("-S", "vendor", "VENDOR", "Show the features of a vendor, named as by -vd.")
@_optional_value_option("-s", "server", "SERVER", "Show the servers.")
@_optional_value_option("-i", "licenses", "FEATURE", "Show the licenses, with their expiry dates.")
@license_path_option
@click.option(
    "-t",
    "timeout_s",
    metavar="SECONDS",
    type=DurationParam(0.1, 3600),
    default=5.0,
    help="How long to wait for a server's response.",
)
@click.option("-v", "tell_version", is_flag=True, help="Show the version of this tool.")
@click.option("-vd", "vendors_only", is_flag=True, help="Show the vendors.")
@click.option("-asec", is_flag=True, expose_value=False, hidden=True)
@click.option("-lm", is_flag=True, expose_value=False, hidden=True)
@click.option("-old", is_flag=True, expose_value=False, hidden=True)
@click.option("-proj", is_flag=True, expose_value=False, hidden=True)
@click.option("--no-user-info", is_flag=True, expose_value=False, hidden=True)
@with_pool_options
def lmstat(
    pool_options: PoolOptions,
    /,
    places: tuple[str, ...],
    timeout_s: float,
    tell_version: bool,
    only_feature: str | None,
    **wanted: Any,
) -> int:
    """Show the pool in FlexNet's lmstat format, for legacy tools.

    Options add up: `-a -i` prints the usage and then the licenses. FEATURE limits both to one
    feature.

    The FlexNet options -asec, -lm, -old, -proj and --no-user-info are accepted and ignored.
    licraft's `lmutil` command supports lmstat, lmcksum, lmdiag, lmremove, lmver and lmhostid.

    \b
    licraft lmstat -a
    licraft lmstat -f cad -c 7700@alpha,7700@beta
    """
    if pool_options.as_json:
        raise click.UsageError("lmstat has no JSON output: use `licraft features --json`")
    if tell_version:
        arch = f"{platform.machine()}_lsb".replace("x86_64", "x64")
        return write_lines(
            [
                report.format_banner(),
                f"lmstat v{formatting.format_version(__version__)} build 1 {arch}",
            ]
        )
    now = datetime.now()
    what = LmstatSelection(**wanted)
    if only_feature:
        if {what.feature, what.licenses} - {None, "", only_feature}:
            raise click.UsageError("name only one feature")
        what = what.limit_to(only_feature)
    try:
        sections = _build_pool_reports(list_flexnet_pools(pool_options, places), timeout_s, what)
    except LicraftError as error:
        line, status = report_flexnet_error(error)
        write_lines([*report.format_report_header(now), line])
        return status
    head = (
        report.format_report_header(now)
        if what.includes_servers
        else [report.format_banner(), formatting.format_report_time(now), ""]
    )
    return write_lines(chain(head, report.join_pool_sections(sections)))


def _build_pool_reports(
    pools: list[PoolOptions], timeout_s: float, selection: LmstatSelection
) -> list[Iterable[str]]:
    """Return the report of each pool that responds. If none does, raise the first error."""
    reports = []
    errors = []
    for each in pools:
        try:
            connected = connect_to_each_pool(each, timeout_s)
            reports += [_build_pool_report(client, view, selection) for client, view in connected]
        except LicraftError as error:
            errors.append(error)
    if errors and not reports:
        raise errors[0]
    for failure in errors:
        print_message(str(failure))
    return reports


def _build_pool_report(client: Client, view: PoolView, selection: LmstatSelection) -> Iterable[str]:
    """Fetch the selected sections from one pool, and return their lines without a header."""
    status = _build_status(client, view, selection) if selection.includes_status else ()
    if selection.licenses is None:
        return status
    codes = build_license_lines(client.license())
    table = report.format_license_table(c for c in codes if selection.licenses in ("", c.feature))
    return chain(status, [""] if selection.includes_status else [], table)


def _build_status(client: Client, view: PoolView, selection: LmstatSelection) -> Iterable[str]:
    """Return the selected lines about one pool's servers, vendors and features."""
    if not selection.includes_features:
        system = build_server_system(view, client.license())
        return chain(
            system.format_server_lines() if selection.includes_servers else (),
            system.format_vendor_lines() if selection.includes_vendors else (),
        )
    snapshot = LmstatSnapshot.fetch(client, view, selection.feature or None)
    if any(each.in_use_at_sites for each in snapshot.features):
        print_message(
            "seats at sites are shown as a reservation: `licraft holders` lists their users"
        )
    system = build_server_system(view, snapshot.license)
    if selection.vendor and formatting.format_vendor(selection.vendor) not in system.vendors:
        raise FlexnetError(
            "The desired vendor daemon is down. (-97,121)",
            -97,
            f"the pool {view.pool} has no vendor {selection.vendor}: -S takes the ID of a vendor's "
            f"key, which here is {' or '.join(system.vendors)}",
        )
    return chain(
        system.format_server_lines(),
        system.format_vendor_lines(),
        _build_usage_section(snapshot, system.vendors, selection),
    )


def _build_usage_section(
    snapshot: LmstatSnapshot, vendors: Iterable[str], selection: LmstatSelection
) -> Iterator[str]:
    """Yield the usage lines of the selected features, grouped by vendor if -S was given."""
    sections = list(snapshot.feature_sections())
    features = [f for f in sections if f.in_use or not selection.only_in_use]
    if selection.vendor is None:
        unknown = (
            [report.UnknownFeatureSection(selection.feature)]
            if selection.feature and not sections
            else []
        )
        yield from report.format_feature_usage([*features, *unknown])
        return
    for vendor in [selection.vendor] if selection.vendor else vendors:
        heading = f"Users of features served by {vendor}:"
        yield from report.format_feature_usage(
            (f for f in features if f.vendor == formatting.format_vendor(vendor)), heading
        )
