"""Shortens the kernel's accept queue while a server cannot keep up with new connections.

A long queue absorbs a burst. Under sustained overload, as when thousands of clients fail over, it
only adds delay: clients give up while they are queued, or connect to another server as well, and
the work for their connections is wasted. With a short queue, the kernel ignores excess connection
attempts at no cost to the server, and those clients try again later.
"""

import socket
from collections.abc import Sequence

from licraft.util.portable.sockets import measure_accept_queue

BACKLOG = 2048
"""The usual length. A server can complete about this many handshakes while clients wait for one."""
OVERLOAD_BACKLOG = 128
_OVERLOADED_AFTER_CHECKS = 2
_RECOVERED_AFTER_CHECKS = 5


class AcceptQueues:
    """Switches the backlog of a server's listening sockets between a long and a short one."""

    def __init__(self, backlog: int = BACKLOG, overload_backlog: int = OVERLOAD_BACKLOG) -> None:
        self.backlog = self._usual_backlog = backlog
        self._overload_backlog = overload_backlog
        self._streak = 0
        """How many consecutive checks have called for the other backlog."""

    def check(self, sockets: Sequence[socket.socket]) -> None:
        """Look at the queues, and change the backlog if necessary. Call this once a second."""
        is_long = self.backlog == self._usual_backlog
        is_crowded = any(map(_is_crowded, sockets))
        self._streak = self._streak + 1 if is_crowded == is_long else 0
        if self._streak >= (_OVERLOADED_AFTER_CHECKS if is_long else _RECOVERED_AFTER_CHECKS):
            self.backlog = self._overload_backlog if is_long else self._usual_backlog
            self._streak = 0
            for listening in sockets:
                listening.listen(self.backlog)


def _is_crowded(listening: socket.socket) -> bool:
    queued, maximum = measure_accept_queue(listening)
    return 4 * queued > maximum
