"""The list of past checkouts as data: `licraft report checkouts --json` prints it."""

from __future__ import annotations

from datetime import datetime
from typing import Literal

from msgspec import Struct

Kind = Literal["online", "offline", "lingering", "booked", "loop"]
Status = Literal["open", "returned", "expired", "revoked", "written_off", "lost", "unknown"]


class CheckoutRow(Struct, gc=False):
    """One checkout, from its grant to its end, whichever `servers` had it.

    `start` is None if the log does not have it, and so is the `end` of a checkout whose status is
    `open` or `unknown`. `seconds` is for how long the seats were held, or have been so far.
    `reason` says why a checkout was revoked, if the log does: `time_limit` or `released`.

    A row of the kind `loop` stands for as many brief `checkouts`, somewhere between its `start` and
    its `end`; `seconds` is their sum.
    """

    feature: str
    seats: int
    user: str
    host: str
    app: str
    start: datetime | None
    end: datetime | None
    seconds: float | None
    status: Status
    kind: Kind
    servers: tuple[str, ...]
    id: str
    job: str = ""
    offline_since: datetime | None = None
    checkouts: int = 1
    reason: str = ""


class CheckoutReport(Struct):
    """The checkouts of a period, by start; `missing` events are not in the log."""

    begin: str
    end: str
    missing: int
    notes: list[str]
    checkouts: list[CheckoutRow]
