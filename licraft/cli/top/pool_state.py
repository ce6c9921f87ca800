"""The last known state of the pool in `licraft top`, and the sort orders for its features."""

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

from licraft.cli.common.views.pool_summary import (
    count_used_seats,
)
from licraft.schema.checkouts import AuthorizationView
from licraft.schema.events import LINGERING, EventKind, PoolEvent
from licraft.schema.features import FeatureView
from licraft.schema.pool import PoolView
from licraft.schema.queue import QueuedView

MAX_EVENTS = 500
_RECENT = timedelta(hours=1)


@dataclass(slots=True)
class ObservedPool:
    """The pool's state as of the last successful poll, with recent events."""

    pool: PoolView
    features: list[FeatureView]
    holders: list[AuthorizationView] = field(default_factory=list)
    """The checkouts of the feature named by `holders_feature`, oldest first."""
    holders_feature: str = ""
    events: deque[PoolEvent] = field(default_factory=lambda: deque(maxlen=MAX_EVENTS))
    """The most recent events, newest last."""
    denials: deque[PoolEvent] = field(default_factory=lambda: deque(maxlen=1000))
    queue: list[QueuedView] = field(default_factory=list)
    """The first requests that are waiting for the feature named by `holders_feature`."""
    outage_message: str = ""
    """A message saying since when and why no server has responded; empty while the pool is
    reachable.
    """

    def record_event(self, event: PoolEvent) -> None:
        """Add a pool event to the list of recent events that `licraft top` shows.

        A denied checkout is also added to the list of recent denials.
        """
        # Another server may have granted a refused request.
        if event.kind is not EventKind.REFUSED and not event.checkout.startswith(LINGERING):
            self.events.append(event)
        if event.kind is EventKind.DENIED:
            self.denials.append(event)

    def count_recent_denials(self) -> Counter[str]:
        """Return the number of denials in the last hour, by feature."""
        begin = (datetime.now(UTC) - _RECENT).isoformat()[:19]
        return Counter(event.feature for event in self.denials if event.time >= begin)


def _fullness_sort_key(seats: FeatureView) -> tuple[object, ...]:
    counts = seats.seat_counts
    return -seats.wanted, -counts.fullness, -counts.in_use, seats.feature


SORT_ORDERS: dict[str, Callable[[FeatureView, Counter[str]], tuple[object, ...]]] = {
    "fullest": lambda seats, _: _fullness_sort_key(seats),
    "most in use": lambda seats, _: (-count_used_seats(seats), seats.feature),
    "most denied": lambda seats, denied: (-denied[seats.feature], *_fullness_sort_key(seats)),
    "name": lambda seats, _: (seats.feature,),
}
"""The sort key function for each order in which features can be listed."""
