"""`licraft seats`: distribute seats among servers, retire seats, and set borrowing limits."""

from collections.abc import Callable

import click

from licraft.cli.common.parameters.feature_parameter import feature_parameter
from licraft.cli.common.parameters.options import PoolOptions, with_pool_options
from licraft.cli.common.parameters.param_types import CountParam
from licraft.cli.common.terminal.output import Columns, print_json, select_columns
from licraft.cli.features import ALLOCATION_COLUMNS, print_allocations
from licraft.schema.features import AllocationView, FeatureView
from licraft.schema.fields import MAX_COUNT
from licraft.util.plurals import format_count

DEFAULT = "default"
type LimitValue = float | int | str | None


def _make_borrowing_limit_parser(
    kind: type[int] | type[float], is_valid: Callable[[float], bool], expected: str
) -> Callable[[click.Context, click.Parameter, str | None], LimitValue]:
    """Return a click callback that parses a borrowing limit: a number or `default`.

    The callback returns None if the option was not given.
    """

    def parse_limit(
        context: click.Context, parameter: click.Parameter, text: str | None
    ) -> LimitValue:
        if text is None or text == DEFAULT:
            return text
        try:
            number = kind(text)
        except ValueError:
            number = -1
        if not is_valid(number):
            raise click.BadParameter(f"{text!r}: expected {expected}, or {DEFAULT}")
        return number

    return parse_limit


_parse_threshold = _make_borrowing_limit_parser(
    float, lambda part: 0 < part <= 1, "a number above 0, at most 1, as in 0.8"
)
_parse_seat_limit = _make_borrowing_limit_parser(
    int, lambda seats: 0 <= seats <= MAX_COUNT, f"0 to {MAX_COUNT} seats"
)


@click.command(short_help="Limit how servers borrow seats from each other (administrator).")
@feature_parameter(required=True)
@click.option(
    "--on/--off",
    "enabled",
    default=None,
    help="Enable or disable borrowing and lending for FEATURE; initially on.",
)
@click.option(
    "--borrowing",
    "word",
    type=click.Choice(["on", "off", DEFAULT]),
    metavar=DEFAULT,
    help="With --at: remove that server's --on or --off override.",
)
@click.option(
    "--threshold",
    metavar="PART|default",
    callback=_parse_threshold,
    help="A server borrows when more than this fraction of its seats is in use, such as 0.8.",
)
@click.option(
    "--floor",
    metavar="SEATS|default",
    callback=_parse_seat_limit,
    help="The minimum number of seats that a server keeps when others borrow from it.",
)
@click.option(
    "--cap",
    metavar="SEATS|default",
    callback=_parse_seat_limit,
    help="A server stops borrowing when it has this many seats.",
)
@click.option(
    "--at",
    "server",
    metavar="SERVER",
    help="Set the limits for this server only; default: for all servers.",
)
@with_pool_options
def borrowing(
    pool_options: PoolOptions,
    feature: str,
    enabled: bool | None,
    word: str | None,
    threshold: LimitValue,
    floor: LimitValue,
    cap: LimitValue,
    server: str | None,
) -> None:
    """Set the limits for borrowing seats of FEATURE between servers (administrator).

    Seats move automatically to the servers that need them. `licraft features FEATURE` shows the
    limits in effect.

    Limits that you do not give are unchanged, and `default` resets a limit. A limit for one server
    (--at) overrides the limit for all servers. If no threshold is set here, the license file's
    threshold applies, or else the one in the server's configuration.

    --json prints the feature object of the HTTP API.

    \b
    licraft seats borrowing cad --threshold 0.7
    licraft seats borrowing cad --at beta --floor 10 --cap 40
    licraft seats borrowing cad --at beta --floor default --borrowing default
    """
    if word is not None and enabled is not None:
        raise click.UsageError("--borrowing and --on/--off set the same limit: give one of them")
    if word is not None:
        switch: LimitValue = word if word == DEFAULT else word == "on"
    else:
        switch = enabled
    given = {"enabled": switch, "threshold": threshold, "floor": floor, "cap": cap}
    limits = {name: None if v == DEFAULT else v for name, v in given.items() if v is not None}
    if not limits:
        raise click.UsageError("give --on, --off, --borrowing, --threshold, --floor or --cap")
    with pool_options.create_client() as client:
        # mypy cannot match a dict's values to keywords; the callbacks have checked each type.
        seats = client.set_borrowing(feature, server, **limits)  # type: ignore[arg-type]
    pool_options.print_result(seats, f"{seats.feature}: {_format_borrowing_limits(seats, server)}")


def _format_borrowing_limits(seats: FeatureView, server: str | None) -> str:
    """Format the borrowing limits in effect for `server`, or for all servers if it is None."""
    limits = seats.servers[server] if server is not None else seats.borrowing
    enabled = limits.borrowing if isinstance(limits, AllocationView) else limits.enabled
    parts = [f"borrowing {'on' if enabled else 'off'}" + (f" at {server}" if server else "")]
    for name in ("threshold", "floor", "cap"):
        value = getattr(limits, name)
        if value is not None:
            parts.append(f"{name} {value:g}")
    return ", ".join(parts)


_COLUMNS: Columns[tuple[str, AllocationView]] = {
    **select_columns(ALLOCATION_COLUMNS, "SERVER", "TARGET", "ALLOCATED", "IN USE"),
    "TO GIVE": lambda part: part[1].to_give + part[1].retiring,
    **select_columns(ALLOCATION_COLUMNS, "FLOOR", "CAP"),
}


def validate_distribution(
    context: click.Context, parameter: click.Parameter, text: str | None
) -> str | None:
    """Check the separators in a seat distribution argument such as `alpha:10^beta:20`.

    Return the argument unchanged, or raise a usage error.
    """
    if text is not None and any(mark in text for mark in ", ;="):
        raise click.BadParameter(f"{text!r}: expected SERVER:SEATS^SERVER:SEATS, without spaces")
    return text


@click.group(commands=[borrowing])
def seats() -> None:
    """Distribute seats among the servers, or retire seats."""


@seats.command(short_help="Show each server's current and target allocation.")
@feature_parameter(required=True)
@with_pool_options
def show(pool_options: PoolOptions, feature: str) -> None:
    """Show each server's current and target allocation of FEATURE.

    TARGET is the number of seats that a server should have, and ALLOCATED is the number that it
    has. TO GIVE is the number that it will give up, either immediately or when their holders check
    them in.

    --json prints the feature object of the HTTP API.

    \b
    licraft seats show cad
    """
    with pool_options.create_client() as client:
        view = client.feature(feature)
    if pool_options.as_json:
        print_json(view)
        return
    print_allocations(_COLUMNS, view)
    if not view.seat_counts.is_counted:
        click.echo("uncounted: every server grants seats without a limit")
        return
    click.echo(
        f"free pool: {view.free} of {format_count(view.deployed, view.seat_counts.unit)} in service"
    )
    click.echo(_describe_distribution_progress(view))


@seats.command(short_help="Set how many seats each server should have (administrator).")
@click.argument("feature", metavar="FEATURE")
@click.argument("criteria", metavar="CRITERIA", callback=validate_distribution)
@with_pool_options
def distribute(pool_options: PoolOptions, feature: str, criteria: str) -> None:
    """Set how many seats of FEATURE each server should have (administrator).

    CRITERIA has the form SERVER:SEATS^SERVER:SEATS, such as alpha:10^beta:20. Unused seats move
    immediately, and seats in use move when they are checked in. Any remaining seats go to the free
    pool. If CRITERIA is `none`, the seats stay where they are. The exit status is 1 if CRITERIA
    assigns more seats than are in service.

    --json prints the feature object of the HTTP API.

    \b
    licraft seats distribute cad alpha:10^beta:20
    """
    with pool_options.create_client() as client:
        view = client.distribute(feature, None if criteria == "none" else criteria)
    pool_options.print_result(view, f"{view.feature}: {_describe_distribution_progress(view)}")


@seats.command(short_help="Take seats out of service (administrator).")
@click.argument("feature", metavar="FEATURE")
@click.argument("count", metavar="COUNT", type=CountParam(1))
@click.option(
    "--at", "server", metavar="SERVER", help="The server to take the seats from; default: any."
)
@with_pool_options
def retire(pool_options: PoolOptions, feature: str, count: int, server: str | None) -> None:
    """Take COUNT seats of FEATURE out of service (administrator).

    Retired seats cannot be checked out until `licraft seats add` returns them to service. Seats in
    use are retired when they are checked in. The exit status is 1 if fewer than COUNT seats are in
    service.

    --json prints the feature object of the HTTP API.

    \b
    licraft seats retire cad 5
    """
    _change_seats_in_service(pool_options, feature, -count, server)


@seats.command(
    short_help="Return retired seats to service (administrator).",
    context_settings={"ignore_unknown_options": True},  # A negative COUNT retires seats.
)
@click.argument("feature", metavar="FEATURE")
@click.argument("count", metavar="COUNT", type=int)
@click.option(
    "--at",
    "server",
    metavar="SERVER",
    help="The server to allocate the seats to; default: the free pool.",
)
@with_pool_options
def add(pool_options: PoolOptions, feature: str, count: int, server: str | None) -> None:
    """Return COUNT retired seats of FEATURE to service (administrator).

    The exit status is 1 if fewer than COUNT seats are retired. To license more, use `licraft
    license install`.

    --json prints the feature object of the HTTP API.

    \b
    licraft seats add cad 5 --at beta
    """
    _change_seats_in_service(pool_options, feature, count, server)


def _change_seats_in_service(
    pool_options: PoolOptions, feature: str, count: int, server: str | None
) -> None:
    with pool_options.create_client() as client:
        view = client.add_allocations(feature, count, server)
    retiring = view.over + sum(part.retiring for part in view.servers.values())
    unit = view.seat_counts.unit
    licensed = format_count(view.entitled, f"licensed {unit} is", f"licensed {unit}s are")
    text = f"{view.feature}: {view.deployed} of {licensed} in service"
    pool_options.print_result(
        view,
        text + (f"; {retiring} of them will be retired once they are idle" if retiring else ""),
    )


def _describe_distribution_progress(view: FeatureView) -> str:
    """Describe how close a feature's allocations are to their target distribution."""
    parts = view.servers.values()
    unit = view.seat_counts.unit
    if all(part.target is None for part in parts):
        return f"no distribution is set: {unit}s are where they were borrowed or put in service"
    if view.to_give:
        held = sum(max(0, p.to_give - max(0, p.allocated - p.in_use)) for p in parts)
        moving = view.to_give - held
        found = [format_count(moving, f"{unit} is", f"{unit}s are") + " moving"] if moving else []
        found += (
            [
                format_count(
                    held,
                    f"{unit} is in use and moves when it is checked in",
                    f"{unit}s are in use and move when they are checked in",
                )
            ]
            if held
            else []
        )
        return ", ".join(found)
    wanted = sum(part.target or 0 for part in parts)
    if wanted > view.deployed:
        return (
            f"done: the distribution has {format_count(wanted, unit)}, and only {view.deployed} "
            "are in service"
        )
    if 0 < view.missing <= view.free:
        return f"done; {view.missing} of these {unit}s are in the free pool"
    if view.missing:
        return f"done; {view.missing} of these seats have moved elsewhere since then"
    return "done: every server has the seats that it should have"
