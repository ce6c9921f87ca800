"""`licraft seats borrowing`: the limits within which servers borrow seats from each other."""

from __future__ import annotations

from collections.abc import Callable

import click

from licraft.cli.common.options import PoolOptions, pool_options
from licraft.wire import MAX_COUNT, AllocationView, FeatureView

DEFAULT = "default"
Limit = float | int | str | None


def _limit(
    kind: type[int] | type[float], fits: Callable[[float], bool], expected: str
) -> Callable[[click.Context, click.Parameter, str | None], Limit]:
    """A callback for an option that takes a number or `default`; None if it was not given."""

    def read(context: click.Context, parameter: click.Parameter, text: str | None) -> Limit:
        if text is None or text == DEFAULT:
            return text
        try:
            number = kind(text)
        except ValueError:
            number = -1
        if not fits(number):
            raise click.BadParameter(f"{text!r}: expected {expected}, or {DEFAULT}")
        return number

    return read


_threshold = _limit(float, lambda part: 0 < part <= 1, "a number above 0, at most 1, as in 0.8")
_seats = _limit(int, lambda seats: 0 <= seats <= MAX_COUNT, f"0 to {MAX_COUNT} seats")


@click.command(short_help="Limit how servers borrow seats from each other (administrator).")
@click.argument("feature", metavar="FEATURE")
@click.option(
    "--on/--off",
    "enabled",
    default=None,
    help="Whether servers borrow seats of FEATURE; on unless set.",
)
@click.option(
    "--borrowing",
    "word",
    type=click.Choice(["on", "off", DEFAULT]),
    metavar=DEFAULT,
    help="With --at: take the server's own --on or --off back.",
)
@click.option(
    "--threshold",
    metavar="PART|default",
    callback=_threshold,
    help="A server borrows when more than this part of its seats is in use, as in 0.8.",
)
@click.option(
    "--floor",
    metavar="SEATS|default",
    callback=_seats,
    help="Others borrow no seats from a server that has only so many.",
)
@click.option(
    "--cap",
    metavar="SEATS|default",
    callback=_seats,
    help="A server that has so many seats borrows no more.",
)
@click.option(
    "--at",
    "server",
    metavar="SERVER",
    help="Set the limits of this server only; default: of every server.",
)
@pool_options
def borrowing(
    pool: PoolOptions,
    feature: str,
    enabled: bool | None,
    word: str | None,
    threshold: Limit,
    floor: Limit,
    cap: Limit,
    server: str | None,
) -> None:
    """Set the limits for borrowing seats of FEATURE (administrator).

    Seats move by themselves to the servers that need them. `licraft features FEATURE` shows
    the limits that count.

    Limits that are not given stay as they are. `default` takes a limit back. The limits of
    one server (--at) count before those of every server. A threshold that is not set here
    is that of the license code, or else that of the server's configuration.

    \b
    licraft seats borrowing cad --threshold 0.7
    licraft seats borrowing cad --at beta --floor 10 --cap 40
    licraft seats borrowing cad --at beta --floor default --borrowing default
    """
    if word is not None and enabled is not None:
        raise click.UsageError("--borrowing and --on/--off set the same limit: give one of them")
    if word is not None:
        switch: Limit = word if word == DEFAULT else word == "on"
    else:
        switch = enabled
    given = {"enabled": switch, "threshold": threshold, "floor": floor, "cap": cap}
    limits = {name: None if v == DEFAULT else v for name, v in given.items() if v is not None}
    if not limits:
        raise click.UsageError("give --on, --off, --borrowing, --threshold, --floor or --cap")
    with pool.client() as client:
        # mypy cannot match a dict's values to keywords; the callbacks have checked each type.
        seats = client.set_borrowing(feature, server, **limits)  # type: ignore[arg-type]
    pool.print(seats, f"{seats.feature}: {_limits(seats, server)}")


def _limits(seats: FeatureView, server: str | None) -> str:
    """The limits that count now, at one server or at all."""
    limits = seats.servers[server] if server is not None else seats.borrowing
    enabled = limits.borrowing if isinstance(limits, AllocationView) else limits.enabled
    parts = [f"borrowing {'on' if enabled else 'off'}" + (f" at {server}" if server else "")]
    for name in ("threshold", "floor", "cap"):
        value = getattr(limits, name)
        if value is not None:
            parts.append(f"{name} {value:g}")
    return ", ".join(parts)
