"""Checks seats out by the client, and tells people of their place in the queue."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from licraft.cli.common.holding import seats_of, tell_ask, tell_end, tell_ending
from licraft.cli.common.messages import at_terminal, say
from licraft.cli.common.place import say_place
from licraft.client import Client, Seat, Seats, ca_expiry
from licraft.errors import ClientError, Denied, NoSeatsAvailable
from licraft.values import shown_duration

TELL_OFFLINE_S = 86_400.0
"""People are told when a seat that this machine has taken along ends within this time."""


class _Stderr(logging.Handler):
    """Shows a log record to the user, like the command's own messages."""

    def emit(self, record: logging.LogRecord) -> None:
        say(record.getMessage())


_STDERR = _Stderr()


def check_out(
    client: Client,
    wanted: Mapping[str, int],
    wait_s: float,
    version: str | None,
    on_lost: Callable[[Seat], object],
    grace_s: float = 0.0,
    id: str | None = None,
) -> Seats:
    """Check out all seats or none; report a wait, and a license that expires soon."""
    logging.getLogger(ca_expiry.LOGGER).addHandler(_STDERR)
    on_waiting = say_place if wait_s and at_terminal() else None
    if on_waiting:
        say(f"waiting up to {shown_duration(wait_s)} for seats of {' and '.join(wanted)}")
    terms = wait_s, version, on_lost, id, grace_s, _warn
    heard: dict[str, Any] = {
        "on_waiting": on_waiting,
        "on_asked": tell_ask,
        "on_ending": tell_ending,
    }
    try:
        if len(wanted) == 1:  # Servers of version 0.1 know only this request.
            ((feature, count),) = wanted.items()
            seat = client.checkout(feature, count, *terms, **heard)
            held = [seat]
        else:
            found = client.checkout_all(wanted, *terms, **heard)
            held = [found[feature] for feature in wanted]
    except ClientError as error:
        raise explained(error, client, wanted) from None
    for seat in held:
        tell_end(seat.feature, seat.expires, seat.expires_in_days)
        if seat.offline and seat.remaining < TELL_OFFLINE_S:
            ends = f"the offline seat of {seat.feature} ends on {seat.until}"
            say(f"{ends}, unless a server renews it")
    return Seats(client, held)


def explained(error: ClientError, client: Client, wanted: Mapping[str, int]) -> ClientError:
    """Explain the denial of more seats than the pool has in all: waiting does not help then."""
    if not isinstance(error, NoSeatsAvailable):
        return error
    with suppress(ClientError):
        for feature, count in wanted.items():
            there = client.feature(feature).deployed
            if count > there:
                asked = f"{feature}: {count} asked for, and the pool has {there} in all"
                denial = Denied(f"{asked}: ask for fewer", error.code, "exceeds_license")
                denial.feature, denial.count, denial.deployed = feature, count, there
                return denial
    return error


def _warn(seat: Seat, left_s: float) -> None:
    """Tell people that an offline seat ends; other ones may be renewed any moment."""
    if seat.offline:
        left = shown_duration(max(1, round(left_s)))
        say(f"{seats_of(seat)}: {left} left offline; save your work, or reach a license server")
