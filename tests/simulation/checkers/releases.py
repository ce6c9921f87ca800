"""No command is committed before every server's release can read it.

A release supports the command versions up to its own (`licraft.core.state_version`).
"""

from collections.abc import Mapping

from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from simulation.checkers.entry import Entry


class Releases:
    """Compares each command's version with what the server that applies it knows."""

    def __init__(self, knows: Mapping[str, int] | None):
        """`knows` has the servers that are upgraded; without it, all know this release's."""
        self._knows = knows

    def check(self, entry: Entry) -> str:
        """After each entry that is more than renewals."""
        if entry.renews:
            return ""
        known = LATEST_STATE_VERSION
        if self._knows is not None:
            known = self._knows.get(entry.server, OLDEST_SERVED_VERSION)
        new = [type(c).__name__ for c in entry.commands if known < c.SINCE]
        return f"{entry.server} knows version {known}, and has to apply {new}" if new else ""
