"""Checkout through `licraft.client` for the `checkout` and `exec` commands.

Messages about the queue position and about expiring seats are printed for the user.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec import UNSET

from licraft.cli.common.terminal.messages import is_stderr_terminal, print_message
from licraft.cli.common.views.held_seat_messages import (
    describe_checkout,
    print_release_request,
    warn_license_expiry,
    warn_time_limit,
)
from licraft.cli.common.views.queue_messages import print_queue_position
from licraft.client import Client, Seat, Seats
from licraft.client.network import ca_expiry
from licraft.errors import ClientError, Denied, NoSeatsAvailable
from licraft.schema.problems import SEATS_MOVING
from licraft.util.value_parsing import format_duration

OFFLINE_WARNING_S = 86_400.0
"""Warn the user if an offline seat on this machine expires within this time."""


class _StderrLogHandler(logging.Handler):
    """A logging handler that prints records to standard error like the command's own messages."""

    def emit(self, record: logging.LogRecord) -> None:
        print_message(record.getMessage())


_STDERR = _StderrLogHandler()


def check_out(
    client: Client,
    wanted_seats: Mapping[str, int],
    wait_s: float,
    version: str | None,
    on_lost: Callable[[Seat], object],
    grace_s: float = 0.0,
    id: str | None = None,
    options: Mapping[str, str] | None = None,
    alternatives: Sequence[str] = (),
) -> Seats:
    """Check out the seats of every feature in `wanted_seats`, or no seats if any is unavailable.

    `alternatives` may replace a single feature. Print the queue position while waiting, and warn
    about any upcoming expiry.
    """
    logging.getLogger(ca_expiry.LOGGER).addHandler(_STDERR)
    on_waiting = print_queue_position if wait_s and is_stderr_terminal() else None
    if on_waiting:
        names = " or ".join([" and ".join(wanted_seats), *alternatives])
        print_message(f"waiting up to {format_duration(wait_s)} for seats of {names}")
    terms = wait_s, version, on_lost, id, grace_s, _warn_offline_expiry
    callbacks: dict[str, Any] = {
        "on_waiting": on_waiting,
        "on_asked": print_release_request,
        "on_ending": warn_time_limit,
    }
    try:
        if len(wanted_seats) == 1:
            ((feature, count),) = wanted_seats.items()
            seat = client.checkout(
                feature, count, *terms, options=options, alternatives=alternatives, **callbacks
            )
            held = [seat]
        else:
            found = client.checkout_all(wanted_seats, *terms, options=options, **callbacks)
            held = [found[feature] for feature in wanted_seats]
    except ClientError as error:
        raise clarify_oversized_request(error, client, wanted_seats, alternatives) from None
    for seat in held:
        warn_license_expiry(seat.feature, seat.expires, seat.expires_in_days)
        if seat.offline and seat.remaining < OFFLINE_WARNING_S:
            ends = f"the offline seat of {seat.feature} expires on {seat.until}"
            print_message(f"{ends}, unless a server renews it")
    return Seats(client, held)


def clarify_oversized_request(
    error: ClientError,
    client: Client,
    wanted_seats: Mapping[str, int],
    alternatives: Sequence[str] = (),
) -> ClientError:
    """Return a clearer error if a checkout requests more seats than the whole pool has.

    Such a checkout can never succeed, however long the user waits. In all other cases `error` is
    returned unchanged, as it is if an alternative could serve the request.
    """
    if alternatives or not isinstance(error, NoSeatsAvailable) or error.cause == SEATS_MOVING:
        return error
    if error.use_parent:  # The site's numbers do not explain it.
        return error
    with suppress(ClientError):
        for feature, count in wanted_seats.items():
            view = client.feature(feature)
            if view.prices and view.servers:  # It has both seats of its own and a price.
                continue
            there = view.entitled if view.prices else view.deployed + (view.withheld or 0)
            limit = f"the pool has only {there} in total"
            if view.leasable is not UNSET:  # What a site has leased so far is no limit.
                there = max(there, view.leasable)
                limit = f"this site can lease only {there} in total"
            if count > there:
                asked = f"{feature}: {count} requested, but {limit}"
                reason = str(error) if view.prices else asked  # The server quotes the price.
                denial = Denied(f"{reason}: request fewer seats", error.code, "exceeds_license")
                denial.feature = feature
                denial.count = count
                denial.deployed = there
                return denial
    return error


def _warn_offline_expiry(seat: Seat, left_s: float) -> None:
    """Warn that a seat that was checked out for offline use is about to expire.

    Print nothing for an ordinary seat, because the next heartbeat may still renew it.
    """
    if seat.offline:
        left = format_duration(max(1, round(left_s)))
        print_message(
            f"{describe_checkout(seat)}: {left} left offline; save your work, or connect to a "
            "license server"
        )
