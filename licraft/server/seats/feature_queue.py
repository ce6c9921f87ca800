"""One feature on this server: the requests that wait for it, and the borrow for them.

These are values. `wait_queue` orders the requests, `grants` serves them, `borrower` gets seats for
them from other servers, and `lender` gives seats to other servers.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from licraft.core.commands import Reason
from licraft.server.seats.waiters import Waiter

SEARCH_S = 4.0
"""How long the pool is searched for a request that does not wait: clients give an answer 5 s."""


@dataclass(slots=True, eq=False)
class OwnBorrow:
    """A borrow that this server has proposed and that is not over."""

    id: str
    for_requests: bool
    """Whether requests wait for the seats; otherwise only the borrowing threshold was exceeded."""
    committed: bool = False
    """Whether the replicated state has it."""
    searching: bool = True
    """Whether the leader looks for seats. Afterwards the borrow gets seats that come free."""


@dataclass(slots=True)
class FeatureQueue:
    """One feature on this server; times are on the server's monotonic clock."""

    feature: str
    waiters: dict[Waiter, None] = field(default_factory=dict)
    """All requests that wait, for whatever reason."""
    ready: list[Waiter] = field(default_factory=list)
    """Those that need only seats, in the order in which they are served."""
    wanted: int = 0
    """The seats that the ready requests ask for."""
    overtaking: list[Waiter] = field(default_factory=list)
    """The ready requests that may pass an earlier one for more seats."""
    unasked: set[Waiter] = field(default_factory=set)
    """The ready requests that no borrow has included yet."""
    overdue: dict[Waiter, None] = field(default_factory=dict)
    """The requests whose deadline has passed."""
    paused_until_s: float = float("-inf")
    """No request is served before this time (see `WaitQueue.review_all`)."""
    pinned_by: Waiter | None = None
    pinned_until_s: float = float("-inf")
    """Until this time, unused seats are kept for that request, which fetches another feature's."""
    set_aside: int = 0
    """The seats promised to others, or to requests, by commands that are not committed yet."""
    borrow: OwnBorrow | None = None
    requests_after_s: float = 0.0
    """When the next borrow may be made for requests, after a search that found too few seats."""
    threshold_after_s: float = 0.0
    """The same for a borrow that only the threshold calls for."""
    received: int = 0
    """The seats that borrows have brought for requests that still wait."""
    received_s: float = float("-inf")
    """When a borrow last brought seats."""
    denied: int = 0
    """The requests denied for lack of seats, since the process started."""
    borrowed: Counter[str] = field(default_factory=Counter)
    """The seats borrowed since the process started, by their `Source`."""
    index: int = -1
    """The log index of the next three: all requests ask for them, and only the log changes them."""
    allocation: int = 0
    """The seats that this server may grant: none while more are in service than are licensed."""
    enough_for: int = 0
    """The most seats in use that the borrowing threshold allows."""
    may_owe: bool = False
    """Whether seats that come free here may be due elsewhere."""

    @property
    def searching(self) -> bool:
        """Whether the leader looks for seats for this server's borrow."""
        return self.borrow is not None and self.borrow.searching

    @property
    def reason(self) -> Reason:
        """Why the first ready request was made: it decides where seats are looked for first."""
        return self.ready[0].reason if self.ready else Reason.REQUEST

    @property
    def turn(self) -> int:
        """The turn of the first ready request, by which the whole pool serves; 0 without one."""
        return self.ready[0].turn if self.ready else 0

    def pinned_turn(self, now: float) -> int | None:
        """The turn of the request for which the unused seats are kept; None if they are not."""
        waiter = self.pinned_by
        return waiter.turn if waiter and waiter.line and now < self.pinned_until_s else None

    def reset(self) -> None:
        """Forget the seats that an earlier start of this server had borrowed and set aside."""
        self.set_aside = self.received = 0
        self.borrow = None
        self.requests_after_s = self.threshold_after_s = 0.0
