"""The checkout algorithm: try the servers in turn, and retry until the wait time runs out.

Lost responses. A server may have granted seats even though its response was lost. The request then
goes to the next server with the same `id`, marked as a `retry`, and that server finds the grant or
takes over the queue position. If the first server is silent to its peers too, its grant expires
after its `ttl`. It is not checked in, because the pool would record that this `id` has ended.

Hung servers. A server may accept connections and still hang. If it responds to neither the checkout
nor a health check, the client also tries the next server, but keeps the first request open in case
the server is merely slow or far away. The timeout doubles for each further server. The first grant
wins. Both servers may grant seats, so the second request gets an `id` of its own, unless the
application supplied one. The client then repeats the other request to learn its checkout, and
checks that in. A "no seats" denial is accepted only after the slow servers have timed out, because
one of them may have granted the last seat to this same request.

Retries. The first round tries every server once. After that, while wait time remains, the client
tries one server per round. The delay starts at 0.4 to 0.6 s and grows to 2.6 to 4.4 s, or roughly
follows the retry delay that the servers request.

Queuing. A request waits in a server's queue for `SLICE_S` and is then sent again, because proxies
and firewalls close connections that are idle for a minute. The request reports how long it has
already waited, which preserves its queue position, even on another server or after a server
restart. It leaves a silent server when the pool has marked that as down (see `server_watch`).

Alternatives. A request may name further features, and the server grants the first that is
available. A server of an earlier release is asked for one after another (see `alternatives`).

Load balancers. At a URL that is not known to be direct (see `servers`), a request that failed is
repeated a few times after the other URLs have been tried, and a silent one is hedged (see
`checkout_hedging`).

Sites. After a denial that refers to the parent pool (see `parent_pool`), the rounds skip the site.
If the parent is unavailable and the site may still get seats, the request waits there.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine, Iterator
from copy import copy
from itertools import chain
from typing import Any
from uuid import uuid4

import msgspec
from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from licraft.client.checkouts.alternatives import FeatureRotation
from licraft.client.checkouts.checkout_hedging import WATCH_S as WATCH_S
from licraft.client.checkouts.checkout_hedging import HedgedCheckout
from licraft.client.checkouts.checkout_requests import TEMPORARY_DENIALS as TEMPORARY_DENIALS
from licraft.client.checkouts.checkout_requests import (
    RequestT as RequestT,  # programs import these from here
)
from licraft.client.checkouts.checkout_requests import Wish as Wish
from licraft.client.checkouts.checkout_requests import (
    acceptable_seat_counts,
    extract_checkouts,
    is_valid_grant,
    rejects_field,
    required_terms,
    response_type_for,
)
from licraft.client.checkouts.checkout_requests import (
    build_multi_feature_request as build_multi_feature_request,
)
from licraft.client.checkouts.checkout_requests import (
    build_single_feature_request as build_single_feature_request,
)
from licraft.client.checkouts.checkout_requests import (
    requested_seat_counts as requested_seat_counts,
)
from licraft.client.checkouts.grant_renewal import GrantRenewer
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.orphaned_grants import MAX_ORPHAN_RETRY_S as MAX_ORPHAN_RETRY_S
from licraft.client.checkouts.orphaned_grants import ORPHAN_RETRY_S as ORPHAN_RETRY_S
from licraft.client.checkouts.orphaned_grants import OrphanedGrants
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.server_watch import (
    OUTAGE_PERIOD_S,
    PERIOD_S,
    ServerWatch,
    find_period_s,
    is_server_hung,
)
from licraft.client.clock import Clock
from licraft.client.network.answers import (
    RetryableFailure,
    build_unavailable_error,
    extract_server_list,
)
from licraft.client.network.hedging import HANG_S, HedgedSender
from licraft.client.network.servers import MAX_REPEATS, MAX_SERVERS, SUSPECT_S, ServerSelector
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
    NoSeatsAvailable,
    NotAuthorized,
    NotLicensed,
    NotProved,
    PoolUnavailable,
)
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
)
from licraft.schema.fields import SLICE_S
from licraft.schema.problems import PREFER_REFERRAL

FIRST_PAUSE_S = 0.5
MAX_PAUSE_S = 3.5
QUEUED_S = 2.0
"""A request that fails after this long was probably in the queue, and must return there at once."""
_MAX_REMEMBERED_IDS = 1000
_UNSUPPORTED_CODE = "not_found"
_FINAL_CODES = (NOT_PROVED, _UNSUPPORTED_CODE, "not_authorized")
_NEWER_FIELDS = ("waited", "booking", "instead_of", "project", "display")
"""Request fields that the oldest servers reject."""
TELL_WAITED_S = 1.0
"""Omit `waited` from a request that has waited less than this, because older servers reject it."""


class _PendingCheckout(Struct):
    """The state of one checkout while the client requests it from the pool's servers.

    * `tasks`: the running tasks, one for each server that was sent the request.
    * `unconfirmed_servers`: the servers that may have granted seats that the application never
      received, in request order.
    * `hung_servers`: the servers that appear to be hung. Their requests are still open.
    * `queued_at`: the servers that have responded, and whose task is still running.
    * `renewing_at`: the servers whose late grant is being renewed. They are not asked again
      meanwhile, because they would return the same seats, which a failed renewal checks in.
    * `tried`: the servers that were already tried in the current pass through the server list.
    * `successor_of`: the request whose ID and nonce the next server gets. None means new ones.
    * `maybe_executed`: the IDs with which further requests are marked as a `retry`.
    * `repeats`: how often the request was repeated at each possible load balancer.
    * `to_repeat`: the possible load balancers to try again after the other servers.
    """

    request: Wish
    began_s: float
    read_timeout_s: float
    verifier: LicenseProofVerifier | None = None
    sent_requests: dict[str, Wish] = {}
    tasks: list[asyncio.Task[list[HeldCheckout] | None]] = []
    unconfirmed_servers: dict[str, None] = {}
    hung_servers: set[str] = set()
    queued_at: set[str] = set()
    renewing_at: set[str] = set()
    tried: set[str] = set()
    refusals: dict[str, RetryableFailure] = {}
    older_servers: set[str] = set()  # servers that reject `_NEWER_FIELDS`
    rotations: dict[str, FeatureRotation] = {}  # for the servers that reject `alternatives`
    successor_of: Wish | None = None
    maybe_executed: set[str | None] = set()
    watch_period_s: float = PERIOD_S
    lost_servers: int = 0
    repeats: dict[str, int] = {}
    to_repeat: list[str] = []
    kept_id: str | None = None  # the ID of the request whose seats the application received
    referral: Denied | None = None  # the site's denial, while the request is for the parent
    was_referred: bool = False
    asked_for_referral: bool = False
    unreached: list[LicraftError] | None = None  # see `CheckoutRequester.check_out_all`

    def may_wait_at_site(self) -> bool:
        """Return whether the site that referred the request could grant it after a wait."""
        denial = self.referral
        is_temporary = isinstance(denial, NoSeatsAvailable) or bool(denial and denial.opens)
        return is_temporary and self.remaining_wait_s() > 0

    def raise_if_unreached(self) -> None:
        """End the checkout if another pool may serve it, and this one has granted nothing."""
        if self.unreached is None or self.tasks or self.unconfirmed_servers or self.was_referred:
            return
        error = _build_checkout_error(list(self.refusals.values()), None)
        if isinstance(error, PoolUnavailable):
            self.unreached.append(error)
        raise error

    def remaining_wait_s(self) -> float:
        """Return how many more seconds the application is willing to wait for seats."""
        return max(0.0, self.began_s + self.request.wait - asyncio.get_running_loop().time())

    def next_slice_s(self) -> float:
        """Return how many seconds the next request should wait in the server's queue.

        A long wait for seats is split into slices, with one request each, because proxies close
        idle connections.
        """
        return min(self.remaining_wait_s(), SLICE_S)

    def is_patient(self) -> bool:
        """Return whether the request stays with a silent server until the pool marks it as down.

        After an outage, thousands of former holders and waiters arrive at once. If they took the
        busy servers for hung, each would join all queues, and might be granted several seats.
        """
        has_waited = self.request.wait - self.remaining_wait_s() >= QUEUED_S
        is_former_holder = isinstance(self.request, CheckoutRequest) and self.request.instead_of
        return self.remaining_wait_s() > WATCH_S and (has_waited or bool(is_former_holder))

    def is_overdue(self) -> bool:
        """Return whether the application has waited too long for a request to be repeated."""
        waited_s = asyncio.get_running_loop().time() - self.began_s
        return waited_s >= self.request.wait + self.read_timeout_s

    def reported_wait_s(self, url: str) -> float | UnsetType:
        """Return how long this checkout has waited, to send to the server at `url`.

        The server uses these seconds to preserve the request's queue position. Return UNSET, which
        omits the `waited` field, if the wait was short or that server is too old to accept the
        field.
        """
        waited_s = round(asyncio.get_running_loop().time() - self.began_s, 3)
        return UNSET if waited_s < TELL_WAITED_S or url in self.older_servers else waited_s

    def request_for_server(self, url: str) -> Wish:
        """Return the checkout request to send to the server at `url`."""
        request = self.sent_requests[url]
        if url in self.rotations:
            request = replace(request, feature=self.rotations[url].feature, alternatives=UNSET)
        return _strip_newer_fields(request) if url in self.older_servers else request

    def begin_attempt(self, url: str) -> None:
        """Choose the request for `url`. A server that may have one gets that again."""
        if url in self.unconfirmed_servers or url in self.queued_at:
            return
        if self.successor_of is None:
            self.assign_id(url, self.request.id or str(uuid4()))
        else:
            self.sent_requests[url] = copy(self.successor_of)

    def assign_id(self, url: str, id: str) -> None:
        """Set the ID, and a nonce to go with it, for further requests."""
        # The nonce of an application's ID is kept, because a server signs only the first one.
        nonce = self.verifier.make_nonce(self.request.id or "") if self.verifier else None
        self.successor_of = replace(self.request, id=id, nonce=nonce)
        self.sent_requests[url] = copy(self.successor_of)

    def may_be_executed(self, url: str) -> bool:
        """Return whether any server may have executed the request that `url` gets."""
        return self.sent_requests[url].id in self.maybe_executed

    def mark_maybe_executed(self, url: str) -> None:
        """Record that the request to `url` may have been executed."""
        self.maybe_executed.add(self.sent_requests[url].id)

    def separate(self, url: str) -> None:
        """Give `url` an ID of its own, so that another server's grant can be checked in."""
        is_known_there = url in self.unconfirmed_servers or url in self.queued_at
        if self.request.id is None and self.unconfirmed_servers and not is_known_there:
            self.assign_id(url, str(uuid4()))

    def hand_over(self, url: str) -> None:
        """Let the next server continue the request to `url`, whose outcome is unknown."""
        sent = self.sent_requests[url]
        self.successor_of = replace(self.request, id=sent.id, nonce=sent.nonce)
        self.mark_maybe_executed(url)

    def skip_feature(self, url: str, denial: NotLicensed) -> None:
        """Try the next alternative, after `url` granted seats without the required options.

        Raise `denial` if there is no alternative.
        """
        if url not in self.rotations:
            raise denial
        self.rotations[url].advance(denial, self.remaining_wait_s())
        # The old ID is in use until the checkin of those seats arrives.
        self.assign_id(url, str(uuid4()))

    def record_failure(self, refusal: RetryableFailure) -> None:
        """Record why a server most recently failed to handle this checkout request."""
        self.refusals.pop(refusal.url, None)
        self.refusals[refusal.url] = refusal


class _CheckoutAttempt(Struct):
    """One attempt to check out seats, sent to the first reachable server.

    `walk` yields the servers to try. The future `given_up` completes when the chosen server has
    failed or appears to be hung, which allows the next attempt to start.
    """

    pending: _PendingCheckout
    walk: Iterator[str]
    given_up: asyncio.Future[None]
    slice_end_s: float = 0.0
    url: str = ""  # set once a server has responded
    hedged: HedgedCheckout | None = None

    def allow_next_attempt(self) -> None:
        """Signal that the checkout request may now be sent to the next server."""
        if not self.given_up.done():
            self.given_up.set_result(None)

    def set_wait_slice(self, started_s: float, slice_s: float) -> None:
        """Record for how long the latest request was to wait in the server's queue."""
        self.slice_end_s = started_s + 0.9 * slice_s

    def should_keep_waiting(self) -> bool:
        """Return whether to resend a checkout request that a server has just denied.

        Each request waits in the server's queue for a limited time. If that time ran out and the
        application is willing to wait longer, the request is resent. A denial that arrives before
        the time runs out is final.
        """
        return (
            self.pending.remaining_wait_s() > 0
            and asyncio.get_running_loop().time() >= self.slice_end_s
        )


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
    ) -> None:
        """Create the requester that performs one client's checkouts.

        If a `verifier` is given, seats are accepted only from a server that proves that
        the vendor licensed its pool.
        """
        self._verifier = verifier
        self._transport = transport
        self._server_selector = server_selector
        self._sender = HedgedSender(transport, server_selector, clock)
        self._checkout_manager = checkout_manager
        self._clock = clock
        self._read_timeout_s = read_timeout_s
        self.already_sent_to: list[str] = []
        """Servers that were already sent the next checkout request and have not responded."""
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
        self, request: Wish, unreached: list[LicraftError] | None = None
    ) -> list[HeldCheckout]:
        """Check out seats from the first server that grants them, one checkout for each feature.

        If a server denies the request, the checkout fails. If servers are unreachable or cannot
        grant seats yet (no quorum, or recovering), they are retried until the request's wait time
        runs out.

        A caller with other pools to try passes the list `unreached`. If all servers fail and none
        can have granted seats, the error is then added to it and raised without waiting.
        """
        now = asyncio.get_running_loop().time()
        pending = _PendingCheckout(request, now, self._read_timeout_s, self._verifier)
        pending.unreached = unreached
        if request.id is not None:
            if request.id in self._used_ids:
                pending.maybe_executed.add(request.id)
            earlier = self._used_ids.get(request.id)
            if earlier and not earlier[0].current_validity().has_ended:
                pending.referral = earlier[1]  # The site would not recognize the repetition.
            self.remember_id(request.id)
        checkouts: list[HeldCheckout] | None = None
        try:
            checkouts = await self._try_servers_until_granted(pending)
            pending.unconfirmed_servers.pop(checkouts[0].url, None)
            pending.kept_id = pending.request_for_server(checkouts[0].url).id
            is_from_site = checkouts[0].url in self._server_selector.site_urls
            if pending.referral and not is_from_site and request.id in self._used_ids:
                self._used_ids[request.id] = checkouts[0], pending.referral
            return checkouts
        finally:
            # After a failure, keep the grants if the application supplied an `id`: it may retry.
            disowned = checkouts is not None or request.id is None
            for task in pending.tasks:
                task.cancel()
            if pending.tasks or (pending.unconfirmed_servers and disowned):
                self._checkout_manager.run_in_background(
                    self._clean_up_attempts(pending, disowned=disowned)
                )

    async def _try_servers_until_granted(self, pending: _PendingCheckout) -> list[HeldCheckout]:
        """Try the servers in turn until one grants the seats. Raise an error if none does."""
        loop = asyncio.get_running_loop()
        servers = 2 * MAX_SERVERS
        pause_s = FIRST_PAUSE_S
        while self.already_sent_to:
            attempt = _CheckoutAttempt(
                pending, iter([self.already_sent_to[-1]]), loop.create_future()
            )
            attempt.allow_next_attempt()
            pending.hung_servers.add(self.already_sent_to.pop())
            pending.tasks.append(loop.create_task(self._try_next_server(attempt)))
        while True:
            if holds := await self._run_round(pending, servers):
                return holds
            pending.raise_if_unreached()
            said = self._list_failures(pending)
            returns_to_site = pending.was_referred and pending.may_wait_at_site()
            after_s = min((r.retry_after_s for r in said if r.retry_after_s), default=0.0)
            delay_s = max(pause_s, min(after_s, MAX_PAUSE_S)) * random.uniform(0.75, 1.25)
            final = bool(said or pending.referral) and all(r.code in _FINAL_CODES for r in said)
            pause = None
            if (returns_to_site or not final) and delay_s <= pending.remaining_wait_s():
                pause = loop.create_future()
                loop.call_later(delay_s, pause.set_result, None)
            referral = pending.referral
            if holds := await self._wait_for_grant(pending, pause):
                return holds
            if pending.referral and not referral:  # A slow site has only now referred it.
                continue
            if pause is None:
                pending.raise_if_unreached()
                raise _build_checkout_error(self._list_failures(pending), pending.referral)
            if returns_to_site:
                pending.referral = None
            elif said and servers > 1:
                pending.watch_period_s = OUTAGE_PERIOD_S
            servers = 1
            pause_s = min(pause_s * 1.5, MAX_PAUSE_S)

    async def _run_round(
        self, pending: _PendingCheckout, servers: int
    ) -> list[HeldCheckout] | None:
        """Try up to this many `servers`, or all of the parent's after a referral."""
        # A server that failed stays last for the whole wait, so that every server gets tried.
        suspect_s = SUSPECT_S + pending.request.wait
        pending.tried.clear()
        lost_before = pending.lost_servers  # A server that the watch has left needs no backoff.
        for count in range(2 * MAX_SERVERS):
            if count >= servers + pending.lost_servers - lost_before and not pending.referral:
                break
            but = pending.tried | pending.hung_servers | pending.renewing_at
            if pending.referral:
                but |= self._server_selector.site_urls
            walk = self._server_selector.iter_servers(self._clock, suspect_s=suspect_s, exclude=but)
            if (url := next(walk, None)) is None:
                break
            if holds := await self._start_attempt(pending, chain([url], walk)):
                return holds
        while pending.to_repeat:
            url = pending.to_repeat.pop(0)
            if self._server_selector.is_direct(url):  # A server list has arrived meanwhile.
                continue
            if holds := await self._start_attempt(pending, iter([url])):
                return holds
        return None

    def _list_failures(self, pending: _PendingCheckout) -> list[RetryableFailure]:
        """Return why servers have failed. After a referral, only the parent's servers matter."""
        skipped = self._server_selector.site_urls if pending.referral else ()
        return [each for each in pending.refusals.values() if each.url not in skipped]

    async def _start_attempt(
        self, pending: _PendingCheckout, urls: Iterator[str]
    ) -> list[HeldCheckout] | None:
        """Try the first reachable of `urls`, and wait until it fails or any server grants seats."""
        loop = asyncio.get_running_loop()
        attempt = _CheckoutAttempt(pending, urls, loop.create_future())
        pending.tasks.append(loop.create_task(self._try_next_server(attempt)))
        return await self._wait_for_grant(pending, attempt.given_up)

    async def _wait_for_grant(
        self, pending: _PendingCheckout, until: asyncio.Future[None] | None
    ) -> list[HeldCheckout] | None:
        """Wait until one of the servers that were sent the checkout request grants the seats.

        Return the granted seats. Return None if all servers have failed or the future `until`
        completes first.

        If one server responds with "no seats", the slower servers get time to respond before that
        denial is raised. One of them may have just granted the last seat to this same checkout.
        """
        denial: LicraftError | None = None
        while pending.tasks or until:
            news: list[asyncio.Future[Any]] = [*pending.tasks, *([until] if until else [])]
            if not await wait_for_any_task(news, self._read_timeout_s if denial else None):
                break
            for task in [task for task in pending.tasks if task.done()]:
                pending.tasks.remove(task)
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
        try:
            while (outcome := await self._send_to_reachable_server(attempt)) is not None:
                url = outcome.url
                pending.tried.add(url)
                pending.queued_at.add(url)
                attempt.walk, attempt.url = iter([url]), url
                granted = self._sender.process_response(outcome, response_type_for(pending.request))
                pending.unconfirmed_servers[url] = None
                if isinstance(granted, RetryableFailure):
                    pending.record_failure(granted)
                    if not granted.was_not_executed:
                        pending.hand_over(url)
                    elif self._server_selector.is_direct(url) or not pending.may_be_executed(url):
                        pending.unconfirmed_servers.pop(url, None)
                    if self._should_repeat_now(attempt, granted, outcome.sent_at):
                        continue
                    return None
                if not isinstance(granted, LicraftError):
                    try:
                        holds = await self._accept_grant(
                            pending, url, extract_checkouts(granted), outcome.sent_at
                        )
                    except NotLicensed as denial:
                        pending.skip_feature(url, denial)
                        continue
                    if holds is None:
                        pending.unconfirmed_servers.pop(url, None)
                    return holds
                pending.unconfirmed_servers.pop(url, None)
                if isinstance(granted, Denied) and granted.use_parent:
                    self._server_selector.update_server_list(extract_server_list(outcome), url)
                    self._server_selector.mark_site(url)
                if not self._should_retry_after_denial(attempt, url, granted):
                    return None
            return None
        finally:
            pending.queued_at.discard(attempt.url)
            attempt.allow_next_attempt()

    def _should_repeat_now(
        self, attempt: _CheckoutAttempt, failure: RetryableFailure, sent_at: float
    ) -> bool:
        """Return whether to repeat a failed request at once at a possible load balancer.

        If other servers should be tried first, schedule the repetition for later instead.
        """
        pending = attempt.pending
        url = failure.url
        # Two TLS handshakes with a hung server can use up the time.
        is_owed = not failure.may_have_arrived and pending.repeats.get(url, 0) < 2
        is_late = pending.is_overdue() and not is_owed
        if not failure.is_repeatable or self._server_selector.is_direct(url) or is_late:
            return False
        was_queued = pending.remaining_wait_s() > 0 and self._clock() - sent_at >= QUEUED_S
        pending.repeats[url] = 1 if was_queued else pending.repeats.get(url, 0) + 1
        if pending.repeats[url] > MAX_REPEATS:
            return False
        if was_queued or attempt.given_up.done():
            return True
        pending.to_repeat.append(url)
        return False

    def _should_retry_after_denial(
        self, attempt: _CheckoutAttempt, url: str, denial: LicraftError
    ) -> bool:
        """Return whether to retry on the same server after a denial. Raise the denial if it is
        final.
        """
        pending = attempt.pending
        if is_unknown_field_error(denial) and url not in pending.older_servers:
            pending.older_servers.add(url)
            return True
        if rejects_field(denial, "options") and pending.sent_requests[url].options:
            # `_accept_grant` checks the granted options.
            pending.sent_requests[url].options = UNSET
            return True
        request = pending.request_for_server(url)
        names_others = isinstance(request, CheckoutRequest) and request.alternatives
        if names_others and rejects_field(denial, "alternatives"):
            pending.rotations[url] = FeatureRotation(list(acceptable_seat_counts(request)))
            return True
        if isinstance(denial, Denied):
            if denial.code == "not_found":
                pending.record_failure(_describe_missing_endpoint(url, pending.request))
                return False
            if isinstance(pending.request, CheckoutRequest):
                denial.feature = pending.request.feature
                denial.count = pending.request.count
        if (should_retry := self._follow_referral(pending, url, denial)) is not None:
            return should_retry
        if url in pending.rotations:
            pending.rotations[url].advance(denial, pending.remaining_wait_s())
            return True
        if isinstance(denial, TEMPORARY_DENIALS) and attempt.should_keep_waiting():
            pending.repeats.pop(url, None)
            pending.watch_period_s = find_period_s(denial.waiting or 0)
            if self._server_selector.is_indirect(url):  # The next slice may reach a newer server.
                pending.older_servers.discard(url)
            return True
        raise denial

    def _follow_referral(
        self, pending: _PendingCheckout, url: str, denial: LicraftError
    ) -> bool | None:
        """Return whether to retry at `url` (True) or move on (False) because of a site's referral.

        Return None if the denial is to be handled like any other.
        """
        if pending.referral and isinstance(denial, NotAuthorized):
            pending.record_failure(RetryableFailure(url, str(denial), denial.code))
            return False
        if not isinstance(denial, Denied):
            return None
        if not denial.use_parent:
            denial.use_parent = pending.referral is not None
            return None
        skipped_queue = pending.asked_for_referral and not pending.was_referred
        pending.was_referred = True
        if self._server_selector.may_list_parent:
            pending.referral = denial
            return False
        pending.referral = None  # All configured servers have turned out to be the site's.
        return skipped_queue or None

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
                    attempt.pending.tried.add(refusal.url)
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
                attempt.pending.unconfirmed_servers[gate.owner] = None
            raise

    async def _accept_grant(
        self, pending: _PendingCheckout, url: str, granted: list[Authorization], sent_at: float
    ) -> list[HeldCheckout] | None:
        """Validate the seats that a server granted; return them, or None if they are invalid.

        The seats must match the request. If the application supplied a vendor key, the server must
        also prove that the vendor licensed the pool.

        A seat's time to live (TTL) starts when the request is sent, so a long wait uses up much of
        the TTL. After such a wait, the seats are renewed before they are returned.
        """
        request = pending.request_for_server(url)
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
                self._reject_grant(pending, granted, RetryableFailure(url, fault, NOT_PROVED))
                return None
        if granted:
            self._server_selector.update_server_list(granted[0].servers, url)
        self._server_selector.prefer_server(url)
        if not is_valid_grant(granted, pending.request):
            failure = RetryableFailure(url, "granted seats that do not match the request")
            self._reject_grant(pending, granted, failure)
            return None
        try:
            for each in granted:
                required.check_options(each.feature, each.options or {})
        except NotLicensed as denial:
            denial.feature = each.feature
            denial.count = each.count
            denial.server = url
            self._checkout_manager.check_in_in_background([each.token for each in granted], url)
            pending.unconfirmed_servers.pop(url, None)
            raise
        current = granted
        if self._clock() - sent_at > min(each.heartbeat for each in granted):
            # The TTL is measured from when the request was sent, and waiting has used up much of
            # it. Renew the checkouts before returning them to the application.
            pending.renewing_at.add(url)
            try:
                renewal = await self._grant_renewer.renew(url, granted, sent_at)
            finally:
                pending.renewing_at.discard(url)
            current = renewal.checkouts
            if renewal.sent_at is None:
                detail = "granted seats after a wait and did not confirm them"
                self._reject_grant(pending, current, RetryableFailure(url, detail))
                return None
            sent_at = renewal.sent_at
        holds = [HeldCheckout(each, url, sent_at, self._clock) for each in current]
        for checkout, each in zip(holds, granted):
            checkout.manager = self._checkout_manager
            checkout.terms = verifier.terms_of(each) if verifier else None
        return holds

    def _reject_grant(
        self, pending: _PendingCheckout, granted: list[Authorization], failure: RetryableFailure
    ) -> None:
        """Check in seats that the application cannot use, and record why."""
        self._checkout_manager.check_in_in_background([each.token for each in granted], failure.url)
        # With the old ID, a retry could get the same seats again before that checkin arrives.
        pending.assign_id(failure.url, str(uuid4()))
        pending.record_failure(failure)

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
                patience_s = HANG_S * 2 ** len(pending.hung_servers)
                if gate.owner == url and await is_server_hung(
                    self._transport, url, asking, patience_s, patience_s
                ):
                    self._handle_silent_server(url, attempt)
            if wait_s and await self._is_server_lost(url, attempt, asking):
                pending.lost_servers += 1
                detail = "stopped responding while the request was waiting"
                return NoResponse(url, 0.0, detail, may_have_arrived=True)
            return await asking
        finally:
            if url in pending.hung_servers:
                pending.hung_servers.remove(url)
                if not asking.done():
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
        attempt.pending.hung_servers.add(url)
        attempt.pending.successor_of = None
        attempt.pending.mark_maybe_executed(url)
        attempt.allow_next_attempt()

    async def _send_one_slice(
        self, url: str, attempt: _CheckoutAttempt, gate: SingleServerLatch
    ) -> ReceivedResponse | NoResponse:
        """Send a request that waits in the queue for at most one slice, and return its outcome."""
        pending = attempt.pending

        def post(
            wait_s: float, is_retry: bool
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            waited = pending.reported_wait_s(url)
            retry = is_retry or UNSET
            sent_request = replace(pending.request_for_server(url), waited=waited, retry=retry)
            if url in pending.rotations:
                wait_s = min(wait_s, pending.rotations[url].wait_s)
            prefer = ""
            if (
                wait_s
                and not pending.was_referred
                and self._server_selector.may_list_other_pool(url)
            ):
                prefer = PREFER_REFERRAL
                pending.asked_for_referral = True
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

    async def _clean_up_attempts(self, pending: _PendingCheckout, *, disowned: bool) -> None:
        """Wait until all requests that were sent for one checkout have ended.

        A server may have granted seats that the application never received. If `disowned` is true,
        the application will not use such seats, so they are checked in.

        A duplicate with the ID of the application's checkout is left to expire. Its checkin would
        mark that ID as ended, and the application would lose its seats in the next failover.
        """
        await asyncio.gather(*pending.tasks, return_exceptions=True)
        if disowned:
            parts = self._transport, self._server_selector, self._checkout_manager
            orphans = OrphanedGrants(*parts, self._post_checkout_request, self._read_timeout_s)
            await asyncio.gather(
                *(
                    orphans.check_in(url, pending.request_for_server(url))
                    for url in pending.unconfirmed_servers
                    if pending.request_for_server(url).id != pending.kept_id
                )
            )


def is_unknown_field_error(error: LicraftError) -> bool:
    """Return whether `error` means that an older server rejected a newer request field.

    `_NEWER_FIELDS` lists these fields.
    """
    return any(rejects_field(error, name) for name in _NEWER_FIELDS)


def _strip_newer_fields(request: Wish) -> Wish:
    """Return a copy of the request without the fields that older servers reject."""
    client = request.client and replace(request.client, project=UNSET, display=UNSET)
    if isinstance(request, CheckoutRequest):
        request = replace(request, instead_of=UNSET)
    return replace(request, booking=UNSET, client=client)


def _describe_missing_endpoint(url: str, request: Wish) -> RetryableFailure:
    """Describe why a server has no endpoint (`not_found`) for a checkout request.

    If the request was for several features, the server runs an older release. If it was for one
    feature, which every release supports, the server is not a license server.
    """
    if isinstance(request, CheckoutRequest):
        return RetryableFailure(url, "is not a license server: it has no checkout endpoint")
    return RetryableFailure(
        url, "runs an older release, which checks out one feature at a time", _UNSUPPORTED_CODE
    )


def _build_checkout_error(
    refusals: list[RetryableFailure], referral: Denied | None
) -> LicraftError:
    """Build the error to raise when no server granted a checkout.

    If any server failed to prove that the vendor licensed its pool, that failure is the one
    reported.
    """
    unproved = [f"{r.url} {r.detail}" for r in refusals if r.code == NOT_PROVED]
    if unproved:
        return NotProved(f"no server proved that it is licensed: {'; '.join(unproved)}", NOT_PROVED)
    if referral:
        denial = copy(referral)
        if failures := "; ".join(f"{each.url}: {each.detail}" for each in refusals):
            denial.args = (f"{referral}; the parent pool is unavailable ({failures})",)
        return denial
    if refusals and all(refusal.code == _UNSUPPORTED_CODE for refusal in refusals):
        return Denied(
            f"{refusals[0].url} {refusals[0].detail}: check them out one by one", _UNSUPPORTED_CODE
        )
    return build_unavailable_error(refusals)


# Names that earlier releases exported.
Granter = CheckoutRequester
checkout_request = build_single_feature_request
checkouts_request = build_multi_feature_request
wanted = requested_seat_counts
