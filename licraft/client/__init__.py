"""Check out seats of a license server pool, and keep them while a program runs.

    with Client(["http://alpha:7700", "http://beta:7700"], token=...) as client:
        with client.checkout("cad", wait=10, on_lost=save_work) as seat:
            ...  # seat.valid, seat.remaining, seat.server

The life of a seat, and the module for each part of it:

1. `async_client` and `sync_client` take the program's call. `Client` runs an `AsyncClient` in a
   thread of its own (`own_thread`), so all that follows exists once. `teller` calls the program's
   functions and log handlers, so that they hold up no heartbeat.
2. `checkout` asks one server after another until one grants the seats.
3. `validity` says how long a seat may be relied on; `seats` shows it to the program.
4. `held_seats` sends heartbeats when they are due, reports a lost seat and checks seats in.
   `absence` notices when the program itself did not run: then new seats are asked for first.
5. `heartbeats` renews seats at their server or, if that does not answer, at another one.
   `heartbeat_timing` says how often, and how long an answer may take.

Under these are `servers` (the pool's addresses, in the order to try them), `hedging` (a second
connection when the first one is slow), `transport` (one HTTP request), `connection` (one of them
to a server), `liveness` (is the server's machine still there?), `answers` (the meaning of a
server's answer) and `proof` (is the pool licensed by the vendor?). `administration` has the calls
that concern the pool, not a seat. `offline` has the seats that this machine has taken along.

A program that embeds this package loads h11 and msgspec, and nothing of the server. It loads
cryptography only if it gives a `vendor_key`. `clients/python` makes a distribution of it alone,
for Python 3.9 and newer.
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
from licraft.client.async_client import AsyncClient
from licraft.client.async_seats import AsyncSeat, AsyncSeats
from licraft.client.clock import Clock, boottime
from licraft.client.program import seat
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

# The program decides whether the messages of this package are shown.
logging.getLogger("licraft").addHandler(logging.NullHandler())

__all__ = [
    "AsyncClient",
    "AsyncSeat",
    "AsyncSeats",
    "Client",
    "ClientError",
    "Clock",
    "Denied",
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
    "seat",
    "server_urls",
]

# Programs import these modules by the names that they had in version 0.1.0.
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
