"""Verification of how long clients claim to have waited for seats.

A client that fails over to another server, or reconnects after a server restart, reports how long
it has `waited`. That claim is accepted only for the period in which the pool's servers saw the
client's requests, with gaps of at most `MAX_GAP_S`. A client therefore cannot jump the queue by
sending a large number. A server learns from events which clients have sent requests to its peers,
or to itself before a restart.
"""

import math
from datetime import datetime
from typing import NamedTuple

from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.demand import is_seat_shortage
from licraft.schema.events import EventKind, PoolEvent
from licraft.schema.fields import SLICE_S
from licraft.schema.public_client_ids import hash_client_id
from licraft.schema.queue import NON_COMPETING_REASONS
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.util.clock import Clock

MAX_GAP_S = 120.0
"""How long a client may take between two waits to find a server that lets it continue waiting."""
_MAX_EVENT_DELAY_S = 2.0
"""The maximum assumed delay between an event and its arrival at this server."""
_MAX_TRACKED = 50_000
RETRYABLE_CODES = (
    DenialCode.NO_QUORUM,
    DenialCode.RECOVERING,
    DenialCode.DRAINING,
    DenialCode.OVERLOADED,
)
_FINAL_DENIALS = [
    (EventKind.DENIED, code) for code in (DenialCode.NO_SEATS, DenialCode.LIMIT_REACHED)
]

type _WaitKey = tuple[str, str, int]
"""Identifies a wait by the client's public ID, the feature and the number of seats."""


class _ObservedWait(NamedTuple):
    since_s: float
    until_s: float
    """When the wait is considered abandoned if the client sends no further request."""
    demand_since_s: float = math.inf
    """Since when the client has needed only seats, if it did when it was last seen."""


class WaitTimeTracker:
    """Tracks how long each client has been requesting seats anywhere in the pool.

    It uses the requests made to this server, and the events of its peers.
    """

    def __init__(self, events: EventStream, clock: Clock) -> None:
        self._clock = clock
        self._start_s = clock.wall()
        self._observed: dict[_WaitKey, _ObservedWait] = {}
        events.listeners.append(self._record_request_from_event)

    def record_waiting_request(self, request: CheckoutRequest) -> float:
        """Record that a checkout request starts to wait on this server.

        Return the seconds that its client has already waited anywhere in the pool.
        """
        now = self._clock.now()
        since_s = self._record_request(_wait_key(request), now, request.wait)
        return min(now - since_s, _claimed_wait_s(request))

    def record_refused_request(self, request: CheckoutRequest) -> float:
        """Record a request that this server refuses, and return its total wait in seconds."""
        now = self._clock.now()
        since_s = self._record_request(_wait_key(request), now, 0.0)
        return min(now - since_s, _claimed_wait_s(request) + request.wait)

    def find_demand_start_s(self, request: CheckoutRequest) -> float:
        """Return since when a request that continues its wait on this server has needed seats."""
        known = self._observed.get(_wait_key(request))
        return min(self._clock.now(), known.demand_since_s if known else math.inf)

    def _record_request(
        self, key: _WaitKey, since_s: float, wait_s: float, demand_since_s: float | None = None
    ) -> float:
        """Record that a client is requesting seats, and return when its current wait began."""
        now = self._clock.now()
        until_s = now + min(wait_s, SLICE_S) + MAX_GAP_S
        known = self._observed.pop(key, None)
        if known is not None and now <= known.until_s:
            since_s = min(since_s, known.since_s)
            until_s = max(until_s, known.until_s)
            if demand_since_s is None:
                demand_since_s = known.demand_since_s
        self._observed[key] = _ObservedWait(
            since_s, until_s, math.inf if demand_since_s is None else demand_since_s
        )
        if len(self._observed) > _MAX_TRACKED:
            del self._observed[next(iter(self._observed))]
        return since_s

    def _record_request_from_event(self, stored_event: StoredEvent) -> None:
        """Note from an event that a client was already requesting seats earlier or elsewhere.

        The event comes from another server, or from this server before it restarted.
        """
        event = stored_event.event
        if event.client is None or not event.client.id:
            return
        asked = event.product or event
        wish = event.client.id, asked.feature, asked.count
        if event.kind is EventKind.WAITING:
            at_s = self._monotonic_time_s(event)
            self._record_request(wish, at_s, event.seconds)
            known = self._observed[wish]
            is_demand = event.reason not in NON_COMPETING_REASONS
            since_s = min(at_s, known.demand_since_s) if is_demand else math.inf
            self._observed[wish] = known._replace(demand_since_s=since_s)
        elif event.kind is EventKind.REFUSED:
            since_s = self._clock.now() - event.seconds
            # A server that fails a request does not change what the client needs.
            demand_since_s = None if event.reason in RETRYABLE_CODES else math.inf
            if is_seat_shortage(event):
                demand_since_s = since_s + event.blocked
            self._record_request(wish, since_s, 0.0, demand_since_s)
        elif event.kind is EventKind.GRANTED and wish in self._observed:
            # The client may have requested more seats since this grant.
            known = self._observed[wish]
            at_s = self._monotonic_time_s(event)
            self._observed[wish] = known._replace(
                since_s=max(known.since_s, at_s), demand_since_s=max(known.demand_since_s, at_s)
            )
        elif (event.kind, event.reason) in _FINAL_DENIALS and self._is_before_startup(event):
            # Only before startup: a more recent wait may still be going on.
            self._observed.pop(wish, None)

    def _is_before_startup(self, event: PoolEvent) -> bool:
        """Return whether an event happened before this server started."""
        return datetime.fromisoformat(event.time).timestamp() < self._start_s

    def _monotonic_time_s(self, event: PoolEvent) -> float:
        """Convert an event's timestamp to this server's monotonic clock."""
        ago_s = self._clock.wall() - datetime.fromisoformat(event.time).timestamp()
        if not self._is_before_startup(event):
            ago_s = min(ago_s, _MAX_EVENT_DELAY_S)  # The clocks of two servers may differ.
        return self._clock.now() - max(0.0, ago_s)


def _wait_key(request: CheckoutRequest) -> _WaitKey:
    sent = request.client.id if request.client else ""
    return hash_client_id(sent or request.id or ""), request.feature, request.count


def _claimed_wait_s(request: CheckoutRequest) -> float:
    return request.waited if isinstance(request.waited, float) else 0.0
