"""Reading of a usage log directory for a report, with missing summaries built on the way."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from licraft.reports.log.log_events import UsageEvent, UsageLogReader
from licraft.reports.log.log_summary import LogPart
from licraft.reports.log.summarizer import summarize_events
from licraft.server.usage.log_files import line_timestamp, read_blocks, select_files
from licraft.server.usage.summary_files import (
    FileSummary,
    compute_fingerprint,
    decode_summary,
    encode_summary,
    read_summary,
    remove_orphaned_summaries,
    write_summary,
)

MAX_EVENTS = 400_000
"""A file with more events gets no summary, which bounds memory. Servers write smaller files."""


def read_log_parts(directory: Path, begin: str = "", names_from: str = "") -> Iterator[LogPart]:
    """Yield the events from the timestamp `begin` on, with one part per log file.

    The parts have the same lines as `read_time_range`. The newest file has no summary, because it
    is still growing, and neither does a file of which only some lines are selected, or which has
    names from before the day `names_from`.
    """
    remove_orphaned_summaries(directory)
    for file in select_files(directory, begin, "", names_from):
        found = None if file.is_newest or file.names_from else load_or_build_summary(file.path)
        if found is not None and found.applies_to(file):
            yield LogPart(file.read(), found.summary, found.damaged)
        elif found is None or not file.ends_before_selection(found.last_timestamp):
            yield LogPart(file.read())


def load_or_build_summary(log: Path) -> FileSummary | None:
    """Return the summary of a finished log file, and store it if it had to be built.

    Return None if the file is unreadable, too large or has no events.
    """
    if (stored := decode_summary(read_summary(log))) is not None:
        return stored
    reader = UsageLogReader()
    events: list[UsageEvent] = []
    timestamps: list[str] = []
    try:
        # If the file changes while it is read, this fingerprint makes the summary invalid.
        fingerprint = compute_fingerprint(log)
        for block in read_blocks(log):
            events += reader.decode(block)
            if len(events) > MAX_EVENTS:
                return None
            some = list(map(line_timestamp, block.splitlines(keepends=True)))
            timestamps += min(some), max(some)
    except OSError:
        return None  # Reading the file's events reports the error.
    if not events:
        return None
    built = FileSummary(min(timestamps), max(timestamps), reader.damaged, summarize_events(events))
    with suppress(OSError):  # The directory may be read-only, or belong to another user.
        write_summary(log, encode_summary(built, fingerprint))
    return built
