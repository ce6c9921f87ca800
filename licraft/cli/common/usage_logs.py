"""Where a report gets the usage log from: a server of the pool, or copies of log folders."""

from __future__ import annotations

import gc
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from licraft.cli.common.all_checkouts import fetch_checkouts
from licraft.cli.common.failures import NotPossible
from licraft.cli.common.messages import at_terminal
from licraft.cli.common.options import PoolOptions
from licraft.errors import Denied, LicraftError, PoolUnavailable
from licraft.reports.calendar import Period
from licraft.reports.log_lines import Line, LogLines
from licraft.reports.usage import Held
from licraft.server.administration.held_seats import held_seats
from licraft.wire import AuthorizationList

if TYPE_CHECKING:
    from licraft.client import Client
    from licraft.offline.bodies import OfflineView

_ANSWER_S = 120.0
"""A server answers two readers at a time, and others wait."""

_BATCH = 20_000
_CONNECT_S = 5.0
_PART_BYTES = 64 * 1024
_TRIED = 100
"""So many lines at the end are looked at: the last ones may be damaged."""


@dataclass(frozen=True, slots=True)
class UsageLogs:
    """Logs of one pool, with its present checkouts and seats.

    `begin` and `end` are the times of which they tell. `held` are the checkouts that the pool
    knows, `seats` the seats in service by feature, and `licensed` the seats that the license
    grants.
    """

    begin: datetime
    end: datetime
    logs: list[Iterable[bytes]]
    held: Held | None = None
    seats: Mapping[str, int] | None = None
    licensed: Mapping[str, int] | None = None


def from_folders(folders: Iterable[Path]) -> UsageLogs:
    """The logs in copies of the folder `usage` of some servers."""
    from licraft.server.events.usage_files import UsageFiles, between, usage_files

    times = []
    logs: list[Iterable[bytes]] = []
    for folder in folders:
        found = folder if usage_files(folder) else folder / "usage"
        try:
            last = b"\n".join(UsageFiles(found).last(_TRIED))
        except OSError as fault:
            raise NotPossible(f"{fault.filename}: {fault.strerror}") from None
        known = [*times_in(next(between(found, "", ""), b"")), *times_in(last)]
        if not known:
            raise NotPossible(
                f"{folder}: there is no usage log; give a copy of the folder `usage` in the data"
                " directory of a server"
            )
        times += known
        logs.append(between(found, "", ""))
    return UsageLogs(min(times), max(times), logs)


def from_pool(pool: PoolOptions, begin: datetime) -> UsageLogs:
    """The log from the time `begin` on, of a server whose log goes back as far as possible."""
    with pool.client() as client:
        features = client.features()
        found, offline = fetch_checkouts(client, features), _offline(client)
    listed = AuthorizationList(found.checkouts, bool(found.truncated), found.as_of)
    seats = {feature.feature: feature.deployed for feature in features}
    licensed = {feature.feature: feature.entitled for feature in features}
    held = held_seats(listed, offline)
    return replace(longest_log(pool, begin), held=held, seats=seats, licensed=licensed)


def longest_log(pool: PoolOptions, begin: datetime) -> UsageLogs:
    """Like `from_pool`, but without the present checkouts and seats."""
    now = datetime.now(UTC)
    begun: dict[str, datetime] = {}
    faults = []
    for url in pool.urls:
        try:
            begun[url] = min(times_in(next(_lines(pool, url, ""), b"")), default=now)
        except PoolUnavailable as fault:
            faults.append(str(fault))
            continue
        if begun[url] <= begin:
            break
    if not begun:
        raise PoolUnavailable("; ".join(faults))
    url = min(begun, key=begun.__getitem__)
    log = _lines(pool, url, begin.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ"))
    return UsageLogs(begun[url], now, [log])


def follow_log(
    follow: Callable[[Iterable[Line]], datetime | None], lines: Iterator[Line], period: Period
) -> None:
    """Pass the lines to a report in batches, until it returns None; a terminal shows progress."""
    gc.disable()  # It would look for cycles in millions of events, and there are none.
    try:
        times = iter(lambda: follow(islice(lines, _BATCH)), None)
        if not at_terminal():
            for _ in times:
                pass
            return
        from rich.console import Console
        from rich.progress import Progress

        with Progress(console=Console(stderr=True), transient=True) as progress:
            task = progress.add_task("Reading the usage log", total=period.length_ms / 1000)
            for time in times:
                progress.update(task, completed=(time - period.begin).total_seconds())
    finally:
        gc.enable()


def _offline(client: Client) -> list[OfflineView]:
    """The seats that are offline; none if the pool is of version 0.1, which does not know that."""
    try:
        return client.offline()
    except Denied:
        return []


def _lines(pool: PoolOptions, url: str, begin: str) -> Iterator[bytes]:
    """The lines of one server's log, many at a time; raises PoolUnavailable."""
    from urllib.parse import quote

    from licraft.server.events.usage_files import whole_lines

    return whole_lines(
        download(pool, url, "/v1/usage" + (f"?from={quote(begin)}" if begin else ""))
    )


def download(pool: PoolOptions, url: str, path: str) -> Iterator[bytes]:
    """The body of one server's response to a GET, in chunks; raises PoolUnavailable."""
    from http.client import HTTPConnection, HTTPException, HTTPSConnection
    from urllib.parse import urlsplit

    from licraft.client.transport import tls_context

    headers = {"authorization": f"Bearer {pool.token}"} if pool.token else {}
    parts = urlsplit(url)
    http = HTTPConnection(parts.netloc, timeout=_CONNECT_S)
    if parts.scheme == "https":
        http = HTTPSConnection(parts.netloc, timeout=_CONNECT_S, context=tls_context(pool.verify))
    try:
        http.connect()
        http.sock.settimeout(_ANSWER_S)
        http.request("GET", path, None, headers)
        with http.getresponse() as answer:
            if answer.status != 200:
                raise _fault(url, answer.status, answer.read())
            if answer.headers.get_content_type() == "text/html":
                raise PoolUnavailable(f"{url}: sent an HTML page instead of the usage log")
            yield from iter(lambda: answer.read1(_PART_BYTES), b"")
            if answer.length:  # `read1` does not notice a body that ends too early.
                raise PoolUnavailable(f"{url}: the connection ended before the usage log did")
    except (OSError, HTTPException) as fault:
        raise PoolUnavailable(f"{url}: {str(fault) or type(fault).__name__}") from fault
    finally:
        http.close()


def _fault(url: str, status: int, body: bytes) -> LicraftError:
    from licraft.client.answers import Elsewhere, understand
    from licraft.client.transport import Answer

    found = understand(Answer(url, 0.0, status, body), type(None))
    if isinstance(found, Elsewhere):
        return PoolUnavailable(f"{url}: {found.detail}")
    assert isinstance(found, LicraftError)
    return found


def times_in(lines: bytes) -> list[datetime]:
    """The times of the first and the last event in some lines."""
    events = LogLines().decode(lines)
    return [event.time for event in (*events[:1], *events[-1:])]
