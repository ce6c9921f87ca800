"""Granting and ending checkouts, and maintaining this server's checkout ledger.

Seats are granted in memory from this server's own allocation. `GrantManager.try_grant` grants
immediately if enough seats are unused and no other request is waiting. Otherwise the request joins
the `WaitQueue`, and `GrantManager.serve_queue` wakes it when it is next. Requests are served by
priority and then by arrival, so smaller ones pass a large one only under an `overtake` rule.
"""

from collections.abc import Callable, Container, Mapping
from operator import attrgetter
from typing import Final

from msgspec import structs

from licraft.core.client_identity import ClientIdentity
from licraft.core.client_origin import ClientOrigin
from licraft.core.leases import checkout_expiry_time
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.borrowing import max_in_use_within_threshold
from licraft.core.seats.ledger import CheckoutLedger, LedgerCheckout
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.core.site_records.sites import resolve_limits
from licraft.schema.events import EventKind
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.events.stream import BUSY, EventStream, FinishedWait
from licraft.server.seats.checkout_ownership import (
    derive_unused_id,
    find_client_checkout,
    is_same_request,
)
from licraft.server.seats.feature_queue import FeatureQueue
from licraft.server.seats.ledger_entries import StoredCheckout
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.ledger_messages import LendableSeats
from licraft.server.seats.queue_order import TOP_PRIORITY, split_queue_key
from licraft.server.seats.saved_ledger import SavedLedger
from licraft.server.seats.takeover_locks import TakeoverLocks
from licraft.server.seats.token_fields import TokenDetails
from licraft.server.seats.tokens import TokenIssuer
from licraft.server.seats.tombstones import Tombstones
from licraft.server.seats.wait_queue import WaitQueue
from licraft.server.seats.waiters import QueueOrder, Waiter
from licraft.util.clock import Clock
from licraft.util.hooks import unset_hook

MAX_CHECKOUTS: Final = 2_000_000
_COMPACTION_S = 3600.0
"""The longest time between compactions, which remove the names of ended checkouts."""
_LEDGER_FILE_RETRY_S = 10.0
_MAX_CHANGES_PER_BATCH = 10_000
_EMPTY_LEDGER = SavedLedger(0, "", False, ())


class GrantManager:
    """Grants seats from this server's allocation, and owns its checkout ledger and wait queue."""

    def __init__(
        self,
        server: str,
        replicated: ReplicatedState,
        may_grant: Callable[[], bool],
        clock: Clock,
        ledger_file: LedgerFile,
        events: EventStream,
        tombstones: Tombstones,
    ) -> None:
        """Start with an empty ledger. Raise `DataError` if the saved ledger cannot be read.

        `may_grant` returns whether the server's lease currently allows it to grant or lend seats.
        """
        self.tombstones = tombstones
        self._events = events
        self._unemitted_grants = events.backlog
        self.server = self._server = server
        self._replicated = replicated
        self.may_grant = may_grant
        self._clock = clock
        self._started_s = self._clock.now()
        self._started_wall_s = self._clock.wall()
        self._ledger_file = ledger_file
        self._saved = ledger_file.load()
        self._log_retry_timer = IntervalTimer(_LEDGER_FILE_RETRY_S)
        self._compaction_timer = IntervalTimer(_COMPACTION_S, clock.now() + _COMPACTION_S)
        self._token_issuer: TokenIssuer | None = None
        self._token_secret = ""
        # The ledger that `take_saved_ledger` found, and whether it is complete. If it is not,
        # `start_incarnation` marks its checkouts as lost.
        self._loaded_ledger = _EMPTY_LEDGER
        self._is_loaded_ledger_complete = False
        self.ledger = CheckoutLedger()
        self.takeover_locks = TakeoverLocks()
        self.wait_queue = WaitQueue(server, replicated, clock, self.serve_queue)
        self.queues = self.wait_queue.queues
        self.incarnation = 0
        # The recent peak of the seats in use by feature, and where it has risen since the last
        # responses were sent (see `UsageCeilings`).
        self.peaks: dict[str, int] = {}
        self.new_peaks: set[str] = set()
        # After the loss of the ledger: the seats by feature, and the quota claims, that checkouts
        # may hold whose clients have not confirmed them yet.
        self.is_recovering = False
        self.unconfirmed: dict[str, int] = {}
        self.unconfirmed_claims: set[str] = set()
        self._confirmed: set[str] = set()
        self.step_origins: dict[str, TokenDetails] = {}
        """The origins of the job steps that are being committed. The log does not carry them."""
        # The ledger reflects all checkout moves up to this log index.
        self.moved_index = 0
        # The changes for the next report to the leader, by checkout id; None marks an ended
        # checkout. Earlier batches go to `_older_changes`, because resizing a large dict stalls the
        # event loop.
        self.changed: dict[str, LedgerCheckout | None] = {}
        self._older_changes: list[dict[str, LedgerCheckout | None]] = []
        # Releases any unused seats that are owed to other servers or the free pool (see `Lender`).
        self.release_owed_seats: Callable[[FeatureQueue], bool] = unset_hook
        # Returns the seats of an ended job step to its booking (see `JobStepManager`).
        self.return_to_booking: Callable[[LedgerCheckout], None] = unset_hook
        # Called before a checkout is proposed to leave this server (see `QuotaClaimer`).
        self.before_handover: Callable[[str], None] = unset_hook
        # Called with the ledger changes before they are cleared (see `ScanTriggers`).
        self.on_changes_popped: Callable[[list[dict[str, LedgerCheckout | None]]], None] = (
            lambda _: None
        )
        # Called when a checkout whose id is in `watched` is revoked, and when it leaves the ledger
        # (see `SharerRosters`).
        self.on_revoke: Callable[[str], None] = lambda _: None
        self.on_end: Callable[[str], None] = lambda _: None
        self.watched: Container[str] = ()
        # Returns why the pool had ended a checkout that has now expired, or "" (see `PendingEnds`).
        self.find_end_reason: Callable[[LedgerCheckout], str] = lambda _: ""

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state (read-only)."""
        return self._replicated.state

    @property
    def token_issuer(self) -> TokenIssuer:
        """The issuer and verifier of this pool's checkout tokens."""
        secret = self._replicated.state.secret
        if self._token_issuer is None or self._token_secret != secret:
            self._token_issuer = TokenIssuer(bytes.fromhex(secret))
            self._token_secret = secret
        return self._token_issuer

    # -- counting seats -------------------------------------------------------------------

    def queue(self, feature: str) -> FeatureQueue:
        """Return the feature's queue, creating it if necessary."""
        return self.wait_queue.queue(feature)

    def refresh_allocation(self, queue: FeatureQueue) -> None:
        """Update the seat allocation and borrowing threshold cached in a feature's `queue`.

        Nothing is done unless the replicated state has changed.
        """
        state = self._replicated.state
        if queue.cached_at_index == state.index:
            return
        queue.cached_at_index = state.index
        seats = state.table.features.get(queue.feature)
        if seats is None or self._server not in state.servers:
            queue.allocation = queue.threshold_seats = 0
            queue.may_owe = False
            return
        own = max(0, self._usable_allocation(queue.feature))
        had_excess = queue.has_excess
        queue.has_excess = bool(seats.excess_seats)
        if had_excess and not queue.has_excess and queue.ready:
            peers = [each for each in state.servers.values() if each.name != self._server]
            if any(queue.feature in each.waiting for each in peers):
                self.wait_queue.pause(queue)  # They could not borrow during the excess.
        queue.allocation = 0 if queue.has_excess else own
        queue.threshold_seats = max_in_use_within_threshold(own, self.borrowing_threshold(seats))
        owes = seats.pending or seats.above_target or seats.retiring or seats.excess_seats
        queue.may_owe = bool(owes)
        queue.is_resuming = any(queue.feature in each.resuming for each in state.servers.values())
        uplink = state.uplink
        queue.turns = None
        if uplink is not None and queue.feature in uplink.turns and not seats.is_unlimited:
            floor = resolve_limits(uplink.catalog.limits, queue.feature).floor
            if not floor or seats.deployed > floor:  # A floor is for the site's own users.
                queue.turns = uplink.turns[queue.feature]

    def find_turns(self, queue: FeatureQueue) -> tuple[str, ...] | None:
        """Return the queue's current `turns`."""
        self.refresh_allocation(queue)
        return queue.turns

    def allocation(self, feature: str) -> int:
        """Return the number of seats of the feature that are allocated to this server."""
        seats = self.state.table.features.get(feature)
        return seats.allocations.get(self._server, 0) if seats else 0

    def _usable_allocation(self, feature: str) -> int:
        return self.allocation(feature) - self.unconfirmed.get(feature, 0)

    def grantable_seats(self, queue: FeatureQueue) -> int:
        """Return the number of seats that may be granted or lent right now.

        Safety needs only the allocation, the seats in use and `set_aside`. The rest decides who is
        served first: `is_resuming` keeps seats for clients that lost theirs in an outage,
        `placeholder_seats` for requests that await another feature, and a site's `turns` (see
        `try_grant`) for the requests that are next among all pools.
        """
        self.refresh_allocation(queue)
        if queue.is_resuming:
            return 0
        in_use = self.ledger.in_use.get(queue.feature, 0)
        seats = queue.allocation - in_use - queue.set_aside - queue.placeholder_seats
        return seats if seats > 0 else 0  # Every checkout gets here, and `max` is slower.

    def grantable_seats_at(self, queue: FeatureQueue, order: QueueOrder) -> int:
        """Return the grantable seats plus those that are kept for requests from `order` on."""
        self.refresh_allocation(queue)
        if queue.is_resuming and split_queue_key(order[0])[0] != TOP_PRIORITY:
            return 0
        taken = self.ledger.in_use.get(queue.feature, 0) + queue.set_aside
        return max(0, queue.allocation - taken - queue.count_kept_ahead(order))

    def unused_seats(self, queue: FeatureQueue) -> int:
        """Return how many allocated seats are neither in use nor held for a request or a peer.

        Unlike `grantable_seats`, this ignores whose turn it is: it says what is safe to give up.
        """
        in_use = self.ledger.in_use.get(queue.feature, 0)
        return max(0, self._usable_allocation(queue.feature) - in_use - queue.set_aside)

    def lendable_seats(self, feature: str) -> LendableSeats:
        """Report the feature's usage on this server, and how many seats it could lend right now."""
        seats = self.state.table.features.get(feature)
        if seats is None:
            return LendableSeats(0, 0, 0)
        queue = self.queue(feature)
        in_use = self.ledger.in_use.get(feature, 0)
        bound = seats.lendable_seats(self._server) - queue.set_aside
        spare = max(0, min(self.grantable_seats(queue), bound)) if self.may_grant() else 0
        waiting = len(queue.waiters)
        moving = queue.set_aside + queue.placeholder_seats
        if queue.ready:
            return LendableSeats(in_use, 0, waiting, moving, spare, queue.first_queue_key)
        return LendableSeats(in_use, spare, waiting, moving)

    def seat_shortfall(self, queue: FeatureQueue) -> int:
        """Return how many more seats this server needs to serve a feature's waiting requests.

        Requests that are blocked by something else, such as a limit, are not counted.
        """
        in_use = self.ledger.in_use.get(queue.feature, 0)
        wanted = queue.wanted + queue.placeholder_seats if queue.wanted else 0
        return max(0, in_use + queue.set_aside + wanted - self._usable_allocation(queue.feature))

    def borrowing_threshold(self, seats: FeatureSeats) -> float:
        """Return the usage level of a feature above which this server borrows more seats."""
        return seats.borrowing_threshold_at(
            self._server, self.state.servers[self._server].threshold
        )

    def in_use(self, server: str) -> dict[str, int]:
        """Return the seats in use on `server` by feature.

        The figures are exact for this server, and as last reported for a peer.

        A peer's figures are capped at its current allocation, because checkouts may have moved away
        with their seats since it reported.
        """
        if server == self._server:
            return self.ledger.in_use
        features = self.state.table.features
        return {
            feature: min(count, features[feature].allocations.get(server, 0))
            for feature, count in self.state.servers[server].in_use.items()
            if feature in features
        }

    # -- granting -------------------------------------------------------------------------

    def try_grant(
        self,
        queue: FeatureQueue,
        id: str,
        count: int,
        client: ClientIdentity,
        details: TokenDetails | None = None,
    ) -> LedgerCheckout | None:
        """Grant a request now, or return None if others are waiting or too few seats are unused.

        The caller must have checked the lease (`check_can_grant`), with no `await` since.
        """
        is_short = count and (
            queue.ready or count > self.grantable_seats(queue) or queue.turns is not None
        )
        if is_short or len(self.ledger) >= MAX_CHECKOUTS:
            return None
        granted = self.grant(queue.feature, id, count, client, details)
        self._unemitted_grants[id] = granted
        return granted

    def grant_set_aside_seats(
        self,
        queue: FeatureQueue,
        id: str,
        count: int,
        client: ClientIdentity,
        details: TokenDetails | None,
        wait: FinishedWait | None,
    ) -> LedgerCheckout:
        """Grant the seats that were held for a request, after its `wait` if it had one.

        The lease may have expired meanwhile, so the caller must check it again, as for `try_grant`.
        """
        queue.set_aside -= count
        granted = self.grant(queue.feature, id, count, client, details)
        if wait is not None and wait.seconds:
            self._events.record_grant_after_wait(granted, wait)
        else:
            self._unemitted_grants[id] = granted
        return granted

    def replace_checkout(
        self,
        old: LedgerCheckout,
        id: str,
        count: int,
        client: ClientIdentity,
        details: TokenDetails | None,
    ) -> LedgerCheckout:
        """Replace `old` with a checkout of the same number of seats or fewer.

        This is atomic, so that no other request can take the seats in between.
        """
        self.end_for_successor(old)
        granted = self.grant(old.feature, id, count, client, details)
        self._unemitted_grants[id] = granted
        self.serve_queue(self.queue(old.feature))
        return granted

    def end_for_successor(self, old: LedgerCheckout) -> None:
        """End a checkout without serving the queue, because the caller uses its seats."""
        self.ledger.remove(old.id)
        self._events.record_checkout_end(old, EventKind.RETURNED)
        self._persist_checkout_end(old.id)
        self._queue_change_for_leader(old.id, None)

    def serve_queue(self, queue: FeatureQueue) -> None:
        """Hand out unused seats: first to servers that are owed seats, then to waiting requests.

        Call this whenever seats may have been freed. If the call starts a transfer of seats to a
        peer or to the free pool, it grants no further requests. The queue is served again once the
        transfer has succeeded or failed.
        """
        while not self.release_owed_seats(queue) and queue.ready:
            first = queue.ready[0]
            unused = self.grantable_seats_at(queue, first.order)
            if not unused or not self.may_grant() or self._clock.now() < queue.paused_until_s:
                return
            if self.wait_queue.must_pace(queue):
                return
            if not all(map(self.wait_queue.reevaluate, _list_waiting_ways(first))):
                continue
            chosen = self._find_way_to_serve(queue)
            if chosen is None:
                return
            if chosen.entry is not first.entry and not self.wait_queue.reevaluate(chosen):
                continue
            if chosen.decision.done():
                return  # Its client is about to send its next request.
            if self.wait_queue.is_behind_proof_waiter(chosen) and self.wait_queue.pause(queue):
                return
            chosen.set_aside()
            self.wait_queue.wake(chosen)

    def _find_way_to_serve(self, queue: FeatureQueue) -> Waiter | None:
        """Return the first request's best way that has enough seats, or else one that overtakes."""
        entry = queue.ready[0].entry
        for alternative in entry.alternatives:
            is_next = alternative.wait_list is queue.ready and not queue.has_request_ahead(
                entry, alternative.order
            )
            if is_next and alternative.count <= self.grantable_seats_at(queue, alternative.order):
                return alternative
            if self.wait_queue.is_searching_for(alternative):
                break  # The pool may have seats for this way, which is better than the rest.
        unused = self.grantable_seats(queue)
        return next((each for each in queue.overtaking if each.count <= unused), None)

    def grant(
        self,
        feature: str,
        id: str,
        count: int,
        client: ClientIdentity,
        details: TokenDetails | None = None,
    ) -> LedgerCheckout:
        """Issue a token and add a new checkout to the ledger.

        The caller must have checked that seats are available.
        """
        start = self.incarnation
        token = self.token_issuer.issue(id, feature, count, self._server, start, client, details)
        product = None if details is None else details.product
        return self.add_to_ledger(feature, id, count, token, 0.0, product)

    def add_to_ledger(
        self,
        feature: str,
        id: str,
        count: int,
        token: str,
        since_s: float = 0.0,
        product: Product | None = None,
    ) -> LedgerCheckout:
        """Add a checkout to the ledger under an existing token.

        The checkout token may have been issued before this server last reentered service.

        The record and the peak are only buffered here. `LicenseServer.flush_ledger` writes them
        before any response is sent. If the record cannot be written, the grant stands and the file
        is deleted, so that a restart does not trust it. If that fails too, the server stops.
        """
        checkout = StoredCheckout(id, feature, count, token, since_s or self._clock.wall())
        if product is not None:
            checkout.product = product
            if product.group and (claim := self.state.quotas.claims.get(id)) is not None:
                checkout.leveled_units = claim.count
        self._ledger_file.append_grant(checkout)
        self.ledger.grant(checkout, self._clock.now())
        in_use = self.ledger.in_use[feature]
        if in_use > self.peaks.get(feature, 0):
            self.peaks[feature] = in_use
            self.new_peaks.add(feature)
        self._queue_change_for_leader(id, checkout)
        return checkout

    def update_leveled_units(self, id: str) -> None:
        """Record and report a leveled checkout's part of its group's charge, if it has changed."""
        checkout = self.ledger.get(id)
        claim = self.state.quotas.claims.get(id)
        if checkout is None or claim is None or not claim.group or checkout.count:
            return
        if checkout.leveled_units != claim.count:
            self._events.record_repricing(checkout, claim.count)
            self._queue_change_for_leader(id, checkout)

    def end_set_aside(self, queue: FeatureQueue, count: int, incarnation: int) -> None:
        """Stop setting seats aside once their transfer to another owner succeeds or fails.

        Entering service resets the count of set-aside seats. A transfer from an earlier period of
        service is therefore ignored.
        """
        if incarnation == self.incarnation:
            queue.set_aside = max(0, queue.set_aside - count)
            self.serve_queue(queue)

    def _queue_change_for_leader(self, id: str, checkout: LedgerCheckout | None) -> None:
        """Queue a change to the checkout ledger for this server's next report to the leader.

        `checkout` is None if the checkout has ended.
        """
        if len(self.changed) >= _MAX_CHANGES_PER_BATCH:
            self._older_changes.append(self.changed)
            self.changed = {}
        self.changed[id] = checkout
        if checkout is None and id in self.watched:
            self.on_end(id)

    def list_ledger_changes(self) -> list[dict[str, LedgerCheckout | None]]:
        """Return the ledger changes that have not been popped yet, in batches, oldest first."""
        return [*self._older_changes, self.changed]

    def pop_ledger_changes(self) -> list[dict[str, LedgerCheckout | None]]:
        """Return and clear the ledger changes since the last call, in batches, oldest first."""
        changes = self.list_ledger_changes()
        self.on_changes_popped(changes)
        self.changed = {}
        self._older_changes = []
        return changes

    def renew(self, checkout: LedgerCheckout) -> None:
        """Restart a checkout's TTL after a heartbeat from its holder."""
        now = self._clock.now()
        self.ledger.renew(checkout, now)
        self._ledger_file.append_renewal(checkout.id, now)

    # -- ending checkouts ---------------------------------------------------------------------

    def checkin(self, id: str, kind: EventKind = EventKind.RETURNED) -> LedgerCheckout | None:
        """End a checkout and hand out its seats.

        Return the checkout, or None if it is not in the ledger.
        """
        if is_step_checkout(id):
            return self._check_in_job_step(id, kind)
        checkout = self.ledger.remove(id)
        if checkout is not None:
            if (
                len(self._unemitted_grants) > BUSY
                and self._unemitted_grants.pop(id, None) is not None
            ):
                self._events.skipped_brief += 2
                self._events.skipped_ids.append(id)
            else:
                self._events.record_checkout_end(checkout, kind)
            if self.ledger.departing:
                self._persist_checkout_end(id)
            else:
                self._ledger_file.append_checkout_end(id)
            self._queue_change_for_leader(id, None)
            self.serve_queue(self.queue(checkout.feature))
        return checkout

    def _check_in_job_step(self, id: str, kind: EventKind) -> LedgerCheckout | None:
        """End the checkout of one step of a batch job, and return its seats to the job's booking.

        The seats count as in use on this server until that transfer completes.
        """
        checkout = self.ledger.begin_handover(id)
        if checkout is not None:
            self._events.record_checkout_end(checkout, kind)
            self._queue_change_for_leader(id, None)
            self.return_to_booking(checkout)
            if kind is not EventKind.EXPIRED:
                self.tombstones.mark_step_ended(id, checkout.client)
        return checkout

    def _persist_checkout_end(self, id: str) -> None:
        """Record in the ledger file that a checkout has ended.

        Another checkout with the same id may still be moving to a peer. The file keeps the record
        of the moving checkout.
        """
        self._ledger_file.append_checkout_end(id)
        if id in self.ledger.departing:
            self._ledger_file.append_grant(self.ledger.departing[id])

    def revoke(self, id: str, reason: str = "") -> bool:
        """End a checkout permanently, and free its seats at once. Return False if it is unknown.

        If a client may still have a valid token for it, use `Revoker.revoke` instead.
        """
        known = self.ledger.get(id)
        self.tombstones.mark_permanently_ended(id, known.client if known is not None else None)
        if id in self.watched:
            self.on_revoke(id)
        if self.checkin(id, EventKind.REVOKED) is None:
            return False
        self._events.set_end_reason(id, reason)
        return True

    def expire_checkouts(self) -> bool:
        """End a batch of checkouts that were not renewed in time.

        Return whether more are already due.
        """
        duration_s = checkout_expiry_time(0.0, self.state.longest_ttl_s, self.state.drift)
        freed: dict[str, FeatureQueue] = {}
        ended: dict[str, str] = {}
        now = self._clock.now()
        for checkout in self.ledger.expire(now, duration_s):
            if reason := self.find_end_reason(checkout):
                self.ledger.grant(checkout, now)
                ended[checkout.id] = reason
                continue
            self.tombstones.mark_lost(checkout.id)
            if is_step_checkout(checkout.id):
                heard_s = checkout.heard_s
                self.ledger.grant(checkout, now)
                checkout.heard_s = heard_s  # The event reports the last real heartbeat.
                self._check_in_job_step(checkout.id, EventKind.EXPIRED)
                continue
            self._persist_checkout_end(checkout.id)
            self._events.record_checkout_end(checkout, EventKind.EXPIRED)
            self._queue_change_for_leader(checkout.id, None)
            freed[checkout.feature] = self.queue(checkout.feature)
        # The ledger file only buffers the ends until its next flush, so the tombstones are written
        # first. After a crash, a checkout in neither file would count as checked in, not as lost.
        self.tombstones.flush()
        for id, reason in ended.items():
            self.revoke(id, reason)
        for queue in freed.values():
            self.serve_queue(queue)
        return self.ledger.has_more_to_expire(now, duration_s)

    def expire_with_lease(self, features: set[str]) -> None:
        """End the checkouts of features whose lease from the parent pool has ended.

        A checkout that may have its `ttl` from another process is left to time out, because that
        process may have known a longer lease.
        """
        state = self.state
        is_settled = self._clock.now() > checkout_expiry_time(
            self._started_s, state.longest_ttl_s, state.drift
        )
        ids = [
            each.id
            for each in self.ledger
            if each.feature in features
            and (is_settled or each.granted_at_s > self._started_wall_s)
            and not self.ledger.is_being_handed_over(each.id)
            and not any(each.id in server.moved_checkouts for server in state.servers.values())
        ]
        for id in ids:
            self.tombstones.mark_lost(id)
        self.tombstones.flush()
        for id in ids:
            self.checkin(id, EventKind.EXPIRED)

    # -- moving between servers -----------------------------------------------------------

    def has_moved_away(self, id: str) -> bool:
        """Return whether a checkout is being handed over or has recently moved to another server.

        If so, a new checkout must not reuse the id, or it would be confused with the one that
        moved.
        """
        me = self._replicated.state.servers.get(self._server)
        return self.ledger.is_being_handed_over(id) or (me is not None and id in me.moved_checkouts)

    def choose_checkout_id(self, id: str, feature: str, count: int, client: ClientIdentity) -> str:
        """Return the checkout id for a request from a client that sent no `client.id`.

        Normally this is the `id` in the request. If an unrelated checkout already has that id, a
        new one is derived.
        """
        if self.ledger.get(id) is None and not self.has_moved_away(id):
            return id
        known = find_client_checkout(self.ledger, id, client)
        repeats = known is not None and is_same_request(known, feature, count, client)
        return id if repeats else derive_unused_id(self.ledger, id, client)

    def start_handover(self, id: str) -> LedgerCheckout | None:
        """Mark a checkout as being handed over, so that it can leave this server.

        Its seats stay in use until `complete_handover` or `abort_handover`.
        """
        self.before_handover(id)
        if (checkout := self.ledger.begin_handover(id)) is not None:
            self._events.record_handover(checkout)
        return checkout

    def complete_handover(self, id: str) -> None:
        """Remove a checkout from the ledger because another server has taken it over.

        If this server granted a new checkout with the same id during the handover, the new checkout
        stays in the ledger.
        """
        if (moved := self.ledger.finish_handover(id) or self.ledger.remove(id)) is not None:
            newer = self.ledger.get(id)
            if newer is None:
                self.tombstones.mark_moved_away(moved)
                self._ledger_file.append_checkout_end(id)
            self._queue_change_for_leader(id, newer)

    def abort_handover(self, id: str) -> None:
        """Restore a checkout whose handover failed, as if it had just been renewed.

        Call this only if the command was never proposed, was applied without effect, or raised
        NotExecuted (see `transfer`). After a timeout or OutcomeUnknown, it may still take effect.
        """
        checkout = self.ledger.finish_handover(id)
        if checkout is not None and self.ledger.get(id) is None:
            # Another checkout with this id may have started and ended in the meantime.
            self._ledger_file.append_grant(checkout)
            self._queue_change_for_leader(id, checkout)
            self.ledger.grant(checkout, self._clock.now())
        elif checkout is not None:
            self.serve_queue(self.queue(checkout.feature))

    def receive_checkout(
        self,
        feature: str,
        id: str,
        count: int,
        client: ClientIdentity,
        details: TokenDetails | None = None,
        since_s: float = 0.0,
        product: Product | None = None,
        origin: ClientOrigin | None = None,
    ) -> None:
        """Add a checkout that has moved here from another server to the ledger.

        `since_s` is the time at which it was first granted. The ledger may already have a checkout
        with the same id:

        * If that one came from a delayed duplicate of the same request, only one checkout is
          kept, and it is renewed.

        * If it is unrelated, both are kept. The incoming checkout gets a derived id that
          `checkout_ownership.find_client_checkout` can find.
        """
        known = self.ledger.get(id)
        asked = (feature, count) if product is None else product[:2]
        if known is not None and is_same_request(known, *asked, client):
            self.renew(known)
            return
        origin = origin or ClientOrigin()
        plain = TokenDetails(origin.project, origin.display, "", address=origin.address)
        details = details or self.step_origins.get(id) or plain
        is_plain_step = details.needs == "" and is_step_checkout(id)
        claim = self.state.quotas.claims.get(id) if is_plain_step else None
        if claim is not None:  # A job step that loses its seats must get the same kind again.
            details = structs.replace(
                details,
                needs=claim.version or None,
                license_terms=claim.terms[0][0] if claim.terms else "",
                is_proved=claim.proved,
                product=product,
            )
        elif product is not None and details.product is None:
            details = structs.replace(details, needs=None, product=product)
        if known is not None:
            id = derive_unused_id(self.ledger, id, client)
        self.tombstones.mark_reacquired(id, client)
        token = self.token_issuer.issue(
            id, feature, count, self._server, self.incarnation, client, details
        )
        self.add_to_ledger(feature, id, count, token, since_s, product)

    def advance_checkout_move_index(self, index: int) -> None:
        """Record that the ledger reflects all moves between servers up to log index `index`."""
        self.moved_index = index
        self._ledger_file.append_checkout_move_index(index)

    # -- startup and recovery -----------------------------------------------------------------

    @property
    def saved_checkout_move_index(self) -> int:
        """The Raft log index up to which the ledger on disk reflects moves between servers."""
        return self._saved.moved_index if self._saved is not None else 0

    def take_saved_ledger(self, last_incarnation: int) -> SavedLedger | None:
        """Return the checkout ledger that was loaded from disk; later calls return None.

        Also return None if it may be missing checkouts from this server's last period of service.
        """
        saved = self._saved
        self._saved = None
        if saved is not None:
            self._loaded_ledger = saved
            self._is_loaded_ledger_complete = saved.is_trustworthy(
                last_incarnation, self._ledger_file.boot
            )
        return saved if self._is_loaded_ledger_complete else None

    def start_incarnation(
        self,
        incarnation: int,
        saved_ledger: SavedLedger | None,
        moved_index: int,
        renewed_s: float | None = None,
    ) -> None:
        """Begin a new period of service (incarnation) with the checkouts in `saved_ledger`.

        Unless the file has earlier times, they count as renewed at `renewed_s`, by default now. The
        ledger file for this period is started later by `maintain_ledger_file`.

        `StatusTransitionHandler.on_server_up` calls, in this order: `take_saved_ledger`;
        `drop_all_checkouts` if the seats were reclaimed; this method; `complete_handover` for the
        checkouts that peers adopted, which `saved_ledger` still lists; and `start_recovery` if
        checkouts may be missing.
        """
        if not self.incarnation:
            missed_moves = saved_ledger is None and self._loaded_ledger.moved_index < moved_index
            was_recovering = self._loaded_ledger.lost_renewed_s is not None
            is_missing_checkouts = missed_moves or was_recovering
            self.tombstones.start_incarnation(
                incarnation,
                has_full_ledger=self._is_loaded_ledger_complete and not is_missing_checkouts,
            )
        for checkout in self._loaded_ledger.checkouts if saved_ledger is None else ():
            self.tombstones.mark_lost(checkout.id)
        self._loaded_ledger = _EMPTY_LEDGER
        self.incarnation = incarnation
        for queue in self.queues.values():
            queue.reset()
        self.moved_index = moved_index
        self._ledger_file.prepare_for_incarnation(loaded=saved_ledger is not None)
        self._log_retry_timer.due_s = float("-inf")
        if saved_ledger is not None:
            self._restore(saved_ledger, self._clock.now() if renewed_s is None else renewed_s)
        for feature, count in list(self.unconfirmed.items()):  # Peers may have adopted some.
            self._set_unconfirmed(feature, min(count, self.allocation(feature)))

    def _restore(self, saved: SavedLedger, latest_s: float) -> None:
        if not saved.has_renewals:
            for checkout in saved.checkouts:
                self.ledger.grant(checkout, latest_s)
            return
        # The ledger expects renewals in chronological order.
        for checkout in sorted(saved.checkouts, key=attrgetter("heard_s")):
            heard_s = min(checkout.heard_s, latest_s)
            self.ledger.grant(checkout, heard_s)
            checkout.heard_s = heard_s  # It must not be rounded down a second time.

    def start_recovery(self, renewed_s: float, ceilings: Mapping[str, int] | None) -> None:
        """Keep what the checkouts in a lost ledger may hold: by default, all seats.

        None of those checkouts was renewed after `renewed_s`.
        """
        self.is_recovering = True
        self._ledger_file.set_recovery(renewed_s)
        self._confirmed.clear()
        claims = self.state.quotas.claims
        self.unconfirmed_claims = {
            id
            for id, claim in claims.items()
            if self._server in claim.servers and self.ledger.get(id) is None
        }
        for feature in self.state.table.features:
            count = self.allocation(feature) - self.ledger.in_use.get(feature, 0)
            self._set_unconfirmed(
                feature, count if ceilings is None else min(count, ceilings.get(feature, 0))
            )

    def confirm_lost_checkout(self, feature: str, id: str, count: int) -> bool:
        """Make room for a checkout from the lost ledger, and return whether there is enough.

        If so, the caller must add it to the ledger at once.
        """
        queue = self.queue(feature)
        unconfirmed = self.unconfirmed.get(feature, 0)
        # A delayed duplicate of a confirmation must not free another checkout's seats.
        own = 0 if id in self._confirmed else min(count, unconfirmed)
        taken = self.ledger.in_use.get(feature, 0) + queue.set_aside
        if count > min(own + self.unused_seats(queue), max(0, self.allocation(feature) - taken)):
            return False
        self._confirmed.add(id)
        self.unconfirmed_claims.discard(id)
        self._set_unconfirmed(feature, unconfirmed - own)
        return True

    def end_recovery(self) -> None:
        """Free what no client has confirmed. Every checkout in the lost ledger must have ended."""
        self.is_recovering = False
        self._ledger_file.set_recovery(None)
        self._confirmed.clear()
        self.unconfirmed_claims.clear()
        for feature in list(self.unconfirmed):
            self._set_unconfirmed(feature, 0)

    def _set_unconfirmed(self, feature: str, count: int) -> None:
        if count > 0:
            self.unconfirmed[feature] = count
        else:
            self.unconfirmed.pop(feature, None)
        self._ledger_file.set_unconfirmed(feature, max(0, count))
        self.queue(feature).cached_at_index = -1

    def drop_all_checkouts(self) -> None:
        """Mark all checkouts as lost, and clear the ledger.

        Call this if the pool has reclaimed the seats, or if the ledger is incomplete.
        """
        for checkout in self.ledger:
            self._queue_change_for_leader(checkout.id, None)
            self.tombstones.mark_lost(checkout.id)
        self.ledger.clear()
        self._ledger_file.remove()
        me = self.state.servers.get(self._server)
        self.moved_index = me.moved_index if me is not None else 0

    def maintain_ledger_file(self) -> None:
        """Create the ledger file if there is none, and compact it hourly or if mostly obsolete."""
        now = self._clock.now()
        file = self._ledger_file
        timer = self._compaction_timer if file.is_active else self._log_retry_timer
        is_due = not (file.is_active and file.is_rewriting) and timer.start_if_due(now)
        if is_due or file.needs_compaction(len(self.ledger)):
            self._ledger_file.start_or_rewrite(
                self.incarnation, self.ledger.iter_batches(), self.moved_index
            )
        else:
            self._ledger_file.continue_rewrite()
        self._ledger_file.start_logging_renewals(now)


def _list_waiting_ways(waiter: Waiter) -> list[Waiter]:
    """Return the ways of a waiter's request that are not being processed, best first."""
    return [
        alternative
        for alternative in waiter.entry.alternatives
        if alternative.wait_list is not None
    ]
