"""Remembers how long people have waited for each feature of late, and how long they held its seats.

The stream begins with the last events of the usage log, so a restart forgets nothing of that.
A wait that began for a limit, opening hours or a booking says nothing about seats, and is left out.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict, deque
from datetime import datetime
from statistics import median
from typing import NamedTuple

from licraft.monitoring.events import LINGERING, EventKind
from licraft.monitoring.queue import HELD_BACK
from licraft.server.events.stream import Events, Told
from licraft.wire import ClientInfo

_WAITS, _HOLDS = 20, 50
"""How many waits and checkouts of a feature are remembered."""
_WAITED_S = 1.0
"""Seats that had to be borrowed first come sooner: nobody calls that waiting."""
_CLIENTS = 20_000
"""How many clients that were held back are remembered."""
_ENDS = (EventKind.RETURNED, EventKind.EXPIRED)
_DAY_S = 86_400.0
_LEAST = 3
"""Fewer waits say nothing of the pace."""
_STALLED, _SLACK_S = 3, 60.0
"""A queue that has stood for so many times its pace, and these seconds more, has no pace."""


class _Wait(NamedTuple):
    end_s: float
    seconds: float
    seats: int


class Turnover:
    """The last waits and checkouts of each feature in the whole pool."""

    def __init__(self, events: Events) -> None:
        self._waits: dict[str, deque[_Wait]] = defaultdict(lambda: deque(maxlen=_WAITS))
        self._held: dict[str, deque[float]] = defaultdict(lambda: deque(maxlen=_HOLDS))
        self._held_back: OrderedDict[ClientInfo | None, None] = OrderedDict()
        """The clients that were held back when their latest wait began."""
        for told in events.after(0):
            self._listen(told)
        events.listeners.append(self._listen)

    @property
    def waited_for(self) -> list[str]:
        """The features that somebody has waited for."""
        return list(self._waits)

    def usual_s(self, feature: str) -> float | None:
        """For how long people have waited for a feature of late; None if nobody has."""
        waits = self._waits.get(feature)
        return round(median(wait.seconds for wait in waits), 1) if waits else None

    def held_s(self, feature: str) -> list[float]:
        """For how long the last checkouts of a feature were held, the shortest first."""
        return sorted(round(seconds, 1) for seconds in self._held.get(feature, ()))

    def pace_s(self, feature: str, since_s: float, now_s: float) -> float | None:
        """The seconds of waiting in which the queue got one seat, in the last day.

        The present queue is there since `since_s`. None if too few were served, or if the queue
        stands for much longer than that.
        """
        waits = [wait for wait in self._waits.get(feature, ()) if now_s - wait.end_s < _DAY_S]
        if len(waits) < _LEAST:
            return None
        # Only the time in which somebody waited counts, and it counts once.
        busy_s, until_s = 0.0, float("-inf")
        for wait in sorted(waits, key=lambda wait: wait.end_s - wait.seconds):
            busy_s += max(0.0, min(wait.seconds, wait.end_s - until_s))
            until_s = max(until_s, wait.end_s)
        if now_s - max(since_s, until_s) > _STALLED * busy_s / len(waits) + _SLACK_S:
            return None
        return round(busy_s / sum(wait.seats for wait in waits), 2)

    def _listen(self, told: Told) -> None:
        event = told.event
        if event.kind is EventKind.WAITING:
            self._held_back.pop(event.client, None)
            if event.reason in HELD_BACK:
                self._held_back[event.client] = None
            if len(self._held_back) > _CLIENTS:
                self._held_back.popitem(last=False)
        elif event.kind is EventKind.GRANTED and event.seconds >= _WAITED_S:
            if event.client in self._held_back:
                return
            end_s = datetime.fromisoformat(event.time).timestamp()
            self._waits[event.feature].append(_Wait(end_s, event.seconds, max(1, event.count)))
        elif event.kind in _ENDS and not event.checkout.startswith(LINGERING):
            self._held[event.feature].append(event.seconds)
