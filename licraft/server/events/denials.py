"""Counts a request that gets no seats from any server as exactly one denial.

A client tries several servers, and periodically resends a waiting request, so a refusal by one
server is not yet a denial. Each refusal is held back for `SETTLE_S` seconds. It is discarded if any
server grants the request in that time, and replaced if any server refuses the request again.
Otherwise it becomes a denial.

The usage log keeps denials for years, so only the first denials of each minute get their own
events. The rest are aggregated into one event per feature and reason, so denied requests cannot
fill the log.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, FeatureCount
from licraft.schema.events import EventKind, EventList, PoolEvent
from licraft.schema.problems import NAMED_USERS, PRODUCT_CAP, Problem
from licraft.schema.public_client_ids import with_public_id
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.events.wait_time_verification import WaitTimeTracker
from licraft.util.clock import Clock
from licraft.util.user_host_matching import matches_user

SETTLE_S = 3.0
"""How long a refusal is held. By then, a grant by another server has usually been reported."""
RETRIED_S = 6.0
"""How long a refusal is held if the client may retry, which it does at each server within 4.4 s."""
_RETRYABLE_CODES = (
    DenialCode.NO_QUORUM,
    DenialCode.RECOVERING,
    DenialCode.DRAINING,
    DenialCode.OVERLOADED,
)
MAX_PENDING_S = 60.0
"""The time after which a request that is constantly repeated counts as a denial."""
MAX_RECENT = 1000
MINUTE_S = 60.0
FOR_SEATS, OTHERS = 100, 10
"""How many denials per minute get their own event: for a seat shortage, and for other reasons."""
_SHORTAGE_CODES = (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)
_MAX_AGGREGATES = 100
_MAX_OPEN = 10_000

_RequestKey = tuple[str, str, str, int, str, int]
"""Identifies a request by client ID, user, host, process ID, feature and number of seats."""


@dataclass(slots=True)
class _PendingRefusal:
    problem: Problem
    request: CheckoutRequest
    first_s: float
    last_s: float
    event: PoolEvent
    waited_s: float
    """How long the request had waited when it was first refused."""
    paid: FeatureCount | None = None
    """The units that a request for a product needed."""
    times: int = 1
    """The number of denials that this entry represents."""


class DenialTracker:
    """Counts the requests that no server granted (denials), and keeps the most recent ones.

    A client tries several servers, so a refusal by this server may not be final. Only the last
    server to refuse a request counts it as a denial.
    """

    def __init__(
        self, events: EventStream, clock: Clock, help: Callable[[CheckoutRequest, Problem], str]
    ) -> None:
        """Create a tracker of denied checkouts.

        `help` is a function that returns the suggested remedy for a denied request.
        """
        self._events = events
        self._clock = clock
        self._help = help
        self._pending: dict[_RequestKey, _PendingRefusal] = {}
        self._count_timer = IntervalTimer(0.5)
        self._unknown = 0
        self._minute_s = float("-inf")
        """When the current one-minute aggregation window started."""
        self._individual_counts: Counter[bool] = Counter()
        """How many denials got their own event in this window, keyed by whether the cause was a
        shortage.
        """
        self._aggregated: dict[tuple[str, str, str], _PendingRefusal] = {}
        """The latest of the aggregated denials in this window, by feature, reason and cause."""
        self.recent: deque[PoolEvent] = deque(maxlen=MAX_RECENT)
        """The pool's recent denials, oldest first."""
        self.counts: Counter[tuple[str, str]] = Counter()
        """The number of denials on this server since it started, by feature and reason.

        Denials of unlicensed features are counted under an empty feature name.
        """
        self.product_counts: Counter[tuple[str, str]] = Counter()
        """The part of `counts` that was for products, by counted feature and product."""
        self._wait_times = WaitTimeTracker(events, clock)
        events.listeners.append(self._update_denials_from_event)

    def record_refusal(
        self, request: CheckoutRequest, problem: Problem, paid: FeatureCount | None = None
    ) -> None:
        """Record that this server refused a checkout request.

        This does not count as a denial yet, because another server may still grant the request.
        `paid` gives the units that it needed, if it is for a product.
        """
        client = with_public_id(request.client) if request.client else None
        asker = _request_key(client, request)
        if client is None:
            # Without client information, there is no way to tell whether two requests are the same.
            self._unknown += 1
            asker = (request.id or f"?{self._unknown}", *asker[1:])
        now, waited_s = self._clock.now(), self._wait_times.record_refused_request(request)
        before = self._pending.get(asker)
        if before is not None:
            before.problem, before.request, before.last_s = problem, request, now
            before.paid = paid
        elif len(self._pending) < _MAX_OPEN:
            told = self._events.emit(
                EventKind.REFUSED,
                problem.detail,
                client=client,
                reason=problem.code,
                seconds=waited_s,
                **_describe_seats(request, paid),
            )
            self._pending[asker] = _PendingRefusal(problem, request, now, now, told, waited_s, paid)

    def record_wait(self, request: CheckoutRequest) -> float:
        """Record that a request is waiting, and return how long it has already waited.

        A waiting client resends its request whenever a long poll times out. The refusal that ended
        the previous poll is therefore not counted as a denial.
        """
        waited_s = self._wait_times.record_waiting_request(request)
        if waited_s:
            client = with_public_id(request.client) if request.client else None
            self._pending.pop(_request_key(client, request), None)
        return waited_s

    def discard_refusals(self, client: ClientInfo, counts: Mapping[str, int]) -> None:
        """Count no denial for a request of these seats, which goes on in another pool."""
        for each in counts.items():
            self._pending.pop(_request_key(with_public_id(client), FeatureCount(*each)), None)

    def discard_refusal(self, request: CheckoutRequest) -> None:
        """Count no denial for a request that this server has served in another way."""
        client = with_public_id(request.client) if request.client else ClientInfo(request.id or "")
        self._pending.pop(_request_key(client, request), None)

    def list_recent(self, feature: str, user: str) -> EventList:
        """Return the pool's recent denials, newest first. An empty `feature` or `user` matches
        all.
        """
        found = [
            event
            for event in reversed(self.recent)
            if event.is_about(feature)
            and (not user or matches_user(user, event.client.user if event.client else ""))
        ]
        return EventList(found)

    def tick(self) -> None:
        """Count a refused checkout request as a denial once its waiting period has passed.

        The period gives the client time to get the seats from another server.
        """
        now = self._clock.now()
        if not (self._pending or self._aggregated) or not self._count_timer.start_if_due(now):
            return
        if now >= self._minute_s + MINUTE_S:
            self.close()
            self._minute_s = now
        for asker, refusal in list(self._pending.items()):
            settle_s = RETRIED_S if refusal.problem.code in _RETRYABLE_CODES else SETTLE_S
            if now - refusal.last_s >= settle_s or now - refusal.first_s >= MAX_PENDING_S:
                del self._pending[asker]
                self._record_denial(refusal)

    def close(self) -> None:
        """Emit summary events for this minute's denials that got no event of their own."""
        rest, self._aggregated = self._aggregated, {}
        self._individual_counts.clear()
        for refusal in rest.values():
            self._emit_denial(refusal)

    def _record_denial(self, refusal: _PendingRefusal) -> None:
        request, problem = refusal.request, refusal.problem
        # Anyone can request arbitrary feature names, so unknown features share one counter.
        named = "" if problem.code == DenialCode.UNKNOWN_FEATURE else request.feature
        self.counts[refusal.paid.feature if refusal.paid else named, problem.code] += 1
        if refusal.paid:
            self.product_counts[refusal.paid.feature, named] += 1
        for_seats = problem.code in _SHORTAGE_CODES or problem.cause == NAMED_USERS
        if self._individual_counts[for_seats] < (FOR_SEATS if for_seats else OTHERS):
            self._individual_counts[for_seats] += 1
            self._emit_denial(refusal)
            return
        # Reports tell these causes apart, because more seats would not help.
        cause = str(problem.cause) if problem.cause in (PRODUCT_CAP, NAMED_USERS) else ""
        kind = named if len(self._aggregated) < _MAX_AGGREGATES else "", problem.code, cause
        if (before := self._aggregated.get(kind)) is not None:
            refusal.times += before.times
        self._aggregated[kind] = refusal

    def _emit_denial(self, refusal: _PendingRefusal) -> None:
        request, problem, times = refusal.request, refusal.problem, refusal.times
        self._events.emit(
            EventKind.DENIED,
            problem.detail if times == 1 else f"{times} requests, such as: {problem.detail}",
            client=refusal.event.client if times == 1 else None,
            reason=problem.code,
            help=self._help(_as_units(request, refusal.paid), problem),
            seconds=refusal.waited_s + refusal.last_s - refusal.first_s,
            times=times,
            at_cap=problem.cause == PRODUCT_CAP,
            no_place=problem.cause == NAMED_USERS,
            summary=(problem.summary or "") if times == 1 else "",
            **_describe_seats(request, refusal.paid),
        )

    def _update_denials_from_event(self, stored_event: StoredEvent) -> None:
        """Update the denial statistics from an event of any server in the pool.

        A denial event is added to the recent denials.

        An event may also show that a request refused here was later granted or refused elsewhere.
        This server's refusal was then not the final outcome, and is discarded.
        """
        event = stored_event.event
        if event.kind is EventKind.DENIED:
            self.recent.append(event)
        elif self._pending and event.kind in (EventKind.GRANTED, EventKind.REFUSED):
            asker = _request_key(event.client, event.product or event)
            refusal = self._pending.get(asker)
            if refusal is None:
                return
            granted_since = event.kind is EventKind.GRANTED and event.time > refusal.event.time
            refused_since = event.kind is EventKind.REFUSED and _event_sort_key(
                event
            ) > _event_sort_key(refusal.event)
            if granted_since or refused_since:
                del self._pending[asker]


def _request_key(
    client: ClientInfo | None, request: CheckoutRequest | PoolEvent | FeatureCount
) -> _RequestKey:
    who = client or ClientInfo()
    return who.id, who.user, who.host, who.pid, request.feature, request.count


def _as_units(request: CheckoutRequest, paid: FeatureCount | None) -> CheckoutRequest:
    return structs.replace(request, feature=paid.feature, count=paid.count) if paid else request


def _describe_seats(request: CheckoutRequest, paid: FeatureCount | None) -> dict[str, Any]:
    """Return the fields of an event that say what a request needed."""
    seats, product = paid or request, paid and FeatureCount(request.feature, request.count)
    return {"feature": seats.feature, "count": seats.count, "product": product}


def _event_sort_key(event: PoolEvent) -> tuple[str, str]:
    """Return a sort key that orders the events of all servers the same way on every server."""
    return event.time, event.server
