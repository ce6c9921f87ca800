"""The data model of the checkout history, printed by `licraft report checkouts --json`."""

from datetime import datetime
from typing import Literal

from msgspec import Struct

CheckoutKind = Literal["online", "offline", "lingering", "booked", "loop"]
CheckoutStatus = Literal["open", "returned", "expired", "revoked", "written_off", "lost", "unknown"]


class CheckoutRow(Struct, gc=False):
    """One checkout from its grant to its end, across all the `servers` that held it.

    `start` is None if the log does not contain the grant. `end` is None if the status is `open` or
    `unknown`. `seconds` is how long the seats were held, or have been held so far. `reason` says
    why a checkout was revoked, if the log records it, such as `time_limit`, `idle` or `released`.

    A row of kind `loop` aggregates a number of brief `checkouts` between its `start` and `end`, and
    `seconds` is their total duration.

    If the seats are units, they pay for `product_seats` seats of `product`. The units of a leveled
    checkout can change: `seats` is then the most that it held in the report's period, and
    `mean_seats` is the average over its `seconds`.
    """

    feature: str
    seats: int
    user: str
    host: str
    app: str
    start: datetime | None
    end: datetime | None
    seconds: float | None
    status: CheckoutStatus
    kind: CheckoutKind
    servers: tuple[str, ...]
    id: str
    job: str = ""
    offline_since: datetime | None = None
    checkouts: int = 1
    reason: str = ""
    product: str = ""
    product_seats: int | None = None
    mean_seats: float | None = None
    site: str = ""


class CheckoutReport(Struct):
    """The checkouts of a period, sorted by start time.

    `missing` is the number of events that the usage log lost.
    """

    begin: str
    end: str
    missing: int
    notes: list[str]
    checkouts: list[CheckoutRow]
