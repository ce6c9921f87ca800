"""Decoding, merging and deduplication of the events in usage logs."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from heapq import merge
from itertools import chain
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from licraft.schema.demand import DeniedRequester, SharedLimit
from licraft.schema.events import SeatChange

MAX_EVENT_SEATS = 2**20 - 1
LOOP_WINDOW_MS = 10_000
"""The length of the time window whose brief checkouts one `summed` event totals.

The windows are aligned to the Unix epoch.
"""
END_KINDS = ("returned", "expired", "revoked")
CAP_REACHED = "cap_reached"
"""The reason that reports give for a denial at a product's cap, which more units do not prevent."""
NO_PLACE = "no_place"
"""The reason under which summaries keep the `not_licensed` denials of a named-user place."""
NO_DEMAND = "no_demand"
"""The reason under which they keep the `no_seats` denials that more seats would not prevent."""
_MAX_NUMBER = 2**31
"""Larger numbers are damage, and would overflow the 64-bit sums of a report."""
_PAGE = 4096


class LoggedClient(Struct, gc=False):
    """The user, host and application that held or requested seats, as stored in the usage log."""

    user: str = ""
    host: str = ""
    app: str = ""


class LoggedProduct(Struct, gc=False):
    """The product that an event's units pay for, and the number of its seats."""

    feature: str
    count: Annotated[int, Meta(ge=0, le=MAX_EVENT_SEATS)] = 0


class UsageEvent(Struct, gc=False, omit_defaults=True):
    """The fields of a logged event that reports need. `PoolEvent` documents each field."""

    id: str
    time: Annotated[datetime, Meta(tz=True)]
    kind: str
    server: str
    feature: str = ""
    count: Annotated[int, Meta(ge=0, le=MAX_EVENT_SEATS)] = 0
    checkout: str = ""
    client: LoggedClient | None = None
    reason: str = ""
    other: str = ""
    text: str = ""
    help: str = ""
    seconds: Annotated[float, Meta(ge=0, le=1e10)] = 0.0
    place: Annotated[int, Meta(ge=0, le=_MAX_NUMBER)] = 0
    times: Annotated[int, Meta(ge=1, le=_MAX_NUMBER)] = 1
    licensed: dict[str, SeatChange] | None = None
    asker: str = ""
    product: LoggedProduct | None = None
    previous: Annotated[int, Meta(ge=0, le=MAX_EVENT_SEATS)] = 0
    at_cap: bool = False
    silent: Annotated[float, Meta(ge=0, le=1e10)] = 0.0
    no_place: bool = False
    places: dict[str, SeatChange] | None = None
    blocked: Annotated[float, Meta(ge=0, le=1e10)] = 0.0
    no_demand: bool = False
    limit: SharedLimit | None = None
    requesters: list[DeniedRequester] | None = None
    other_limits: tuple[SharedLimit, ...] = ()
    groups: tuple[str, ...] = ()
    project: str = ""
    version: str = ""
    ttl: Annotated[float, Meta(ge=0, le=1e10)] = 0.0

    @property
    def overdue_s(self) -> float:
        """How long before this event its checkout, or all checkouts of a server, had expired."""
        return max(0.0, self.silent - self.ttl) if self.ttl else 0.0

    @property
    def changes_running_checkout(self) -> bool:
        """Whether a checkout was repriced, moved, or taken offline."""
        return self.kind in ("repriced", "moved", "adopted") or (
            self.kind == "offline" and not self.reason
        )

    def concerns(self, feature: str) -> bool:
        """Return whether `feature` is the event's feature or its product."""
        return feature == self.feature or (
            self.product is not None and feature == self.product.feature
        )


@dataclass(frozen=True, slots=True)
class CurrentCheckouts:
    """The checkouts that the pool currently has, by ID, each represented as a grant event.

    `as_of` gives the time at which each server listed its checkouts, or None if it did not respond.
    Offline checkouts have no server.
    """

    as_of: Mapping[str, datetime | None]
    checkouts: Mapping[str, UsageEvent]


def name_denial_reason(stored: str) -> str:
    """Return the reason that reports give for a reason in a summary."""
    return {NO_PLACE: "not_licensed", NO_DEMAND: "no_seats"}.get(stored, stored)


def unix_ms(time: datetime) -> int:
    """Return a time in whole milliseconds since the Unix epoch."""
    return int(time.timestamp() * 1000)


_decoder = msgspec.json.Decoder(UsageEvent)


class UsageLogReader:
    """A reader that decodes one or more usage logs and yields each event only once."""

    def __init__(self) -> None:
        self.damaged = 0
        """The number of lines that could not be decoded."""
        self._seen: dict[str, dict[int, bytearray]] = {}

    def decode(self, batch: bytes) -> list[UsageEvent]:
        """Decode a batch of complete log lines into events, skipping corrupt lines."""
        try:
            return _decoder.decode_lines(batch)
        except msgspec.MsgspecError, UnicodeDecodeError:
            return list(self._decode_line_by_line(batch))

    def _decode_line_by_line(self, batch: bytes) -> Iterator[UsageEvent]:
        for line in batch.splitlines():
            try:
                yield _decoder.decode(line)
            except msgspec.MsgspecError, UnicodeDecodeError:
                self.damaged += 1

    def read(self, logs: Sequence[Iterable[bytes]]) -> Iterator[UsageEvent]:
        """Return the events of the logs; several logs are merged by time and deduplicated."""
        lines = [chain.from_iterable(map(self.decode, log)) for log in logs]
        if len(lines) == 1:
            return lines[0]  # A single log has no duplicates.
        return self._deduplicate(merge(*lines, key=lambda line: line.time))

    def _deduplicate(self, events: Iterable[UsageEvent]) -> Iterator[UsageEvent]:
        """Yield the events whose `id` has not been seen before.

        An ID consists of the name of the server that logged the event, that server's incarnation
        (which changes with each restart) and a sequence number.
        """
        seen = self._seen
        for event in events:
            incarnation, _, digits = event.id.rpartition(".")
            if not digits.isdecimal() or len(digits) > 12:
                yield event  # Not a pool event, but the log's own note about a file.
                continue
            number = int(digits)
            pages = seen.get(incarnation)
            if pages is None:
                pages = seen[incarnation] = {}
            page = pages.get(number // _PAGE)
            if page is None:
                page = pages[number // _PAGE] = bytearray(_PAGE)
            if not page[number % _PAGE]:
                page[number % _PAGE] = 1
                yield event
