"""Messages and signal handling for the commands that hold seats: `checkout` and `exec`."""

import json
import signal
from contextlib import contextmanager

from licraft.cli.common.terminal.messages import format_seats, print_message

TYPE_CHECKING = False  # Avoids importing `typing`, which is slow to load.
if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FrameType
    from typing import NoReturn, Protocol

    from licraft.cli.common.terminal.messages import Units
    from licraft.client import Seat

    class CheckoutLike(Protocol):
        """The fields that the client's `Seat` and the fast-path checkout of `exec` both have."""

        @property
        def id(self) -> str:
            """The checkout's id."""

        @property
        def feature(self) -> str:
            """The name of the feature."""

        @property
        def count(self) -> int:
            """The number of seats."""

        @property
        def server(self) -> str:
            """The name of the server that granted the seats."""

        @property
        def paid(self) -> Units | None:
            """The units that the seats have cost, if they are of a product."""


SEAT_POLL_INTERVAL_S = 1.0
"""The longest interval between two checks that the seats are still held."""
EXPIRY_WARNING_DAYS = 14
"""Warn the user if the license expires within this many days."""

_EXIT_SIGNALS = [
    getattr(signal, name)
    for name in ("SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGXCPU", "SIGBREAK")
    if hasattr(signal, name)  # Windows has only SIGTERM and SIGBREAK.
]


def warn_license_expiry(feature: str, day: str | None, days: int | None) -> None:
    """Print a warning if the feature's license expires soon."""
    if days is not None and days <= EXPIRY_WARNING_DAYS:
        when = ("today", "tomorrow")[days] if days < 2 else f"in {days} days"
        print_message(f"{feature} expires on {day}, {when}, at the end of the day (UTC)")


def print_release_request(seat: Seat, by: str, note: str) -> None:
    """Notify the user that a colleague has asked them to release their seats."""
    print_message(
        f"{by} is asking for your {describe_checkout(seat)}" + (f': "{note}"' if note else "")
    )


def warn_time_limit(seat: Seat, left_s: float) -> None:
    """Warn the user that the pool is about to end their checkout, and say why."""
    left = f"{left_s // 60:.0f} min" if left_s >= 120 else f"{max(1, left_s):.0f} s"
    reason = {
        "site_lease": "this site has no contact with its parent pool",
        "site_excess": "this site uses more seats than its parent pool has for it",
        "license_expiry": "the license has not been renewed",
    }.get(seat.ending_cause or "", "time limit")
    print_message(f"{reason}: you will lose {describe_checkout(seat)} in {left}; save your work")


def format_checkout_json(seat: CheckoutLike) -> str:
    """Format a checkout as one line of JSON, for scripts."""
    fields = {"id": seat.id, "feature": seat.feature, "count": seat.count, "server": seat.server}
    if seat.paid:
        fields["paid"] = {"feature": seat.paid.feature, "count": seat.paid.count}
    return json.dumps(fields)


def describe_checkout(seat: CheckoutLike) -> str:
    """Describe the seats of a checkout, for example `2 seats of cad`."""
    return format_seats(seat.count, seat.feature)


def report_lost_seat(seat: Seat, as_json: bool, consequence: str = "") -> None:
    """Print which seats were lost and why, as text or as one line of JSON."""
    detail = f"lost {describe_checkout(seat)}: {seat.lost_detail or 'the checkout expired'}"
    if as_json:
        import click

        fields = {"code": "seat_lost", "cause": seat.lost_reason, "detail": detail}
        click.echo(json.dumps({**fields, "feature": seat.feature, "count": seat.count}), err=True)
    else:
        print_message(detail + consequence)


@contextmanager
def exit_on_signals() -> Iterator[None]:
    """Raise SystemExit on termination signals, so that seats are checked in on exit.

    Ignored signals stay ignored, because nohup(1) and shells deliberately start processes that way.
    """

    def raise_exit(number: int, frame: FrameType | None) -> NoReturn:
        raise SystemExit(128 + number)

    heeded = [s for s in _EXIT_SIGNALS if signal.getsignal(s) is not signal.SIG_IGN]
    before = {s: signal.signal(s, raise_exit) for s in heeded}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
