"""Client library: check out seats from a license server pool and hold them while you run.

    with Client(["http://alpha:7700", "http://beta:7700"], token=...) as client:
        with client.checkout("cad", wait=10, grace=3600) as seat:
            seat.wait_until_valid()  # before each unit of work
            ...  # seat.valid, seat.remaining, seat.server

The lifecycle of a seat, and the modules that implement each stage:

1. `async_client` and `sync_client` implement the public API. `Client` runs an `AsyncClient` in a
   background thread (`loop_thread`), so the logic is written only once. `callbacks` runs the
   application's callbacks and log handlers in other threads, so that they never delay a heartbeat.
2. In `checkouts/`, `checkout` tries the servers in turn until one grants the seats.
3. `validity` defines how long a seat is valid, and `seats` exposes that state to the application.
4. `held_seats` schedules heartbeats, reports lost seats and checks seats in. `absence` detects
   that the process was paused; the client then tries to reacquire before it reports a loss.
5. `heartbeats` renews checkouts at their server, and fails over if that server does not respond.
   `heartbeat_timing` defines the intervals, timeouts and backoff.

Below them, `network/` has `servers` (server addresses and the order to try them in), `hedging`
(connect to a second server if the first is slow), `transport` (one HTTP request), `connection` (one
HTTP connection), `liveness` (TCP-level detection of dead hosts) and `answers` (response parsing and
error classification). `proofs/` verifies that the vendor licensed the pool. `admin/` has the
monitoring and admin methods, and `local/` manages offline, node-locked and trial seats.

The names in `__all__` are public, and all modules are internal.

This package imports h11 and msgspec, but no server code. It imports cryptography only if the
application passes a `vendor_key`. `clients/python` builds it as a standalone distribution for
Python 3.11 and later.
"""

import logging

from licraft.client.async_client import AsyncClient, AsyncSeat, AsyncSeats
from licraft.client.checkouts.validity import SeatState
from licraft.client.clock import Clock, boottime
from licraft.client.default_client import seat
from licraft.client.network.servers import server_urls
from licraft.client.sync_client import Client, Seat, Seats
from licraft.errors import (
    ClientError,
    Denied,
    InvalidRequest,
    LicenseError,
    LicraftError,
    LimitReached,
    NoSeatsAvailable,
    NotAuthorized,
    NotLicensed,
    NotProved,
    PoolUnavailable,
    SeatLost,
    UnknownFeature,
)
from licraft.schema.checkouts import FeatureCount

# The application decides whether this package's log messages are shown.
logging.getLogger("licraft").addHandler(logging.NullHandler())

__all__ = [
    "AsyncClient",
    "AsyncSeat",
    "AsyncSeats",
    "Client",
    "ClientError",
    "Clock",
    "Denied",
    "FeatureCount",
    "InvalidRequest",
    "LicenseError",
    "LicraftError",
    "LimitReached",
    "NoSeatsAvailable",
    "NotAuthorized",
    "NotLicensed",
    "NotProved",
    "PoolUnavailable",
    "Seat",
    "SeatLost",
    "SeatState",
    "Seats",
    "UnknownFeature",
    "boottime",
    "machine_id",
    "seat",
    "server_urls",
]


def machine_id() -> str:
    """Return this machine's ID, which the vendor needs to issue a node-locked license."""
    from licraft.offline.machine_id import read_machine_id

    return read_machine_id()
