"""The notices of a server that is no part of a working pool: no leader can tell of it.

Of the servers that still hear each other only the first tells. Nothing can be committed, so it
alone knows its messages: after a restart it tells lasting trouble again, and not its end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace

from licraft.clock import iso
from licraft.machine.notifying import Message
from licraft.replication.engine import EngineStatus
from licraft.server.log.here import Here

_LEAST_S = 15.0
"""A start or an election is no trouble, however soon people want to be told."""
_MOST = 10
"""Of the messages that no channel takes, the latest so many are kept."""


class CutOff:
    """Makes a message when one server has been cut off for a while, and one when it is back."""

    def __init__(self, here: Here, line: Callable[[], str]) -> None:
        """`line` says why the server is cut off, and is empty if it is not."""
        self._here = here
        self._line = line
        self._since_s: float | None = None
        self._begun: Message | None = None
        self.due: deque[Message] = deque(maxlen=_MOST)
        """The messages to send, the oldest first."""

    def look(self, status: EngineStatus) -> None:
        """Add a message if there is news."""
        here, line = self._here, self._line()
        if bool(line) == (self._begun is not None):
            self._since_s = None
            return
        if self._since_s is None:
            self._since_s = here.now()
        lasted_s = here.now() - self._since_s
        if lasted_s < max(_LEAST_S, here.config.notify_after_s):
            return
        if self._begun is not None:
            self.due.append(replace(self._begun, id=f"{self._begun.id}.over", over=True))
            self._begun = self._since_s = None
        elif "servers" not in here.state.muted and self._is_first(status):
            pool = here.config.pool
            # Servers that were cut off together agree in these numbers; one grows before a return.
            id = f"{pool}.cut-off.{status.term}.{here.state.membership}"
            since = iso(here.clock.wall() - lasted_s)
            self._begun = Message(id, here.state.shown_as or pool, here.name, line, since)
            self._since_s = None
            self.due.append(self._begun)

    def _is_first(self, status: EngineStatus) -> bool:
        me = self._here.name
        return me not in self._here.state.voters or all(me < other for other in status.connected)
