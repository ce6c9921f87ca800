"""The history of a chaos run, stored as JSON lines.

Times are seconds on the machine's boot clock, which all processes and network namespaces share.
Each process writes its own file one line at a time, so an interrupted run also has a history.
`read` merges the files.
"""

import threading
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import IO, Any

import msgspec
from support.tokens.token_model import Code


class Entry(msgspec.Struct, frozen=True, tag_field="is", tag=str.lower):
    """One line of a history."""


class Began(Entry, frozen=True):
    """The start of a run, at the UTC time `started`. `command` repeats it.

    `seats` and `prices` are the license. Each product has one price code, and no seats of its own.
    """

    at_s: float
    started: str
    command: str
    seed: int
    servers: list[str]
    seats: dict[str, int]
    holders: int
    lease_s: float
    ttl_s: float
    length_s: float
    prices: tuple[Code, ...] = ()


class Broken(Entry, frozen=True):
    """The start of a fault. `hurt` lists the servers that need not serve while it lasts.

    `far_cut` means that the far clients cannot reach a majority. `id` matches its `Mended` entry.
    """

    at_s: float
    id: int
    kind: str
    targets: list[str]
    hurt: list[str]
    text: str
    far_cut: bool = False


class Mended(Entry, frozen=True):
    """The end of a fault."""

    at_s: float
    id: int


class Seen(Entry, frozen=True):
    """A change in a server's observed condition (one of `CONDITIONS`) or its claim to lead."""

    at_s: float
    server: str
    condition: str
    leads: bool = False


CONDITIONS = (
    "serving",
    "recovering",
    "draining",
    "no_quorum",
    "starting",
    "silent",
    "paused",
    "down",
)


class Exited(Entry, frozen=True):
    """A server's process exited or was killed."""

    at_s: float
    server: str
    status: int


class Count(Entry, frozen=True):
    """A feature's seat counts as reported by a server. `leveled` is what its groups hold."""

    at_s: float
    feature: str
    in_use: int
    deployed: int
    leveled: int = 0


class Held(Entry, frozen=True):
    """Seats that a client relied on in [from_s, until_s). `lost` is the reason, if it lost them.

    `renewed_s` is when the last successful request was sent.
    """

    feature: str
    count: int
    side: str
    from_s: float
    until_s: float
    renewed_s: float
    server: str
    lost: str = ""
    user: str = ""


class Denied(Entry, frozen=True):
    """A checkout request failed."""

    at_s: float
    feature: str
    code: str


class Order(Entry, frozen=True):
    """An administrative request and its outcome. On success `code` is empty and `index` is set.

    `deployed` is the resulting number of seats in service, if the request changes that number.
    """

    sent_s: float
    at_s: float
    server: str
    what: str
    code: str = ""
    index: int = 0
    feature: str = ""
    deployed: int | None = None


class Stalled(Entry, frozen=True):
    """A process could not run for `for_s` seconds before `at_s`, due to the machine or its disk."""

    at_s: float
    for_s: float
    who: str


class Audited(Entry, frozen=True):
    """The log indices of all records of the audit, as the servers' files have them in the end."""

    indices: list[int]


class Finding(Entry, frozen=True):
    """A violation that `check` found."""

    at_s: float
    check: str
    text: str


class Checked(Entry, frozen=True):
    """A final check has run. `text` summarizes what it saw."""

    at_s: float
    check: str
    text: str


class Ended(Entry, frozen=True):
    """The end of a run. `cut_short` is the reason, if it was interrupted."""

    at_s: float
    cut_short: str = ""


AnyEntry = (
    Began
    | Broken
    | Mended
    | Seen
    | Exited
    | Count
    | Held
    | Denied
    | Order
    | Stalled
    | Audited
    | Finding
    | Checked
    | Ended
)


class HistoryWriter:
    """A thread-safe, unbuffered writer of history entries."""

    def __init__(self, file: Path):
        self._file: IO[bytes] = file.open("ab", buffering=0)
        self._lock = threading.Lock()

    def note(self, entry: AnyEntry):
        """Add an entry."""
        with self._lock:
            self._file.write(msgspec.json.encode(entry) + b"\n")

    def close(self):
        """Close the file."""
        self._file.close()


@dataclass(frozen=True)
class Fault:
    """A fault with its start and end times."""

    broken: Broken
    until_s: float

    @property
    def from_s(self) -> float:
        """When it began."""
        return self.broken.at_s


@dataclass(frozen=True)
class History:
    """The entries of one run, by kind and in the order of time."""

    began: Began
    entries: Sequence[AnyEntry] = field(repr=False)

    def all[T](self, kind: type[T]) -> list[T]:
        """The entries of one kind."""
        return self._by_kind.get(kind, [])

    @cached_property
    def _by_kind(self) -> dict[type, list[Any]]:
        """The entries grouped by type. An hour has tens of thousands, and lookups are frequent."""
        found: dict[type, list[Any]] = defaultdict(list)
        for entry in self.entries:
            found[type(entry)].append(entry)
        return dict(found)

    @property
    def ended(self) -> Ended | None:
        """Its end; None if it was killed."""
        return next(iter(self.all(Ended)), None)

    @cached_property
    def until_s(self) -> float:
        """The time of the last entry."""
        return max(map(moment, self.entries), default=self.began.at_s)

    @cached_property
    def faults(self) -> list[Fault]:
        """The injected faults, ordered by start time."""
        ends = {mended.id: mended.at_s for mended in self.all(Mended)}
        return [Fault(broken, ends.get(broken.id, self.until_s)) for broken in self.all(Broken)]


def moment(entry: AnyEntry) -> float:
    """When an entry became known."""
    if isinstance(entry, Audited):
        return 0.0
    return entry.until_s if isinstance(entry, Held) else entry.at_s


def history_of(entries: Iterable[AnyEntry]) -> History:
    """A history of entries in any order; ValueError unless exactly one run began."""
    ordered = sorted(entries, key=moment)
    begun = [entry for entry in ordered if isinstance(entry, Began)]
    if len(begun) != 1:
        raise ValueError(f"{len(begun)} runs began in this history; expected one")
    return History(begun[0], ordered)


def read(directory: Path) -> History:
    """Read the history in a directory, skipping any truncated last line."""
    lines = [
        line
        for file in sorted(directory.glob("*.jsonl"))
        for line in file.read_bytes().split(b"\n")[:-1]
        if line
    ]
    decoder: msgspec.json.Decoder[AnyEntry] = msgspec.json.Decoder(AnyEntry)
    return history_of(map(decoder.decode, lines))
