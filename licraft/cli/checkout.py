"""`licraft checkout`: hold seats from the command line."""

from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING

import click

from licraft.cli.common.client_checkout import check_out
from licraft.cli.common.parameters.feature_arguments import (
    call_with_feature_counts,
    validate_alternatives,
)
from licraft.cli.common.parameters.options import (
    PoolOptions,
    alternatives_option,
    seat_options,
    with_pool_options,
)
from licraft.cli.common.terminal.errors import DENIED, OK, report_checkout_failure
from licraft.cli.common.terminal.messages import format_paid
from licraft.cli.common.terminal.output import print_message
from licraft.cli.common.views.held_seat_messages import (
    SEAT_POLL_INTERVAL_S,
    describe_checkout,
    exit_on_signals,
    format_checkout_json,
    report_lost_seat,
)
from licraft.errors import ClientError

if TYPE_CHECKING:
    from licraft.client import Seat, Seats


@click.command()
@click.argument("feature", metavar="FEATURE[=N]")
@click.argument("more", metavar="[FEATURE[=N]]...", nargs=-1)
@seat_options
@alternatives_option
@with_pool_options
def checkout(
    pool_options: PoolOptions,
    feature: str,
    more: tuple[str, ...],
    count: int,
    wait: float,
    version: str | None,
    options: dict[str, str],
    alternatives: tuple[str, ...],
) -> int:
    """Check out seats and hold them until Ctrl-C.

    With several features, either all seats are checked out or none. Ctrl-C or SIGTERM checks the
    seats in and exits with status 0. The exit status is 1 if the pool denies the request or a seat
    is lost while it is held.

    If the servers stop responding, a warning says how long the seats remain valid. For a product,
    the output includes its price. --json prints one line per feature, with `id`, `feature`, `count`
    and `server`, and reports failures like `licraft exec`.

    \b
    licraft checkout cad
    licraft checkout cad -n 2 --wait 60
    licraft checkout cad=2 sim=1
    licraft checkout pro --or lite
    """
    validate_alternatives([feature, *more], alternatives)
    try:
        return call_with_feature_counts(
            pool_options,
            [feature, *more],
            count,
            lambda wanted: _hold_seats(pool_options, wanted, wait, version, options, alternatives),
        )
    except ClientError as error:
        return report_checkout_failure(error, as_json=pool_options.as_json)


def _hold_seats(
    pool_options: PoolOptions,
    wanted_seats: dict[str, int],
    wait_s: float,
    version: str | None,
    options: dict[str, str],
    alternatives: tuple[str, ...],
) -> int:
    lost: SimpleQueue[Seat] = SimpleQueue()
    with (
        pool_options.create_client() as client,
        exit_on_signals(),
        check_out(
            client,
            wanted_seats,
            wait_s,
            version,
            lost.put,
            options=options,
            alternatives=alternatives,
        ) as seats,
    ):
        try:
            _print_held_seats(pool_options, seats)
            seat = _wait_until_lost(seats, lost)
        except KeyboardInterrupt, SystemExit:
            return OK
        report_lost_seat(seat, pool_options.as_json)
        return DENIED


def _print_held_seats(pool_options: PoolOptions, seats: Seats) -> None:
    for seat in seats.values():
        where = f"offline until {seat.until}" if seat.offline else f"at {seat.server}"
        text = f"holding {describe_checkout(seat)}{format_paid(seat.paid)} {where}, id {seat.id}"
        click.echo(format_checkout_json(seat) if pool_options.as_json else text)
    if not pool_options.as_json:
        print_message("Ctrl-C checks them in")


def _wait_until_lost(seats: Seats, lost: SimpleQueue[Seat]) -> Seat:
    """Block until a seat is lost, and return that seat.

    While waiting, print a message when all servers become unreachable and when contact is restored.
    """
    # `check_out` prints the warnings for offline seats.
    online = [seat for seat in seats.values() if not seat.offline]
    was_suspended = False
    while True:
        with suppress(Empty):
            return lost.get(timeout=SEAT_POLL_INTERVAL_S)
        states = {str(seat.state) for seat in online}
        if "suspended" in states and not was_suspended:
            was_suspended = True
            left_s = min(seat.remaining for seat in online)
            print_message(
                f"no license server is reachable: the seats remain valid for {left_s:.0f} s"
            )
        elif states == {"held"} and was_suspended:
            was_suspended = False
            print_message(f"{online[0].server} has renewed the seats")
