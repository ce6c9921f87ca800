"""Preparation of the usage log for a backup.

A restored pool never learns how the checkouts that were open at backup time ended. The backup
therefore adds an end event for each open checkout, so that reports count its duration up to the
time of the backup.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta

from msgspec import json

from licraft.cli.common.parameters.options import PoolOptions
from licraft.cli.report.usage_logs import first_and_last_event_times, stream_response_body
from licraft.errors import PoolUnavailable
from licraft.reports.log.log_events import UsageLogReader
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.events import EventKind, PoolEvent
from licraft.server.usage.log_files import FILE_BYTES

LONG_AGO = datetime(2000, 1, 1, tzinfo=UTC)

_PAGE_SIZE = 9999
_END_EVENT_KINDS = ("returned", "expired", "revoked", "offline")
_MAX_LIST_STALENESS = timedelta(minutes=1)
"""A checkout list may still include a checkout that ended this long ago."""


def fetch_closing_events(pool_options: PoolOptions) -> dict[str, PoolEvent]:
    """Return a synthetic end event for each open checkout in the pool, by checkout id."""
    for url in pool_options.urls[:-1]:
        with suppress(PoolUnavailable):
            return _fetch_closing_events_from_server(pool_options, url)
    return _fetch_closing_events_from_server(pool_options, pool_options.urls[-1])


def _fetch_closing_events_from_server(pool_options: PoolOptions, url: str) -> dict[str, PoolEvent]:
    ends: dict[str, PoolEvent] = {}
    query = f"/v1/authorizations?limit={_PAGE_SIZE}"
    path = query
    while path:
        page = json.decode(
            b"".join(stream_response_body(pool_options, url, path)), type=AuthorizationList
        )
        for held in page.authorizations:
            # The times in a list are rounded down to seconds.
            as_of = page.as_of.get(held.server) or held.last_heartbeat
            end = datetime.fromisoformat(as_of) + timedelta(seconds=1)
            # No client is set: the grant event identifies it, unless the log is anonymized.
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


def append_closing_events(log: Iterable[bytes], ends: dict[str, PoolEvent]) -> Iterator[bytes]:
    """Yield the usage log, followed by an end event for each checkout that is still open.

    `ends` holds these synthetic events by checkout id. They let reports on a restored pool count
    such checkouts up to the time of the backup.
    """
    times = [datetime.fromisoformat(end.time) for end in ends.values()]
    recent = min(times, default=datetime.now(UTC)) - _MAX_LIST_STALENESS
    ended = set()
    for block in log:
        yield block
        last = block[block.rfind(b"\n", 0, -1) + 1 :]
        if not ends or any(time < recent for time in first_and_last_event_times(last)):
            continue
        for event in UsageLogReader().decode(block):
            if event.kind in _END_EVENT_KINDS:
                ended.add(event.checkout)
            elif event.kind == "granted":
                ended.discard(event.checkout)
    for end in sorted(ends.values(), key=lambda end: end.time):
        if end.checkout not in ended:
            yield json.encode(end) + b"\n"


def split_into_log_files(log: Iterable[bytes], begin: datetime) -> Iterator[tuple[str, bytes]]:
    """Split a usage log into files that are named and sized like a server's own.

    Each file is a (name, contents) pair.
    """
    number = 0
    data = bytearray()

    def finish_file() -> tuple[str, bytes]:
        nonlocal number, begin
        number += 1
        begin = min(first_and_last_event_times(bytes(data[: data.find(b"\n") + 1])), default=begin)
        return f"usage-{number:06}-{begin:%Y-%m-%d}.jsonl", bytes(data)

    for block in log:
        data += block
        if len(data) >= FILE_BYTES:
            yield finish_file()
            data.clear()
    if data or not number:
        yield finish_file()
