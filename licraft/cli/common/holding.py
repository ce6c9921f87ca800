"""Messages and signals of the commands that hold seats: `checkout` and `exec`."""

from __future__ import annotations

import json
import signal
from contextlib import contextmanager

from licraft.cli.common.messages import say, seats

TYPE_CHECKING = False  # As in `messages`.
if TYPE_CHECKING:
    from collections.abc import Iterator
    from types import FrameType
    from typing import NoReturn

    from licraft.cli.common.command_seat import Granted
    from licraft.client import Seat

LOOK_S = 1.0
"""The longest time between two looks at whether the seats are still held."""
TELL_DAYS = 14
"""People are told when their license ends within so many days."""

_ENDING = [
    getattr(signal, name)
    for name in ("SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGXCPU", "SIGBREAK")
    if hasattr(signal, name)  # Windows has the first and the last one alone.
]


def tell_end(feature: str, day: str | None, days: int | None) -> None:
    """Tell people when the license ends, if that is soon."""
    if days is not None and days <= TELL_DAYS:
        when = ("today", "tomorrow")[days] if days < 2 else f"in {days} days"
        say(f"{feature} expires on {day}, {when}, at the end of the day (UTC)")


def tell_ask(seat: Seat, by: str, note: str) -> None:
    """Warn the user that a colleague asks for their seats."""
    say(f"{by} asks for your {seats_of(seat)}" + (f': "{note}"' if note else ""))


def tell_ending(seat: Seat, left_s: float) -> None:
    """Tell people that the policy's time limit is about to end their checkout."""
    left = f"{left_s // 60:.0f} min" if left_s >= 120 else f"{max(1, left_s):.0f} s"
    say(f"time limit: you lose {seats_of(seat)} in {left}; save your work")


def as_json(seat: Seat | Granted) -> str:
    """The seats that are held, on one line for scripts."""
    facts = {"id": seat.id, "feature": seat.feature, "count": seat.count, "server": seat.server}
    return json.dumps(facts)


def seats_of(seat: Seat | Granted) -> str:
    """The seats that are held: `2 seats of cad`."""
    return seats(seat.count, seat.feature)


def tell_loss(seat: Seat, as_json: bool, consequence: str = "") -> None:
    """Say which seats were lost and why, as text or as one line of JSON."""
    detail = f"lost {seats_of(seat)}: {seat.lost_detail or 'their time has run out'}"
    if as_json:
        import click

        facts = {"code": "seat_lost", "cause": seat.lost_reason, "detail": detail}
        click.echo(json.dumps({**facts, "feature": seat.feature, "count": seat.count}), err=True)
    else:
        say(detail + consequence)


@contextmanager
def signals_exit() -> Iterator[None]:
    """Have the signals that end a program raise SystemExit, so that seats are checked in.

    Signals that are ignored stay ignored: nohup(1) and shells start programs in that way.
    """

    def end(number: int, frame: FrameType | None) -> NoReturn:
        raise SystemExit(128 + number)

    heeded = [s for s in _ENDING if signal.getsignal(s) is not signal.SIG_IGN]
    before = {s: signal.signal(s, end) for s in heeded}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
