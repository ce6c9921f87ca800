"""Play the requests of many browsers that show the web UI's Overview, while seats come and go."""

import asyncio
import gzip
import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager
from itertools import count
from urllib.parse import urlsplit

from benchmarks.support.busy_pool import FEATURES
from benchmarks.support.systems import Cluster

PAGES = 200
_CHANGES = "/v1/feature-changes"
_INTERVALS_S = {
    "/v1/pool": 1,
    _CHANGES: 1,
    "/v1/history?hours=2": 20,
    "/v1/me": 30,
    "/v1/failovers": 30,
    "/v1/asks": 30,
}
"""What the Overview polls, and how often (see `licraft/web/state.js`)."""


class _Connection:
    """A minimal HTTP client, because a full one would take more CPU time than the server."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, token: str
    ) -> None:
        self._reader = reader
        self._writer = writer
        self._headers = f"host: localhost\r\naccept-encoding: gzip\r\nauthorization: Bearer {token}"

    async def send(self, path: str, body: object = None) -> bytes:
        """Send a request, and return the response's body, unless it is a stream."""
        text = "" if body is None else json.dumps(body)
        head = f"{'POST' if text else 'GET'} {path} HTTP/1.1\r\n{self._headers}\r\n"
        self._writer.write(f"{head}content-length: {len(text)}\r\n\r\n{text}".encode())
        status, *lines = (await self._reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
        headers = dict(line.lower().split(": ", 1) for line in lines)
        data = await self._reader.readexactly(int(headers.get("content-length", 0)))
        if not status.startswith("HTTP/1.1 20"):
            raise RuntimeError(f"{path}: {status} {data[:200]!r}")
        return gzip.decompress(data) if "content-encoding" in headers else data


@asynccontextmanager
async def open_pages(pool: Cluster) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Open the pages, and yield a function that plays one second, with one checkout."""
    url = urlsplit(next(iter(pool.urls.values())))
    context = ssl.create_default_context(cafile=pool.ca)
    stack = ExitStack()
    cursors: dict[_Connection, str] = {}
    seconds = count()

    async def connect() -> _Connection:
        streams = await asyncio.open_connection(url.hostname, url.port, ssl=context, limit=2**22)
        stack.callback(streams[1].transport.abort)
        return _Connection(*streams, pool.client_token)

    async def poll(page: _Connection, second: int, delay_s: float = 0.0) -> None:
        await asyncio.sleep(delay_s)
        for path, interval_s in _INTERVALS_S.items():
            if path == _CHANGES:
                query = f"?since={cursors[page]}" if page in cursors else ""
                cursors[page] = json.loads(await page.send(path + query))["cursor"]
            elif second % interval_s == 0:
                await page.send(path)

    async def use_seat(client: _Connection, second: int) -> None:
        request = {"feature": f"feature{second % FEATURES}", "client": {"user": f"new{second}"}}
        seat = json.loads(await client.send("/v1/authorizations", request))
        await asyncio.sleep(0.5)
        await client.send("/v1/checkins", {"tokens": [seat["token"]]})

    async def play() -> None:
        now = next(seconds)
        polls = (poll(page, now + n, n / PAGES) for n, page in enumerate(pages))
        await asyncio.gather(use_seat(client, now), *polls)

    with stack:
        client = await connect()
        pages = [await connect() for _ in range(PAGES)]
        for page in pages:
            await poll(page, 1)
            await (await connect()).send("/v1/events?last=50")  # The events fit in the buffer.
        yield play
