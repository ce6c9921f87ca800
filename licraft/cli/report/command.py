"""`licraft report`: report past seat usage and the number of seats needed to meet demand."""

import os
from collections.abc import Callable, Mapping
from datetime import date, datetime
from itertools import takewhile
from operator import attrgetter
from pathlib import Path
from typing import TYPE_CHECKING

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import (
    PoolOptions,
    with_connection_options,
)
from licraft.cli.common.parameters.time_options import DateOrTimeParam, DayParam, PartialDateTime
from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import (
    Columns,
    format_table_lines,
    lay_out_columns,
    print_json,
    print_message,
    print_table,
    sanitize_for_terminal,
)
from licraft.cli.report.personal_data import user as personal_data
from licraft.cli.report.statement import statement
from licraft.errors import UnknownFeature
from licraft.util.headings import name_heading

if TYPE_CHECKING:
    from licraft.cli.report.user_groups import UserGroups
    from licraft.reports.analysis.group_usage import GroupingKey
    from licraft.reports.model.usage_model import FeatureUsage, MonthUsageRow, UsageReport, UsageRow
    from licraft.schema.usage_report import NamedUsage, ProductUsage

    _ProductRow = tuple[str, ProductUsage]

_MAX_COLORED_ROWS = 1000

USAGE_COLUMNS: Columns[FeatureUsage] = {
    "FEATURE": lambda use: use.feature,
    "SEATS": lambda use: "uncounted" if use.uncounted else use.seats,
    "PEAK": lambda use: use.peak,
    "MEAN": lambda use: use.mean,
    "SEAT-HOURS": lambda use: use.seat_hours,
    "REQUESTS": lambda use: use.requests,
    "WAITED": lambda use: use.waited,
    "DENIED": lambda use: sum(use.denied.values()),
    "IDLE": lambda use: use.idle,
    "FOR 95%": lambda use: use.enough["95"],
    "FOR 99%": lambda use: use.enough["99"],
    "FOR ALL": lambda use: use.enough["100"],
}

MONTH_COLUMNS: Columns[MonthUsageRow] = {
    "FEATURE": lambda month: month.feature,
    "MONTH": lambda month: month.name,
    "LICENSED": lambda month: "uncounted" if month.uncounted else month.licensed,
    "PEAK": lambda month: month.peak,
    "WANTED": lambda month: month.wanted,
    "FOR 99%": lambda month: month.enough["99"],
    "SEAT-HOURS": lambda month: month.seat_hours,
    "REQUESTS": lambda month: month.requests,
    "DENIED": lambda month: month.denied,
}

_dir_option = click.option(
    "--dir",
    "folders",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    multiple=True,
    help=(
        "Read a copy of a server's `usage` directory instead of querying the pool; may be "
        "repeated. Or the pool directory of the pool to query."
    ),
)
_site_option = click.option(
    "--site",
    default="",
    metavar="NAME",
    help="At a parent pool: only this site, or with `-` only the parent's own checkouts.",
)
_csv_option = click.option("--csv", "as_csv", is_flag=True, help="Print CSV, for spreadsheets.")


def _select_logs(pool_options: PoolOptions, folders: tuple[Path, ...]) -> tuple[Path, ...]:
    """Return the directories of usage logs. A pool directory selects the pool to query instead."""
    if folders and pool_options.source:
        raise click.UsageError("--connection and --dir cannot be used together")
    if len(folders) == 1 and (folders[0] / "admin.token").exists():
        pool_options.load_defaults_from_directory(folders[0])
        return ()
    return folders


def _prepare_numpy() -> None:
    """Call this before importing NumPy. Raise CommandError if the import would kill the process."""
    from licraft.reports.log.log_summary import SINGLE_THREADED_NUMPY
    from licraft.reports.numpy_support import find_cpu_problem

    os.environ.update(SINGLE_THREADED_NUMPY)
    if problem := find_cpu_problem():
        raise CommandError(f"{problem}. Until then, run this command on another machine")


@click.group()
def report() -> None:
    """Report past usage and how many seats you need."""


report.add_command(statement)
report.add_command(personal_data)


@report.command()
@click.option(
    "--from",
    "first",
    type=DayParam(),
    metavar="DAY",
    help="The first day. Default: 30 days before the end; with --by month, 12 months.",
)
@click.option("--to", "last", type=DayParam(), metavar="DAY", help="The last day. Default: today.")
@feature_parameter("Only this feature or product, in more detail.")
@click.option(
    "--by",
    type=click.Choice(
        ["user", "host", "group", "project", "version", "hour", "month", "product", "site"]
    ),
    help="Add a breakdown. `group` is the policy's group, and `hour` the hour of the day.",
)
@click.option(
    "--groups",
    type=click.Path(path_type=Path, exists=True, dir_okay=False),
    help="For --by group: use a file with lines `user: group` or `group: ann, bob` instead.",
)
@_site_option
@_dir_option
@_csv_option
@click.option("--html", "as_html", is_flag=True, help="Print an HTML page for viewing or printing.")
@with_connection_options
def usage(
    pool_options: PoolOptions,
    first: date | None,
    last: date | None,
    feature: str | None,
    by: str | None,
    groups: Path | None,
    site: str,
    folders: tuple[Path, ...],
    as_csv: bool,
    as_html: bool,
) -> None:
    """Show past seat usage and how many seats would have been enough (administrator).

    SEATS is the number of seats in service today. IDLE is the number that were never used during
    the period. FOR 95% is the number of seats with which at least 95% of the requests would have
    been granted immediately, including requests that were denied or had to wait. If seats were
    short, a recommendation below the table says how many seats to buy for the busiest month. If
    products are paid with units, a second table shows which products used them, and which need
    more.

    --by group charges each checkout to the first of the policy's groups that its user was in at the
    grant. A --groups file applies to the whole period instead. In it, `design: {ldap: NAME}` stands
    for the members of one of the policy's LDAP groups.

    \b
    licraft report usage --token-file admin.token
    licraft report usage --from 2026-10-01 --to 2026-12-31 --feature cad --html > cad.html
    licraft report usage --by month
    licraft report usage --by group
    licraft report usage --by user --csv > users.csv
    licraft report usage --dir backup/alpha/usage --dir backup/beta/usage
    """
    _prepare_numpy()
    from licraft.cli.report.user_groups import UserGroups
    from licraft.reports.analysis.group_usage import explain_missing_breakdown

    if pool_options.as_json + as_csv + as_html > 1:
        raise click.UsageError("--json, --csv and --html: give one of them")
    if groups and by != "group":
        raise click.UsageError("--groups FILE needs --by group")

    def fetch_ldap_members() -> dict[str, list[str]]:
        with pool_options.create_client() as client:
            return client.ldap_members()

    members = UserGroups(groups, fetch_ldap_members) if groups else None
    names = _grouping_key(by, members)
    usage_report = _build_usage_report(
        pool_options,
        _select_logs(pool_options, folders),
        first,
        last,
        feature or "",
        by or "",
        names,
        site,
    )
    missing = explain_missing_breakdown(by or "", usage_report.shares)
    if missing and groups:
        advice = "add a line `user: group` for each user"
        missing = [f"{groups} matches no user in the usage log: {advice}"]
    usage_report.notes += missing
    if by == "product" and not any(
        feature_usage.products for feature_usage in usage_report.features
    ):
        usage_report.notes.append(
            "no breakdown by product: nothing was paid with units in this period"
        )
    if members:
        usage_report.notes.extend(members.collect_warnings())
    if pool_options.as_json:
        print_json(usage_report)
    elif as_csv:
        from licraft.reports.rendering.csv_report import encode_csv, render_usage_csv

        click.echo(encode_csv(render_usage_csv(usage_report)), nl=False)
    elif as_html:
        from licraft.reports.rendering.html_report import render_usage_html

        click.echo(render_usage_html(usage_report).encode(), nl=False)
    else:
        _print_usage_report(usage_report)
    for note in usage_report.notes:
        print_message(note)


@report.command()
@click.option(
    "--at",
    type=DateOrTimeParam(),
    metavar="TIME",
    help="Only checkouts that were held at this time: 14:05 today, or '2026-11-21 14:05'.",
)
@click.option(
    "--from",
    "first",
    type=DateOrTimeParam(),
    metavar="TIME",
    help="The first day, or the start time. Default: 30 days before the end.",
)
@click.option(
    "--to",
    "last",
    type=DateOrTimeParam(),
    metavar="TIME",
    help="The last day, or the end time. Default: now.",
)
@feature_parameter("Only this feature or product.")
@click.option("--user", help="Only this user.")
@_site_option
@_dir_option
@_csv_option
@with_connection_options
def checkouts(
    pool_options: PoolOptions,
    at: PartialDateTime | None,
    first: PartialDateTime | None,
    last: PartialDateTime | None,
    feature: str | None,
    user: str | None,
    site: str,
    folders: tuple[Path, ...],
    as_csv: bool,
) -> None:
    """List past checkouts with their start and end times (administrator).

    This lists the logged checkouts that were held at any time during the period, even if they began
    earlier or are still open. Times are in this machine's time zone.

    \b
    licraft report checkouts --at 14:05 --feature cad
    licraft report checkouts --from '2026-11-20 08:00' --to '2026-11-20 12:00'
    licraft report checkouts --user ann --from 2026-10-01 --csv > ann.csv
    """
    _prepare_numpy()
    from licraft.cli.report import checkout_output
    from licraft.cli.report.past_checkouts import CheckoutSelection, list_checkouts

    if pool_options.as_json and as_csv:
        raise click.UsageError("--json and --csv: give one of them")
    if at and (first or last):
        raise click.UsageError("--at cannot be combined with --from or --to")
    found = list_checkouts(
        pool_options,
        _select_logs(pool_options, folders),
        CheckoutSelection(at, first, last, feature or "", user or "", site),
    )
    if pool_options.as_json:
        checkout_output.print_checkout_json(found)
    elif as_csv:
        checkout_output.print_checkout_csv(found.checkouts)
    else:
        begin, end = (
            f"{datetime.fromisoformat(time):%Y-%m-%d %H:%M:%S}" for time in (found.begin, found.end)
        )
        when = f"at {begin}" if at else f"from {begin} to {end}"
        click.echo(f"Checkouts {when}\n" if found.checkouts else f"No checkouts {when}")
        if found.checkouts:
            checkout_output.print_checkout_table(found.checkouts)
    for note in found.notes:
        print_message(note)


def _build_usage_report(
    pool_options: PoolOptions,
    directories: tuple[Path, ...],
    first: date | None,
    last: date | None,
    feature: str,
    by: str,
    name_of: GroupingKey | None,
    site: str,
    product: str = "",
) -> UsageReport:
    """Read the usage log from the pool or from local directories, and compute the report.

    `feature` may turn out to be a `product`, which needs the events of other features too.
    """
    from licraft.cli.report.usage_logs import (
        fetch_logs_from_pool,
        load_logs_from_directories,
        replay_logs,
        run_with_progress,
    )
    from licraft.reports.analysis.group_usage import NAME_UNIFIERS
    from licraft.reports.log.log_events import UsageLogReader
    from licraft.reports.model.periods import (
        ReportPeriod,
        default_first_day,
        floor_to_hour,
        period_end,
        start_of_day,
    )
    from licraft.reports.model.site_usage import describe_leased_seats, describe_missing_usage
    from licraft.reports.usage_report_builder import UsageReportBuilder
    from licraft.server.usage.simulated_usage import SIMULATED_NOTE

    now = datetime.now().astimezone()
    if directories:
        logs = load_logs_from_directories(directories, one_pool_until=period_end(last, now))
        now = min(now, logs.end.astimezone())
    end = period_end(last, now)
    begin = start_of_day(first or default_first_day(end, by))
    if begin >= end:
        raise click.UsageError(f"--from {begin:%Y-%m-%d}: expected a day before {end:%Y-%m-%d}")
    if not directories:
        purpose = f"the usage by {by}" if by in ("user", "host") else ""
        logs = fetch_logs_from_pool(pool_options, begin, purpose, with_simulated=True)
    logs = logs.select_site(site)
    begun = floor_to_hour(logs.begin)
    if begun >= end:
        raise CommandError(f"the usage log begins on {begun:%Y-%m-%d}: give a later day with --to")
    period = ReportPeriod(max(begin, begun), end)
    if feature in logs.paid_with:
        feature, product = "", feature
    unify_names = NAME_UNIFIERS.get(by)
    usage = UsageReportBuilder(
        period, feature, name_of, logs.current_checkouts, unify_names, product
    )
    for name, payers in logs.paid_with.items():  # Nobody may have used a product yet.
        for counted in payers:
            usage.usage_tables.products[counted].add(name)
    lines = UsageLogReader()
    run_with_progress(
        takewhile(
            lambda _: not usage.is_feature_a_product, replay_logs(logs, period, usage, lines)
        ),
        period,
    )
    if usage.is_feature_a_product:
        del logs  # Close that download: a server sends only two at a time.
        return _build_usage_report(
            pool_options, directories, first, last, "", by, name_of, site, feature
        )
    usage_report = usage.build_report(
        by,
        logs.seats,
        lines.damaged,
        logs.licensed,
        has_license=logs.has_license,
        named_users=logs.named_users,
    )
    if logs.has_simulated:
        usage_report.notes.insert(0, SIMULATED_NOTE)
    usage_report.notes += describe_missing_usage(logs.sites, period)
    if logs.parent:
        usage_report.notes.append(describe_leased_seats(logs.parent))
    if by == "site" and not (logs.sites or site):
        usage_report.notes.append("no breakdown by site: this pool has no sites")
    if feature and not usage_report.features:
        raise UnknownFeature(f"{feature}: nobody has used it, and the pool does not have it")
    return usage_report


def _grouping_key(by: str | None, groups: UserGroups | None) -> GroupingKey | None:
    """Return a function that maps a holder to the name under which its usage is totaled."""
    from licraft.reports.analysis.group_usage import NAME_UNIFIERS

    if groups is not None:
        return lambda who: groups.group_of(who.user)
    return attrgetter(by) if by and by in NAME_UNIFIERS else None


def _print_usage_report(usage_report: UsageReport) -> None:
    from licraft.reports.model.recommendations import list_advice
    from licraft.reports.model.usage_model import (
        MonthUsageRow,
        describe_unit_rows,
        list_products,
        optional_hour_columns,
    )
    from licraft.server.usage.simulated_usage import SIMULATED_NOTE

    begin, end = (datetime.fromisoformat(time) for time in (usage_report.begin, usage_report.end))
    mark = " (with simulated usage)" if SIMULATED_NOTE in usage_report.notes else ""
    click.echo(f"Usage from {begin:%Y-%m-%d %H:%M} to {end:%Y-%m-%d %H:%M}{mark}")
    click.echo()
    print_table(
        _name_headings(
            {**USAGE_COLUMNS, **optional_hour_columns(usage_report.features)}, usage_report
        ),
        usage_report.features,
        tuple(
            _name_headings(
                dict.fromkeys(("WAITED", "SEAT-HOURS", "MEAN", "REQUESTS")), usage_report
            )
        ),
    )
    if footnote := describe_unit_rows(usage_report.features):
        click.echo(f"\n{sanitize_for_terminal(footnote)}")
    if named := {
        feature_usage.feature: feature_usage.named_users
        for feature_usage in usage_report.features
        if feature_usage.named_users
    }:
        click.echo()
        _print_named_users(named)
    if products := list_products(usage_report.features):
        click.echo()
        _print_products(products)
    if advised := list_advice(usage_report.features):
        click.echo()
        for name, advice in advised:
            click.echo(sanitize_for_terminal(f"{name}: {advice}"))
    if len(usage_report.features) == 1:
        _print_feature_usage(usage_report.features[0])
    if usage_report.by == "month":
        click.echo()
        months = [row for row in usage_report.shares if isinstance(row, MonthUsageRow)]
        print_table(
            _add_product_column(_name_headings(MONTH_COLUMNS, usage_report), months), months
        )
    elif usage_report.by not in ("", "product"):
        click.echo()
        _print_breakdown(usage_report)


def _name_headings[ColumnT](
    columns: Mapping[str, ColumnT], usage_report: UsageReport
) -> dict[str, ColumnT]:
    in_units = [feature_usage.in_units for feature_usage in usage_report.features]
    return {name_heading(name, in_units): column for name, column in columns.items()}


def _print_named_users(named_usage: Mapping[str, NamedUsage]) -> None:
    from licraft.reports.model.usage_model import NAMED_USER_COLUMNS

    def read_feature(get: Callable[[NamedUsage], int | None]) -> Callable[[str], int | None]:
        return lambda feature: get(named_usage[feature])

    columns: Columns[str] = {
        "FEATURE": str,
        **{name.upper(): read_feature(get) for name, get in NAMED_USER_COLUMNS.items()},
    }
    print_table(columns, list(named_usage))


def _print_products(products: list[tuple[str, ProductUsage]]) -> None:
    from licraft.reports.model.usage_model import DIRECT_USE, PRODUCT_COLUMNS

    def read_product(get: Callable[[ProductUsage], float]) -> Callable[[_ProductRow], float]:
        return lambda row: get(row[1])

    columns: Columns[_ProductRow] = {
        "FEATURE": lambda row: row[0],
        "PRODUCT": lambda row: row[1].product or DIRECT_USE,
        **{name.upper(): read_product(get) for name, get in PRODUCT_COLUMNS.items()},
    }
    print_table(columns, products, ("PEAK", "AT CAP", "WAITED"))


def _add_product_column[RowT: UsageRow](columns: Columns[RowT], rows: list[RowT]) -> Columns[RowT]:
    """Insert the column PRODUCT after the first two, if any row has a product."""
    if not any(row.product for row in rows):
        return columns
    items = list(columns.items())
    return {**dict(items[:2]), "PRODUCT": lambda row: row.product or "-", **dict(items[2:])}


def _print_feature_usage(feature_usage: FeatureUsage) -> None:
    """Print one feature's seat recommendation, denial reasons and usage by hour of the week."""
    from licraft.reports.model.recommendations import format_denial_counts, format_recommendation

    if not feature_usage.advice:
        click.echo()
        click.echo(sanitize_for_terminal(format_recommendation(feature_usage)))
    if denied := format_denial_counts(feature_usage):
        click.echo(sanitize_for_terminal(f"Denied: {denied}"))
    if maximum := max(feature_usage.week):
        click.echo()
        click.echo(
            f"{'Units' if feature_usage.in_units else 'Seats'} in use on average, in "
            f"tenths of {maximum:g}"
        )
        click.echo("     0     6     12    18")
        for day, name in enumerate(("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")):
            tenths = (
                round(mean * 10 / maximum) for mean in feature_usage.week[day * 24 : day * 24 + 24]
            )
            click.echo(f"{name}  " + "".join("#" if n == 10 else str(n or ".") for n in tenths))


def _print_breakdown(usage_report: UsageReport) -> None:
    """Print the usage in a `by` breakdown. A long table is plain even on a terminal."""
    by = usage_report.by
    shares = usage_report.shares
    columns: Columns[UsageRow] = {
        "FEATURE": attrgetter("feature"),
        by.upper(): lambda row: row.name or "-",
        "PEAK": attrgetter("peak"),
        "SEAT-HOURS": attrgetter("seat_hours"),
        "REQUESTS": attrgetter("requests"),
        "DENIED": attrgetter("denied"),
    }
    columns = _add_product_column(_name_headings(columns, usage_report), shares)
    if len(shares) <= _MAX_COLORED_ROWS:
        print_table(columns, shares)
    else:
        click.echo("\n".join(format_table_lines(lay_out_columns(columns, shares))))
