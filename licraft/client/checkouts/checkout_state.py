"""The state of one checkout while the client requests it, and the decisions that follow from it.

Nothing here sends, sleeps or starts a task. `checkout` does that, and reports each outcome to a
`PendingCheckout`, which has one `ServerProgress` for each URL. The idea of one record for each
peer, with a named state, is from `tracker/progress.go` in etcd's Raft library.

    state      event                  next state
    IDLE       record_outcome         ACTIVE
    IDLE       mark_silent            SILENT
    ACTIVE     mark_silent            SILENT
    SILENT     end_silence            ACTIVE if the attempt has had an outcome before, else IDLE
    ACTIVE     begin_renewal          RENEWING
    RENEWING   end_renewal            ACTIVE
    ACTIVE     end_attempt            IDLE

Two attempts can overlap at one URL. An event that is not listed for a state leaves it unchanged,
except that `begin_renewal` always applies.

Invariants:

1. A server that is SILENT or RENEWING gets no further attempt from a round.
2. A server that is not IDLE, or that `may_hold_seats`, keeps the ID of its request. Only the
   checkin of its seats (`replace_id`) changes that. Otherwise, its seats could not be found again.
3. `may_hold_seats` is set whenever a request ends (`record_outcome`) or is canceled after it was
   sent (`abandon_request`). Only `account_for_seats` clears it, once the seats were denied, checked
   in, or given to the application.
4. A request whose ID may have been executed anywhere is sent as a `retry`.
5. The cleanup never checks in the ID of the application's checkout. The pool would record that the
   ID has ended, and the application would lose its seats in the next failover. Only the pool can
   end such a duplicate safely.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from copy import copy
from enum import Enum, auto
from uuid import uuid4

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from licraft.client.checkouts.checkout_hedging import WATCH_S
from licraft.client.checkouts.checkout_requests import (
    TEMPORARY_DENIALS,
    Wish,
)
from licraft.client.checkouts.server_watch import PERIOD_S, find_period_s
from licraft.client.network.answers import RetryableFailure, build_unavailable_error
from licraft.client.network.servers import MAX_REPEATS
from licraft.client.proofs.proof import NOT_PROVED, LicenseProofVerifier
from licraft.errors import (
    Denied,
    LicraftError,
    NoSeatsAvailable,
    NotAuthorized,
    NotProved,
)
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.fields import SLICE_S

QUEUED_S = 2.0
"""A request that fails after this long was probably in the queue, and must return there at once."""
TELL_WAITED_S = 1.0
"""A request that has waited less than this omits `waited`, and joins the end of the queue."""
_FINAL_CODES = (NOT_PROVED, "not_authorized")


class ServerPhase(Enum):
    """What a checkout is doing at one server."""

    IDLE = auto()
    """No attempt is running, or its first request has had no outcome yet."""
    ACTIVE = auto()
    """An attempt has had an outcome and continues, usually in the server's queue."""
    SILENT = auto()
    """The server appears to be hung. Its request stays open while others are tried."""
    RENEWING = auto()
    """A late grant is being renewed. Another request would return the same seats, which a failed
    renewal checks in.
    """


class ServerProgress(Struct):
    """What one checkout knows about the server, or load balancer, at one URL."""

    phase: ServerPhase = ServerPhase.IDLE
    request: Wish | None = None
    """The request for this server, with its ID and nonce. None until the first attempt."""
    may_hold_seats: bool = False
    """Whether it may have granted seats that the application has not received."""
    is_tried: bool = False
    """Whether the current round has tried it."""
    repeats: int = 0
    """How often a failed request was repeated, in case this is a load balancer."""

    @property
    def is_bound(self) -> bool:
        """Whether the server may know its request, which must therefore keep its ID."""
        is_open = self.phase is not ServerPhase.IDLE and self.request is not None
        return self.may_hold_seats or is_open

    @property
    def is_skipped(self) -> bool:
        """Whether the current round must not start an attempt here."""
        return self.is_tried or self.phase in (ServerPhase.SILENT, ServerPhase.RENEWING)

    @property
    def assigned_request(self) -> Wish:
        """The request for this server, once an attempt has begun."""
        assert self.request is not None
        return self.request

    def record_outcome(self) -> None:
        """Note that a request has ended. It counts as granted until its outcome says otherwise."""
        self.is_tried = self.may_hold_seats = True
        if self.phase is ServerPhase.IDLE:
            self.phase = ServerPhase.ACTIVE

    def abandon_request(self) -> None:
        """Note that nobody will read the response to the open request, which may be a grant."""
        self.may_hold_seats = True

    def account_for_seats(self) -> None:
        """Note that the seats were denied, checked in, or given to the application."""
        self.may_hold_seats = False

    def mark_silent(self) -> None:
        """Note that the open request gets no response."""
        if self.phase is not ServerPhase.RENEWING:
            self.phase = ServerPhase.SILENT

    def end_silence(self, *, was_active: bool) -> bool:
        """Note that the open request has ended. Return whether the server was silent."""
        if self.phase is not ServerPhase.SILENT:
            return False
        self.phase = ServerPhase.ACTIVE if was_active else ServerPhase.IDLE
        return True

    def begin_renewal(self) -> None:
        """Note that a grant is being renewed before the application gets it."""
        self.phase = ServerPhase.RENEWING

    def end_renewal(self) -> None:
        """Note that the renewal has ended, whatever its result."""
        if self.phase is ServerPhase.RENEWING:
            self.phase = ServerPhase.ACTIVE

    def end_attempt(self) -> None:
        """Note that an attempt that has had an outcome sends nothing more."""
        if self.phase is ServerPhase.ACTIVE:
            self.phase = ServerPhase.IDLE


class Referral(Struct):
    """What a checkout knows about a site's referral to its parent pool."""

    denial: Denied | None = None
    """The site's denial, while the request is for the parent."""
    was_requested: bool = False
    was_received: bool = False


class PendingCheckout:
    """One checkout that no server has granted yet. `now` is the event loop's clock.

    `spent_s` is how long the application has already waited for it.
    """

    def __init__(
        self,
        request: Wish,
        now: Callable[[], float],
        read_timeout_s: float,
        verifier: LicenseProofVerifier | None = None,
        spent_s: float = 0.0,
    ) -> None:
        self.request = request
        self.referral = Referral()
        self.watch_period_s = PERIOD_S
        self.to_repeat: list[str] = []
        """The possible load balancers to try again after the other servers."""
        self._now = now
        self._began_s = now() - spent_s
        self._read_timeout_s = read_timeout_s
        self._verifier = verifier
        self._servers: dict[str, ServerProgress] = {}
        self._failures: dict[str, RetryableFailure] = {}  # for the error message, the latest last
        self._successor_of: Wish | None = None  # whose ID and nonce the next server gets
        self._retried_ids: set[str | None] = set()  # those that any server may have executed
        self._is_id_reused = False
        self._is_continued = False

    # -- servers ------------------------------------------------------------------------------

    def server(self, url: str) -> ServerProgress:
        """Return the record of the server at `url`."""
        if url not in self._servers:
            self._servers[url] = ServerProgress()
        return self._servers[url]

    def begin_round(self) -> None:
        """Let each server be tried once more."""
        for server in self._servers.values():
            server.is_tried = False

    def list_skipped(self) -> set[str]:
        """Return the URLs at which the current round starts no attempt."""
        return {url for url, server in self._servers.items() if server.is_skipped}

    def count_silent(self) -> int:
        """Return how many servers appear to be hung."""
        return sum(server.phase is ServerPhase.SILENT for server in self._servers.values())

    def list_unconfirmed(self) -> dict[str, Wish]:
        """Return the requests that may have been granted unnoticed, by URL."""
        servers = self._servers.items()
        return {url: server.assigned_request for url, server in servers if server.may_hold_seats}

    def list_orphans(self, kept_id: str | None) -> dict[str, Wish]:
        """Return those of `list_unconfirmed` whose seats may be checked in (invariant 5)."""
        return {url: each for url, each in self.list_unconfirmed().items() if each.id != kept_id}

    def may_have_duplicates(self) -> bool:
        """Return whether a second server may have granted the request, once one has."""
        return bool(self._retried_ids or self.list_unconfirmed())

    def list_abandoned_ids(self) -> list[str]:
        """Return the invented IDs that may have been granted unnoticed. None is used again."""
        ids = self._retried_ids | {each.id for each in self.list_unconfirmed().values()}
        return sorted(id for id in ids if id and id != self.request.id)

    # -- time ---------------------------------------------------------------------------------

    def remaining_wait_s(self) -> float:
        """Return how many more seconds the application is willing to wait for seats."""
        return max(0.0, self._began_s + self.request.wait - self._now())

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
        return self._now() - self._began_s >= self.request.wait + self._read_timeout_s

    def reported_wait_s(self) -> float | UnsetType:
        """Return the `waited` field, which preserves the request's queue position."""
        waited_s = round(self._now() - self._began_s, 3)
        return UNSET if waited_s < TELL_WAITED_S else waited_s

    # -- request IDs --------------------------------------------------------------------------

    def begin_attempt(self, url: str) -> None:
        """Choose the request for `url`. A server that may have one gets that again."""
        server = self.server(url)
        if server.is_bound:
            return
        if self._successor_of is None:
            self._assign_id(url, self.request.id or str(uuid4()))
        else:
            server.request = copy(self._successor_of)

    def replace_id(self, url: str) -> None:
        """Give further requests a new ID, because the seats that `url` granted are checked in.

        With the old ID, a retry could get the same seats again before that checkin arrives.
        """
        self._assign_id(url, str(uuid4()))

    def _assign_id(self, url: str, id: str) -> None:
        self._successor_of = self._build_request(id)
        self.server(url).request = copy(self._successor_of)

    def _build_request(self, id: str) -> Wish:
        # The nonce of an application's ID is kept, because a server signs only the first one.
        nonce = self._verifier.make_nonce(self.request.id or "") if self._verifier else None
        return replace(self.request, id=id, nonce=nonce)

    def mark_id_reused(self) -> None:
        """Record that an earlier checkout may have been executed with the application's ID."""
        self._is_id_reused = True

    def continue_request(self, id: str, *, may_be_executed: bool) -> None:
        """Begin with the invented ID of a request that was sent before this checkout began."""
        self._successor_of = self._build_request(id)
        self._is_continued = True
        if may_be_executed:
            self._retried_ids.add(id)

    def may_be_executed(self, url: str) -> bool:
        """Return whether any server may have executed the request that `url` gets."""
        id = self.server(url).assigned_request.id
        return id in self._retried_ids or (self._is_id_reused and id == self.request.id)

    def mark_maybe_executed(self, url: str) -> None:
        """Record that the request to `url` may have been executed."""
        self._retried_ids.add(self.server(url).assigned_request.id)

    def separate(self, url: str) -> None:
        """Give `url` an ID of its own, so that another server's grant can be checked in."""
        if self.request.id is None and self.list_unconfirmed() and not self.server(url).is_bound:
            self._assign_id(url, str(uuid4()))

    def hand_over(self, url: str) -> None:
        """Let the next server continue the request to `url`, whose outcome is unknown."""
        sent = self.server(url).assigned_request
        self._successor_of = replace(self.request, id=sent.id, nonce=sent.nonce)
        self.mark_maybe_executed(url)

    def leave_open(self, url: str) -> None:
        """Note that `url` is silent. It may still grant, so the next server gets a new request.

        A continued request keeps its ID, by which the next server finds a grant of the last seat.
        """
        self.server(url).mark_silent()
        if not self._is_continued:
            self._successor_of = None
        self.mark_maybe_executed(url)

    # -- failures -----------------------------------------------------------------------------

    def record_failure(self, failure: RetryableFailure) -> None:
        """Record why a server most recently failed to handle this checkout request."""
        self._failures.pop(failure.url, None)
        self._failures[failure.url] = failure

    def record_failed_request(self, failure: RetryableFailure, *, is_direct: bool) -> None:
        """Record the failure of a request that was sent, and whether it may have left seats."""
        self.record_failure(failure)
        if not failure.was_not_executed:
            self.hand_over(failure.url)
        elif is_direct or not self.may_be_executed(failure.url):
            # Behind a load balancer, the refusal says nothing about the other servers.
            self.server(failure.url).account_for_seats()

    def reject_grant(self, failure: RetryableFailure) -> None:
        """Record that a server granted unusable seats, which are being checked in."""
        self.server(failure.url).account_for_seats()
        self.replace_id(failure.url)
        self.record_failure(failure)

    def should_repeat_now(
        self, failure: RetryableFailure, open_s: float, *, is_direct: bool, has_moved_on: bool
    ) -> bool:
        """Return whether to repeat at once a request that failed after `open_s`.

        Only a possible load balancer gets it again. Unless the round `has_moved_on` already, the
        repetition may be scheduled in `to_repeat` instead, so that other servers come first.
        """
        server = self.server(failure.url)
        # Two TLS handshakes with a hung server can use up the time.
        is_owed = not failure.may_have_arrived and server.repeats < 2
        if not failure.is_repeatable or is_direct or (self.is_overdue() and not is_owed):
            return False
        was_queued = self.remaining_wait_s() > 0 and open_s >= QUEUED_S
        server.repeats = 1 if was_queued else server.repeats + 1
        if server.repeats > MAX_REPEATS:
            return False
        if was_queued or has_moved_on:
            return True
        self.to_repeat.append(failure.url)
        return False

    def list_failures(self, site_urls: Collection[str] = ()) -> list[RetryableFailure]:
        """Return why servers have failed. After a referral, only the parent's servers matter."""
        skipped = site_urls if self.referral.denial else ()
        return [each for each in self._failures.values() if each.url not in skipped]

    def is_hopeless(self, failures: list[RetryableFailure]) -> bool:
        """Return whether another round would only bring the same `failures`."""
        is_known = bool(failures or self.referral.denial)
        return is_known and all(each.code in _FINAL_CODES for each in failures)

    # -- denials ------------------------------------------------------------------------------

    def should_retry_after_denial(
        self,
        url: str,
        denial: LicraftError,
        *,
        is_slice_over: bool,
        may_list_parent: bool,
    ) -> bool:
        """Return whether to retry at `url` (True) or move on (False). Raise a final denial.

        `is_slice_over` says that the request has waited in the queue for as long as it asked to.
        """
        server = self.server(url)
        if isinstance(denial, Denied):
            if denial.code == "not_found":
                detail = "is not a license server: it has no checkout endpoint"
                self.record_failure(RetryableFailure(url, detail))
                return False
            if isinstance(self.request, CheckoutRequest):
                denial.feature = self.request.feature
                denial.count = self.request.count
        if (should_retry := self._follow_referral(url, denial, may_list_parent)) is not None:
            return should_retry
        if isinstance(denial, TEMPORARY_DENIALS) and is_slice_over and self.remaining_wait_s() > 0:
            server.repeats = 0
            self.watch_period_s = find_period_s(denial.waiting or 0)
            return True
        raise denial

    def _follow_referral(
        self, url: str, denial: LicraftError, may_list_parent: bool
    ) -> bool | None:
        """Return whether to retry at `url` (True) or move on (False) because of a site's referral.

        Return None if the denial is to be handled like any other.
        """
        referral = self.referral
        if referral.denial and isinstance(denial, NotAuthorized):
            self.record_failure(RetryableFailure(url, str(denial), denial.code))
            return False
        if not isinstance(denial, Denied):
            return None
        if not denial.use_parent:
            denial.use_parent = referral.denial is not None
            return None
        skipped_queue = referral.was_requested and not referral.was_received
        referral.was_received = True
        if may_list_parent:
            referral.denial = denial
            return False
        referral.denial = None  # All configured servers have turned out to be the site's.
        return skipped_queue or None

    def may_return_to_site(self) -> bool:
        """Return whether the site that referred the request could grant it after a wait."""
        denial = self.referral.denial
        is_temporary = isinstance(denial, NoSeatsAvailable) or bool(denial and denial.opens)
        return self.referral.was_received and is_temporary and self.remaining_wait_s() > 0


def build_checkout_error(refusals: list[RetryableFailure], referral: Denied | None) -> LicraftError:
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
    return build_unavailable_error(refusals)
