"""A client's request to acquire seats, and this server's progress on it (see `acquire`)."""

import asyncio
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum

from licraft.core.client_identity import ClientIdentity
from licraft.core.command_outcomes import DenialCode
from licraft.core.seats.borrow_types import BorrowReason
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.fields import SLICE_S
from licraft.schema.problems import Problem
from licraft.server.checkout.model.grant_plan import DEFAULT_OPTIONS, AdmissionOptions, GrantKind
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.events.stream import FinishedWait
from licraft.server.license.code_selection import CodeChoice
from licraft.server.seats.feature_queue import SEARCH_TIMEOUT_S
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.reusable_seat_offers import SeatOffer
from licraft.server.seats.token_fields import CheckoutTerm, TokenDetails
from licraft.server.seats.waiters import QueueEntry, WaitDeadlines, Waiter

_AFTER_CAP_S = 1.0
"""A request that takes longer to get its units once its cap has room has waited for the units."""
_GRACE_S = 0.5
"""How long a request with no `wait` may stay queued behind an operation that is in flight.

That operation is either a job step returning seats to its booking, or an earlier request committing
its quota claim.
"""


@dataclass(slots=True)
class Race:
    """Shared by the alternatives of one request that wait at once, of which only one may win."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while one of them commits, because they all have the same checkout ID."""
    is_decided: bool = False
    entry: QueueEntry | None = None
    """Their common position in the queue, once the first of them has started."""


@dataclass(slots=True)
class Poll:
    """A client's wait, which this server starts over if there are new ways to serve the request."""

    has_new_ways: Callable[[], bool]
    resumes: bool
    """Whether the client repeats its request when the whole wait is over."""
    entry: QueueEntry | None = None
    """The request's position in the queue, once its wait has been ended early."""
    must_start_over: bool = False


@dataclass(frozen=True, slots=True)
class AcquireRequest:
    """One client's request for seats of one or more features, granted all or nothing.

    `parts` has one checkout request per feature, each with its checkout ID. The request waits for
    up to `wait_s`. If `since` is set, it is queued as if it had arrived at that Raft log index.
    """

    parts: Sequence[SeatRequest]
    client: ClientIdentity
    wait_s: float
    reason: BorrowReason = BorrowReason.REQUEST
    since: int = 0
    options: AdmissionOptions = DEFAULT_OPTIONS
    term: CheckoutTerm | None = None
    """The time limit inherited from the checkout that this request replaces."""
    race: Race | None = None
    rank: int = 0
    """Its position among the alternatives in the `race`."""
    is_counted: bool = True
    """Whether its wait is announced and its denial counted. That is so for one alternative only."""
    arrived_s: float | None = None
    """When it arrived, if its alternatives are tried one after another."""
    poll: Poll | None = None

    @property
    def is_failover(self) -> bool:
        """Whether the request is for new seats to replace a lost checkout."""
        return self.reason is BorrowReason.FAILOVER


class AcquiredCheckout:
    """A granted checkout, with the client's own token and the way in which it was granted.

    `server` is set only if the request shares a seat that another server holds, and `code` only if
    its seats are new.
    """

    # Not a dataclass, because mypyc does not compile a generated constructor.
    def __init__(
        self,
        request: SeatRequest,
        checkout: LedgerCheckout,
        kind: GrantKind,
        server: str = "",
        code: CodeChoice | None = None,
    ) -> None:
        self.request = request
        self.checkout = checkout
        self.kind = kind
        self.server = server
        self.code = code


@dataclass(frozen=True, slots=True)
class Granted:
    """The result of a request that got its seats: one checkout for each part."""

    checkouts: list[AcquiredCheckout]


@dataclass(frozen=True, slots=True)
class Denied:
    """The result of a request that gets no seats: the part that is the cause, and its denial."""

    request: SeatRequest
    problem: Problem
    demand_s: float | None = math.inf
    """For how long, at most, the request needed only seats; None if more seats would not help."""

    @property
    def is_for_capacity(self) -> bool:
        """Whether seats or a quota are used up, so that a checkin could change the result."""
        return self.problem.code in (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)


class RetryReason(Enum):
    """Why a pass starts over. A client sees the value if its request runs out of passes."""

    WITHDRAWN = "the request was sent again"
    WAIT_ENDED = "the queue changed"
    PLAN_CHANGED = "the available seats changed"
    POLICY_CHANGED = "the policy or its groups changed"
    QUOTAS_CHANGED = "the quotas changed"
    RECOUNTING = "the seats in use were being recounted"
    PLACES_CHANGED = "the named users changed"
    OFFERS_CHANGED = "the shared or lingering seats changed"
    SEATS_FREED = "seats became free"
    """The request ended its own lingering seats, so an earlier denial no longer applies."""


@dataclass(frozen=True, slots=True)
class Retry:
    """The result of a pass whose plans are out of date. The request is evaluated again."""

    reason: RetryReason


type Setback = Denied | Retry
"""Why a step ends its pass. A step that lets the pass continue returns None."""


class Phase(Enum):
    """What a request's passes are for. Only `SeatAcquirer.acquire_all` changes it."""

    ACQUIRING = "acquiring"
    CONFIRMING_DENIAL = "confirming denial"
    """A pass has found no room. The next ones check that this is still so, and ask every server
    for seats to reuse, but do not wait for the same seats or quotas again.
    """


@dataclass(frozen=True, slots=True)
class ReleaseHooks:
    """The functions with which `PassResources` gives each kind of resource back."""

    unpin_claims: Callable[[list[str]], None]
    withdraw_offer: Callable[[str], None]
    leave_shared_seats: Callable[[Iterable[AcquiredCheckout]], None]
    abandon_step: Callable[[str], None]


class PassResources:
    """Everything that a request's current pass has obtained. It is empty between passes."""

    def __init__(self, grants: GrantManager, hooks: ReleaseHooks) -> None:
        self.pinned_claim_ids: list[str] = []
        """The checkouts being granted or replaced. Their quota claims are kept until this pass
        ends.
        """
        self.claimed_ids: set[str] = set()
        """The checkouts for which a quota claim has been committed in this pass."""
        self.replaced_ids: dict[str, tuple[str, ...]] = {}
        """For each claim of this pass, the claims in whose place it was judged."""
        self.booked_ids: dict[str, str] = {}
        """The ids of the checkouts that got their seats from a booking, by feature."""
        self.offered_groups: set[str] = set()
        """The sharing groups for which this request is about to get a seat."""
        self.remote_shared_seats: dict[str, AcquiredCheckout] = {}
        """The seats that this request shares on other servers, by feature."""
        self._grants = grants
        self._hooks = hooks
        self._incarnation = 0
        self._seats_set_aside: dict[str, int] = {}

    def set_aside(self, requests: Sequence[SeatRequest]) -> None:
        """Hold unused seats for `requests`, so that no other request can take them.

        The caller must have checked that the seats are available.
        """
        self._incarnation = self._grants.incarnation
        for request in requests:
            queue = self._grants.queue(request.feature)
            queue.set_aside += request.count
            queue.received = max(0, queue.received - request.count)
            held = self._seats_set_aside.get(request.feature, 0)
            self._seats_set_aside[request.feature] = held + request.count

    def take_over(self, old: LedgerCheckout) -> None:
        """End a checkout, and hold its seats for this request."""
        if self._incarnation != self._grants.incarnation:
            self._incarnation = self._grants.incarnation
            self._seats_set_aside = {}
        self._grants.end_for_successor(old)
        self._grants.queue(old.feature).set_aside += old.count
        self._seats_set_aside[old.feature] = self._seats_set_aside.get(old.feature, 0) + old.count

    def has_seats_for(self, request: SeatRequest) -> bool:
        """Return whether this pass holds enough unused seats to grant `request`.

        Seats do not count if this server has left service and reentered it since they were held.
        """
        same = self._incarnation == self._grants.incarnation
        return same and self._seats_set_aside.get(request.feature, 0) >= request.count

    def hand_over_seats(self, request: SeatRequest) -> None:
        """Leave it to the caller to use or release the seats that are held for `request`."""
        if request.count:
            self._seats_set_aside[request.feature] -= request.count

    def release(self, result: Granted | Denied | Retry | None) -> list[str]:
        """End the pass, and give back whatever has not become part of a granted checkout.

        `result` is None if the pass was interrupted. Return the IDs of the claims that are being
        rolled back, which takes a commit.
        """
        hooks = self._hooks
        self._release_set_aside_seats(starts_over=result is None or isinstance(result, Retry))
        hooks.unpin_claims(self.pinned_claim_ids)
        for group in self.offered_groups:
            hooks.withdraw_offer(group)
        rolled_back: list[str] = []
        if not isinstance(result, Granted):
            rolled_back.extend(self.claimed_ids)
            hooks.leave_shared_seats(self.remote_shared_seats.values())
            for id in self.booked_ids.values():
                hooks.abandon_step(id)
        self.pinned_claim_ids = []
        self.claimed_ids = set()
        self.replaced_ids = {}
        self.booked_ids = {}
        self.offered_groups = set()
        self.remote_shared_seats = {}
        return rolled_back

    def _release_set_aside_seats(self, *, starts_over: bool) -> None:
        """Make the seats that this pass still holds available to other requests.

        If it `starts_over`, its next pass gets the first chance, so that it keeps its turn.
        """
        aside = self._seats_set_aside
        self._seats_set_aside = {}
        if self._incarnation != self._grants.incarnation:
            return
        for feature, count in aside.items():
            if count:
                queue = self._grants.queue(feature)
                queue.set_aside -= count
                if starts_over:
                    asyncio.get_running_loop().call_soon(self._grants.serve_queue, queue)
                else:
                    self._grants.serve_queue(queue)


class AcquireAttempt:
    """The progress of an `AcquireRequest`: its deadlines, its phase and what it has tried."""

    def __init__(
        self,
        acquire_request: AcquireRequest,
        waiter: Waiter,
        grants: GrantManager,
        hooks: ReleaseHooks,
        now: float,
    ) -> None:
        self.held = PassResources(grants, hooks)
        self.began_s = now
        self.acquire_request = acquire_request
        self.waiter = waiter
        search_s = grants.state.lease_s / 2 if acquire_request.is_failover else SEARCH_TIMEOUT_S
        poll = acquire_request.poll
        self.timeouts = WaitDeadlines(
            now + acquire_request.wait_s,
            now + max(acquire_request.wait_s, _GRACE_S),
            now + max(acquire_request.wait_s, search_s),
            resumes=poll.resumes if poll else acquire_request.wait_s >= SLICE_S,
        )
        self.has_waited = False
        self._capped_product = ""
        """The product whose cap has most recently blocked the request."""
        self._capped_until_s = 0.0
        self.withdrawal: asyncio.Event | None = None
        """Created when a retry withdraws this attempt, and set when the attempt has ended."""
        self.has_fresh_quotas = False
        """Whether a commit, such as a rejected claim, has brought the quota counters up to date."""
        self.has_recalled_claims = False
        """Whether the request has already waited for a recall of cached claims."""
        self.has_caught_up = False
        """Whether the request has already waited for leveled checkouts on other servers."""
        self.phase = Phase.ACQUIRING
        self.late_passes = 0
        self.denial: Denied | None = None
        """The final result, if the request was denied rather than withdrawn or canceled."""
        self.exhausted_feature = ""
        """The feature for which the request has waited, or searched the pool, in vain."""
        self.ldap_generation = 0
        """The `PolicyEvaluator.ldap_generation` at the start of this pass."""
        self.tried_offers: set[SeatOffer] = set()
        """The seat offers that were tried without success."""
        self.recount_since_s: float | None = None
        """When quota claims first failed because some servers had not yet counted their
        checkouts.
        """
        self._grants = grants

    def track_cap(self, product: str, is_at_cap: bool, now: float) -> None:
        """Record whether a product's cap is blocking the request."""
        if is_at_cap:
            self._capped_product = product
            self._capped_until_s = float("inf")
        elif product == self._capped_product:
            self._capped_until_s = min(self._capped_until_s, now)

    def _has_just_waited_at_cap(self, product: str, now: float) -> bool:
        """Return whether a product's cap was the last thing that the request had to wait for."""
        return (
            bool(product)
            and product == self._capped_product
            and (now < self._capped_until_s + _AFTER_CAP_S)
        )

    def measure_demand_s(self, now: float) -> float | None:
        """Return for how long the request has needed only seats, or None if it is no demand.

        A client that reacquires its seats after an outage is counted by its old checkout.
        """
        request = self.acquire_request
        waiter = self.waiter
        if request.is_failover or request.options.former_checkout:
            return None
        if not (waiter.competes_for_seats or waiter.is_held_briefly(now)):
            return None
        return now - waiter.competing_since_s

    def grant(
        self, request: SeatRequest, details: TokenDetails | None, now: float
    ) -> LedgerCheckout:
        """Grant `request` the seats that `set_aside` has held for it."""
        wait = None
        if self.has_waited:
            wait = FinishedWait(
                now - self.waiter.began_s,
                self.measure_demand_s(now) or 0.0,
                self._has_just_waited_at_cap(request.product_name, now),
            )
        self.held.hand_over_seats(request)
        queue = self._grants.queue(request.feature)
        id = request.id
        client = self.acquire_request.client
        return self._grants.grant_set_aside_seats(queue, id, request.count, client, details, wait)
