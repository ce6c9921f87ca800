"""Decodes the lines of usage logs, and drops events that came before."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from heapq import merge
from itertools import chain
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from licraft.monitoring.events import SeatChange

MAX_SEATS = 2**20 - 1
LOOP_WINDOW_MS = 10_000
"""An event of the kind `summed` stands for checkouts within one such window since the epoch."""
_PAGE = 4096


class Holder(Struct, gc=False):
    """The user, the machine and the program that held seats, or asked for them."""

    user: str = ""
    host: str = ""
    app: str = ""


class Line(Struct, gc=False):
    """An event, as far as reports need it; `monitoring.events.PoolEvent` describes the fields."""

    id: str
    time: Annotated[datetime, Meta(tz=True)]
    kind: str
    server: str
    feature: str = ""
    count: Annotated[int, Meta(ge=0, le=MAX_SEATS)] = 0
    checkout: str = ""
    client: Holder | None = None
    reason: str = ""
    other: str = ""
    text: str = ""
    help: str = ""
    seconds: Annotated[float, Meta(ge=0, le=1e10)] = 0.0
    place: Annotated[int, Meta(ge=0)] = 0
    times: Annotated[int, Meta(ge=1)] = 1
    licensed: dict[str, SeatChange] | None = None
    asker: str = ""


_decoder = msgspec.json.Decoder(Line)


class LogLines:
    """The events of one or several logs, each once."""

    def __init__(self) -> None:
        self.damaged = 0
        """The number of lines that are no events."""
        self._seen: dict[str, dict[int, bytearray]] = {}

    def decode(self, batch: bytes) -> list[Line]:
        """The events in some whole lines."""
        try:
            return _decoder.decode_lines(batch)
        except (msgspec.MsgspecError, UnicodeDecodeError):
            return list(self._decode_each(batch))

    def _decode_each(self, batch: bytes) -> Iterator[Line]:
        for line in batch.splitlines():
            try:
                yield _decoder.decode(line)
            except (msgspec.MsgspecError, UnicodeDecodeError):
                self.damaged += 1

    def read(self, logs: Sequence[Iterable[bytes]]) -> Iterator[Line]:
        """The events of a log, or of several in the order of their times, each once."""
        lines = [chain.from_iterable(map(self.decode, log)) for log in logs]
        if len(lines) == 1:
            return lines[0]  # A server writes no event twice.
        return self._once(merge(*lines, key=lambda line: line.time))

    def _once(self, lines: Iterable[Line]) -> Iterator[Line]:
        """The events that did not come before.

        An event is known by its `id`: a server's name, its start, and a number that counts up.
        """
        seen = self._seen
        for line in lines:
            start, _, digits = line.id.rpartition(".")
            if not digits.isdecimal() or len(digits) > 12:
                yield line  # A line of the log itself, about a file.
                continue
            number = int(digits)
            pages = seen.get(start)
            if pages is None:
                pages = seen[start] = {}
            page = pages.get(number // _PAGE)
            if page is None:
                page = pages[number // _PAGE] = bytearray(_PAGE)
            if not page[number % _PAGE]:
                page[number % _PAGE] = 1
                yield line
