"""The checkout algorithm: try the servers in turn, and retry until the wait time runs out.

Lost responses. A server may have granted seats even though its response was lost. The request then
goes to the next server with the same `id`, marked as a `retry`, and that server finds the grant or
takes over the queue position. If the first server is silent to its peers too, both may grant.

Hung servers. A server may accept connections and still hang. If it responds to neither the checkout
nor a health check, the client also tries the next server, but keeps the first request open in case
the server is merely slow or far away. The timeout doubles for each further server. The first grant
wins. Both servers may grant seats, so the second request gets an `id` of its own, unless the
application supplied one. A "no seats" denial is accepted only after the slow servers have timed
out, because one of them may have granted the last seat to this same request.

Duplicates. Whenever a second server may have granted the request, the client has the pool end that
grant (see `orphaned_grants`).

Retries. The first round tries every server once. After that, while wait time remains, the client
tries one server per round. The delay starts at 0.4 to 0.6 s and grows to 2.6 to 4.4 s, or roughly
follows the retry delay that the servers request. A seat that is reacquired after a sleep continues
without wait time, with rounds of all servers, for up to a minute (see `absence`).

Queuing. A request waits in a server's queue for `SLICE_S` and is then sent again, because proxies
and firewalls close connections that are idle for a minute. The request reports how long it has
already waited, which preserves its queue position, even on another server or after a server
restart. It leaves a silent server when the pool has marked that as down (see `server_watch`).

Load balancers. At a URL that is not known to be direct (see `servers`), a request that failed is
repeated a few times after the other URLs have been tried, and a silent one is hedged (see
`checkout_hedging`).

Sites. After a denial that refers to the parent pool (see `parent_pool`), the rounds skip the site.
If the parent is unavailable and the site may still get seats, the request waits there.

This module has the tasks that send. The state and the decisions are in `checkout_state`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine, Iterator
from itertools import chain, starmap
from typing import Any

import msgspec
from msgspec import UNSET, Struct
from msgspec.structs import replace

from licraft.client.checkouts.absence import IS_RECONNECTING
from licraft.client.checkouts.checkout_hedging import HedgedCheckout
from licraft.client.checkouts.checkout_requests import (
    TEMPORARY_DENIALS,
    Wish,
    extract_checkouts,
    is_valid_grant,
    required_terms,
    response_type_for,
)
from licraft.client.checkouts.checkout_state import (
    PendingCheckout,
    build_checkout_error,
)
from licraft.client.checkouts.grant_renewal import GrantRenewer
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.orphaned_grants import (
    OrphanedGrants,
)
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.server_watch import (
    OUTAGE_PERIOD_S,
    ServerWatch,
    is_server_hung,
)
from licraft.client.clock import Clock
from licraft.client.network.answers import (
    RetryableFailure,
    extract_server_list,
)
from licraft.client.network.hedging import HANG_S, HedgedSender
from licraft.client.network.servers import MAX_SERVERS, SUSPECT_S, ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.proofs.proof import NOT_PROVED, LicenseProofVerifier
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import (
    Denied,
    LicraftError,
    PoolUnavailable,
)
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
)
from licraft.schema.problems import PREFER_REFERRAL

FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = 3.5
_MAX_REMEMBERED_IDS = 1000


class _CheckoutRun(Struct):
    """The tasks of one checkout: one for each attempt that has not been collected yet."""

    pending: PendingCheckout
    unreached: list[LicraftError] | None  # see `CheckoutRequester.check_out_all`
    tasks: list[asyncio.Task[list[HeldCheckout] | None]] = []
    lost_servers: int = 0  # how often the watch has left a failed server
    kept_id: str | None = None  # the ID of the request whose seats the application received

    def raise_if_unreached(self) -> None:
        """End the checkout if another pool may serve it, and this one has granted nothing."""
        pending = self.pending
        if self.unreached is None or self.tasks:
            return
        if pending.list_unconfirmed() or pending.referral.was_received:
            return
        error = build_checkout_error(pending.list_failures(), None)
        if isinstance(error, PoolUnavailable):
            self.unreached.append(error)
        raise error


class _CheckoutAttempt(Struct):
    """One attempt to check out seats, sent to the first reachable server.

    `walk` yields the servers to try. The future `given_up` completes when the chosen server has
    failed or appears to be hung, which allows the next attempt to start.
    """

    run: _CheckoutRun
    walk: Iterator[str]
    given_up: asyncio.Future[None]
    slice_end_s: float = 0.0
    url: str = ""  # set once a server has responded
    hedged: HedgedCheckout | None = None

    @property
    def pending(self) -> PendingCheckout:
        """The state of the checkout."""
        return self.run.pending

    def allow_next_attempt(self) -> None:
        """Signal that the checkout request may now be sent to the next server."""
        if not self.given_up.done():
            self.given_up.set_result(None)

    def set_wait_slice(self, started_s: float, slice_s: float) -> None:
        """Record for how long the latest request was to wait in the server's queue."""
        self.slice_end_s = started_s + 0.9 * slice_s


class CheckoutRequester:
    """Performs the checkouts of one client, with failover, retries and queuing."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        checkout_manager: CheckoutManager,
        clock: Clock,
        *,
        read_timeout_s: float,
        verifier: LicenseProofVerifier | None = None,
        has_unique_client_id: bool = False,
    ) -> None:
        """Create the requester that performs one client's checkouts.

        If a `verifier` is given, seats are accepted only from a server that proves that
        the vendor licensed its pool.
        """
        self._verifier = verifier
        self._has_unique_client_id = has_unique_client_id
        self._transport = transport
        self._server_selector = server_selector
        self._sender = HedgedSender(transport, server_selector, clock)
        self._checkout_manager = checkout_manager
        self._clock = clock
        self._read_timeout_s = read_timeout_s
        self.already_sent_to: list[str] = []
        """Servers that were already sent the next checkout request and have not responded."""
        self.continued_id: str | None = None
        """The invented ID with which the next checkout request was already sent."""
        self._grant_renewer = GrantRenewer(transport, self._sender, clock, verifier, read_timeout_s)
        self._used_ids: dict[str, tuple[HeldCheckout, Denied] | None] = {}
        """The application's request IDs. For seats from a parent pool: those, and the referral."""

    def remember_id(self, id: str) -> None:
        """Record that a request with this ID may have been executed, so the next is a retry."""
        self._used_ids.setdefault(id, None)
        if len(self._used_ids) > _MAX_REMEMBERED_IDS:
            del self._used_ids[next(iter(self._used_ids))]

    async def check_out(self, request: CheckoutRequest) -> HeldCheckout:
        """Check out seats of one feature from the first server that grants them."""
        (checkout,) = await self.check_out_all(request)
        return checkout

    async def reacquire(self, request: CheckoutRequest, token: str) -> HeldCheckout:
        """Check out seats again after an earlier checkout has expired.

        `token` is the expired checkout's token. Sending it shows that the client held these seats
        before. Otherwise the pool's policy would treat the request as a new one and might deny it.
        """
        return await self.check_out(replace(request, instead_of=token or UNSET))

    async def check_out_all(
        self, request: Wish, unreached: list[LicraftError] | None = None, spent_s: float = 0.0
    ) -> list[HeldCheckout]:
        """Check out seats from the first server that grants them, one checkout for each feature.

        If a server denies the request, the checkout fails. If servers are unreachable or cannot
        grant seats yet (no quorum, or recovering), they are retried until the request's wait time
        runs out. The `spent_s` seconds that the application has already waited count toward that.

        A caller with other pools to try passes the list `unreached`. If all servers fail and none
        can have granted seats, the error is then added to it and raised without waiting.
        """
        now = asyncio.get_running_loop().time
        pending = PendingCheckout(request, now, self._read_timeout_s, self._verifier, spent_s)
        run = _CheckoutRun(pending, unreached)
        if request.id is not None:
            if request.id in self._used_ids:
                pending.mark_id_reused()
            earlier = self._used_ids.get(request.id)
            if earlier and not earlier[0].current_validity().has_ended:
                pending.referral.denial = earlier[1]  # The site would not recognize the repetition.
            self.remember_id(request.id)
        elif id := self.continued_id:
            self.continued_id = None
            pending.continue_request(id, may_be_executed=id in self._used_ids)
        checkouts: list[HeldCheckout] = []
        try:
            checkouts = await self._try_servers_until_granted(run)
            server = pending.server(checkouts[0].url)
            server.account_for_seats()
            run.kept_id = server.assigned_request.id
            is_from_site = checkouts[0].url in self._server_selector.site_urls
            if pending.referral.denial and not is_from_site and request.id in self._used_ids:
                self._used_ids[request.id] = checkouts[0], pending.referral.denial
            return checkouts
        finally:
            for task in run.tasks:
                task.cancel()
            if run.tasks or pending.may_have_duplicates():
                self._checkout_manager.run_in_background(self._clean_up_attempts(run, checkouts))

    async def _try_servers_until_granted(self, run: _CheckoutRun) -> list[HeldCheckout]:
        """Try the servers in turn until one grants the seats. Raise an error if none does."""
        loop = asyncio.get_running_loop()
        pending = run.pending
        servers = 2 * MAX_SERVERS
        pause_s = FIRST_PAUSE_S
        is_reconnecting = IS_RECONNECTING.get()
        while self.already_sent_to:
            url = self.already_sent_to.pop()
            pending.begin_attempt(url)
            pending.leave_open(url)
            self._start_attempt(run, iter([url])).allow_next_attempt()
        while True:
            if holds := await self._run_round(run, servers):
                return holds
            run.raise_if_unreached()
            failures = pending.list_failures(self._server_selector.site_urls)
            returns_to_site = pending.may_return_to_site()
            after_s = min((r.retry_after_s for r in failures if r.retry_after_s), default=0.0)
            delay_s = max(pause_s, min(after_s, MAX_PAUSE_S)) * random.uniform(0.75, 1.25)
            is_worth_retrying = returns_to_site or not pending.is_hopeless(failures)
            pause = None
            if is_worth_retrying and (delay_s <= pending.remaining_wait_s() or is_reconnecting()):
                pause = loop.create_future()
                loop.call_later(delay_s, pause.set_result, None)
            referral = pending.referral.denial
            if holds := await self._wait_for_grant(run, pause):
                return holds
            if pending.referral.denial and not referral:  # A slow site has only now referred it.
                continue
            # The machine may have slept again while slow servers were awaited.
            if pause is None and not (is_worth_retrying and is_reconnecting()):
                run.raise_if_unreached()
                failures = pending.list_failures(self._server_selector.site_urls)
                raise build_checkout_error(failures, pending.referral.denial)
            if returns_to_site:
                pending.referral.denial = None
            elif failures and servers > 1:
                pending.watch_period_s = OUTAGE_PERIOD_S
            servers = 2 * MAX_SERVERS if is_reconnecting() and not pending.remaining_wait_s() else 1
            pause_s = min(pause_s * 1.5, MAX_PAUSE_S)

    async def _run_round(self, run: _CheckoutRun, servers: int) -> list[HeldCheckout] | None:
        """Try up to this many `servers`, or all of the parent's after a referral."""
        pending = run.pending
        # A server that failed stays last for the whole wait, so that every server gets tried.
        suspect_s = SUSPECT_S + pending.request.wait
        pending.begin_round()
        lost_before = run.lost_servers  # A server that the watch has left needs no backoff.
        for count in range(2 * MAX_SERVERS):
            if count >= servers + run.lost_servers - lost_before and not pending.referral.denial:
                break
            but = pending.list_skipped()
            if pending.referral.denial:
                but |= self._server_selector.site_urls
            walk = self._server_selector.iter_servers(self._clock, suspect_s=suspect_s, exclude=but)
            if (url := next(walk, None)) is None:
                break
            attempt = self._start_attempt(run, chain([url], walk))
            if holds := await self._wait_for_grant(run, attempt.given_up):
                return holds
        while pending.to_repeat:
            url = pending.to_repeat.pop(0)
            if self._server_selector.is_direct(url):  # A server list has arrived meanwhile.
                continue
            attempt = self._start_attempt(run, iter([url]))
            if holds := await self._wait_for_grant(run, attempt.given_up):
                return holds
        return None

    def _start_attempt(self, run: _CheckoutRun, urls: Iterator[str]) -> _CheckoutAttempt:
        """Start a task that tries the first reachable of `urls`."""
        loop = asyncio.get_running_loop()
        attempt = _CheckoutAttempt(run, urls, loop.create_future())
        run.tasks.append(loop.create_task(self._try_next_server(attempt)))
        return attempt

    async def _wait_for_grant(
        self, run: _CheckoutRun, until: asyncio.Future[None] | None
    ) -> list[HeldCheckout] | None:
        """Wait until one of the servers that were sent the checkout request grants the seats.

        Return the granted seats. Return None if all servers have failed or the future `until`
        completes first.

        If one server responds with "no seats", the slower servers get time to respond before that
        denial is raised. One of them may have just granted the last seat to this same checkout.
        """
        denial: LicraftError | None = None
        while run.tasks or until:
            news: list[asyncio.Future[Any]] = [*run.tasks, *([until] if until else [])]
            if not await wait_for_any_task(news, self._read_timeout_s if denial else None):
                break
            for task in [task for task in run.tasks if task.done()]:
                run.tasks.remove(task)
                try:
                    if holds := task.result():
                        return holds
                except TEMPORARY_DENIALS as error:
                    denial = error
                    until = None
            if until and until.done():
                return None
        if denial:
            raise denial
        return None

    async def _try_next_server(self, attempt: _CheckoutAttempt) -> list[HeldCheckout] | None:
        """Send the checkout request to the next reachable server.

        A server keeps a request in its queue only for a limited time. The request is therefore
        resent to the same server for as long as the application wants to wait for seats.
        """
        pending = attempt.pending
        selector = self._server_selector
        try:
            while (outcome := await self._send_to_reachable_server(attempt)) is not None:
                url = outcome.url
                server = pending.server(url)
                attempt.walk, attempt.url = iter([url]), url
                server.record_outcome()
                granted = self._sender.process_response(outcome, response_type_for(pending.request))
                if isinstance(granted, RetryableFailure):
                    pending.record_failed_request(granted, is_direct=selector.is_direct(url))
                    if self._should_repeat_now(attempt, granted, outcome.sent_at):
                        continue
                    return None
                if not isinstance(granted, LicraftError):
                    nonce = server.assigned_request.nonce or ""
                    seats = extract_checkouts(granted)
                    holds = await self._accept_grant(pending, url, seats, outcome.sent_at)
                    if holds or not (self._verifier and self._verifier.skips_more_than(nonce)):
                        return holds
                    continue  # The pool may have a valid code beside the canceled one.
                server.account_for_seats()
                if isinstance(granted, Denied) and granted.use_parent:
                    selector.update_server_list(extract_server_list(outcome), url)
                    selector.mark_site(url)
                if not pending.should_retry_after_denial(
                    url,
                    granted,
                    is_slice_over=asyncio.get_running_loop().time() >= attempt.slice_end_s,
                    may_list_parent=selector.may_list_parent,
                ):
                    return None
            return None
        finally:
            if attempt.url:
                pending.server(attempt.url).end_attempt()
            attempt.allow_next_attempt()

    def _should_repeat_now(
        self, attempt: _CheckoutAttempt, failure: RetryableFailure, sent_at: float
    ) -> bool:
        return attempt.pending.should_repeat_now(
            failure,
            self._clock() - sent_at,
            is_direct=self._server_selector.is_direct(failure.url),
            has_moved_on=attempt.given_up.done(),
        )

    async def _send_to_reachable_server(
        self, attempt: _CheckoutAttempt
    ) -> ReceivedResponse | NoResponse | None:
        """Send the request to the next reachable server; retry once if the connection breaks."""
        gate = SingleServerLatch()
        try:
            reached = await self._sender.send_to_first_reachable(
                attempt.walk,
                gate,
                lambda url, gate: self._send_and_watch_for_hang(url, attempt, gate),
            )
            for refusal in reached.passed_over:
                attempt.pending.record_failure(refusal)
                if refusal.url not in reached.slower:
                    attempt.pending.server(refusal.url).is_tried = True
                    if self._server_selector.failover_order(self._clock()) == (refusal.url,):
                        # A TCP load balancer passes on the refusal or silence of a dead server.
                        failure = replace(refusal, is_repeatable=True, may_have_arrived=False)
                        self._should_repeat_now(attempt, failure, self._clock())
            outcome = reached.outcome
            if not isinstance(outcome, NoResponse) or not outcome.broken:
                return outcome
            again = await self._send_and_watch_for_hang(outcome.url, attempt, gate)
            if isinstance(again, NoResponse):
                again = replace(again, may_have_arrived=True)
            return replace(again, sent_at=outcome.sent_at)
        except BaseException:
            if gate.owner is not None:
                attempt.pending.server(gate.owner).abandon_request()
            raise

    async def _accept_grant(
        self, pending: PendingCheckout, url: str, granted: list[Authorization], sent_at: float
    ) -> list[HeldCheckout] | None:
        """Validate the seats that a server granted; return them, or None if they are invalid.

        The seats must match the request. If the application supplied a vendor key, the server must
        also prove that the vendor licensed the pool.

        A seat's time to live (TTL) starts when the request is sent, so a long wait uses up much of
        the TTL. After such a wait, the seats are renewed before they are returned.
        """
        server = pending.server(url)
        request = server.assigned_request
        verifier = self._verifier
        required = required_terms(pending.request)
        if verifier:
            verifier.discard_nonce(pending.request.id or "")
        for each in granted if verifier else ():
            if verifier and (
                fault := verifier.verify_checkout(
                    request.nonce or "", each, request_id=request.id, required=required
                )
            ):
                failure = RetryableFailure(url, fault, NOT_PROVED)
                checkin = self._reject_grant(pending, granted, failure)
                if checkin and verifier.skips_more_than(request.nonce or ""):
                    await asyncio.wait([checkin])  # The next request may need these seats.
                return None
        if granted:
            self._server_selector.update_server_list(granted[0].servers, url)
        self._server_selector.prefer_server(url)
        if not is_valid_grant(granted, pending.request):
            failure = RetryableFailure(url, "granted seats that do not match the request")
            self._reject_grant(pending, granted, failure)
            return None
        current = granted
        if self._clock() - sent_at > min(each.heartbeat for each in granted):
            # The TTL is measured from when the request was sent, and waiting has used up much of
            # it. Renew the checkouts before returning them to the application.
            server.begin_renewal()
            try:
                renewal = await self._grant_renewer.renew(url, granted, sent_at)
            finally:
                server.end_renewal()
            current = renewal.checkouts
            if renewal.sent_at is None:
                detail = "granted seats after a wait and did not confirm them"
                self._reject_grant(pending, current, RetryableFailure(url, detail))
                return None
            sent_at = renewal.sent_at
        holds = [HeldCheckout(each, url, sent_at, self._clock) for each in current]
        for checkout, each in zip(holds, granted, strict=False):
            checkout.manager = self._checkout_manager
            checkout.terms = verifier.terms_of(each) if verifier else None
        return holds

    def _reject_grant(
        self, pending: PendingCheckout, granted: list[Authorization], failure: RetryableFailure
    ) -> asyncio.Task[Any] | None:
        """Start to check in seats that the application cannot use, and record why."""
        pending.reject_grant(failure)
        tokens = [each.token for each in granted]
        return self._checkout_manager.check_in_in_background(tokens, failure.url)

    async def _send_and_watch_for_hang(
        self, url: str, attempt: _CheckoutAttempt, gate: SingleServerLatch
    ) -> ReceivedResponse | NoResponse:
        """Send a checkout request to one server, and watch for that server hanging.

        If it hangs, the request stays open and the next server is tried in parallel.
        """
        pending = attempt.pending
        if not attempt.url:
            pending.begin_attempt(url)
        wait_s = pending.next_slice_s()
        asking = asyncio.create_task(self._send_one_slice(url, attempt, gate))
        try:
            # At a load balancer, a failed health check could put the request in a second queue.
            is_balanced = self._server_selector.is_indirect(url)
            has_others = len(self._server_selector.failover_order(self._clock())) > 1
            stays = (is_balanced and wait_s) or pending.is_patient()
            if has_others and not attempt.given_up.done() and not stays:
                await wait_for_any_task([gate.entered, asking], None)
                patience_s = HANG_S * 2 ** pending.count_silent()
                if gate.owner == url and await is_server_hung(
                    self._transport, url, asking, patience_s, patience_s
                ):
                    self._handle_silent_server(url, attempt)
            if wait_s and await self._is_server_lost(url, attempt, asking):
                attempt.run.lost_servers += 1
                detail = "stopped responding while the request was waiting"
                return NoResponse(url, 0.0, detail, may_have_arrived=True)
            return await asking
        finally:
            if pending.server(url).end_silence(was_active=bool(attempt.url)) and not asking.done():
                self._server_selector.record_failure(url, self._clock())
            await end([asking])

    async def _is_server_lost(
        self, url: str, attempt: _CheckoutAttempt, asking: asyncio.Task[Any]
    ) -> bool:
        """Wait for a request, or until its server fails. A load balancer gets a retry instead."""
        parts = self._transport, self._server_selector, self._sender, self._clock
        watch = ServerWatch(*parts, url, attempt.pending.watch_period_s)
        while await watch.wait_for_failure(asking):
            if attempt.hedged is None or self._server_selector.is_direct(url):
                return True
            attempt.hedged.report_failure()
        return False

    def _handle_silent_server(self, url: str, attempt: _CheckoutAttempt) -> None:
        """Let the checkout try the next server while its request to `url` stays open."""
        self._server_selector.record_failure(url, self._clock())
        attempt.pending.leave_open(url)
        attempt.allow_next_attempt()

    async def _send_one_slice(
        self, url: str, attempt: _CheckoutAttempt, gate: SingleServerLatch
    ) -> ReceivedResponse | NoResponse:
        """Send a request that waits in the queue for at most one slice, and return its outcome."""
        pending = attempt.pending
        server = pending.server(url)

        def post(
            wait_s: float, is_retry: bool
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            waited = pending.reported_wait_s()
            retry = is_retry or UNSET
            sent_request = replace(server.assigned_request, waited=waited, retry=retry)
            prefer = ""
            if (
                wait_s
                and not pending.referral.was_received
                and self._server_selector.may_list_other_pool(url)
            ):
                prefer = PREFER_REFERRAL
                pending.referral.was_requested = True
            return self._post_checkout_request(url, sent_request, wait_s, gate, prefer)

        attempt.hedged = None
        if self._server_selector.is_direct(url) and not pending.may_be_executed(url):
            wait_s = pending.next_slice_s()
            attempt.set_wait_slice(asyncio.get_running_loop().time(), wait_s)
            return await post(wait_s, is_retry=False)
        attempt.hedged = HedgedCheckout(
            self._transport,
            self._server_selector,
            url,
            pending,
            post=post,
            on_silent=lambda: self._handle_silent_server(url, attempt),
            read_timeout_s=self._read_timeout_s,
        )
        sent = await attempt.hedged.send(gate)
        attempt.set_wait_slice(sent.started_s, sent.wait_s)
        return sent.task.result()

    async def _post_checkout_request(
        self, url: str, sent_request: Wish, wait_s: float, gate: SingleServerLatch, prefer: str = ""
    ) -> ReceivedResponse | NoResponse:
        wait_s = round(wait_s, 3)
        body = msgspec.json.encode(msgspec.structs.replace(sent_request, wait=wait_s))
        return await self._transport.request(
            "POST",
            url,
            "/v1/authorizations" if isinstance(sent_request, CheckoutRequest) else "/v1/checkouts",
            body,
            read_timeout_s=wait_s + self._read_timeout_s,
            gate=gate,
            prefer=prefer,
        )

    async def _clean_up_attempts(self, run: _CheckoutRun, kept: list[HeldCheckout]) -> None:
        """Wait until all attempts have ended, and end their grants other than those `kept`."""
        await asyncio.gather(*run.tasks, return_exceptions=True)
        pending = run.pending
        if not kept and pending.request.id is not None:
            return  # The application may retry with its ID, and get those seats.
        parts = self._transport, self._server_selector, self._checkout_manager
        orphans = OrphanedGrants(*parts, self._post_checkout_request, self._read_timeout_s)
        jobs = list(starmap(orphans.check_in, pending.list_orphans(run.kept_id).items()))
        if kept and pending.may_have_duplicates():
            jobs.append(orphans.report(kept, pending.list_abandoned_ids()))
            if pending.request.id and self._has_unique_client_id:
                jobs.append(orphans.report_at_close(kept, pending.request.id))
        await asyncio.gather(*jobs)
