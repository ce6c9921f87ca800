"""Returns this server's idle seats to the free pool (see `core.counting.idle_seats`)."""

from itertools import islice

from licraft.core.counting import idle_seats
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.lender import Lender

IDLE_S = 4.0
"""How long a server keeps too many unused seats, so that a lull in requests moves none."""
_CHECK_INTERVAL_S = 0.9
"""A little less than the interval between the ticks of an idle server."""
_FEATURES_PER_CHECK = 1_000


class IdleSeatReturner:
    """Keeps this server at or below half of each feature's unused seats."""

    def __init__(self, context: ServerContext, grants: GrantManager, lender: Lender) -> None:
        self._context = context
        self._grants = grants
        self._lender = lender
        self._timer = IntervalTimer(_CHECK_INTERVAL_S)
        self._next_feature = 0
        self._idle_since_s: dict[str, float] = {}

    def tick(self) -> None:
        """Release the seats that have been idle at every check for `IDLE_S`."""
        now = self._context.now()
        if not self._timer.start_if_due(now):
            return
        before, self._idle_since_s = self._idle_since_s, {}
        state = self._context.state
        if not idle_seats.tolerates_a_failure(state) or not self._grants.may_grant():
            return
        features = state.table.features
        begin = self._next_feature if self._next_feature < len(features) else 0
        self._next_feature = begin + _FEATURES_PER_CHECK
        for feature in dict.fromkeys([*before, *islice(features, begin, self._next_feature)]):
            seats = features.get(feature)
            if seats is None or not (count := self._count_idle_seats(seats)):
                continue
            since_s = before.get(feature, now)
            if now - since_s < IDLE_S:
                self._idle_since_s[feature] = since_s
            else:
                self._lender.return_idle_seats(self._grants.queue(feature), count)

    def _count_idle_seats(self, seats: FeatureSeats) -> int:
        name = self._context.name
        if not seats.allocations.get(name) or seats.has_unlimited_seats:
            return 0
        unused = idle_seats.list_unused_seats(self._context.state, seats)
        if not idle_seats.count_idle_seats(unused, name):
            return 0
        queue = self._grants.queue(seats.feature)
        if queue.ready or queue.borrow is not None or queue.set_aside:
            return 0
        unused[name] = self._grants.grantable_seats(queue)  # The report can be a second old.
        return min(
            idle_seats.count_idle_seats(unused, name),
            idle_seats.count_returnable_seats(seats, name),
        )
