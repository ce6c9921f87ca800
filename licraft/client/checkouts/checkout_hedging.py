"""Sending a checkout request to a URL that may be a load balancer.

A health check says nothing about the server that received the request, because it may reach another
one. The client therefore sends a silent request again, marked as a `retry`, and leaves the first
one open. The server that receives the retry asks its peers about the request:

* If a peer has granted the request, the retry returns that same checkout.
* If the request is waiting at a peer, the retry takes over its queue position, and the first
  request is answered with `superseded`. That response proves that the retry reached a working
  server.

Until there is such a proof, more retries follow at doubling intervals. Afterward, a retry follows
when the pool reports a failure (see `server_watch`), and in every third period of that watch,
because the pool cannot see that a load balancer has lost a server. The request keeps its queue
position meanwhile.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

import msgspec
from msgspec import Struct

from licraft.client.checkouts.checkout_requests import TEMPORARY_DENIALS, is_retry_refused
from licraft.client.network.answers import SUPERSEDED, RetryableFailure, classify_response
from licraft.client.network.hedging import HANG_S
from licraft.client.network.servers import MAX_REPEATS, ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import LicraftError
from licraft.schema.checkouts import HeartbeatAnswer, HeartbeatRequest

WATCH_S = 20.0
"""The longest interval between the retries of a waiting request."""
FIRST_RETRY_S = 2 * HANG_S
"""How long a request may be silent before it is sent again. A retry can take 0.5 s."""
_SUSPECT_AFTER = 3
"""The number of silent requests after which the client also tries other URLs."""

Outcome = ReceivedResponse | NoResponse


class CheckoutProgress(Protocol):
    """What `HedgedCheckout` needs to know about the checkout for which it sends requests."""

    watch_period_s: float
    """How often the request asks the pool which servers are down."""

    def may_be_executed(self, url: str) -> bool:
        """Return whether any server may have executed the request that `url` gets."""

    def mark_maybe_executed(self, url: str) -> None:
        """Record that the request to `url` may have been executed."""

    def separate(self, url: str) -> None:
        """Stop continuing another URL's request at `url`, whose server cannot look that up."""

    def remaining_wait_s(self) -> float:
        """Return how many more seconds the application is willing to wait for seats."""

    def next_slice_s(self) -> float:
        """Return how many seconds a request that is sent now should wait in the queue."""

    def is_overdue(self) -> bool:
        """Return whether it is too late to repeat a request."""


class SentRequest(Struct, eq=False):
    """One HTTP request of a checkout. It waits in the queue for `wait_s`, from `started_s`."""

    task: asyncio.Task[Outcome]
    started_s: float
    wait_s: float
    is_retry: bool


class HedgedCheckout:
    """Sends one checkout request to one URL, as often as needed to reach a working server."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        url: str,
        progress: CheckoutProgress,
        *,
        post: Callable[[float, bool], Coroutine[Any, Any, Outcome]],
        on_silent: Callable[[], None],
        read_timeout_s: float,
    ) -> None:
        """`post(wait_s, is_retry)` sends one request. `on_silent` reports that several hang."""
        self._transport = transport
        self._server_selector = server_selector
        self._url = url
        self._progress = progress
        self._post = post
        self._on_silent = on_silent
        self._read_timeout_s = read_timeout_s
        self._period_s = min(3 * progress.watch_period_s, WATCH_S)
        self._loop = asyncio.get_running_loop()
        self._open: list[SentRequest] = []  # oldest first
        self._tasks: list[asyncio.Task[Any]] = []
        self._denied: SentRequest | None = None
        self._unproven = 0  # requests sent since a server was last known to be working on one
        self._silent = 0  # requests sent since any response arrived
        self._repeats = 0
        self._has_repeated = False
        self._due_s = 0.0
        self._failure_reported: asyncio.Future[None] = self._loop.create_future()

    def report_failure(self) -> None:
        """Retry at once, because the server that has the request may have failed."""
        if not self._failure_reported.done():
            self._failure_reported.set_result(None)

    async def send(self, gate: SingleServerLatch) -> SentRequest:
        """Return the finished request whose outcome counts. `gate` is the latch of `post`."""
        try:
            first = self._start_request(is_retry=self._progress.may_be_executed(self._url))
            await wait_for_any_task([gate.entered, first.task], None)
            self._due_s = self._loop.time() + FIRST_RETRY_S
            is_known = self._server_selector.has_server_list(self._url)
            if not (is_known or first.task.done() or await wait_for_any_task([first.task], HANG_S)):
                self._tasks.append(self._loop.create_task(self._fetch_server_list()))
            while True:
                for sent in [sent for sent in self._open if sent.task.done()]:
                    if sent in self._open and self._is_final(sent):
                        return sent
                if self._denied and (not self._open or self._loop.time() >= self._due_s):
                    return self._denied
                wait_s = max(0.0, self._due_s - self._loop.time())
                news: list[asyncio.Future[Any]] = [sent.task for sent in self._open]
                news.append(self._failure_reported)
                if not await wait_for_any_task(news, wait_s):
                    if self._denied:
                        return self._denied
                    self._handle_silence()
                elif self._failure_reported.done():
                    self._failure_reported = self._loop.create_future()
                    if not (self._denied or any(sent.task.done() for sent in self._open)):
                        self._unproven = 0
                        self._handle_silence()
        finally:
            await end(self._tasks)

    def _start_request(self, *, is_retry: bool) -> SentRequest:
        wait_s = self._progress.next_slice_s()
        now = self._loop.time()
        task = self._loop.create_task(self._post(wait_s, is_retry))
        self._tasks = [*(each for each in self._tasks if not each.done()), task]
        self._open.append(SentRequest(task, now, wait_s, is_retry))
        self._due_s = now + min(FIRST_RETRY_S * 2 ** min(self._unproven, 8), self._period_s)
        self._unproven += 1
        self._silent += 1
        return self._open[-1]

    def _retry_on_new_connection(self) -> None:
        self._has_repeated = True
        self._progress.mark_maybe_executed(self._url)
        self._transport.drop_idle_connections(self._url)
        self._start_request(is_retry=True)

    def _may_repeat(self) -> bool:
        return not (self._server_selector.is_direct(self._url) or self._progress.is_overdue())

    def _handle_silence(self) -> None:
        if not self._may_repeat():
            self._due_s = self._loop.time() + self._period_s
            return
        if self._silent >= _SUSPECT_AFTER:
            self._on_silent()
        self._retry_on_new_connection()

    def _is_final(self, sent: SentRequest) -> bool:
        """Handle the outcome of one request, and return whether it is the one that counts."""
        outcome = sent.task.result()
        position = self._open.index(sent)
        del self._open[position]
        response = classify_response(outcome, msgspec.Raw)
        if isinstance(response, RetryableFailure):
            if response.code == SUPERSEDED and position < len(self._open):
                self._accept_proof(position)
                return False
            return self._is_final_failure(response)
        self._silent = 0
        if isinstance(response, TEMPORARY_DENIALS):
            # A slow server may have granted the last seat to one of the other requests.
            if self._denied is None:
                self._due_s = self._loop.time() + self._read_timeout_s
            self._denied = sent
            return False
        if sent.is_retry and is_retry_refused(response):
            # An unmarked request cannot take over a queue position, so it would wait twice.
            if not self._denied and not (self._open and self._progress.remaining_wait_s()):
                if not self._has_repeated:
                    self._progress.separate(self._url)
                self._start_request(is_retry=False)
            return False
        return True

    def _accept_proof(self, position: int) -> None:
        """Note that a retry has superseded the request that was at `position`.

        Even earlier requests would have been superseded too if their servers were working.
        """
        for stuck in self._open[:position]:
            stuck.task.cancel()
        del self._open[:position]
        self._unproven = self._silent = self._repeats = 0
        if self._denied is None:
            self._due_s = self._loop.time() + self._period_s

    def _is_final_failure(self, failure: RetryableFailure) -> bool:
        if not failure.was_not_executed:
            self._progress.mark_maybe_executed(self._url)
        if self._denied or not self._open:
            return self._denied is None
        self._server_selector.update_server_list(failure.servers, self._url)
        if failure.is_repeatable and self._repeats < MAX_REPEATS and self._may_repeat():
            self._repeats += 1
            self._unproven = max(0, self._unproven - 1)
            self._retry_on_new_connection()
        return False

    async def _fetch_server_list(self) -> None:
        """Find out whether the URL is direct, which makes retries unnecessary.

        A server sends its list in response to a heartbeat without tokens.
        """
        body = msgspec.json.encode(HeartbeatRequest(tokens=[]))
        outcome = await self._transport.request(
            "POST", self._url, "/v1/heartbeats", body, read_timeout_s=self._read_timeout_s
        )
        response = classify_response(outcome, HeartbeatAnswer)
        if not isinstance(response, LicraftError):
            self._server_selector.update_server_list(response.servers, self._url)
