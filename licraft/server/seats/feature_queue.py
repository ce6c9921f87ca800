"""Per-feature state on this server: the waiting requests, and the borrow in progress for them.

This module only holds data. `wait_queue` orders the requests, `grants` serves them, `borrower` gets
seats for them from other servers, and `lender` gives seats to other servers.
"""

from collections import Counter
from dataclasses import dataclass, field

from licraft.core.prices import Product
from licraft.core.seats.borrow_types import BorrowReason
from licraft.server.seats.waiters import QueueEntry, QueueOrder, Waiter

SEARCH_TIMEOUT_S = 4.0
"""How long to search the pool for seats for a request with no `wait`. Clients time out after 5
s.
"""


@dataclass(slots=True, eq=False)
class LocalBorrow:
    """This server's unfinished request to borrow seats from other servers."""

    id: str
    for_requests: bool
    """Whether requests are waiting for the seats, as opposed to usage merely exceeding the
    threshold.
    """
    queue_key: int = 0
    """The place in the pool-wide queue that the `Borrow` command announced."""
    committed: bool = False
    """Whether the `Borrow` command has been committed."""
    searching: bool = True
    """Whether the leader is still searching for seats. After that, the borrow gets seats as they
    are freed.
    """
    may_miss_seats: bool = False
    """Whether a peer received unused seats during the search, perhaps after it had been asked."""


@dataclass(slots=True)
class FeatureQueue:
    """The waiting requests and seat bookkeeping for one feature on this server.

    Times are monotonic.
    """

    feature: str
    waiters: dict[QueueEntry, list[Waiter]] = field(default_factory=dict)
    """All waiting requests, whatever they are waiting for, each with its ways that wait here."""
    ready: list[Waiter] = field(default_factory=list)
    """The requests that are waiting only for seats, in the order in which they will be served."""
    wanted: int = 0
    """The total number of seats that the ready requests need, each in its largest way."""
    overtaking: list[Waiter] = field(default_factory=list)
    """The ready requests that may be served ahead of an earlier, larger request."""
    not_yet_borrowed_for: set[Waiter] = field(default_factory=set)
    """The ready requests that no borrow has covered yet."""
    overdue: dict[Waiter, None] = field(default_factory=dict)
    """The requests whose deadline has passed."""
    paused_until_s: float = float("-inf")
    """No request is served before this time (see `WaitQueue.pause`)."""
    searches: dict[Waiter, float] = field(default_factory=dict)
    """The ready requests with other parts or ways, for which the pool may yet turn out to have
    seats. Each has the time at which its search is given up.
    """
    placeholders: list[Waiter] = field(default_factory=list)
    """The parts for which seats are kept while another feature is awaited, in queue order."""
    placeholder_seats: int = 0
    """The total number of seats that those parts need."""
    set_aside: int = 0
    """The seats promised to other servers or to requests, pending the commit of a command."""
    borrow: LocalBorrow | None = None
    is_search_repeated: bool = False
    """Whether the latest search is the second for its requests. There is no third."""
    request_backoff_until_s: float = 0.0
    """The earliest time for another borrow on behalf of requests, after a search found too few
    seats.
    """
    threshold_backoff_until_s: float = 0.0
    """The earliest time for another borrow that is triggered only by the borrowing threshold."""
    received: int = 0
    """The seats that were borrowed for requests that are still waiting."""
    received_s: float = float("-inf")
    """When a borrow last delivered seats."""
    denied: int = 0
    """The number of requests denied for lack of seats since the process started."""
    denied_products: Counter[str] = field(default_factory=Counter)
    """The part of `denied` that was for each product."""
    borrowed: Counter[str] = field(default_factory=Counter)
    """The seats borrowed since the process started, by their `BorrowSource`."""
    cached_at_index: int = -1
    """The log index at which the following fields, which every request reads, were cached."""
    allocation: int = 0
    """The seats that this server may grant; 0 while more seats are in service than are licensed."""
    has_excess: bool = False
    threshold_seats: int = 0
    """The highest number of seats in use that does not exceed the borrowing threshold."""
    is_resuming: bool = False
    """Whether former holders are waiting in the pool, so that only the top priority is served."""
    may_owe: bool = False
    """Whether seats that are freed here may be owed to another server or to the free pool."""
    turns: tuple[str, ...] | None = None
    """At a site, while other pools wait: the tickets of the only requests that may get seats."""

    def count_denials(self, product: Product | None, change: int = 1) -> None:
        """Count a denial for lack of seats, or with -1 take back one that was only a timeout."""
        self.denied = max(0, self.denied + change)
        if product is not None:
            known = self.denied_products[product.feature]
            self.denied_products[product.feature] = max(0, known + change)

    @property
    def is_searching_for_seats(self) -> bool:
        """Whether the leader is still asking other servers to lend seats to this server."""
        return self.borrow is not None and self.borrow.searching

    @property
    def borrow_reason(self) -> BorrowReason:
        """Why this server needs to borrow seats. The reason decides where the pool looks first.

        It comes from the first queued request that needs nothing but seats.
        """
        return self.ready[0].entry.reason if self.ready else BorrowReason.REQUEST

    @property
    def first_queue_key(self) -> int:
        """The pool-wide sort key of the first request that needs only seats, or 0 if none."""
        return self.ready[0].queue_key if self.ready else 0

    def has_request_ahead(self, entry: QueueEntry, order: QueueOrder) -> bool:
        """Return whether a ready request other than `entry` comes before the position `order`."""
        for waiter in self.ready:
            if waiter.entry is not entry:
                return waiter.order < order
        return False

    def count_kept_ahead(self, order: QueueOrder) -> int:
        """Return the number of seats that are kept for requests before the position `order`."""
        return (
            sum(part.count for part in self.placeholders if part.order < order)
            if self.placeholders
            else 0
        )

    def is_undecided_for(self, order: QueueOrder) -> bool:
        """Return whether kept seats may be about to become free for the position `order`.

        Only searches for earlier requests count, so that no two searches wait for each other.
        """
        return any(part.order < order and part.search_order < order for part in self.placeholders)

    def is_seeking_for(self, waiter: Waiter) -> bool:
        """Return whether the pool has yet to be searched to the end for a ready request."""
        return self.is_searching_for_seats or waiter in self.not_yet_borrowed_for

    def reset(self) -> None:
        """Discard the open borrow and the held seats when this server reenters service."""
        self.set_aside = self.received = 0
        self.borrow = None
        self.request_backoff_until_s = self.threshold_backoff_until_s = 0.0
