"""The alert that a server sends when it is cut off from the rest of the pool.

The leader normally sends all alerts, but a server that is cut off cannot reach a leader.

Among the servers that can still reach each other, only the one whose name sorts first sends the
alert. Nothing can be committed to the Raft log, so only that server knows that the alert was sent.
If that server restarts, it therefore either repeats the alert or never reports that the problem is
resolved.
"""

from collections.abc import Callable
from dataclasses import replace

from licraft.alerts import alerts
from licraft.replication.engine import EngineStatus
from licraft.schema.pool import Concern
from licraft.server.context import ServerContext
from licraft.server.health.delivery_queue import Notification, to_outgoing_alert
from licraft.util.clock import format_timestamp

_MIN_DELAY_S = 15.0
"""The minimum delay, even if `notify.after` is shorter, so that startups and elections raise no
alert.
"""


class IsolationAlerter:
    """Raises an alert when this server has been cut off from the pool for a while.

    It resolves the alert when the isolation ends.
    """

    def __init__(self, context: ServerContext, find_alert: Callable[[], Concern | None]) -> None:
        """Create an alerter that calls `find_alert` to check for isolation.

        `find_alert` returns an alert that explains why this server is cut off, or None if it is
        not.
        """
        self._context = context
        self._find_alert = find_alert
        self._changed_s: float | None = None
        self._latest: Notification | None = None

    def update(self, status: EngineStatus) -> Notification | None:
        """Raise or resolve the alert that this server is cut off from the pool, if that is due.

        Return the latest notification about it, or None if there is none.
        """
        context = self._context
        latest = self._latest
        current_alert = self._find_alert()
        if current_alert is not None and not alerts.needs_attention(current_alert):
            current_alert = None
        is_raised = latest is not None and latest.state == "begun"
        if (current_alert is not None) == is_raised:
            self._changed_s = None
            return latest
        if self._changed_s is None:
            self._changed_s = context.now()
        lasted_s = context.now() - self._changed_s
        if lasted_s < max(_MIN_DELAY_S, context.config.notify_after_s):
            return latest and replace(latest, on_hold=True)
        time = format_timestamp(context.clock.wall() - lasted_s)
        if current_alert is None and latest is not None:
            alert = replace(latest.alert, id=f"{latest.alert.id}.over", time=time)
            self._latest = Notification("over", alert)
            self._changed_s = None
        elif (
            current_alert
            and current_alert.topic not in context.state.muted
            and self._is_designated_sender(status)
        ):
            pool = context.config.pool
            # Servers that were cut off together have the same term and membership number. One of
            # these increases before the servers rejoin the pool.
            id = f"{pool}.cut-off.{status.term}.{context.state.membership}"
            alert = to_outgoing_alert(pool, current_alert, id, time, time)
            if current_alert.code == "quorum_lost":  # One incident, whichever server reports it.
                alert = replace(alert, key=f"{pool}.{current_alert.code}")
            self._latest = Notification("begun", alert)
            self._changed_s = None
        return self._latest

    def _is_designated_sender(self, status: EngineStatus) -> bool:
        own_name = self._context.name
        return own_name not in self._context.state.voters or all(
            own_name < other for other in status.connected
        )
