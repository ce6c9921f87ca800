"""Reconstruction of the times at which servers were down, from the events in a usage log."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from operator import attrgetter
from typing import NamedTuple

from licraft.reports.log.log_events import UsageEvent
from licraft.schema.events import ORDERLY


@dataclass(slots=True)
class Outage:
    """A time in which a server was down. `end` is None if it has not come back."""

    begin: datetime
    end: datetime | None = None
    is_orderly: bool = False

    def overlaps(self, other: Outage) -> bool:
        """Return whether both servers were down at some time."""
        return all(a.end is None or b.begin < a.end for a, b in ((self, other), (other, self)))


class _Change(NamedTuple):
    """A server went down or came up. If known, `since` is when it was last in service."""

    time: datetime
    went_down: bool
    since: datetime | None = None
    is_orderly: bool = False


class OutageLog:
    """Collects the outages of all servers. It must see every event, in log order."""

    def __init__(self) -> None:
        self.latest: datetime | None = None
        """The latest time that the log has reached."""
        self.latest_by_server: dict[str, datetime] = {}
        self.removals: list[datetime] = []
        self._before_process: dict[str, datetime | None] = {}
        """For each server process: `latest` before its first event, or None for a new server."""
        self._changes = defaultdict[str, list[_Change]](list)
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
        since = event.time - timedelta(seconds=event.silent) if event.ttl else None
        # Every release logs these changes only as text.
        if event.kind == "server" and event.text.endswith(" is down"):
            self._changes[event.other].append(_Change(event.time, True, since))
        elif (
            event.kind == "server" and event.text.endswith(" is up") and event.other == event.server
        ):
            # Nobody marks a server as down if it restarts quickly, or if the whole pool has
            # stopped. It may then have been down since the last event before its restart.
            since = since or self._before_process[process]
            change = _Change(event.time, False, since, event.reason == ORDERLY)
            self._changes[event.other].append(change)
            self._before_process[process] = None
        elif event.kind == "server" and event.text.endswith(" is no longer in the pool"):
            self._changes[event.other].append(_Change(event.time, False))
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
        for change in sorted(self._changes.get(server, ()), key=attrgetter("time")):
            if change.went_down:
                down = down or change.since or change.time
                continue
            if begins := [each for each in (down, change.since) if each is not None]:
                yield Outage(min(change.time, *begins), change.time, change.is_orderly)
            down = None
        if down is not None:
            yield Outage(down)
