"""Client library: check out seats from a license server pool and hold them while you run.

    with Client(["http://alpha:7700", "http://beta:7700"], token=...) as client:
        with client.checkout("cad", wait=10, grace=3600) as seat:
            seat.wait_until_valid()  # before each unit of work
            ...  # seat.valid, seat.remaining, seat.server

The lifecycle of a seat, and the modules that implement each stage:

1. `async_client` and `sync_client` are the public API. `Client` runs an `AsyncClient` in a
   background thread (`_loop_thread`), so the logic is written only once. `_callbacks` runs the
   application's callbacks and log handlers in other threads, so that they never delay a heartbeat.
2. `checkout` tries the servers in turn until one grants the seats.
3. `validity` defines how long a seat is valid, and `seats` exposes that state to the application.
4. `held_seats` schedules heartbeats, reports lost seats and checks seats in. `absence` detects
   that the process was paused; the client then tries to reacquire before it reports a loss.
5. `heartbeats` renews checkouts at their server, and fails over if that server does not respond.
   `heartbeat_timing` defines the intervals, timeouts and backoff.

The lower layers are `servers` (server addresses and the order to try them in), `hedging` (connect
to a second server if the first is slow), `transport` (one HTTP request), `connection` (one HTTP
connection), `liveness` (TCP-level detection of dead hosts), `answers` (response parsing and error
classification) and `proof` (verification that the vendor licensed the pool). `administration` has
the monitoring and admin methods. `offline` manages seats that are checked out for offline use, and
`local_licenses` those of node-locked and trial licenses.

This package imports h11 and msgspec, but no server code. It imports cryptography only if the
application passes a `vendor_key`. `clients/python` builds it as a standalone distribution for
Python 3.9 and later.
"""

import logging
import sys

from licraft.client import (
    async_client,
    checkout,
    heartbeat_timing,
    heartbeats,
    hedging,
    held_seats,
    liveness,
    servers,
    sync_client,
    validity,
)
from licraft.client._default_client import seat
from licraft.client.async_client import AsyncClient, AsyncSeat, AsyncSeats
from licraft.client.clock import Clock, boottime
from licraft.client.servers import server_urls
from licraft.client.sync_client import Client, Seat, Seats
from licraft.client.validity import SeatState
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


# Keep the module names of version 0.1.0 importable, because applications use them.
for _name, _module in {
    "aio": async_client,
    "contact": hedging,
    "grants": checkout,
    "keeper": held_seats,
    "pace": heartbeat_timing,
    "renewing": heartbeats,
    "routes": servers,
    "tenure": validity,
    "threads": sync_client,
    "wires": liveness,
}.items():
    sys.modules[f"{__name__}.{_name}"] = _module
