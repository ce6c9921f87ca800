"""Passes a usage log to a report, as summaries where they give the same result, or else as events.

A summary was computed without the events before it, so it does not apply if one of its checkouts
reuses the ID of a checkout that the report is still tracking. Plain checkouts that begin in one
summary and end in the next are matched in bulk, because a busy pool has thousands at each boundary.
"""

import zlib
from collections.abc import Iterable, Iterator
from datetime import datetime
from itertools import chain, compress, islice, pairwise
from typing import NamedTuple, Protocol

import numpy as np
from msgspec.structs import replace

from licraft.reports.log.columns import Integers, decode_column, hash_id, hash_ids, may_contain_any
from licraft.reports.log.log_events import END_KINDS, UsageEvent, UsageLogReader
from licraft.reports.log.log_summary import LogPart, LogSummary

BATCH_EVENTS = 50_000
"""The number of events that are decoded at a time where there is no stored summary."""


class SpanningCheckouts(NamedTuple):
    """The plain checkouts that begin in one summary and end in the next, as parallel arrays."""

    id_hash: Integers
    grant_row: Integers
    duration: Integers
    grant_line: Integers
    end_line: Integers


NO_CHECKOUTS = SpanningCheckouts._make(np.empty((5, 0), np.int64))


class ReportBuilder(Protocol):
    """A report that is computed from events and summaries, which it receives in log order."""

    def process_events(self, events: Iterable[UsageEvent]) -> datetime | None:
        """Process events, and return the time of the last one."""

    def list_tracked_ids(self) -> Iterable[str]:
        """Return the IDs of the checkouts for which another grant would not be plain."""

    def can_use_summary(self, summary: LogSummary) -> bool:
        """Return whether the report can do without the events of a summary's plain checkouts."""

    def process_summary(
        self, summary: LogSummary, events: list[UsageEvent], spanning_checkouts: SpanningCheckouts
    ) -> None:
        """Process a summary, its other `events`, and the checkouts that end in the next one."""


def replay_log(
    parts: Iterable[LogPart], reader: UsageLogReader, builder: ReportBuilder
) -> Iterator[float]:
    """Pass a usage log to `builder`, and yield the Unix time that is reached after each step."""
    spanning = NO_CHECKOUTS
    for part, following in pairwise(chain(parts, [LogPart(())])):
        ended = spanning
        spanning = NO_CHECKOUTS
        summary = part.summary
        if summary is not None and builder.can_use_summary(summary):
            tracked = hash_ids(builder.list_tracked_ids())
            if not may_contain_any(summary.paired_ids, tracked):
                if following.summary and builder.can_use_summary(
                    _widen(following.summary, summary)
                ):
                    spanning = _match_checkouts(summary, following.summary, tracked)
                events = decode_other_events(summary, ended.end_line, spanning.grant_line)
                builder.process_summary(summary, events, spanning)
                reader.damaged += part.damaged
                yield summary.last_ms / 1000
                continue
        lines = reader.read([part.blocks])
        yield from replay_events(_drop_ends(lines, ended) if len(ended.id_hash) else lines, builder)


def replay_events(events: Iterator[UsageEvent], builder: ReportBuilder) -> Iterator[float]:
    """Pass events to `builder` in batches, and yield the Unix time of each batch's last event."""
    while time := builder.process_events(islice(events, BATCH_EVENTS)):
        yield time.timestamp()


def decode_other_events(summary: LogSummary, *omitted: Integers) -> list[UsageEvent]:
    """Return the events of a summary that must be replayed, except the `omitted` line numbers."""
    lines = zlib.decompress(summary.other_events).split(b"\n")
    is_wanted = np.ones(len(lines), np.bool_)
    for numbers in omitted:
        is_wanted[numbers] = False
    return UsageLogReader().decode(b"\n".join(compress(lines, is_wanted.tolist())))


def _widen(summary: LogSummary, earlier: LogSummary) -> LogSummary:
    """Extend a summary's time range to the checkouts that it shares with an `earlier` one."""
    first_ms = min(summary.first_ms, earlier.first_ms)
    last_ms = max(summary.last_ms, earlier.last_ms)
    return replace(summary, first_ms=first_ms, last_ms=last_ms)


def _match_checkouts(first: LogSummary, second: LogSummary, tracked: Integers) -> SpanningCheckouts:
    grants = {name: decode_column(column) for name, column in first.open_grants.items()}
    ends = {name: decode_column(column) for name, column in second.early_ends.items()}
    ids, grant, end = np.intersect1d(grants["id"], ends["id"], True, return_indices=True)
    is_plain = (grants["place"][grant] == ends["place"][end]) & ~np.isin(ids, tracked)
    grant = grant[is_plain]
    end = end[is_plain]
    duration = np.maximum(ends["time"][end] - grants["time"][grant], 0)
    return SpanningCheckouts(
        ids[is_plain], grants["row"][grant], duration, grants["line"][grant], ends["line"][end]
    )


def _drop_ends(events: Iterable[UsageEvent], ended: SpanningCheckouts) -> Iterator[UsageEvent]:
    ids = set(ended.id_hash.tolist())
    return (e for e in events if e.kind not in END_KINDS or hash_id(e.checkout) not in ids)
