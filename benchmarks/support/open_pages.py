"""Record what a release's web UI requests in Chromium, and replay it as many open pages.

One seat a second is checked out and in meanwhile, because a page reloads some lists after events.
"""

import asyncio
import gzip
import json
import ssl
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass, field
from itertools import count
from urllib.parse import urlsplit

from playwright.sync_api import Browser, Page, Request

from benchmarks.support.browser import launch_chromium, open_signed_in_page
from benchmarks.support.busy_pool import FEATURES
from benchmarks.support.systems import Cluster

_CHANGES = "/v1/feature-changes"
_EVENTS = "/v1/events"
_LOADING_S = 10
_MIN_POLLS = 54
RECORDED_S = 60
"""The longest interval at which the Overview polls."""

type Player = Callable[[], Awaitable[None]]


@dataclass(slots=True)
class Recording:
    """What one page has requested after loading: the seconds since the start, and each path."""

    requests: list[tuple[float, str]] = field(default_factory=list)
    stream: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)


class _Connection:
    """A minimal HTTP client, because a full one would take more CPU time than the server."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, headers: Mapping[str, str]
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._headers = "".join(f"{name}: {value}\r\n" for name, value in headers.items())

    async def send(self, path: str, body: object = None) -> bytes:
        """Send a request, and return the body. Only those that a caller reads are decompressed."""
        text = "" if body is None else json.dumps(body)
        head = f"{'POST' if text else 'GET'} {path} HTTP/1.1\r\n{self._headers}"
        self._writer.write(f"{head}content-length: {len(text)}\r\n\r\n{text}".encode())
        status, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = dict(line.lower().split(": ", 1) for line in lines)
        data = await self._reader.readexactly(int(headers.get("content-length", 0)))
        if not status.startswith("HTTP/1.1 20"):
            raise RuntimeError(f"{path}: {status} {data[:200]!r}")
        is_needed = bool(text) or path.startswith(_CHANGES)
        return gzip.decompress(data) if is_needed and "content-encoding" in headers else data


def record_pages(pools: Sequence[Cluster], fragments: Sequence[str]) -> list[list[Recording]]:
    """Open each URL fragment of the web UI at each pool. Return the recordings by fragment."""
    recordings = [[Recording() for _ in pools] for _ in fragments]
    with launch_chromium() as browser, ThreadPoolExecutor() as threads:
        for fragment, some in zip(fragments, recordings, strict=True):
            for pool, recording in zip(pools, some, strict=True):
                page = _open_page(browser, pool, fragment, recording)
        start_s = time.time() + _LOADING_S
        used = threads.submit(asyncio.run, _use_seats(pools, _LOADING_S + RECORDED_S))
        page.wait_for_timeout(1000 * (_LOADING_S + RECORDED_S))
        used.result()
    for recording in (each for some in recordings for each in some):
        times = ((at_s - start_s, path) for at_s, path in recording.requests)
        recording.requests = [each for each in times if 0 <= each[0] < RECORDED_S]
        if sum(_CHANGES in path for _, path in recording.requests) < _MIN_POLLS:
            sys.exit("the pages polled too slowly: repeat this when the machine is less busy")
    return recordings


def _open_page(browser: Browser, pool: Cluster, fragment: str, recording: Recording) -> Page:
    url = next(iter(pool.urls.values()))

    def record(request: Request) -> None:
        path = request.url.removeprefix(url)
        if path.startswith(_EVENTS):
            recording.stream = path
        else:
            recording.requests.append((time.time(), path))

    page = open_signed_in_page(browser, pool.client_token)
    page.on("request", record)
    with page.expect_request_finished(lambda request: _CHANGES in request.url) as first:
        page.goto(f"{url}/{fragment}")
    page.evaluate("document.documentElement.hidden = true")  # Painting would delay the requests.
    recording.headers = first.value.all_headers()
    return page


async def _use_seats(pools: Sequence[Cluster], seconds: int) -> None:
    async with AsyncExitStack() as stack:
        players = [await stack.enter_async_context(open_pages(p, Recording(), 0)) for p in pools]
        await play_in_step(players, seconds)


async def play_in_step(players: Sequence[Player], seconds: int) -> None:
    """Play each second in all pools together, so that a faster one does not idle at the end."""
    for _ in range(seconds):
        await asyncio.gather(asyncio.sleep(1), *(play() for play in players))


@asynccontextmanager
async def open_pages(pool: Cluster, recording: Recording, pages: int) -> AsyncIterator[Player]:
    """Open the pages, and yield a function that plays one second, with one checkout.

    The pages start at evenly spread times of the recording, which repeats.
    """
    url = urlsplit(next(iter(pool.urls.values())))
    context = ssl.create_default_context(cafile=pool.ca)
    headers = {"host": url.netloc, "authorization": f"Bearer {pool.client_token}"}
    stack = ExitStack()
    cursors: dict[_Connection, str] = {}
    seconds = count()

    async def connect() -> _Connection:
        streams = await asyncio.open_connection(url.hostname, url.port, ssl=context, limit=2**22)
        stack.callback(streams[1].transport.abort)
        return _Connection(*streams, {**headers, **recording.headers})

    async def get(page: _Connection, path: str) -> None:
        if path.startswith(_CHANGES):
            query = f"?since={cursors[page]}" if page in cursors else ""
            cursors[page] = json.loads(await page.send(_CHANGES + query))["cursor"]
        else:
            await page.send(path)

    async def replay(page: _Connection, from_s: float) -> None:
        began_s = time.monotonic()
        delays = (((at_s - from_s) % RECORDED_S, path) for at_s, path in recording.requests)
        for delay_s, path in sorted(each for each in delays if each[0] < 1):
            await asyncio.sleep(began_s + delay_s - time.monotonic())  # Keep the recorded times.
            await get(page, path)

    async def use_seat(client: _Connection, second: int) -> None:
        request = {"feature": f"feature{second % FEATURES}", "client": {"user": f"new{second}"}}
        seat = json.loads(await client.send("/v1/authorizations", request))
        await asyncio.sleep(0.5)  # The seat is in use.
        await client.send("/v1/checkins", {"tokens": [seat["token"]]})

    async def play() -> None:
        now = next(seconds)
        replays = (replay(page, now + n * RECORDED_S / pages) for n, page in enumerate(opened))
        await asyncio.gather(use_seat(client, now), *replays)

    with stack:
        client = await connect()
        opened = [await connect() for _ in range(pages)]
        for page in opened:
            await get(page, _CHANGES)
            await (await connect()).send(recording.stream)  # The events fit in the buffer.
        yield play
