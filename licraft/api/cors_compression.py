"""Adds gzip compression and CORS headers to responses.

The web UI normally sends its requests to the server that served the page. If that server is
unreachable, the web UI uses the pool's other servers, with the same access token. These are
cross-origin requests, which browsers allow only if the responses have CORS headers that name the
page's origin (WHATWG Fetch, "CORS protocol").
"""

import asyncio
import gzip
import re
import zlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import lru_cache, partial
from weakref import WeakSet

from msgspec.structs import replace

from licraft.api.endpoint import PendingResponse
from licraft.api.http.response import Header, Response

_MIN_COMPRESSED_BYTES = 1024
_MAX_INLINE_BYTES = 16 * 1024
"""Larger bodies are compressed in a worker thread, so that they do not delay checkouts."""
_MAX_QUEUED = 8
"""While this many bodies wait for a worker thread, further ones are sent uncompressed."""
_queued: WeakSet[asyncio.Future[Response]] = WeakSet()
_GZIP_LEVEL = 6
_compress = partial(gzip.compress, compresslevel=_GZIP_LEVEL, mtime=0)
_compress_small = lru_cache(16)(_compress)
"""Open web UIs get the same few responses again and again."""
_ACCEPTS_GZIP = re.compile(
    rb"(?:^|,)\s*gzip\s*(?:;\s*q=(?:1|0\.0*[1-9])[0-9.]*\s*)?(?:,|$)", re.IGNORECASE
)
_GZIP_HEADER = (b"content-encoding", b"gzip")
_VARY_HEADER = (b"vary", b"Accept-Encoding")
_EVENT_STREAM_TYPE = b"text/event-stream"

PREFLIGHT = Response(
    204,
    b"",
    b"",
    (
        (b"access-control-allow-methods", b"GET, POST, PUT, DELETE"),
        (
            b"access-control-allow-headers",
            b"Authorization, Content-Type, If-Match, If-None-Match, Last-Event-ID, Licraft-User",
        ),
        (b"access-control-max-age", b"600"),
    ),
)
"""The response to a CORS preflight request from the web UI of another server in the pool."""


def accepts_gzip(accept_encoding: bytes) -> bool:
    """Return whether an Accept-Encoding header allows gzip (RFC 9110, section 12.5.3)."""
    return _ACCEPTS_GZIP.search(accept_encoding) is not None


@dataclass(frozen=True, slots=True)
class ResponseOptions:
    """How to encode a response: whether to gzip it, and which CORS `origin` may read it."""

    gzip: bool | None = None
    """None for the endpoints whose responses are never compressed."""
    origin: bytes = b""

    def add_cors_headers(self, response: Response) -> Response:
        """Return the response with headers that let the web UI at `origin` read it."""
        if not self.origin:
            return response
        return _add_headers(
            response,
            (b"access-control-allow-origin", self.origin),
            (b"access-control-expose-headers", b"Date, ETag, Retry-After"),
            (b"vary", b"Origin"),
        )

    def apply_to_response(self, response: Response | PendingResponse) -> Response | PendingResponse:
        """Compress the response and add its CORS headers.

        A large body is compressed in a worker thread, and the result is then a coroutine.
        """
        if self.gzip is None and not self.origin:
            return response
        if not isinstance(response, Response):
            return self._apply_when_ready(response)
        if not self.gzip or len(response.body) <= _MAX_INLINE_BYTES:
            return self._compress_and_add_headers(response)
        if len(_queued) >= _MAX_QUEUED:
            return self.add_cors_headers(_add_headers(response, _VARY_HEADER))
        loop = asyncio.get_running_loop()
        compressed = loop.run_in_executor(None, self._compress_and_add_headers, response)
        _queued.add(compressed)
        compressed.add_done_callback(_queued.discard)
        return asyncio.wait_for(compressed, None)

    async def _apply_when_ready(self, pending: PendingResponse) -> Response:
        response = self.apply_to_response(await pending)
        return response if isinstance(response, Response) else await response

    def _compress_and_add_headers(self, response: Response) -> Response:
        streamed = response.more is not None and response.media != _EVENT_STREAM_TYPE
        if self.gzip is None or not (streamed or len(response.body) >= _MIN_COMPRESSED_BYTES):
            return self.add_cors_headers(response)
        if self.gzip and response.more is not None:
            response = _add_headers(
                replace(response, more=_compress_stream(response.more)), _GZIP_HEADER
            )
        elif self.gzip:
            compress = _compress_small if len(response.body) <= _MAX_INLINE_BYTES else _compress
            body = compress(response.body)
            response = _add_headers(replace(response, body=body), _GZIP_HEADER)
        return self.add_cors_headers(_add_headers(response, _VARY_HEADER))


def _add_headers(response: Response, *more: Header) -> Response:
    return replace(response, extra=(*response.extra, *more))


async def _compress_stream(parts: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Compress the chunks of a streamed response with gzip."""
    packer = zlib.compressobj(_GZIP_LEVEL, wbits=zlib.MAX_WBITS + 16)  # adding 16 selects gzip
    async for part in parts:
        yield await asyncio.to_thread(packer.compress, part)
    yield packer.flush()
