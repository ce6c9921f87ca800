"""Prepares the usage log for a backup.

A restored pool never learns how the checkouts ended that were open at the save. So the backup ends
each of them at that time, and reports keep the length that it had by then.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from msgspec import json

from licraft.cli.common.options import PoolOptions
from licraft.cli.common.usage_logs import download, times_in
from licraft.errors import PoolUnavailable
from licraft.monitoring.events import EventKind, PoolEvent
from licraft.reports.log_lines import LogLines
from licraft.server.events.usage_files import FILE_BYTES
from licraft.wire import AuthorizationList

LONG_AGO = datetime(2000, 1, 1, tzinfo=UTC)

_PAGE = 9999
_ENDS = ("returned", "expired", "revoked", "offline")
_STALE = timedelta(minutes=1)
"""A list may still have a checkout that ended this long before."""


def open_checkouts(pool: PoolOptions) -> dict[str, PoolEvent]:
    """For each checkout of the pool, by id, the event that ends it now."""
    for url in pool.urls[:-1]:
        with suppress(PoolUnavailable):
            return _open_checkouts(pool, url)
    return _open_checkouts(pool, pool.urls[-1])


def _open_checkouts(pool: PoolOptions, url: str) -> dict[str, PoolEvent]:
    ends: dict[str, PoolEvent] = {}
    query = f"/v1/authorizations?limit={_PAGE}"
    path = query
    while path:
        page = json.decode(b"".join(download(pool, url, path)), type=AuthorizationList)
        for held in page.authorizations:
            # The times in a list are rounded down to seconds.
            as_of = page.as_of.get(held.server) or held.last_heartbeat
            end = datetime.fromisoformat(as_of) + timedelta(seconds=1)
            # The client is named by the grant, if the log has names at all.
            ends[held.id] = PoolEvent(
                f"saved.{end.timestamp():.0f}.{len(ends)}",
                f"{end:%Y-%m-%dT%H:%M:%S.%fZ}",
                EventKind.EXPIRED,
                held.server,
                f"a checkout of {held.feature} was still open when the pool was saved",
                held.feature,
                held.count,
                held.id,
                seconds=max(0.0, (end - datetime.fromisoformat(held.granted_at)).total_seconds()),
            )
        path = f"{query}&from={page.next}" if isinstance(page.next, str) else ""
    return ends


def with_ends(log: Iterable[bytes], ends: dict[str, PoolEvent]) -> Iterator[bytes]:
    """The log, followed by the `ends` of the checkouts that it leaves open."""
    times = [datetime.fromisoformat(end.time) for end in ends.values()]
    recent, ended = min(times, default=datetime.now(UTC)) - _STALE, set()
    for block in log:
        yield block
        last = block[block.rfind(b"\n", 0, -1) + 1 :]
        if not ends or any(time < recent for time in times_in(last)):
            continue
        for line in LogLines().decode(block):
            if line.kind in _ENDS:
                ended.add(line.checkout)
            elif line.kind == "granted":
                ended.discard(line.checkout)
    for end in sorted(ends.values(), key=lambda end: end.time):
        if end.checkout not in ended:
            yield json.encode(end) + b"\n"


def as_files(log: Iterable[bytes], begin: datetime) -> Iterator[tuple[str, bytes]]:
    """Split a log into files with names and sizes like those of a server."""
    number, data = 0, bytearray()

    def finish() -> tuple[str, bytes]:
        nonlocal number, begin
        number += 1
        begin = min(times_in(bytes(data[: data.find(b"\n") + 1])), default=begin)
        return f"usage-{number:06}-{begin:%Y-%m-%d}.jsonl", bytes(data)

    for block in log:
        data += block
        if len(data) >= FILE_BYTES:
            yield finish()
            data.clear()
    if data or not number:
        yield finish()
