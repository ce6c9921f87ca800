"""Detection of usage logs that come from different pools.

Events name no pool. But every server logs the events of its whole pool, so two logs of one pool
that cover the same time have events in common.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from heapq import merge
from itertools import combinations
from pathlib import Path

from licraft.cli.common.terminal.errors import CommandError
from licraft.cli.common.terminal.output import sanitize_for_terminal
from licraft.reports.log.log_events import UsageEvent, UsageLogReader
from licraft.server.usage.log_files import read_time_range
from licraft.util.clock import format_timestamp

_MAX_COMPARED = 100_000
"""How many events are remembered. The servers log them in slightly different orders."""
_SECOND = timedelta(seconds=1)


@dataclass(frozen=True, slots=True)
class LogCopy:
    """A usage log's directory, and the times of its first and last events."""

    directory: Path
    begin: datetime
    end: datetime


@dataclass(slots=True)
class _Features:
    """The features that occur in a log, and those whose licensed seats it records."""

    seen: set[str] = field(default_factory=set)
    licensed: set[str] = field(default_factory=set)


def require_one_pool(logs: Sequence[LogCopy], until: datetime) -> None:
    """Raise CommandError if a report would compare one pool's license with another's usage."""
    features: dict[LogCopy, _Features] = {}
    for one, two in combinations(logs, 2):
        if max(one.begin, two.begin) >= until or not _are_unrelated(one, two):
            continue
        for log in {one, two} - features.keys():
            features[log] = _collect_features(log)
        first, second = features[one], features[two]
        if shared := (first.licensed & second.seen) | (second.licensed & first.seen):
            raise CommandError(
                f"{one.directory} and {two.directory} are the logs of different pools: they cover "
                "the same time, but have no event in common. A report would compare both pools' "
                f"use of {sanitize_for_terminal(min(shared))} with one pool's license. Run one "
                "report for each pool"
            )


def _are_unrelated(one: LogCopy, two: LogCopy) -> bool:
    begin, end = max(one.begin, two.begin), min(one.end, two.end)
    if begin >= end:  # One may continue the other.
        return False
    bounds = [format_timestamp(time.timestamp()) for time in (begin, end + _SECOND)]

    def read(log: LogCopy) -> Iterator[tuple[datetime, str, bool]]:
        return ((event.time, event.id, log is one) for event in _read_events(log, *bounds))

    # IDs alone are not enough: two pools' servers may have the same name and start time.
    seen: set[tuple[datetime, str, bool]] = set()
    active = set()
    for time, id, is_first in merge(read(one), read(two)):
        if (time, id, not is_first) in seen:
            return False
        if len(seen) > _MAX_COMPARED:
            seen.clear()
        seen.add((time, id, is_first))
        active.add(is_first)
    return len(active) == 2  # Otherwise, one may fill a gap in the other.


def _collect_features(log: LogCopy) -> _Features:
    """A site's log has none, because its usage does count against its parent's license."""
    found = _Features()
    is_site = False
    for event in _read_events(log, "", ""):
        found.seen.add(event.feature)
        if event.kind == "license":
            is_site = event.licensed is None
            found.licensed.update(event.licensed or ())
    return _Features() if is_site else _Features(found.seen | found.licensed, found.licensed)


def _read_events(log: LogCopy, begin: str, end: str) -> Iterator[UsageEvent]:
    return UsageLogReader().read([read_time_range(log.directory, begin, end)])
