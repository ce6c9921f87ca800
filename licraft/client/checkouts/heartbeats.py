"""Sending heartbeats: renew a batch of checkouts on their server, with failover to the others.

If a server does not respond in time, the request is also sent to the next server, and either can
renew the checkout. The request to the slow server stays open, so that its work is not wasted. A
result for a token that has since been replaced is ignored. A URL that may be a load balancer is
tried again after the others, on a new connection.

`heartbeat_timing` defines the intervals and timeouts, and `servers` the order of servers.
`docs/internals/protocol.rst` specifies how a checkout moves to another server.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from enum import Enum
from typing import Any

import msgspec
from msgspec import UNSET, Struct, UnsetType, field

from licraft.client.callbacks import log
from licraft.client.checkouts.checkout_requests import required_terms
from licraft.client.checkouts.heartbeat_timing import (
    FIRST_HEARTBEAT_EARLY,
    FIRST_RETRY_S,
    HEARTBEAT_EARLY,
    AdaptiveTimeout,
    connect_timeout_factor,
    heartbeat_delay,
    load_balancer_timeout_s,
    max_servers_per_attempt,
    overload_delay,
    pending_retry_delay,
    retry_delay,
)
from licraft.client.checkouts.seats import MAX_TTL_S, HeldCheckout
from licraft.client.clock import Clock
from licraft.client.network.answers import RetryableFailure
from licraft.client.network.hedging import HEDGE_S, HedgedSender, Send, ServerWalk
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.proofs.proof import LicenseProofVerifier, summarize_checkouts
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import LicraftError, NotAuthorized
from licraft.schema.checkouts import AskNote, HeartbeatAnswer, HeartbeatRequest, HeartbeatResult
from licraft.schema.problems import SITE_EXCESS, SITE_LEASE, TIME_LIMIT
from licraft.util.text_input import to_safe_line

BATCH_TOKENS = 500
BATCH_BYTES = 128 * 1024
LEAST_WAIT_S = 0.25
OVERLOADED = "overloaded"
_LOSS_MESSAGES_BY_CAUSE = {
    SITE_LEASE: "the site's lease from its parent pool has ended",
    SITE_EXCESS: "the site uses more seats than its parent pool has for it",
}
HELPED = ("renewed", "adopted", "converted")
"""Heartbeat statuses that extend a checkout.

The checkout was `renewed` on its own server, `adopted` by another server together with its seats,
or `converted`: granted again from another server's seats.
"""


class HeartbeatSchedule(Struct, eq=False):
    """The heartbeat schedule of one checkout: when it is next due, and how often it has failed."""

    hold: HeldCheckout
    due_at: float
    failures: int = 0
    in_flight: bool = False


def split_into_batches(tokens: Sequence[str]) -> Iterator[slice]:
    """Split a list of checkout tokens into batches that each fit into one request."""
    start = size = 0
    for i, token in enumerate(tokens):
        if i > start and (i - start == BATCH_TOKENS or size + len(token) > BATCH_BYTES):
            yield slice(start, i)
            start = i
            size = 0
        size += len(token) + 3
    if start < len(tokens):
        yield slice(start, len(tokens))


class _HeartbeatOutcome(Enum):
    """The outcome of one heartbeat request.

    NOBODY: no server was reachable. NO: the response was unusable. YES: the server returned
    results.
    """

    NOBODY = "nobody"
    NO = "no"
    YES = "yes"


class _OutgoingHeartbeat(Struct):
    """One heartbeat request that is being sent, with the checkouts that it renews.

    A server may ask the client to confirm before it adopts (takes over) checkouts from another
    server. `confirm` is that confirmation: it maps each checkout ID to the log index that the
    server specified.

    The client may connect to several servers at once, and `gate` lets the request go only to the
    first that accepts. `gate.owner` is that server, which need not own the checkouts, and
    `gate.entered` completes when it is chosen.
    """

    batch: list[HeartbeatSchedule]
    confirm: dict[str, int] = {}
    nonce: str | UnsetType = UNSET
    gate: SingleServerLatch = field(default_factory=SingleServerLatch)
    tokens: list[str] = []

    def __post_init__(self) -> None:
        self.tokens = [renewal.hold.token for renewal in self.batch]

    @property
    def idle_times_s(self) -> list[float] | UnsetType:
        """The seconds for which each seat has been idle, to send in the heartbeat request.

        The times are sent only if at least one seat is idle and subject to an idle timeout.
        Otherwise the value is UNSET, which omits the field.
        """
        holds = [renewal.hold for renewal in self.batch]
        if all(checkout.idle_since is None or checkout.idle_after is None for checkout in holds):
            return UNSET
        return [0.0 if checkout.idle_after is None else checkout.idle_s() for checkout in holds]


class _RenewalAttempt(Struct):
    """One attempt to renew a batch of checkouts that are owned by the server `owner_url`.

    `walk` yields the servers that remain to be tried. `waiting` holds the checkouts that have no
    result yet, and `deferred` those whose result was `pending` (retry later). `retry_after_s` is
    the longest retry delay that an overloaded server requested. `confirm` holds the confirmations
    that were requested through a load balancer: later heartbeats repeat them, in case they get
    lost. `slow_until` is the end of an interrupted wait for slow servers.
    """

    clock: Clock
    owner_url: str
    walk: ServerWalk
    waiting: dict[HeartbeatSchedule, None]
    ttl_s: float
    deferred: dict[HeartbeatSchedule, None] = {}
    passed_over: set[str] = set()
    gates: list[SingleServerLatch] = []
    retry_after_s: float = 0.0
    slow_until: float | None = None
    connect_retries: int = 0
    confirm: dict[str, int] = {}

    def drop_ended_checkouts(self) -> list[HeartbeatSchedule]:
        """Stop waiting for the renewal of checkouts that have ended, and return the others."""
        now = self.clock()
        unsure = [r for r in self.waiting if not r.hold.is_valid_and_active(now)]
        for renewal in unsure:
            if renewal.hold.current_validity().has_ended:
                del self.waiting[renewal]
        return list(self.waiting)

    def record_failure(self, failure: RetryableFailure) -> None:
        """Note an overloaded server's retry delay, or try a possible load balancer again."""
        if failure.code == OVERLOADED:
            self.retry_after_s = max(self.retry_after_s, failure.retry_after_s)
        elif failure.is_repeatable:
            self.walk.repeat(failure.url)

    def confirmations_for(self, valid: list[HeartbeatSchedule]) -> dict[str, int]:
        """Return the confirmations to repeat for checkouts that are still valid."""
        return {r.hold.id: self.confirm[r.hold.id] for r in valid if r.hold.id in self.confirm}

    def has_tried_server(self, url: str) -> bool:
        """Return whether this renewal attempt has already tried the server at `url`.

        A server that was unreachable counts as tried.
        """
        return url in self.passed_over or any(gate.owner == url for gate in self.gates)

    def unreached_servers(self) -> set[str]:
        """Return the servers that were tried, but have accepted no connection in this attempt."""
        return self.passed_over - {gate.owner for gate in self.gates}

    def remaining_s(self) -> float:
        """Return the seconds until the first checkout that still awaits renewal expires."""
        if not self.waiting:
            return 0.0
        first_end = min(renewal.hold.valid_until for renewal in self.waiting)
        return max(0.0, first_end - self.clock())


class HeartbeatSender:
    """Sends the heartbeats of one client."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        clock: Clock,
        *,
        client_id: str,
        chance: Callable[[], float],
        give_back: Callable[[Sequence[str], str], object],
        verifier: LicenseProofVerifier | None = None,
        confirm_loss: Callable[[HeldCheckout, str], None] | None = None,
    ) -> None:
        self._confirm_loss = confirm_loss
        self._verifier = verifier
        self._transport = transport
        self._server_selector = server_selector
        self._connect_factor = connect_timeout_factor(chance())
        self._sender = HedgedSender(
            transport, server_selector, clock, HEDGE_S * self._connect_factor
        )
        self._timeouts = AdaptiveTimeout()
        self._clock = clock
        self._client_id = client_id
        self._chance = chance
        self._check_in = give_back

    async def renew(self, owner_url: str, batch: list[HeartbeatSchedule]) -> None:
        """Make one attempt to renew a batch of checkouts, and schedule their next heartbeats.

        `owner_url` is the server that owns the checkouts.
        """
        failures = min(renewal.failures for renewal in batch)
        ttl_s = min(renewal.hold.ttl_s for renewal in batch)

        def walk(only: set[str]) -> ServerWalk:
            urls = self._server_selector.iter_servers(
                self._clock, owner_url, trust_home=not failures, suspect_s=ttl_s
            )
            return self._sender.start_walk(url for url in urls if not only or url in only)

        attempt = _RenewalAttempt(self._clock, owner_url, walk(set()), dict.fromkeys(batch), ttl_s)
        tasks: list[asyncio.Task[_HeartbeatOutcome]] = []
        tries = 0
        servers = max_servers_per_attempt(failures)
        try:
            while valid := attempt.drop_ended_checkouts():
                question = self._build_heartbeat(valid, attempt.confirmations_for(valid))
                latest = asyncio.create_task(
                    self._send_to_next_server(attempt, question, attempt.walk)
                )
                tasks.append(latest)
                await self._wait_for_response(attempt, tasks, question.gate)
                tries += 1
                tasks = [task for task in tasks if not task.done()]
                said = latest.result() if latest.done() else None
                if said is _HeartbeatOutcome.NOBODY and tasks:
                    # Every server has been tried. Give slow ones time to respond before the next
                    # round.
                    attempt.walk = walk(await self._wait_for_slow_servers(attempt, tasks))
                elif said is _HeartbeatOutcome.NOBODY or (
                    said and tries >= servers and attempt.slow_until is None
                ):
                    break
            for renewal in attempt.waiting:
                self._schedule_retry(renewal, attempt.retry_after_s)
            if attempt.deferred:
                await self._retry_pending_at_owning_server(attempt, tasks)
        finally:
            await end(tasks)

    async def _retry_pending_at_owning_server(
        self, attempt: _RenewalAttempt, tasks: list[asyncio.Task[_HeartbeatOutcome]]
    ) -> None:
        """Resend a heartbeat to the server that owns the checkouts, if failover did not help.

        Failover did not help if the other server responded that it cannot take over the checkouts
        yet (`pending`). The owner may be reachable again by now. An owner that is recovering from a
        crash can renew its checkouts, although it cannot hand them over.
        """
        attempt.waiting = dict(attempt.deferred)
        until_s = min(renewal.due_at for renewal in attempt.waiting)
        valid = attempt.drop_ended_checkouts()
        if valid and not attempt.has_tried_server(attempt.owner_url):
            owner_url = iter([attempt.owner_url])
            tasks.append(
                asyncio.create_task(
                    self._send_to_next_server(attempt, self._build_heartbeat(valid), owner_url)
                )
            )
        while attempt.waiting and (left := [task for task in tasks if not task.done()]):
            wait_s = max(0.0, until_s - self._clock())
            if not await wait_for_any_task(left, wait_s):
                return

    async def _wait_for_response(
        self,
        attempt: _RenewalAttempt,
        tasks: list[asyncio.Task[_HeartbeatOutcome]],
        gate: SingleServerLatch,
    ) -> None:
        """Wait for the response to the latest heartbeat request, or for its timeout.

        Return early if every checkout already has a result, or if the request still has no
        connection when it is time to resend the heartbeat to the slow servers.
        """
        latest = tasks[-1]
        news: list[asyncio.Future[Any]] = [gate.entered, *tasks]
        wait_s = left_s = None
        while attempt.waiting and not latest.done():
            if gate.owner is not None:
                wait_s = wait_s or self._response_timeout_s(attempt, gate.owner)
                left_s = max(0.0, wait_s - gate.seconds_since_sent())
            elif attempt.slow_until is not None:
                left_s = max(0.0, attempt.slow_until - self._clock())
            news = [task for task in news if not task.done()]
            if await wait_for_any_task(news, left_s):
                continue
            if gate.owner is None:
                return
            if wait_s is not None:
                self._handle_heartbeat_timeout(attempt, wait_s)
                self._server_selector.record_failure(gate.owner, self._clock())
                attempt.walk.repeat(gate.owner)
                return

    async def _wait_for_slow_servers(
        self, attempt: _RenewalAttempt, tasks: list[asyncio.Task[_HeartbeatOutcome]]
    ) -> set[str]:
        """Wait a little longer for the servers that have not responded to a heartbeat yet.

        The wait never exceeds half of the time until the checkouts expire. That leaves time to
        resend the heartbeat, which is necessary if a server restarted and lost the request.

        Servers that accepted no connection may only have been busy, so the wait is interrupted to
        retry them, with backoff. In that case they are returned, and otherwise an empty set.
        """
        remaining_s = attempt.remaining_s()
        wait_s = min(self._timeouts.failover_timeout_s(attempt.ttl_s, remaining_s), remaining_s / 2)
        if not self._server_selector.is_direct(attempt.owner_url):
            wait_s = min(wait_s, load_balancer_timeout_s(attempt.ttl_s, remaining_s))
        left_s = wait_s if attempt.slow_until is None else attempt.slow_until - self._clock()
        attempt.slow_until = None
        unreached = (
            attempt.unreached_servers()
            if self._server_selector.is_direct(attempt.owner_url)
            else set()
        )
        if unreached:
            attempt.connect_retries += 1
            pause_s = retry_delay(attempt.connect_retries, attempt.ttl_s, self._chance())
            if pause_s < left_s:
                until = self._clock() + left_s
                if await wait_for_any_task(tasks, pause_s):
                    return set()
                attempt.slow_until = until
                return unreached
        if not await wait_for_any_task(tasks, max(0.0, left_s)):
            self._handle_heartbeat_timeout(attempt, wait_s)
        return set()

    def _handle_heartbeat_timeout(self, attempt: _RenewalAttempt, waited_s: float) -> None:
        """Record that a heartbeat timed out, and suspend the checkouts that await renewal.

        A suspended checkout stays valid until it expires, but its renewal is overdue.
        """
        self._timeouts.record_timeout(waited_s)
        for renewal in attempt.waiting:
            renewal.hold.mark_suspended()

    def _response_timeout_s(self, attempt: _RenewalAttempt, url: str) -> float:
        """Return how long to wait for a heartbeat response from the server at `url`.

        In each renewal attempt, the first request to the server that owns the checkouts gets a
        short timeout. All other requests get the longer failover timeout.
        """
        first = sum(gate.owner == url for gate in attempt.gates) == 1
        at_home = url == attempt.owner_url and first
        wait = (
            self._timeouts.owning_server_timeout_s if at_home else self._timeouts.failover_timeout_s
        )
        times = attempt.ttl_s, attempt.remaining_s()
        if self._server_selector.is_direct(url):
            return wait(*times)
        return min(wait(*times), load_balancer_timeout_s(*times))

    async def _send_to_next_server(
        self, attempt: _RenewalAttempt, heartbeat: _OutgoingHeartbeat, walk: Iterator[str]
    ) -> _HeartbeatOutcome:
        """Send the heartbeat to the next reachable server.

        If that server asks the client to confirm that it should take over the checkouts, send the
        confirmation too.
        """
        attempt.gates.append(heartbeat.gate)
        reached = await self._sender.send_to_first_reachable(
            walk, heartbeat.gate, self._make_heartbeat_request_function(attempt, heartbeat)
        )
        attempt.passed_over |= {passed.url for passed in reached.passed_over}
        outcome = reached.outcome
        if outcome is None:
            return _HeartbeatOutcome.NOBODY
        confirm = self._apply_response(attempt, heartbeat, outcome)
        # Confirm only checkouts that are still valid now that the response has arrived. That proves
        # that their seats cannot have been granted to another client.
        batch = [
            renewal for renewal in attempt.drop_ended_checkouts() if confirm and renewal in confirm
        ]
        if confirm and batch:
            confirmation = self._build_heartbeat(batch, {r.hold.id: confirm[r] for r in batch})
            if not self._server_selector.is_direct(outcome.url):
                attempt.confirm.update(confirmation.confirm)
            outcome = await self._make_heartbeat_request_function(attempt, confirmation)(
                outcome.url, confirmation.gate
            )
            confirm = self._apply_response(attempt, confirmation, outcome)
        if confirm is None:
            return _HeartbeatOutcome.NO
        for renewal in [renewal for renewal in confirm if renewal in attempt.waiting]:
            self._schedule_retry(renewal)
            del attempt.waiting[renewal]
        return _HeartbeatOutcome.YES

    def _build_heartbeat(
        self, batch: list[HeartbeatSchedule], confirm: dict[str, int] | None = None
    ) -> _OutgoingHeartbeat:
        return _OutgoingHeartbeat(
            batch, confirm or {}, self._verifier.make_nonce() if self._verifier else UNSET
        )

    def _make_heartbeat_request_function(
        self, attempt: _RenewalAttempt, heartbeat: _OutgoingHeartbeat
    ) -> Send:
        """Return a function that sends the heartbeat request.

        The request times out when the first of its checkouts expires.
        """
        request = HeartbeatRequest(
            tokens=heartbeat.tokens,
            client=self._client_id,
            servers_version=self._server_selector.server_list_for(attempt.owner_url).version,
            confirm=heartbeat.confirm,
            nonce=heartbeat.nonce,
            idle=heartbeat.idle_times_s,
        )
        content = msgspec.json.encode(request)
        connect_s = min(attempt.ttl_s / 6, self._transport.connect_timeout_s) * self._connect_factor

        def send(
            url: str, gate: SingleServerLatch
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            return self._transport.request(
                "POST",
                url,
                "/v1/heartbeats",
                content,
                read_timeout_s=max(attempt.remaining_s(), LEAST_WAIT_S),
                connect_timeout_s=connect_s,
                repeat=True,
                gate=gate,
            )

        return send

    def _apply_response(
        self,
        attempt: _RenewalAttempt,
        heartbeat: _OutgoingHeartbeat,
        outcome: ReceivedResponse | NoResponse,
    ) -> dict[HeartbeatSchedule, int] | None:
        """Update the client's checkouts from a heartbeat response.

        The responding server may need the client's confirmation before it takes over checkouts from
        another server. Return the checkouts that need this confirmation, or None if the response is
        unusable.
        """
        url = outcome.url
        in_pool = self._server_selector.is_same_pool(url, attempt.owner_url)
        response = self._sender.process_response(outcome, HeartbeatAnswer)
        if isinstance(response, RetryableFailure):
            log.info("heartbeat not answered by %s: %s", url, response.detail)
            attempt.record_failure(response)
            return None
        if isinstance(response, LicraftError) or len(response.results) != len(heartbeat.batch):
            log.warning("heartbeat refused by %s: %s", url, response)
            for renewal in heartbeat.batch:
                renewal.hold.token_refused = in_pool and isinstance(response, NotAuthorized)
            self._server_selector.record_failure(url, self._clock())
            return None
        holds = summarize_checkouts(renewal.hold for renewal in heartbeat.batch)
        if self._verifier and not self._verifier.is_valid_renewal(heartbeat.nonce, response, holds):
            log.warning("ignored a heartbeat response from %s: it has no valid license proof", url)
            self._server_selector.record_failure(url, self._clock())
            return None
        if not in_pool and all(map(_is_token_from_other_pool, response.results)):
            log.info("heartbeat not answered by %s: it belongs to another pool", url)
            self._server_selector.record_failure(url, self._clock())
            return None
        self._server_selector.update_server_list(response.servers, url)
        if url == attempt.owner_url:
            self._timeouts.record_response(heartbeat.gate.seconds_since_sent())
        confirm: dict[HeartbeatSchedule, int] = {}
        for renewal, token, result in zip(
            heartbeat.batch, heartbeat.tokens, response.results, strict=False
        ):
            helps = result.status in HELPED
            if renewal.hold.token != token or not (helps or renewal in attempt.waiting):
                continue  # another server responded first
            if result.status == "confirm" and result.down_index is not None:
                confirm[renewal] = result.down_index
                continue
            attempt.waiting.pop(renewal, None)
            if helps:
                # How long `licraft exec` keeps a job suspended. It never extends the validity.
                renewal.hold.pool_grace_s = response.grace
                self._apply_delivered_code(renewal.hold, response, result)
            if self._apply_renewal_result(renewal, url, outcome.sent_at, result):
                attempt.deferred[renewal] = None
        return confirm

    def _apply_delivered_code(
        self, checkout: HeldCheckout, response: HeartbeatAnswer, result: HeartbeatResult
    ) -> None:
        """Move a checkout to the license code in its heartbeat result, if that code is valid."""
        is_own = result.id in (checkout.id, "") or result.status == "converted"
        if self._verifier and checkout.request and is_own:
            required = required_terms(checkout.request)
            if terms := self._verifier.delivered_terms(
                response, result, checkout.feature, required
            ):
                checkout.set_terms(terms)

    def _apply_renewal_result(
        self, renewal: HeartbeatSchedule, url: str, sent_at: float, result: HeartbeatResult
    ) -> bool:
        """Update one checkout from its heartbeat result, and schedule its next heartbeat.

        Return whether the result is `pending`, which means that the server cannot renew the
        checkout yet.
        """
        checkout = renewal.hold
        if result.id not in (checkout.id, "") and result.status != "converted":
            self._schedule_retry(renewal)  # the result is for a different checkout
            return False
        if result.status in HELPED:
            self._handle_renewed_result(renewal, url, sent_at, result)
        elif result.status == "lost" and checkout.unanswered_proof_request is None:
            # While a request to replace the checkout is unanswered, `lost` may just mean that it
            # succeeded. `proof_renewal` then repeats it, and the seat still expires on time.
            detail = _LOSS_MESSAGES_BY_CAUSE.get(result.cause or "", "")
            code = result.code or "lost"
            is_new = checkout.mark_lost(code, detail).reason == code  # It may have expired first.
            if is_new and self._confirm_loss and not _is_token_from_other_pool(result):
                self._confirm_loss(checkout, url)
        elif result.status == "pending":
            self._handle_pending_result(renewal, url, result)
            return True
        else:
            self._schedule_retry(renewal)
        return False

    def _handle_renewed_result(
        self, renewal: HeartbeatSchedule, url: str, sent_at: float, result: HeartbeatResult
    ) -> None:
        """Extend a checkout from `sent_at`, which precedes the server's receipt of the request.

        Each request has its own `sent_at`, taken before it connects and kept if it is repeated. A
        late response undoes nothing: `mark_renewed` ignores an older `sent_at`, and a move replaces
        the token, so `_apply_response` drops the former owner's result.
        """
        checkout = renewal.hold
        ttl_s = result.ttl if result.ttl is not None and 0 < result.ttl <= MAX_TTL_S else None
        if checkout.terms is not None:
            ttl_s = checkout.terms.clamp_ttl(ttl_s or checkout.ttl_s)
        if checkout.mark_renewed(sent_at, ttl_s).has_ended:
            # The renewal arrived too late. Check the seat in, so that it is freed before its TTL.
            self._check_in([result.token or checkout.token], url)
            return
        checkout.token_refused = False
        checkout.update_owning_server(
            url, result.id or checkout.id, result.token or checkout.token, result.server
        )
        checkout.set_time_limit(result.ends_in, result.cause or TIME_LIMIT)
        checkout.idle_after = result.idle_after or checkout.idle_after
        if result.ask is not None:
            _deliver_release_request(checkout, result.ask)
        # After a failure, many clients retry at once, so add more jitter to the next heartbeat.
        usual = result.status == "renewed" and not renewal.failures
        early = HEARTBEAT_EARLY if usual else FIRST_HEARTBEAT_EARLY
        renewal.failures = 0
        renewal.due_at = sent_at + heartbeat_delay(checkout.heartbeat_s, self._chance(), early)

    def _handle_pending_result(
        self, renewal: HeartbeatSchedule, url: str, result: HeartbeatResult
    ) -> None:
        """Schedule another heartbeat for a checkout that a server reported as `pending`.

        `pending` means that the server has not obtained the checkout's seats yet. The result says
        when and where to retry.
        """
        checkout = renewal.hold
        validity = checkout.mark_suspended()
        renewal.failures = 1
        elsewhere = self._server_selector.server_list_for(url).named.get(result.server or "")
        if elsewhere is not None:
            checkout.update_owning_server(elsewhere, checkout.id, checkout.token, result.server)
        retry_after_s = FIRST_RETRY_S if result.retry_after is None else result.retry_after
        renewal.due_at = self._clock() + pending_retry_delay(
            retry_after_s, validity.ttl_s, self._chance()
        )

    def _schedule_retry(self, renewal: HeartbeatSchedule, retry_after_s: float = 0.0) -> None:
        """Mark a checkout whose renewal failed as suspended, and schedule a retry with backoff."""
        validity = renewal.hold.mark_suspended()
        renewal.failures += 1
        delay_s = retry_delay(renewal.failures, validity.ttl_s, self._chance())
        if retry_after_s:
            delay_s = overload_delay(delay_s, retry_after_s, validity.ttl_s, self._chance())
        renewal.due_at = self._clock() + delay_s


def _deliver_release_request(checkout: HeldCheckout, release_request: AskNote) -> None:
    """Pass a server's request to release a seat on to the application, once per request.

    The request comes either from another user who wants the seat, or from the pool because the
    checkout's time limit is near.
    """
    if release_request.id in checkout.delivered_release_requests:
        return
    checkout.delivered_release_requests.add(release_request.id)
    by = to_safe_line(release_request.by[:64])
    note = to_safe_line(release_request.note[:200])
    if release_request.cause == TIME_LIMIT:
        log.warning(
            "seat %s of %s: %s",
            checkout.id,
            checkout.feature,
            note,
            context=checkout.caller_context(),
        )
        checkout.warn_of_time_limit(by, note)
    else:
        text = "%s asks for seat %s of %s%s"
        log.warning(
            text,
            by,
            checkout.id,
            checkout.feature,
            note and f": {note}",
            context=checkout.caller_context(),
        )
        checkout.fire_callbacks("on_asked", by, note)


def _is_token_from_other_pool(result: HeartbeatResult) -> bool:
    """Return whether a heartbeat result says that another pool issued the checkout token."""
    return result.status == "lost" and result.code == "not_authorized"
