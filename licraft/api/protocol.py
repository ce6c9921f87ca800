"""The server side of an HTTP/1.1 connection.

A connection parses requests, responds to them in order, and enforces size limits and timeouts.
It replaces uvicorn, which took about three times the CPU time for a trivial request.

A client sends the same header block (the request line and headers) again and again.
`SharedConnectionState.header_cache` therefore maps the raw bytes of a header block to its endpoint,
and a complete request with a cached header block is handled without parsing. All other requests are
parsed by `RequestParser` and handled one after another.
"""

import asyncio
import contextvars
import logging
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

import httptools

from licraft.api.endpoint import Endpoint, PendingResponse
from licraft.api.http.buffer_budget import ALLOWANCE_BYTES, BufferBudget
from licraft.api.http.encoding import build_problem_response, encode_header_block
from licraft.api.http.proxies import client_address
from licraft.api.http.request import Request, RequestParser, describe_parse_error
from licraft.api.http.response import JSON, Response
from licraft.api.router import RoutedRequest, Router
from licraft.core.command_outcomes import DenialCode
from licraft.schema.pool import SavedPool
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.util.portable.sockets import set_reset_on_close

log = logging.getLogger(__name__)

_END_OF_HEADERS: Final = b"\r\n\r\n"
_CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
_EVENTS_PATH = "/v1/events"
_MAX_CACHED_HEADERS = 4096
_MAX_UNSENT: Final = 256
_MAX_UNSENT_BYTES: Final = 64 * 1024
_MAX_REQUESTS_PER_ITERATION: Final = 256
_MAX_TASKS_PER_ITERATION: Final = 32
"""Requests that have to wait for something take many times the CPU time of the others."""
_MAX_BYTES_PER_ITERATION: Final = 4 * 1024 * 1024
"""The bytes of requests and responses that one event-loop iteration handles.

The budget alone would not prevent a spike: a closed connection is freed only in the next iteration.
"""
_PARSED_REQUEST_BYTES: Final = 1024
"""About what a small parsed request takes."""
_STREAM_BYTES: Final = 256 * 1024
"""About what the source of a streamed response takes, such as its compressor."""
_get_client_address: Final = CLIENT_ADDRESS.get  # Saves two lookups in every request.
_SPARE_CONNECTIONS: Final = 64
"""How far the connection limit may be exceeded while evicted connections are still closing."""
_WAITING_ROUTES: Final = ("checkout", "checkout_all")


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """Size limits and timeouts for connections. `licraft.schema` has the limits for bodies.

    Timeouts are checked every `sweep_s` seconds, so they can fire up to that much later.
    """

    connections: int = 60_000
    """Beyond this many, each new connection replaces an idle one."""
    abandoned_s: float = 30.0
    """A connection that has been idle for longer is not waiting for its next default heartbeat."""
    overflow_connections: int = 2048
    """How many connections excess clients share: more than a server accepts in a second."""
    head_bytes: int = 32 * 1024
    """The maximum of consecutive non-body bytes: headers, trailers and chunk headers."""
    message_bytes: int = 8 * 1024 * 1024
    """The maximum size of a whole request, even if its body is discarded."""
    ahead_bytes: int = 64 * 1024
    """How much to read ahead while an earlier request is pending, before reading pauses."""
    buffered_bytes: int = 32 * 1024 * 1024
    """What all connections together may hold of requests and unsent responses."""
    piece_bytes: int = 4096
    """How many bytes are parsed between two checks of these limits."""
    receive_s: float = 10.0
    """The time allowed from the first byte of a request to its last."""
    upload_bytes_per_s: int = 32 * 1024
    """`receive_s` is extended by one second for each this many bytes of accepted body."""
    idle_s: float = 120.0
    """How long a connection may stay open without a request."""
    stalled_s: float = 60.0
    """How long a client may go without reading its responses."""
    handshake_s: float = 10.0
    """The timeout for the TLS handshake."""
    stop_s: float = 5.0
    """How long running requests may take to finish when the server stops."""
    sweep_s: float = 2.0


class CachedRouting(NamedTuple):
    """The endpoint, body length and Authorization header of a previously parsed header block."""

    endpoint: Endpoint
    body_bytes: int
    authorization: bytes | None


class SharedConnectionState:
    """The state that all connections of one server share."""

    def __init__(
        self, router: Router, limits: ConnectionLimits, flush_ledger: Callable[[], None]
    ) -> None:
        """Set up the state that all HTTP connections of a server share.

        `flush_ledger` is called before responses are sent, to write checkouts and checkins to disk.
        """
        self.router = router
        self.limits = limits
        self._flush_ledger = flush_ledger
        self.connections: set[HttpServerConnection] = set()
        # Candidates for eviction, least recently used first. See `admit`.
        self.regular: OrderedDict[HttpServerConnection, None] = OrderedDict()
        self._overflow: OrderedDict[HttpServerConnection, None] = OrderedDict()
        self.evictions = 0
        self.all_closed = asyncio.Event()  # set when the last connection closes
        self.tasks: set[asyncio.Task[None]] = set()
        self.context = contextvars.copy_context()
        """The base context. Each request outside the fast path runs in its own copy."""
        self._unsent: list[tuple[asyncio.Transport, bytes]] = []
        self._unsent_bytes = 0
        self._requests_this_iteration = 0
        self.bytes_this_iteration = self.tasks_this_iteration = 0
        self.budget = BufferBudget(limits.buffered_bytes)
        self.deferred: deque[Callable[[], None]] = deque()
        self.header_cache: dict[bytes, CachedRouting] = {}
        self._date = b""
        self._response_headers: dict[int, bytes] = {}
        """The header blocks of this second's JSON responses, keyed by body length and status."""

    def cache_routing(self, data: bytes, head: CachedRouting) -> None:
        """Remember which endpoint handles requests with this exact request line and headers.

        Later identical requests then need no parsing. The cache holds about one entry per client.
        """
        if len(self.header_cache) >= _MAX_CACHED_HEADERS:
            self.header_cache.clear()
        self.header_cache[data] = head

    def admit(self, connection: HttpServerConnection) -> bool:
        """Register a new connection, evicting another at the limit. Return False if impossible.

        The longest-idle connection is evicted. But if even that one is in regular use, it is the
        next to send a heartbeat, and evicting such connections would make every heartbeat need a
        new one. The excess clients therefore form an overflow group. Once the group is full, they
        replace only one another.
        """
        group = self.regular
        if len(self.connections) >= self.limits.connections:
            if not (group and next(iter(group)).is_abandoned()):
                group = self._overflow
            if group is self._overflow and len(group) >= self.limits.overflow_connections:
                self._evict(self._overflow, self.regular)
            else:
                self._evict(self.regular, self._overflow)
            if len(self.connections) >= self.limits.connections + _SPARE_CONNECTIONS:
                return False
        self.connections.add(connection)
        group[connection] = None
        connection.eviction_group = group
        return True

    def _evict(self, *groups: OrderedDict[HttpServerConnection, None]) -> None:
        """Close the longest-idle connection of the first group that has an idle one.

        This takes constant amortized time, because a busy connection that is skipped leaves its
        group until its request is complete.
        """
        for group in groups:
            while group:
                if group.popitem(last=False)[0].close_if_idle():
                    self.evictions += 1
                    return

    def has_too_many_waiting(self) -> bool:
        """Return whether waiting checkouts and streams must be refused.

        Their connections are never evicted. If they could take all connections, clients that hold
        seats could no longer send heartbeats.
        """
        return 4 * len(self.tasks) >= 3 * self.limits.connections

    def should_defer_request(self) -> bool:
        """Count a request, and return whether it must wait for a later event-loop iteration.

        Each iteration handles a limited number of requests and bytes. This lets the server
        renew its lease and borrow seats even while ten thousand clients send requests at once.
        """
        if not self._requests_this_iteration:
            self.bytes_this_iteration = self.tasks_this_iteration = 0
            asyncio.get_running_loop().call_soon(self._run_deferred_requests)
        self._requests_this_iteration += 1
        return self._requests_this_iteration > _MAX_REQUESTS_PER_ITERATION or self._is_full()

    def _is_full(self) -> bool:
        return (
            self.bytes_this_iteration > _MAX_BYTES_PER_ITERATION
            or self.tasks_this_iteration >= _MAX_TASKS_PER_ITERATION
        )

    def _run_deferred_requests(self) -> None:
        """Handle a batch of requests that busy event-loop iterations deferred, oldest first."""
        self._requests_this_iteration = len(self.deferred)
        self.bytes_this_iteration = self.tasks_this_iteration = 0
        if self.deferred:
            asyncio.get_running_loop().call_soon(self._run_deferred_requests)
        for _ in range(min(self._requests_this_iteration, _MAX_REQUESTS_PER_ITERATION)):
            if self._is_full():
                break
            self.deferred.popleft()()

    def send(self, transport: asyncio.Transport, message: bytes) -> None:
        """Queue a response, to be sent with the others at the end of this event-loop iteration."""
        if not self._unsent:
            asyncio.get_running_loop().call_soon(self.flush)
        self._unsent.append((transport, message))
        self._unsent_bytes += len(message)
        if len(self._unsent) >= _MAX_UNSENT or self._unsent_bytes >= _MAX_UNSENT_BYTES:
            self.flush()  # to detect in time that a client is not reading

    def flush(self) -> None:
        """Write pending checkouts and checkins to disk, then send all queued responses."""
        unsent = self._unsent
        self._unsent = []
        self.bytes_this_iteration += self._unsent_bytes
        self._unsent_bytes = 0
        if unsent:
            self._flush_ledger()
        for transport, message in unsent:
            if not transport.is_closing():
                transport.write(message)

    def update_date_header(self, date: bytes) -> None:
        """Update the Date header of responses. Call this once per second."""
        self._date = date
        self._response_headers.clear()

    def encode_response(self, response: Response) -> bytes:
        """Encode a complete HTTP response for a connection that stays open."""
        if response.media is not JSON or response.extra:
            return self.encode_headers(response) + response.body
        body = response.body
        kind = 1000 * len(body) + response.status
        head = self._response_headers.get(kind)
        if head is None:
            head = self._response_headers[kind] = self.encode_headers(response)
        return head + body

    def encode_headers(
        self, response: Response, *, last: bool = False, chunked: bool = True
    ) -> bytes:
        """Encode a response's status line and headers. `last` adds `Connection: close`."""
        return encode_header_block(response, self._date, last=last, chunked=chunked)


class HttpServerConnection:
    """The asyncio protocol for one client connection.

    It does not inherit from `asyncio.Protocol`, because a class compiled with mypyc is faster
    without an interpreted base class.
    """

    transport: asyncio.Transport

    def __init__(self, shared: SharedConnectionState) -> None:
        self._shared = shared
        self._limits = shared.limits
        self._header_cache = shared.header_cache
        self.eviction_group = shared.regular
        self._loop = asyncio.get_running_loop()
        self._peer = ""
        self._address = ""
        # Received bytes.
        self._delayed = b""  # deferred to a later event-loop iteration
        self._unread = bytearray()  # not parsed yet
        self._parser: RequestParser | None = None
        self._current_chunk = b""  # the bytes being parsed, if they start a request
        # Unanswered requests whose headers are complete, oldest first.
        self._requests: list[Request] = []
        self._routed: RoutedRequest | None = None  # the routing of the first request
        # Exists while a task awaits or streams a response, and completes if the client disconnects.
        self._disconnected: asyncio.Future[None] | None = None
        # Whether earlier bytes, requests or responses are pending, which rules out the fast path.
        self._busy = False
        self._is_deferred = False  # Whether pipelined requests wait for a later iteration.
        # The size of the last response or chunk, which stays in memory until all of it is sent.
        self._written_bytes = 0
        self._stream_bytes = 0
        self._stopped_reading = False  # Set if the client exceeded a limit or sent invalid HTTP.
        self._half_closed = False  # The client has finished sending but may still read.
        self._closed = False
        self._lingering_since: float | None = None
        self._active = True
        self._quiet_since = self._loop.time()
        self._receiving_since = self._quiet_since
        self._stalled_since: float | None = None
        self._resumed: asyncio.Future[None] | None = None

    # Transport callbacks

    def connection_made(self, transport: asyncio.Transport) -> None:
        """Accept the connection, unless the server has too many and none of them is idle."""
        self.transport = transport
        peer = transport.get_extra_info("peername")
        self._peer = peer[0] if peer else ""
        self._address = client_address(self._peer, (), ())
        if not self._shared.admit(self):
            transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        """Cancel the request in progress and unregister the connection."""
        self._process_deferred_data()
        self._closed = True
        if self._disconnected is not None:
            self._disconnected.set_result(None)
        self._release_parser()
        self._shared.budget.release(self)
        self.eviction_group.pop(self, None)
        self._shared.connections.discard(self)
        if not self._shared.connections:
            self._shared.all_closed.set()

    def eof_received(self) -> bool:
        """Return whether to stay open for a client that has closed its sending side."""
        if self._delayed:
            self._process_deferred_data()
            self._shared.flush()
        # TLS transports cannot stay half open.
        self._half_closed = self.transport.can_write_eof() and self._has_pending_finite_get()
        return self._half_closed

    def _has_pending_finite_get(self) -> bool:
        """Return whether the current request is a GET or HEAD, other than the event stream.

        Only these requests are still answered after the client sends EOF. EOF may mean that the
        client has disconnected, not just stopped sending. Other requests are therefore ended, so
        that a waiting checkout or an event stream does not hold resources for a client that is
        gone.
        """
        if self._closed or self._disconnected is None or not self._requests:
            return False
        return (
            self._requests[0].method in ("GET", "HEAD") and self._requests[0].path != _EVENTS_PATH
        )

    def pause_writing(self) -> None:
        """Stop reading from a client that is not reading its responses."""
        self._busy = True
        self._stalled_since = self._loop.time()
        self.transport.pause_reading()
        # The transport is still in the middle of a write, so its size is not final yet.
        self._loop.call_soon(self._charge_budget)

    def resume_writing(self) -> None:
        """Resume processing once the client reads its responses again."""
        self._stalled_since = None
        self._mark_used()
        if self._resumed is not None and not self._resumed.done():
            self._resumed.set_result(None)
        self._loop.call_soon(self._process_requests)

    def data_received(self, data: bytes) -> None:
        """Process the received bytes, or defer them to a later event-loop iteration.

        They are deferred if the current iteration has reached its limit on requests.
        """
        self._mark_used()
        if self._delayed:
            self._delayed += data
        elif self._shared.should_defer_request():
            self._delayed = data
            self._shared.deferred.append(self._process_deferred_data)
        else:
            self._process_data(data)
            return
        if len(self._delayed) > ALLOWANCE_BYTES:
            self.transport.pause_reading()
            self._charge_budget()

    def _mark_used(self) -> None:
        """Restart the idle timeout, and make this connection the last to be evicted."""
        self._active = True
        try:
            self.eviction_group.move_to_end(self)
        except KeyError:
            if self in self._shared.connections:
                self.eviction_group[self] = None

    def _process_deferred_data(self) -> None:
        """Process the bytes that `data_received` deferred because the server was busy."""
        data = self._delayed
        self._delayed = b""
        if len(data) > ALLOWANCE_BYTES:
            self._busy = True  # Only the sequential path resumes reading and updates the budget.
        if data:
            self._process_data(data)

    def _process_data(self, data: bytes) -> None:
        """Handle a complete request directly if its headers are cached; otherwise parse it."""
        if not self._busy:
            end = data.find(_END_OF_HEADERS) + len(_END_OF_HEADERS)
            head = self._header_cache.get(data[:end])
            if head is not None and len(data) - end == head.body_bytes:
                self._handle_cached_request(head, data[end:])
                return
        if not self._stopped_reading:
            self._shared.bytes_this_iteration += len(data)
            self._unread += data
            self._process_requests()

    def _handle_cached_request(self, head: CachedRouting, body: bytes) -> None:
        if _get_client_address() != self._address:  # Setting it is much slower.
            CLIENT_ADDRESS.set(self._address)
        response = head.endpoint.handle(body)
        if isinstance(response, Response):
            self._shared.send(self.transport, self._shared.encode_response(response))
            return
        # Later requests must wait for this one, and its body counts toward the memory budget.
        request = Request("POST", b"/", {}, keep_alive=True)
        request.body += body
        request.is_complete = True
        self._requests.append(request)
        self._shared.bytes_this_iteration += len(body)
        work = self._loop.create_task(response)
        self._respond_from_task(request, head.endpoint, head.authorization, work)
        self._process_requests()

    # Sequential request processing

    def _process_requests(self) -> None:
        """Parse and handle requests until the connection has to wait for something."""
        while self._disconnected is None and self._stalled_since is None and not self._closed:
            if self._is_deferred:
                break
            if self._requests and self._try_handle_request(self._requests[0]):
                if (self._requests or self._unread) and self._shared.should_defer_request():
                    self._is_deferred = True
                    self._shared.deferred.append(self._process_deferred_requests)
                continue
            if not self._unread:
                break
            piece = bytes(self._unread[: self._limits.piece_bytes])
            del self._unread[: self._limits.piece_bytes]
            self._parse_chunk(piece)
        if self._half_closed and not self._closed and not self._has_pending_finite_get():
            self._close()
        self._charge_budget()
        if self._closed:
            return
        self._busy = bool(
            self._requests or self._unread or self._stopped_reading or self._is_receiving_request()
        )
        is_held_up = self._is_deferred or self._stalled_since is not None
        if not is_held_up and len(self._unread) < self._limits.ahead_bytes:
            # Keep reading, because a disconnect is only detected by a read.
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()

    def _process_deferred_requests(self) -> None:
        self._is_deferred = False
        self._process_requests()

    def _is_receiving_request(self) -> bool:
        return self._parser is not None and self._parser.receiving

    def _release_parser(self) -> None:
        """Free the parser's memory. `_parse_chunk` creates a new parser when it needs one."""
        if self._parser is not None:
            self._parser.close()
            self._parser = None

    def _parse_chunk(self, piece: bytes) -> None:
        """Parse received bytes, and reject a request that is malformed or exceeds a limit."""
        parser = self._parser
        if parser is None:
            parser = self._parser = RequestParser(self._requests)
        self._current_chunk = b"" if parser.receiving else piece
        try:
            parser.feed(piece)
        except httptools.HttpParserError as error:
            self._reject_and_close(
                Problem(400, DenialCode.INVALID_REQUEST, describe_parse_error(error))
            )
            return
        if not parser.receiving:
            return
        if parser.message_bytes == len(piece):
            self._receiving_since = self._loop.time()
        if parser.head_bytes > self._limits.head_bytes:
            detail = f"the header fields may have at most {self._limits.head_bytes} bytes together"
            self._reject_and_close(Problem(431, DenialCode.TOO_LARGE, detail))
        elif parser.message_bytes > self._limits.message_bytes + self._count_backup_upload_bytes():
            self._reject_and_close(Problem(413, DenialCode.TOO_LARGE, "the request is too large"))

    def _count_backup_upload_bytes(self) -> int:
        """Return how many bytes of a backup upload have arrived, or 0 for any other request.

        A backup has its own size limit.
        """
        is_backup = self._routed is not None and self._routed.endpoint.route.request is SavedPool
        return len(self._requests[0].body) if is_backup else 0

    def _try_handle_request(self, request: Request) -> bool:
        """Start handling the next request. Return False if too little of it has arrived."""
        routed = self._routed
        if routed is None:
            result = self._shared.router.route_request(request, self._peer)
            if isinstance(result, Response):
                if request.expects_continue() and not (request.is_complete or request.body):
                    # The next bytes could be either the body or another request.
                    request.keep_alive = False
                self._send_response(request, result)
                return True
            self._routed = routed = result
            if request.expects_continue():
                self._shared.send(self.transport, _CONTINUE)
        if routed.endpoint.route.request is None:
            request.body.clear()
        elif len(request.body) > routed.endpoint.route.max_body_bytes:
            self._send_response(request, routed.endpoint.too_large_response())
            return True
        if request.is_complete:
            self._dispatch_request(request, routed)
        return request.is_complete

    def _dispatch_request(self, request: Request, routed: RoutedRequest) -> None:
        """Call the handler of a complete request, and respond immediately or from a task."""
        self._cache_routing(request, routed)
        context = self._shared.context.copy()
        response = context.run(routed.handle, bytes(request.body))
        is_stream = isinstance(response, Response)
        if isinstance(response, Response):
            if response.more is None or request.method == "HEAD":
                self._send_response(request, response)
                return
            if self._shared.has_too_many_waiting():
                self._send_response(request, _build_overloaded_response())
                return
            response = self._stream_response(request, response)
        elif routed.relay is not None:
            response = self._stream_if_needed(request, response)
        # Most reads finish without waiting, and then need no task that watches their caller.
        is_read = request.method == "GET" and routed.relay is None and not is_stream
        work = asyncio.Task(response, loop=self._loop, context=context, eager_start=is_read)
        if work.done() and not (work.cancelled() or work.exception()):
            self._shared.tasks_this_iteration += 1
            self._send_response(request, work.result())
        else:
            self._respond_from_task(request, routed.endpoint, routed.authorization, work)

    def _respond_from_task(
        self,
        request: Request,
        endpoint: Endpoint,
        authorization: bytes | None,
        work: asyncio.Task[Response],
    ) -> None:
        """Send the response of a handler that has to wait, when it has finished."""
        self._shared.tasks_this_iteration += 1
        self._disconnected = self._loop.create_future()
        may_wait = not (
            self._shared.has_too_many_waiting() and endpoint.route.name in _WAITING_ROUTES
        )
        task = self._loop.create_task(
            self._await_and_send_response(
                request, endpoint, authorization, work, self._disconnected, may_wait
            )
        )
        self._shared.tasks.add(task)
        task.add_done_callback(self._on_response_task_done)

    def _cache_routing(self, request: Request, routed: RoutedRequest) -> None:
        """Remember a request's endpoint, so that identical headers need no parsing next time.

        This applies only to a cacheable request that arrived in a single chunk.
        """
        if routed.is_cacheable and request.keep_alive and b"expect" not in request.headers:
            end = self._current_chunk.find(_END_OF_HEADERS) + len(_END_OF_HEADERS)
            if len(self._current_chunk) - end == len(request.body):
                head = CachedRouting(routed.endpoint, len(request.body), routed.authorization)
                self._shared.cache_routing(self._current_chunk[:end], head)

    def _send_response(self, request: Request, response: Response) -> None:
        """Send the response to the oldest request, and remove that request from the queue."""
        self._written_bytes = len(response.body)
        if request.method != "HEAD" and request.keep_alive:
            self._shared.send(self.transport, self._shared.encode_response(response))
        else:
            head = self._encode_response_headers(request, response)
            body = b"" if request.method == "HEAD" else response.body
            self._shared.send(self.transport, head + body)
        self._complete_request(request)

    def _encode_response_headers(self, request: Request, response: Response) -> bytes:
        return self._shared.encode_headers(
            response, last=not request.keep_alive, chunked=not request.http_1_0
        )

    def _complete_request(self, request: Request) -> None:
        request.answered = True
        del self._requests[0]
        self._routed = None
        self._mark_used()
        if not request.keep_alive:
            self._close(linger=not request.is_complete)

    async def _await_and_send_response(
        self,
        request: Request,
        endpoint: Endpoint,
        authorization: bytes | None,
        pending_response: asyncio.Future[Response],
        disconnected: asyncio.Future[None],
        may_wait: bool,
    ) -> None:
        """Wait for the handler to finish, then send its response or end its stream.

        Cancel the handler if the client disconnects, its token is revoked, or it may not wait.
        """
        refusal = endpoint.watch_for_token_revocation(authorization)
        if not (may_wait or refusal.done()):
            refusal.set_result(_build_overloaded_response())
        try:
            await asyncio.wait(
                (pending_response, refusal, disconnected), return_when=asyncio.FIRST_COMPLETED
            )
            if disconnected.done():
                return
            reply = pending_response.result() if pending_response.done() else refusal.result()
        finally:
            pending_response.cancel()
            refusal.cancel()
        self._disconnected = None
        if request.answered:
            if request.http_1_0:
                self._reset_on_close(enabled=False)
            else:
                self.transport.write(b"0\r\n\r\n")
            self._complete_request(request)
        else:
            self._send_response(request, reply)
        self._process_requests()

    async def _stream_if_needed(self, request: Request, pending: PendingResponse) -> Response:
        """Wait for another server's response, and send it right away if it is a stream."""
        response = await pending
        if response.more is None or request.method == "HEAD":
            return response
        return await self._stream_response(request, response)

    async def _stream_response(self, request: Request, response: Response) -> Response:
        """Send a streamed response, such as events, as fast as the client reads it."""
        assert response.more is not None
        request.answered = True
        if request.http_1_0:
            self._reset_on_close(enabled=True)
        self._shared.send(self.transport, self._encode_response_headers(request, response))
        self._shared.flush()
        async for part in response.more:
            # A failed write closes the transport one iteration before `connection_lost`.
            if self._closed or self.transport.is_closing():
                break
            if part:
                framed = part if request.http_1_0 else b"%x\r\n%b\r\n" % (len(part), part)
                self.transport.write(framed)
                self._written_bytes = len(framed)
            if self._stalled_since is not None:
                self._stream_bytes = _STREAM_BYTES + 2 * len(part)
                self._charge_budget()
                self._resumed = self._loop.create_future()
                try:
                    await self._resumed
                finally:
                    self._stream_bytes = 0
        return response

    def _reset_on_close(self, *, enabled: bool) -> None:
        """Make the kernel reset the connection when it closes, even if this process crashes.

        An HTTP/1.0 stream has no end marker, and nginx uses HTTP/1.0 by default. Without the reset,
        nginx would pass on a truncated usage log as if it were complete.
        """
        wire = self.transport.get_extra_info("socket")
        if wire is not None and not self.transport.is_closing():
            set_reset_on_close(wire, enabled)

    def _on_response_task_done(self, task: asyncio.Task[None]) -> None:
        self._shared.tasks.discard(task)
        fault = None if task.cancelled() else task.exception()
        if fault is not None:
            log.error("a response could not be sent completely", exc_info=fault)
        if fault is not None or task.cancelled():
            self.transport.abort()

    # Limits

    def count_buffered_bytes(self) -> int:
        """Return how much memory the connection's requests and unsent responses take."""
        total = len(self._delayed) + len(self._unread) + self._stream_bytes
        if unsent := self.transport.get_write_buffer_size():
            total += max(unsent, self._written_bytes)
        if self._parser is not None:
            total += self._parser.count_pending_bytes()
        if requests := self._requests:
            # Those between the first and the last arrived in one piece, so they are small.
            total += len(requests) * _PARSED_REQUEST_BYTES + requests[0].count_bytes()
            total += requests[-1].count_bytes() if len(requests) > 1 else 0
        return total

    def _charge_budget(self) -> None:
        if self in self._shared.connections:
            self._shared.budget.charge(self, self.count_buffered_bytes())

    def abort(self) -> None:
        """Close the connection at once, and free its buffers."""
        self._closed = self._busy = self._stopped_reading = True
        self._delayed = b""
        self._unread.clear()
        for request in self._requests:
            request.body.clear()
        self.transport.abort()

    def check_timeouts(self, now: float) -> None:
        """Close the connection if a timeout has passed. Called every `sweep_s` seconds."""
        if self._active:
            self._active = False
            self._quiet_since = now
        elif not self._busy:
            self._release_parser()
        limits = self._limits
        if self._stalled_since is None and self.transport.is_closing():
            self._stalled_since = now  # Give the final bytes the same time as any others.
        if self._stalled_since is not None:
            if now - self._stalled_since > limits.stalled_s:
                self.transport.abort()
        elif self._lingering_since is not None:
            if now - self._lingering_since > limits.sweep_s:
                self._close()
        elif self._disconnected is not None:
            self._receiving_since = now  # The server is not reading, so the client is not late.
        elif self._is_receiving_request():
            received = len(self._requests[-1].body) if self._requests else 0
            allowed_s = limits.receive_s + received / limits.upload_bytes_per_s
            if now - self._receiving_since > allowed_s:
                detail = (
                    f"the request was still incomplete after {allowed_s:.0f} s: check its"
                    " Content-Length, or send it over a faster connection"
                )
                self._reject_and_close(
                    Problem(408, DenialCode.INVALID_REQUEST, detail), linger=True
                )
        elif now - self._quiet_since > limits.idle_s:
            self._close()

    def is_abandoned(self) -> bool:
        """Return whether the connection has been unused for more than `abandoned_s`."""
        return not self._active and self._loop.time() - self._quiet_since > self._limits.abandoned_s

    def close_if_idle(self) -> bool:
        """Close the connection unless the server owes it a response. Return whether it did.

        An incomplete request does not count, or slow clients could keep all others out.
        """
        if self._delayed or self._disconnected is not None or self.transport.is_closing():
            return False
        if self.transport.get_write_buffer_size():
            return False
        self._close()
        return True

    def shutdown(self) -> None:
        """Close the connection after responding to the request in progress."""
        if self._requests:
            self._requests[0].keep_alive = False
        else:
            self._close()

    def _reject_and_close(self, problem: Problem, *, linger: bool = False) -> None:
        """Send an error and close. If earlier requests are pending, close after their responses."""
        self._stopped_reading = True
        self._unread.clear()
        latest = self._parser.latest if self._parser is not None else None
        broken = latest if latest is not None and not latest.is_complete else None
        if broken is not None and not broken.answered:
            self._requests.pop()  # It will never be complete.
        if self._requests:
            self._requests[-1].keep_alive = False
            return
        if broken is None or not broken.answered:
            response = build_problem_response(problem)
            self._shared.send(
                self.transport, self._shared.encode_headers(response, last=True) + response.body
            )
        self._close(linger=linger)

    def _close(self, *, linger: bool = False) -> None:
        """Send the queued responses and close the connection.

        If `linger` is true, keep reading and discarding input for a moment before closing (RFC
        9112, section 9.6). Closing immediately would give a client that is still sending a TCP
        reset instead of the response.
        """
        self._closed = self._busy = self._stopped_reading = True
        self._shared.flush()
        if not linger or self._half_closed or self.transport.is_closing():
            self.transport.close()
            return
        self._lingering_since = self._loop.time()
        self.transport.resume_reading()
        if self.transport.can_write_eof():
            with suppress(OSError):  # The client may have reset the connection already.
                self.transport.write_eof()


def _build_overloaded_response() -> Response:
    detail = "this server has too many connections with waiting requests: try another one"
    return build_problem_response(Problem(503, DenialCode.OVERLOADED, detail, retry_after=1.0))
