"""Counts a request that gets no seats from any server as exactly one denial.

A client tries several servers, and periodically resends a waiting request, so a refusal by one
server is not yet a denial. Each refusal is held back for `SETTLE_S` seconds. It is discarded if any
server grants the request in that time, and replaced if any server refuses the request again.
Otherwise it becomes a denial.

The usage log keeps denials for years, so only the first denials of each minute get their own
events. The rest are aggregated per feature and reason, so denied requests cannot fill the log. A
total of seat shortages lists its requesters, from which reports compute the demand.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from msgspec import json, structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.prices import Product
from licraft.schema.checkouts import CheckoutRequest, ClientInfo, FeatureCount
from licraft.schema.demand import Attribution, DeniedRequester, is_seat_shortage
from licraft.schema.events import EventKind, EventList, PoolEvent
from licraft.schema.problems import NAMED_USERS, PRODUCT_CAP, Problem
from licraft.schema.public_client_ids import with_public_id
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.events.wait_time_verification import RETRYABLE_CODES, WaitTimeTracker
from licraft.util.clock import Clock
from licraft.util.user_host_matching import matches_user

SETTLE_S = 3.0
"""How long a refusal is held. By then, a grant by another server has usually been reported."""
RETRIED_S = 6.0
"""How long a refusal is held if the client may retry, which it does at each server within 4.4 s."""
MAX_PENDING_S = 60.0
"""The time after which a request that is constantly repeated counts as a denial."""
MAX_RECENT = 1000
MINUTE_S = 60.0
FOR_SEATS, OTHERS = 100, 10
"""How many denials per minute get their own event: for a seat shortage, and for other reasons."""
_SHORTAGE_CODES = (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)
_CONTINUATIONS = (EventKind.GRANTED, EventKind.WAITING)
_MAX_AGGREGATES = 100
MAX_LISTED_BYTES = 512 * 1024
"""How much a minute's totals may say about their requesters: enough for about 10,000."""
_EVENT_LIST_BYTES = 4096
"""The size at which a list continues in another event. A site copies lines of up to 16 KiB."""
_MAX_OPEN = 10_000

type _RequestKey = tuple[str, str, str, int, str, int]
"""Identifies a request by client ID, user, host, process ID, feature and number of seats."""


@dataclass(slots=True)
class _PendingRefusal:
    problem: Problem
    request: CheckoutRequest
    first_s: float
    last_s: float
    event: PoolEvent
    began_s: float
    """When the request began to wait."""
    demand_since_s: float
    """Since when it has needed only seats."""
    paid: FeatureCount | None
    """The units that a request for a product needed."""
    no_demand: bool
    attribution: Attribution

    @property
    def reason(self) -> str:
        return self.problem.code

    @property
    def at_cap(self) -> bool:
        return self.problem.cause == PRODUCT_CAP


@dataclass(slots=True)
class _DenialTotal:
    """One minute's denials of one kind that got no event of their own."""

    latest: _PendingRefusal
    unlisted: int = 0
    """The number of denials that are not among `requesters`."""
    requesters: dict[object, tuple[DeniedRequester, float]] = field(default_factory=dict)
    """Each requester, with the time from which it needed seats."""

    def add_requester(self, refusal: _PendingRefusal) -> int:
        """Count a denial for its user and host. Return by how many bytes the list has grown."""
        who = refusal.event.client or ClientInfo()
        seats = (refusal.paid or refusal.request).count
        key = (who.user, who.host) if who.user or who.host else len(self.requesters)
        if key in self.requesters:
            known, since_s = self.requesters[key]
            known = structs.replace(known, count=max(known.count, seats), times=known.times + 1)
            self.requesters[key] = known, since_s
            return 0
        new = DeniedRequester(who.user, who.host, seats, **refusal.attribution)
        self.requesters[key] = new, refusal.demand_since_s
        return _measure_size(new)

    def list_requesters(self, now: float) -> Iterator[list[DeniedRequester]]:
        """Yield the requesters in batches that fit into an event."""
        batch = list[DeniedRequester]()
        size = 0
        for requester, since_s in self.requesters.values():
            batch.append(structs.replace(requester, seconds=round(now - since_s, 3)))
            size += _measure_size(requester)
            if size >= _EVENT_LIST_BYTES:
                yield batch
                batch = []
                size = 0
        if batch:
            yield batch


def _measure_size(requester: DeniedRequester) -> int:
    return len(json.encode(requester)) + len(',"seconds":00.000,')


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
        self._aggregated: dict[tuple[object, ...], _DenialTotal] = {}
        """The aggregated denials in this window, by feature, reason and cause."""
        self._listed_bytes = 0
        self.attribute_request: Callable[..., Attribution] = lambda *_: Attribution()
        self.find_limits: Callable[..., Attribution] = lambda *_: Attribution()
        """Hooks for the methods of `PolicyEvaluator` with these names."""
        self.recent: deque[PoolEvent] = deque(maxlen=MAX_RECENT)
        """The pool's recent denials, oldest first."""
        self.counts: Counter[tuple[str, str]] = Counter()
        """The number of denials on this server since it started, by feature and reason.

        Denials of unlicensed features are counted under an empty feature name.
        """
        self.product_counts: Counter[tuple[str, str]] = Counter()
        """The part of `counts` that was for products, by counted feature and product."""
        self.wait_times = WaitTimeTracker(events, clock)
        events.listeners.append(self._update_denials_from_event)

    def record_refusal(
        self,
        request: CheckoutRequest,
        problem: Problem,
        paid: FeatureCount | None = None,
        demand_s: float | None = math.inf,
    ) -> None:
        """Record that this server refused a checkout request.

        This does not count as a denial yet, because another server may still grant the request.
        `paid` gives the units that it needed, if it is for a product. `demand_s` is for how long,
        at most, it needed only seats, or None if more seats would not have helped.
        """
        client = with_public_id(request.client) if request.client else None
        asker = _request_key(client, request)
        if client is None:
            # Without client information, there is no way to tell whether two requests are the same.
            self._unknown += 1
            asker = (request.id or f"?{self._unknown}", *asker[1:])
        now = self._clock.now()
        waited_s = self.wait_times.record_refused_request(request)
        blocked_s = 0.0 if demand_s is None else max(0.0, waited_s - demand_s)
        attribution = self.attribute_request(request.client, request.version)
        no_demand = False
        if problem.code == DenialCode.NO_SEATS:
            seats = paid or request
            product = Product(request.feature, request.count) if paid else None
            attribution.update(self.find_limits(seats.feature, request.client, product))
            limits = filter(None, (attribution.get("limit"), *attribution.get("other_limits", ())))
            is_too_large = any((each.product_seats or seats.count) > each.seats for each in limits)
            no_demand = demand_s is None or is_too_large
        before = self._pending.get(asker)
        if before is not None:
            if no_demand:
                no_demand = not is_seat_shortage(before)  # One client's requests count as one.
            elif not is_seat_shortage(before):
                before.demand_since_s = max(before.began_s, now - waited_s + blocked_s)
            before.problem = problem
            before.request = request
            before.last_s = now
            before.paid = paid
            before.no_demand = no_demand
            before.attribution = attribution
        elif len(self._pending) < _MAX_OPEN:
            told = self._events.emit(
                EventKind.REFUSED,
                problem.detail,
                client=client,
                reason=problem.code,
                seconds=waited_s,
                blocked=blocked_s,
                no_demand=no_demand,
                **_describe_seats(request, paid),
            )
            began_s = now - waited_s
            self._pending[asker] = _PendingRefusal(
                problem,
                request,
                now,
                now,
                told,
                began_s,
                began_s + blocked_s,
                paid,
                no_demand,
                attribution,
            )

    def record_wait(self, request: CheckoutRequest) -> float:
        """Record that a request is waiting, and return how long it has already waited.

        A waiting client resends its request whenever a long poll times out. The refusal that ended
        the previous poll is therefore not counted as a denial.
        """
        waited_s = self.wait_times.record_waiting_request(request)
        if waited_s:
            client = with_public_id(request.client) if request.client else None
            self._pending.pop(_request_key(client, request), None)
        return waited_s

    def is_refusal_pending(self, request: CheckoutRequest) -> bool:
        """Return whether this server is the one that has refused the request most recently."""
        client = with_public_id(request.client) if request.client else None
        return _request_key(client, request) in self._pending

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
            settle_s = RETRIED_S if refusal.problem.code in RETRYABLE_CODES else SETTLE_S
            if now - refusal.last_s >= settle_s or now - refusal.first_s >= MAX_PENDING_S:
                del self._pending[asker]
                self._record_denial(refusal)

    def close(self) -> None:
        """Emit summary events for this minute's denials that got no event of their own."""
        rest = self._aggregated
        self._aggregated = {}
        self._individual_counts.clear()
        self._listed_bytes = 0
        for total in rest.values():
            if total.unlisted:
                self._emit_denial(total.latest, total.unlisted)
            for requesters in total.list_requesters(self._clock.now()):
                self._emit_denial(total.latest, sum(each.times for each in requesters), requesters)

    def _record_denial(self, refusal: _PendingRefusal) -> None:
        request = refusal.request
        problem = refusal.problem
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
        names = (named, refusal.paid.feature if refusal.paid else "")
        kind = names, problem.code, cause, refusal.no_demand
        is_exact = kind in self._aggregated or len(self._aggregated) < _MAX_AGGREGATES
        total = self._aggregated.setdefault(
            kind if is_exact else (None, *kind[1:]), _DenialTotal(refusal)
        )
        total.latest = refusal
        is_wanted = is_exact and (is_seat_shortage(refusal) or cause == NAMED_USERS)
        if is_wanted and self._listed_bytes < MAX_LISTED_BYTES:
            self._listed_bytes += total.add_requester(refusal)
        else:
            total.unlisted += 1

    def _emit_denial(
        self,
        refusal: _PendingRefusal,
        times: int = 1,
        requesters: list[DeniedRequester] | None = None,
    ) -> None:
        request = refusal.request
        problem = refusal.problem
        is_single = times == 1 and requesters is None
        attribution: Attribution = refusal.attribution if is_single else {}
        self._events.emit(
            EventKind.DENIED,
            problem.detail if times == 1 else f"{times} requests, such as: {problem.detail}",
            client=refusal.event.client if is_single else None,
            reason=problem.code,
            help=self._help(_as_units(request, refusal.paid), problem),
            seconds=refusal.last_s - refusal.began_s,
            blocked=refusal.demand_since_s - refusal.began_s,
            times=times,
            at_cap=refusal.at_cap,
            no_place=problem.cause == NAMED_USERS,
            no_demand=refusal.no_demand,
            requesters=requesters,
            summary=(problem.summary or "") if is_single else "",
            options=(request.options or None) if is_single else None,
            alternatives=(request.alternatives or None) if is_single else None,
            booking=(request.booking or "") if is_single else "",
            **_describe_seats(request, refusal.paid),
            **attribution,
        )

    def _update_denials_from_event(self, stored_event: StoredEvent) -> None:
        """Update the denial statistics from an event of any server in the pool.

        A denial event is added to the recent denials.

        An event may also show that a request refused here was later granted, queued or refused
        elsewhere. This server's refusal was then not the final outcome, and is discarded.
        """
        event = stored_event.event
        if event.kind is EventKind.DENIED:
            self.recent.append(event)
        elif self._pending and (event.kind in _CONTINUATIONS or event.kind is EventKind.REFUSED):
            asker = _request_key(event.client, event.product or event)
            refusal = self._pending.get(asker)
            if refusal is None:
                return
            went_on = event.kind in _CONTINUATIONS and event.time > refusal.event.time
            refused_since = event.kind is EventKind.REFUSED and _event_sort_key(
                event
            ) > _event_sort_key(refusal.event)
            if went_on or refused_since:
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
    seats = paid or request
    product = paid and FeatureCount(request.feature, request.count)
    return {"feature": seats.feature, "count": seats.count, "product": product}


def _event_sort_key(event: PoolEvent) -> tuple[str, str]:
    """Return a sort key that orders the events of all servers the same way on every server."""
    return event.time, event.server
