"""The summary of a run of consecutive events in the usage log, such as one log file.

Nearly all events are a grant and its checkin, a denial, or a total of brief checkouts. A summary
holds these as rows of integers, which a report processes in bulk. It keeps the few other events as
they are, and a report replays them.

A summary has no totals per day, because a report cannot be computed exactly from totals. The demand
of a denied request depends on the median checkout duration of the report's period, the peak of a
group depends on the groups file, and days depend on the reader's time zone.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from msgspec import Struct

SUMMARY_VERSION = 7
"""Increment this whenever the same events would get a different summary, also through a change of
`UsageEvent`. Stored summaries of any other version are rebuilt.
"""
SINGLE_THREADED_NUMPY = {"OPENBLAS_NUM_THREADS": "1"}
"""The environment in which to import NumPy. Reports use no linear algebra, but its library would
otherwise start a thread and reserve memory for every core.
"""


class Column(Struct, array_like=True):
    """A compressed column of integers, stored as their differences from the smallest, `base`.

    `planes` holds the lowest byte of every difference, then the second byte, and so on. A plane is
    compressed with zlib if it is shorter than `length`.
    """

    length: int
    base: int
    planes: list[bytes]


class Table(Struct, array_like=True):
    """Rows that are ordered by feature, and within a feature as in the log."""

    rows_by_feature: dict[str, int]
    columns: dict[str, Column]


class LogSummary(Struct, array_like=True):
    """Everything that reports need from a run of events. Times are Unix times in milliseconds."""

    event_count: int
    first_ms: int
    """The earliest time of an event or of a denied request."""
    last_ms: int
    clients: bytes
    """Compressed lines of `[user, host, asker]` in JSON. Column `client` is a line number.

    A line has the further fields of `Requester` if any of them is set, so that those need no
    columns.
    """
    grants: Table
    """One row per grant, with the columns `client`, `start`, `duration`, `wait`, `count`,
    `is_paired`, `is_request` (false for lingering seats) and `id` (see `identify_holder`).

    A grant that is among `other_events` is not paired and has no duration, so its row adds no
    usage. It only ends the denial streak of its client.
    """
    paired_ids: Column
    """The sorted hashes of the IDs of the checkouts that are only in `grants`."""
    denials: Table
    """The columns are `client`, `asked`, `count`, `times`, `reason` (an index of `reasons`),
    `next_grant` (the number of earlier grants of the feature), `number` (among all denials) and
    `is_late` (true for the requesters of a total, which is logged up to a minute later).
    """
    reasons: list[str]
    denial_messages: bytes
    """Compressed lines of `[text, help]` in JSON, one for each denial."""
    loops: Table
    """The `summed` events. The columns are `client`, `at`, `count`, `times`, `held` and
    `below`.
    """
    other_events: bytes
    """Compressed lines with the events whose meaning may depend on events outside this run."""
    open_grants: dict[str, Column]
    """The other events that are a plain checkout if the next run has their end in `early_ends`.

    The columns are `id` and `place` (hashes of the checkout ID, and of the server and feature),
    `time`, `line` (of `other_events`) and `row` (of `grants`).
    """
    early_ends: dict[str, Column]
    """The columns are those of `open_grants`, without `row`."""
    has_gaps: bool
    """Whether there is a `missed` event."""
    products: list[tuple[str, str]]
    """Each counted feature with each of its products that has an event."""


@dataclass(frozen=True, slots=True)
class LogPart:
    """A part of a usage log, with its summary if it has one."""

    blocks: Iterable[bytes]
    """The lines of the part. They are not read if a report can use the summary."""
    summary: LogSummary | None = None
    damaged: int = 0
    """The number of lines that could not be decoded for the summary."""
