"""The alert of a server that is not part of a working pool, which no leader can send.

Of the servers that still reach each other, only the first sends it. Nothing can be committed, so
that server alone knows of it: after a restart it sends the alert again, and misses its resolution.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from licraft.clock import iso
from licraft.monitoring import alerts
from licraft.pool_bodies import Concern
from licraft.replication.engine import EngineStatus
from licraft.server.administration.outbox import Notification, alert_of
from licraft.server.log.here import Here

_MIN_DELAY_S = 15.0
"""A start or an election is no alert, however short `notify.after` is."""


class CutOff:
    """Raises an alert when this server has been cut off for a while, and resolves it."""

    def __init__(self, here: Here, find_alert: Callable[[], Concern | None]) -> None:
        """`find_alert` says why the server is cut off, if it is."""
        self._here = here
        self._find_alert = find_alert
        self._changed_s: float | None = None
        self._latest: Notification | None = None

    def check(self, status: EngineStatus) -> Notification | None:
        """The latest notification, if there has been one."""
        here, latest, concern = self._here, self._latest, self._find_alert()
        if concern is not None and not alerts.is_alert(concern):
            concern = None
        is_raised = latest is not None and latest.state == "begun"
        if (concern is not None) == is_raised:
            self._changed_s = None
            return latest
        if self._changed_s is None:
            self._changed_s = here.now()
        lasted_s = here.now() - self._changed_s
        if lasted_s < max(_MIN_DELAY_S, here.config.notify_after_s):
            return latest and replace(latest, on_hold=True)
        time = iso(here.clock.wall() - lasted_s)
        if concern is None and latest is not None:
            alert = replace(latest.alert, id=f"{latest.alert.id}.over", time=time)
            self._latest, self._changed_s = Notification("over", alert), None
        elif concern and concern.topic not in here.state.muted and self._is_first(status):
            pool = here.config.pool
            # Servers that were cut off together agree in these numbers; one grows before a return.
            id = f"{pool}.cut-off.{status.term}.{here.state.membership}"
            alert = alert_of(pool, concern, id, time, time)
            if concern.code == "quorum_lost":  # One incident, whichever server reports it.
                alert = replace(alert, key=f"{pool}.{concern.code}")
            self._latest, self._changed_s = Notification("begun", alert), None
        return self._latest

    def _is_first(self, status: EngineStatus) -> bool:
        me = self._here.name
        return me not in self._here.state.voters or all(me < other for other in status.connected)
