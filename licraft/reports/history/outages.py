"""Reconstruction of the times at which servers were down, from the events in a usage log."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from operator import itemgetter

from licraft.reports.log.log_events import UsageEvent


@dataclass(slots=True)
class Outage:
    """A time in which a server was down. `end` is None if it has not come back."""

    begin: datetime
    end: datetime | None = None


class OutageLog:
    """Collects the outages of all servers. It must see every event, in log order."""

    def __init__(self) -> None:
        self.latest: datetime | None = None
        """The latest time that the log has reached."""
        self.latest_by_server: dict[str, datetime] = {}
        self.removals: list[datetime] = []
        self._before_process: dict[str, datetime | None] = {}
        """For each server process: `latest` before its first event, or None for a new server."""
        self._changes = defaultdict[str, list[tuple[datetime, bool, datetime | None]]](list)
        """For each server: a time, whether it went down then, and if not, its `_before_process`."""
        self._restarts = defaultdict[str, list[tuple[datetime, datetime]]](list)
        """For each server: the times of a process's last event and of the next one's first."""

    def record_event(self, event: UsageEvent) -> None:
        """Process the next event."""
        process = event.id.rpartition(".")[0]
        if process not in self._before_process:
            is_known = event.server in self.latest_by_server
            self._before_process[process] = self.latest if is_known else None
            if is_known:
                self._restarts[event.server].append(
                    (self.latest_by_server[event.server], event.time)
                )
        # Every release logs these changes only as text.
        if event.kind == "server" and event.text.endswith(" is down"):
            self._changes[event.other].append((event.time, True, None))
        elif (
            event.kind == "server" and event.text.endswith(" is up") and event.other == event.server
        ):
            self._changes[event.other].append((event.time, False, self._before_process[process]))
            self._before_process[process] = None
        elif event.kind == "server" and event.text.endswith(" is no longer in the pool"):
            self._changes[event.other].append((event.time, False, None))
            self.removals.append(event.time)
        self.latest_by_server[event.server] = event.time
        self.advance(event.time)

    def advance(self, time: datetime) -> None:
        """Note that the log has reached `time`."""
        if self.latest is None or time > self.latest:
            self.latest = time

    def is_before_restart(self, server: str, time: datetime) -> bool:
        """Return whether a server logged nothing from `time` until it was restarted."""
        return any(last <= time < first for last, first in self._restarts.get(server, ()))

    def list_outages(self) -> dict[str, list[Outage]]:
        """Return each server's outages, oldest first."""
        return {server: list(self.find_outages(server)) for server in self._changes}

    def find_outages(self, server: str) -> Iterator[Outage]:
        """Yield one server's outages, oldest first."""
        down: datetime | None = None
        for time, went_down, before in sorted(self._changes.get(server, ()), key=itemgetter(0)):
            if went_down:
                down = down or time
                continue
            # Nobody marks a server as down if it restarts quickly, or if the whole pool has
            # stopped. It may then have been down since the last event before its restart.
            if begins := [each for each in (down, before) if each is not None]:
                yield Outage(min(time, *begins), time)
            down = None
        if down is not None:
            yield Outage(down)
