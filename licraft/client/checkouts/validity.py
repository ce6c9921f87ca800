"""The state machine that decides how long a seat is valid.

A seat is valid for `ttl` seconds after the holder *sent* its last successful request, measured by
the holder's own clock. The server measures from when it *received* that request, so it never grants
the seat to another client too early. An ended state is final, even if a successful response arrives
late.

    HELD <-> SUSPENDED      no server responds, but the seat has not expired
      |          |
      +----+-----+--> LOST       the seat expired, or a server ended the checkout
           +--------> RETURNED   the holder checked the seat in

After expiry, the client may reacquire the seats, which starts a new `SeatValidity`. The application
sees its seat as suspended until reacquiring succeeds or fails.

The transitions are pure functions that take the current time as an argument.
"""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

EXPIRED = "expired"
"""The loss reason for a seat that no server renewed in time."""


class SeatState(StrEnum):
    """The state of a seat. A SUSPENDED seat is overdue for renewal, but may still be valid.

    The members are strings, so `seat.state == "held"` also works.
    """

    HELD = "held"
    SUSPENDED = "suspended"
    LOST = "lost"
    RETURNED = "returned"


_FINAL_STATES = (SeatState.LOST, SeatState.RETURNED)


class SeatValidity(Struct, frozen=True):
    """An immutable record of a seat's `SeatState` and of its last successful renewal.

    `sent_at` is when the last successful request was sent. If the seat is lost, `reason` is a code
    for the cause. `detail` explains the cause in words, and is set once the loss is final.
    """

    sent_at: float
    ttl_s: float
    state: SeatState = SeatState.HELD
    reason: str = ""
    detail: str = ""

    @property
    def valid_until(self) -> float:
        """The time at which the seat expires unless it is renewed."""
        return self.sent_at + self.ttl_s

    @property
    def has_ended(self) -> bool:
        """Whether the seat is in one of the final states, LOST or RETURNED."""
        return self.state in _FINAL_STATES

    @property
    def may_be_reacquired(self) -> bool:
        """Whether the seat has expired but its loss is not final, because it may be reacquired."""
        return self.reason == EXPIRED and not self.detail

    def as_of(self, now: float) -> SeatValidity:
        """Return the state at time `now`, which is LOST if the seat has expired by then."""
        if self.has_ended or now < self.valid_until:
            return self
        return replace(self, state=SeatState.LOST, reason=EXPIRED)

    def after_renewal(self, now: float, sent_at: float, ttl_s: float) -> SeatValidity:
        """Return the state after a request sent at `sent_at` succeeded at `now`.

        A response to a request that is older than the last successful one is ignored. A smaller
        `ttl_s` than before shortens the validity, as it does on the server.
        """
        current = self.as_of(now)
        if current.has_ended or sent_at < current.sent_at:
            return current
        return SeatValidity(sent_at, ttl_s).as_of(now)

    def after_failed_renewal(self, now: float) -> SeatValidity:
        """Return the state after a failed renewal: SUSPENDED, unless the seat has ended."""
        current = self.as_of(now)
        return current if current.has_ended else replace(current, state=SeatState.SUSPENDED)

    def after_loss(self, now: float, reason: str, detail: str = "") -> SeatValidity:
        """Return the state after a server reported at `now` that the checkout has ended."""
        current = self.as_of(now)
        if current.has_ended:
            return current
        return replace(current, state=SeatState.LOST, reason=reason, detail=detail)

    def after_failed_reacquire(self, now: float, detail: str) -> SeatValidity:
        """Return the state after the client gave up reacquiring the expired seat at `now`."""
        current = self.as_of(now)
        return replace(current, detail=detail) if current.may_be_reacquired else current

    def after_checkin(self, now: float) -> SeatValidity:
        """Return the state after the holder checked the seat in at `now`."""
        current = self.as_of(now)
        return current if current.has_ended else replace(current, state=SeatState.RETURNED)
