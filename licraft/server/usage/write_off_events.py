"""Makes the usage event of a write-off again if a crash has lost it.

The server that commits a write-off emits its event, and may crash before the event has reached a
disk or a peer. The replicated state keeps the write-off until the offline seats would have expired,
so the leader can compare it with its own events. Reports ignore a duplicate.
"""

from collections.abc import Callable

from licraft.core.log.events import AppliedEntry, PoolHeldChanged
from licraft.core.seats.pool_held_seats import HoldEndReason
from licraft.replication.engine import EngineStatus
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.util.clock import format_timestamp

_DELIVERY_S = 5.0
"""How long the original event may take to arrive from another server."""


class WriteOffRecovery:
    """Watches each write-off until this server's event stream has its event."""

    def __init__(
        self,
        context: ServerContext,
        events: EventStream,
        emit: Callable[[PoolHeldChanged, float], None],
    ) -> None:
        """`emit` emits the event of a change that happened the given number of seconds ago."""
        self._context = context
        self._events = events
        self._emit = emit
        self._unconfirmed: set[str] = set()
        self._timer = IntervalTimer(1.0)

    def on_snapshot_restored(self) -> None:
        """Watch the write-offs in a snapshot."""
        held = self._context.state.pool_held
        self._unconfirmed = {id for id, holding in held.items() if holding.written_off_at_s}

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """Watch the write-offs in a log entry, also if it is replayed after a restart."""
        for event in applied.events:
            if isinstance(event, PoolHeldChanged) and event.end == HoldEndReason.WRITTEN_OFF:
                self._unconfirmed.add(event.id)

    def tick(self, status: EngineStatus) -> None:
        """Emit the missing events, if this server leads."""
        if not (self._unconfirmed and self._timer.start_if_due(self._context.now())):
            return
        known = [stored.event for stored in self._events.events_after(0)]
        self._unconfirmed -= {e.checkout for e in known if e.reason == HoldEndReason.WRITTEN_OFF}
        for id in sorted(self._unconfirmed):
            holding = self._context.state.pool_held.get(id)
            at_s = holding.written_off_at_s if holding else 0
            age_s = self._context.clock.wall() - at_s
            # An older event than the stream remembers was checked while it was recent.
            if not (holding and at_s) or (known and format_timestamp(at_s + 1) < known[0].time):
                self._unconfirmed.remove(id)
            elif status.leads and age_s > _DELIVERY_S:
                self._unconfirmed.remove(id)
                self._emit(
                    PoolHeldChanged(
                        id,
                        holding.purpose,
                        holding.feature,
                        holding.written_off,
                        holding.client,
                        HoldEndReason.WRITTEN_OFF,
                        holding.product,
                    ),
                    age_s,
                )
