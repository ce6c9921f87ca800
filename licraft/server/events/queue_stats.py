"""Each feature's recent wait times and checkout durations, used to estimate waits.

The statistics come from the event stream, which is reloaded from the usage log, so they survive a
restart. Waits caused by a policy limit, a policy's time restriction or a batch job's booking are
excluded, because they say nothing about seat availability.
"""

from collections import OrderedDict, defaultdict, deque
from datetime import datetime
from statistics import median
from typing import NamedTuple

from licraft.schema.checkouts import ClientInfo
from licraft.schema.demand import MIN_WAIT_S
from licraft.schema.events import LINGERING, EventKind
from licraft.schema.queue import NON_COMPETING_REASONS
from licraft.server.events.stream import EventStream, StoredEvent

_WAITS, _HOLDS = 20, 50
"""How many recent waits and checkouts are kept for each feature."""
_MAX_CLIENTS = 20_000
"""The maximum number of clients that are remembered as not competing for seats."""
_ENDS = (EventKind.RETURNED, EventKind.EXPIRED)
_DAY_S = 86_400.0
_MIN_WAITS = 3
"""The minimum number of waits needed to estimate how fast a queue moves."""
_STALLED, _SLACK_S = 3, 60.0
"""A queue is stalled after this many average service intervals, plus this many seconds."""


class _CompletedWait(NamedTuple):
    end_s: float
    seconds: float
    seats: int


class QueueStats:
    """The most recent wait times and checkout durations of each feature in the whole pool."""

    def __init__(self, events: EventStream) -> None:
        self._waits: dict[str, deque[_CompletedWait]] = defaultdict(lambda: deque(maxlen=_WAITS))
        self._hold_times: dict[str, deque[float]] = defaultdict(lambda: deque(maxlen=_HOLDS))
        self._non_competing: OrderedDict[ClientInfo | None, None] = OrderedDict()
        """The clients that were not competing for seats when their latest wait began."""
        for stored in events.events_after(0):
            self._record_wait_or_checkout_duration(stored)
        events.listeners.append(self._record_wait_or_checkout_duration)

    @property
    def features_with_waits(self) -> list[str]:
        """The features for which at least one wait has been recorded."""
        return list(self._waits)

    def median_wait_s(self, feature: str) -> float | None:
        """Return a feature's median recent wait in seconds, or None if nobody has waited."""
        waits = self._waits.get(feature)
        return round(median(wait.seconds for wait in waits), 1) if waits else None

    def checkout_durations_s(self, feature: str) -> list[float]:
        """Return the durations of a feature's most recent checkouts in seconds, shortest first."""
        return sorted(round(seconds, 1) for seconds in self._hold_times.get(feature, ()))

    def average_wait_per_seat_s(self, feature: str, since_s: float, now_s: float) -> float | None:
        """Return how many seconds a feature's queue took, on average, to advance by one seat.

        The average covers the last 24 hours. Return None if too few requests were served, or if the
        queue has been stalled for much longer than the average. `since_s` is when the current queue
        formed.
        """
        waits = [wait for wait in self._waits.get(feature, ()) if now_s - wait.end_s < _DAY_S]
        if len(waits) < _MIN_WAITS:
            return None
        # Count only the time during which a request was waiting, and count overlapping waits once.
        busy_s = 0.0
        until_s = float("-inf")
        for wait in sorted(waits, key=lambda wait: wait.end_s - wait.seconds):
            busy_s += max(0.0, min(wait.seconds, wait.end_s - until_s))
            until_s = max(until_s, wait.end_s)
        if now_s - max(since_s, until_s) > _STALLED * busy_s / len(waits) + _SLACK_S:
            return None
        return round(busy_s / sum(wait.seats for wait in waits), 2)

    def _record_wait_or_checkout_duration(self, stored_event: StoredEvent) -> None:
        event = stored_event.event
        if event.kind is EventKind.WAITING:
            self._non_competing.pop(event.client, None)
            if event.reason in NON_COMPETING_REASONS:
                self._non_competing[event.client] = None
            if len(self._non_competing) > _MAX_CLIENTS:
                self._non_competing.popitem(last=False)
        elif event.kind is EventKind.GRANTED and event.seconds >= MIN_WAIT_S:
            if event.client in self._non_competing:
                return
            end_s = datetime.fromisoformat(event.time).timestamp()
            self._waits[event.feature].append(
                _CompletedWait(end_s, event.seconds, max(1, event.count))
            )
        elif event.kind in _ENDS and not event.checkout.startswith(LINGERING):
            self._hold_times[event.feature].append(event.seconds)
