"""Data types for a waiting request and what it is waiting for. `wait_queue` keeps them in order."""

import asyncio
from bisect import bisect_left, insort
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from operator import attrgetter

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.prices import Product
from licraft.core.seats.borrow_types import BorrowReason
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.demand import MIN_WAIT_S
from licraft.schema.public_client_ids import hash_client_id
from licraft.schema.queue import NON_COMPETING_REASONS, WaitReason
from licraft.server.seats.checkout_ownership import has_own_client_id
from licraft.server.seats.token_fields import TokenFields
from licraft.server.seats.wait_history import WaitHistory

QueueOrder = tuple[int, float, int]
"""A request's sort key: its queue key (see `queue_order`), arrival time and serial. Lowest is
served first.
"""

_order = attrgetter("order")


@dataclass(frozen=True, slots=True)
class PendingLimit:
    """A policy limit of `seats`, of which a waiting request will take `needed`."""

    key: str
    seats: int
    needed: int


@dataclass(frozen=True, slots=True)
class WaitCondition:
    """What a queued request is currently waiting for."""

    feature: str
    count: int
    priority: int
    """The request's priority under the policy. Lower values are served first."""
    reason: WaitReason = WaitReason.SEATS
    blocker: Hashable | None = None
    """What keeps the request from competing for seats, or None if it needs only seats.

    Requests with equal blockers are blocked in the same way, so only the first of them has to be
    checked.
    """
    quotas: tuple[str, ...] = ()
    """The quotas in which later requests must leave room for this one (see `quota_waiters`)."""
    groups: tuple[tuple[str, Hashable], ...] = ()
    """The groups whose shared or lingering seats the request could use (see `offers`).

    Each group is paired with a key that is equal for requests that can use exactly the same seats.
    """
    may_overtake: bool = False
    """Whether the policy lets the request be served ahead of an earlier, larger one."""
    product: Product | None = None
    """What the seats would pay for."""
    level_group: str = ""
    """The group that a leveled request would join (see `core.leveling`)."""
    other_parts: tuple[WaitCondition, ...] = field(default=(), compare=False)
    """What the request needs of its other features, unless this one is known to be used up."""
    taken_over: int = 0
    """The part of `count` that the request would take over, and that a site may already have."""
    taken_ids: tuple[str, ...] = ()
    """The IDs of the claims on those seats."""
    later_seats: int = 0
    """The seats of the feature that the parts after a blocked one need, which a site must lease."""
    kept: tuple[WaitCondition, ...] = ()
    """What a starving request keeps meanwhile (see `wait_history`): the quotas of each of these,
    and the seats of those that have no blocker.
    """
    limits: tuple[PendingLimit, ...] = field(default=(), compare=False)
    """The limits in which it keeps no room while it waits for seats that are not reserved."""

    def seats_of(self, quota: str) -> int:
        """Return how much the request needs of a quota, which may be one of its product's."""
        is_own = self.product is not None and quota.startswith(f"{self.product.feature}/")
        return self.product.seats if self.product and is_own else self.count


@dataclass(frozen=True, slots=True)
class WaitDeadlines:
    """The deadlines of a waiting request, on the server's monotonic clock."""

    deadline_s: float
    """The end of the wait that the client requested."""
    blocked_s: float
    """When the request is denied if it is still blocked; never before `deadline_s`."""
    search_s: float
    """When the request is denied even if the pool is still being searched for seats."""
    resumes: bool = False
    """Whether the client will long-poll again right after the deadline (see `SLICE_S`)."""


def noop() -> None:
    """Do nothing. This is the placeholder callback of a request that is not in the queue."""


def _create_decision_future() -> asyncio.Future[DenialCode | None]:
    return asyncio.get_running_loop().create_future()


@dataclass(slots=True, eq=False)
class QueueEntry:
    """A request's position in the queue, which all its alternatives and parts have in common."""

    id: str
    client: ClientIdentity
    reason: BorrowReason
    since: int
    """The log index at which the client started waiting, on this or another server."""
    began_s: float
    serial: int
    has_alternatives: bool = False
    alternatives: list[Waiter] = field(default_factory=list)
    """The ways to serve the request that are queued, best first."""
    tried_s: float = 0.0
    """How long the request's alternatives were tried before `began_s`."""
    former_checkout: TokenFields | None = None
    """Set if the client had these seats when an outage began, so that it is served first."""
    has_moved: bool = False
    """Whether the client has waited on another server, which has yet to learn that it is here."""
    request: CheckoutRequest | None = None
    """The client's request, or its first part. All parts need the same version and options."""

    def age_s(self, now: float) -> float:
        """Return the time since the request arrived, by which a parent pool orders it."""
        return now - self.began_s + self.tried_s

    def ticket_at(self, server: str) -> str:
        """Return the name under which a site lists this request in its parent's queue."""
        return f"{server}.{self.serial}"

    @property
    def client_key(self) -> str:
        """An id for the client that stays the same whichever server it waits on."""
        return self.client.id if self.client.id and has_own_client_id(self.client) else self.id

    @property
    def ids_for_move_to_front(self) -> tuple[str, str]:
        """The ids that an administrator can use to move this client to the front of the queue.

        Both the hashed and the plain client id are accepted, because current releases list the hash
        and older releases list the plain id.
        """
        return hash_client_id(self.client_key), self.client_key


@dataclass(slots=True, eq=False)
class Waiter:
    """One way to serve a request, which waits for one feature at a time.

    It keeps its queue position even if the feature or the reason for waiting changes.
    """

    entry: QueueEntry
    rank: int = 0
    """Its position among the request's alternatives."""
    evaluate: Callable[[], WaitCondition | None] = noop
    """A callback that returns the current wait condition, or None if the request needs no unused
    seats.
    """
    set_aside: Callable[[], object] = noop
    """A callback that sets the request's seats aside when it is next to be served."""
    decision: asyncio.Future[DenialCode | None] = field(default_factory=_create_decision_future)
    """Completed to end the wait: with a denial code, or with None if the request should proceed."""
    condition: WaitCondition = field(default_factory=lambda: WaitCondition("", 0, 0))
    timeouts: WaitDeadlines = field(default_factory=lambda: WaitDeadlines(0.0, 0.0, 0.0))
    order: QueueOrder = (0, 0.0, 0)
    wait_list: list[Waiter] | None = None
    """The sorted list of requests that are waiting for the same thing; None while this one is being
    processed.
    """
    held_until_s: float = float("-inf")
    """When the request was last held back (see `NON_COMPETING_REASONS`). Its wait for seats is
    measured from then.
    """
    interrupted_s: float = float("-inf")
    """When the request was last held back after it had been competing for seats."""
    placeholders: tuple[Waiter, ...] = ()
    """Placeholders that keep its turn for its other features while the pool is searched."""
    search_order: QueueOrder = (0, 0.0, 0)
    """For such a placeholder: the request's sort key for the feature that is searched for."""
    history: WaitHistory = field(default_factory=WaitHistory)

    @property
    def client(self) -> ClientIdentity:
        """The client that is waiting."""
        return self.entry.client

    @property
    def began_s(self) -> float:
        """When the client started waiting, on this or another server."""
        return self.entry.began_s

    @property
    def count(self) -> int:
        """The number of seats that the request is waiting for."""
        return self.condition.count

    @property
    def queue_key(self) -> int:
        """The request's pool-wide sort key: priority, then arrival time (see `queue_order`)."""
        return self.order[0]

    @property
    def wait_reason(self) -> WaitReason:
        """Why the request is waiting.

        Requests that wait for the same thing share a wait list. Only the first request in each list
        is kept up to date, so all of them report its reason.
        """
        return (self.wait_list[0] if self.wait_list else self).condition.reason

    @property
    def competes_for_seats(self) -> bool:
        """Whether more seats would end the wait."""
        # A request's own condition is updated only when it is at the head of its wait list.
        return NON_COMPETING_REASONS.isdisjoint((self.wait_reason, self.condition.reason))

    def is_held_briefly(self, now: float) -> bool:
        """Return whether the request was competing for seats until a moment ago.

        A peer's request briefly counts twice against a limit while it is being granted. That does
        not end the other requests' waits for seats.
        """
        return now - self.interrupted_s < MIN_WAIT_S

    @property
    def competing_since_s(self) -> float:
        """When the request began to wait for seats, if it `competes_for_seats`."""
        return max(self.began_s, self.held_until_s)


def insert_sorted(wait_list: list[Waiter], waiter: Waiter) -> None:
    """Insert a request into a sorted list. Its `order` must not change until it is removed."""
    insort(wait_list, waiter, key=_order)


def remove_sorted(wait_list: list[Waiter], waiter: Waiter) -> None:
    """Remove a request from a sorted list that contains it."""
    # The ways of one request can have the same order.
    del wait_list[wait_list.index(waiter, count_ahead(wait_list, waiter.order))]


def count_ahead(wait_list: list[Waiter], order: QueueOrder) -> int:
    """Return the number of requests in a sorted list that come before `order`."""
    return bisect_left(wait_list, order, key=_order)
