"""The license server, which assembles its components and runs their periodic work.

A server makes all of its decisions in one thread, from in-memory state. Only seat transfers between
servers and administrators' changes go through the Raft log.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from licraft.core.command_outcomes import DenialCode
from licraft.core.log.commands import (
    OfferSeats,
    PreferLeader,
    RenewLease,
    RequestHandover,
    RequestLoan,
    ServeFirst,
    ServerDown,
)
from licraft.core.log.events import (
    AllocationsChanged,
    BorrowEnded,
    BorrowOpened,
    CheckoutMoved,
    GroupChanged,
    LicenseChanged,
    MembersChanged,
    QuotasChanged,
    SeatsBorrowed,
    ServerCameUp,
    SiteChanged,
)
from licraft.core.pool.state import PoolState
from licraft.errors import DataError
from licraft.replication.engine import Engine, EngineStatus
from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest
from licraft.server.admin.changes.release_requests import HeartbeatHandler
from licraft.server.checkout.checkout_handler import CheckoutResult
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.heartbeat_forwarding import FORWARD_RPC
from licraft.server.checkout.multi_feature import CheckoutsResult
from licraft.server.components import (
    AdminComponents,
    ClientComponents,
    EventComponents,
    SeatComponents,
    SiteComponents,
)
from licraft.server.config import ServerConfig
from licraft.server.consensus.lease_renewal import LeaseRenewer
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.proposer import Proposer
from licraft.server.consensus.read_barrier import ReadBarrier
from licraft.server.consensus.replicated_state import ReplicatedState, dispatch_by_event_type
from licraft.server.consensus.rpc import PeerRpc
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.consensus.upgrade_hints import describe_upgrade_steps
from licraft.server.context import ServerContext
from licraft.server.draining import ServerDrainer
from licraft.server.heartbeat_handler import HeartbeatHandlerSelector
from licraft.server.leader import LeaderDuties
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.published_settings import PublicUrlPublisher, WitnessPublisher
from licraft.server.seats.queue_statistics import wait_counts_by_feature
from licraft.server.seats.waiters import Waiter
from licraft.server.state_change_events import ChangeEventEmitter
from licraft.server.status_transitions import StatusTransitionHandler
from licraft.server.tick_scheduler import TickScheduler
from licraft.util.clock import Clock, ServerClock
from licraft.util.hooks import require_hooks
from licraft.util.portable.uptime import boot_id

type _CheckoutHandler = Callable[[CheckoutRequest], CheckoutResult | Awaitable[CheckoutResult]]
type _MultiCheckoutHandler = Callable[
    [CheckoutsRequest], CheckoutsResult | Awaitable[CheckoutsResult]
]


class LicenseServer:
    """One server of a pool, which owns all components and drives their periodic work.

    HTTP routes reach the components through the groups `activity`, `seats`, `clients`, `sites` and
    `admin`. Handlers for performance-critical requests, and for requests that a policy may deny,
    are instead direct attributes of this class. Call `run`, or call `tick` whenever the scheduler
    says that it is due.
    """

    def __init__(
        self,
        config: ServerConfig,
        replicated: ReplicatedState,
        engine: Engine,
        clock: Clock | None = None,
        boot: str | None = None,
        on_fatal: Callable[[BaseException], None] | None = None,
    ) -> None:
        """Build a server on the Raft `engine`, which replicates the state in `replicated`.

        `clock` and `boot` (the kernel's boot ID) default to those of the machine. `on_fatal` is
        called with any error after which a seat could be granted twice, and must not return. By
        default the error is raised.
        """
        clock = clock or ServerClock()
        self.config = config
        self.clock = clock
        self.name = config.server
        self.replicated = replicated
        self.engine = engine
        self.on_fatal = on_fatal or _raise_fatal_error
        self._has_expiry_backlog = False

        self.proposer = Proposer(
            self.name,
            engine,
            lambda: replicated.state.version,
            lambda version: describe_upgrade_steps(replicated.state, version),
        )
        peers = PeerRpc(engine, replicated)
        self._context = context = ServerContext(
            config, clock, replicated, engine, self.proposer, peers
        )
        context.reloadable.public_url = config.public_url
        self._public_url = PublicUrlPublisher(context)
        self.read_barrier = ReadBarrier(context)
        self._pool_time = PoolTimeEstimator(context)
        boot = boot_id() if boot is None else boot
        self.lease = lease = ServerLease(context, self._pool_time, boot)
        self._lease_renewer = LeaseRenewer(context, lease, self._build_lease_renewal)

        self.activity = activity = EventComponents(context)
        self.events = events = activity.events
        self.seats = seats = SeatComponents(context, lease, events, boot)
        self.grants = grants = seats.grants
        self.license_manager = license_manager = LicenseManager(context)
        leased_seats = LeasedSeats(context, boot)
        self.clients = clients = ClientComponents(
            context, lease, activity, seats, license_manager, leased_seats, self._emit_waiting_event
        )
        self._change_events = ChangeEventEmitter(
            context, lease, events, clients.responses.unit_of, grants.ledger.get
        )
        self.sites = SiteComponents(
            context, lease, grants, license_manager, leased_seats, clients, activity
        )
        self.policy_evaluator = policy_evaluator = clients.policy_evaluator
        self.admin = admin = AdminComponents(
            context,
            lease,
            self._pool_time,
            activity,
            seats,
            license_manager,
            leased_seats,
            clients,
            self.sites,
            self.flush_ledger,
        )
        self.sites.uploader.list_checkouts = admin.usage_reports.list_held_checkouts

        self.leader = LeaderDuties(context, lease, seats.lender)
        self._drainer = ServerDrainer(
            context, lease, grants, seats.lender, clients.responses, self.leader
        )
        self._witness = WitnessPublisher(context, lease)
        self.scheduler = TickScheduler(
            context, lease, self._lease_renewer, grants, events, self.leader
        )
        events.listeners.append(lambda _: self.scheduler.wake())

        # The three hot handlers are bound directly, because one more function call would cost a few
        # percent. `_defer_checkouts_while_policy_loads` wraps `checkout` while a policy loads, and
        # `tick` may wrap `heartbeat`.
        self.checkout: _CheckoutHandler = clients.checkouts.checkout
        self.heartbeat: HeartbeatHandler = clients.heartbeat_checkin.heartbeat
        self.checkin = clients.heartbeat_checkin.checkin
        self._renew_forwarded: HeartbeatHandler = partial(
            clients.heartbeat_checkin.heartbeat, is_forwarded=True
        )
        self._heartbeats, self._forwarded_heartbeats = (
            HeartbeatHandlerSelector(lease, renew, self._drainer, admin.release_requests)
            for renew in (self.heartbeat, self._renew_forwarded)
        )
        peers.register(
            FORWARD_RPC,
            lambda _, batch: clients.forwarder.handle_forwarded(batch, self._renew_forwarded),
        )

        # The other requests that a policy may deny.
        self.checkout_all: _MultiCheckoutHandler = _defer_until_policy_loaded(
            policy_evaluator,
            lambda request: clients.referrals.check_out(clients.multi_feature.checkout, request),
        )
        self.take_offline = _defer_until_policy_loaded(policy_evaluator, clients.offline.check_out)
        self.renew_offline = _defer_until_policy_loaded(policy_evaluator, clients.offline.renew)
        self.book = _defer_until_policy_loaded(policy_evaluator, clients.bookings.create)
        self.change_booking = _defer_until_policy_loaded(policy_evaluator, clients.bookings.change)
        self.check = _defer_until_policy_loaded(policy_evaluator, admin.dry_run.check)

        require_hooks(grants, "release_owed_seats", "return_to_booking", "before_handover")
        require_hooks(seats.mover, "may_move", "before_adoption", "undo_adoptions")
        require_hooks(clients.seat_modes.sharing, "is_released")
        require_hooks(self.sites.link, "start_calls")
        self._subscribe_to_raft_log()
        self.on_engine_status_changed()
        if self.state.is_formed:
            replicated.notify_restored()  # The engine applied entries before we subscribed.

    def _subscribe_to_raft_log(self) -> None:
        """Register the components that react to applied log entries and restored snapshots."""
        context = self._context
        replicated = self.replicated
        proposer = self.proposer
        grants = self.grants
        license_manager = self.license_manager
        leader = self.leader
        borrower = self.seats.borrower
        lender = self.seats.lender
        mover = self.seats.mover
        audit_log = self.admin.audit_log
        change_events = self._change_events
        scheduler = self.scheduler
        incarnation = StatusTransitionHandler(
            context, self.lease, grants, lender, mover, self.seats.ceilings, change_events
        )
        former_holders = self.clients.former_holders

        # These callbacks run in this order, after a committed entry has changed the state.
        replicated.on_applied = [
            proposer.on_entry_applied,
            leader.record_event_times,
            lambda _: audit_log.write_new_records(self.state.audit),
            lambda applied: self._refresh_servers_and_policy() if applied.events else None,
            # Before granting newly allocated seats, the server must know what they are for: a
            # checkout that moved here, the requests that borrowed them, or a new license's terms.
            dispatch_by_event_type(
                {
                    CheckoutMoved: lambda event: mover.on_checkout_moved(event, self.state.index),
                    SeatsBorrowed: borrower.on_seats_borrowed,
                    LicenseChanged: lambda event: license_manager.refresh(event.resized),
                }
            ),
            dispatch_by_event_type(
                {
                    ServerCameUp: incarnation.on_server_up,
                    RenewLease: incarnation.on_lease_renewed,
                    ServerDown: incarnation.on_server_down,
                    MembersChanged: lambda _: incarnation.on_membership_changed(),
                    AllocationsChanged: borrower.on_allocations_changed,
                    BorrowOpened: borrower.on_allocations_changed,
                    BorrowEnded: borrower.on_borrow_ended,
                    CheckoutMoved: self._on_checkout_moved,
                    OfferSeats: lambda event: grants.wait_queue.reevaluate_seat_groups(
                        *event.offered
                    ),
                    QuotasChanged: lambda event: grants.wait_queue.mark_quotas_changed(
                        event.quotas
                    ),
                    GroupChanged: self._on_group_changed,
                    RequestLoan: lender.schedule_lend_response,
                    RequestHandover: mover.on_handover_requested,
                    SiteChanged: self.sites.on_site_changed,
                    ServeFirst: lambda _: grants.wait_queue.reorder_moved_requests(),
                    PreferLeader: lambda event: leader.transfer_leadership(event.server),
                }
            ),
            dispatch_by_event_type(
                {
                    RequestHandover: former_holders.on_handover_requested,
                    CheckoutMoved: former_holders.on_checkout_moved,
                    BorrowOpened: former_holders.on_borrow_opened,
                }
            ),
            change_events.on_entry_applied,
            self.admin.failovers.on_entry_applied,
            self.clients.quota_claimer.scan_triggers.on_entry_applied,
            scheduler.on_entry_applied,
            leader.resume_borrows,
            lambda _: context.recheck_wait_conditions(),
            lambda _: self.admin.administrators.publish_if_changed(),
        ]
        # These callbacks run after a snapshot has replaced the state, which emits no events.
        replicated.on_restored = [
            lambda: proposer.on_snapshot_restored(self.state),
            lambda: audit_log.write_new_records(self.state.audit),
            self._refresh_servers_and_policy,
            incarnation.on_snapshot_restored,
            borrower.on_snapshot_restored,
            grants.wait_queue.reevaluate_all,
            license_manager.refresh,
            change_events.on_snapshot_restored,
            self.admin.failovers.on_snapshot_restored,
            scheduler.wake,
            context.recheck_wait_conditions,
            self.admin.administrators.publish_if_changed,
        ]

    @property
    def state(self) -> PoolState:
        """The replicated state. Callers must not modify it."""
        return self.replicated.state

    def may_grant(self) -> bool:
        """Return whether this server may grant seats to clients or lend them to other servers."""
        return self.lease.may_grant()

    def status(self) -> str:
        """Return this server's state as one word, such as `serving` or `no_quorum`."""
        return self.lease.state_name()

    def set_public_url(self, url: str) -> None:
        """Change the one URL at which clients reach the pool. "" means each server's own URL."""
        self._context.reloadable.public_url = url
        self._refresh_servers_and_policy()
        self.scheduler.wake()

    async def wait_for_policy(self) -> None:
        """Wait until the newly installed access policy has been parsed and can be applied."""
        await self.policy_evaluator.wait_until_loaded()

    def flush_ledger(self) -> None:
        """Flush new and ended checkouts to the ledger file. Call this before sending responses."""
        try:
            self.seats.ledger_file.flush()
            if self.grants.new_peaks:
                self.seats.ceilings.cover_new_peaks()
        except DataError as error:
            self.on_fatal(error)
        if self.scheduler.is_idle and self.events.has_backlog:
            self.scheduler.wake()

    def tick(self) -> None:
        """Run each component's periodic work, in four phases that share one view of Raft."""
        status = self.engine.status()
        self._update_lease_and_handlers(status)
        has_lease = self.lease.is_valid()
        may_grant = self.lease.may_grant()
        self._maintain_license_and_ledger(has_lease=has_lease, may_grant=may_grant)
        self._serve_waiters_and_move_seats(status, has_lease=has_lease, may_grant=may_grant)
        self._publish_events_and_usage(status, has_lease=has_lease)
        self.scheduler.update_idle_state()  # Last, because any phase may leave work to do.

    def _update_lease_and_handlers(self, status: EngineStatus) -> None:
        """Update the server's lease, and select the request handlers until the next tick.

        This comes first because the other phases depend on the lease. The heartbeat handlers are
        selected after `lease.tick`, which determines whether the server is draining.
        """
        self.lease.tick(status)
        self.clients.heartbeat_checkin.tick()
        self.heartbeat = self._heartbeats.select_handler()
        self._renew_forwarded = self._forwarded_heartbeats.select_handler()
        self.clients.terminator.tick()
        self._defer_checkouts_while_policy_loads()
        self._lease_renewer.tick(status)

    def _maintain_license_and_ledger(self, *, has_lease: bool, may_grant: bool) -> None:
        """Keep the license up to date, end expired checkouts, and write the ledger file.

        Checkouts expire before the next phase, so that it does not borrow seats that are already
        unused here. The flush comes last, so that the file has their ends before seats move.
        """
        self.license_manager.tick(has_lease=has_lease)
        self.admin.license_updater.tick(has_lease=has_lease)
        if may_grant:
            self.grants.maintain_ledger_file()
        elif not has_lease:
            self.grants.wait_queue.deny_all(DenialCode.NO_QUORUM)
        if has_lease:
            self.grants.wait_queue.timeline.record_sample(self.clock.now(), self.state)
            self._public_url.tick()
            self.seats.ceilings.tick(slow_disk=self.lease.health_monitor.slow_disk)
        self._free_expired_seats()
        if lapsed := self.sites.leased_seats.pop_lapsed_features():
            self.grants.expire_with_lease(lapsed)
        self.flush_ledger()

    def _serve_waiters_and_move_seats(
        self, status: EngineStatus, *, has_lease: bool, may_grant: bool
    ) -> None:
        """Serve waiting requests, maintain quota claims, and move seats between servers and sites.

        Requests are re-evaluated before the borrower runs, so that it borrows for those that have
        just become ready. Idle seats are returned after that, when the queues have had their turn.
        The checkouts are reported to the leader last, with the changes of this phase.
        """
        self.clients.former_holders.tick()
        self.clients.acquirer.tick()
        self.seats.borrower.tick(is_idle=self.scheduler.is_idle)
        self.seats.idle_seats.tick()
        if has_lease:
            self.clients.quota_claimer.tick()
        if has_lease and not self.grants.is_recovering:
            self.clients.place_backfill.tick()
        self.clients.seat_modes.tick(drains=self.lease.draining)
        self.clients.job_steps.tick()
        self.clients.bookings.tick(is_leader=status.leads and may_grant)
        self.seats.mover.tick()
        self._witness.tick()
        self._drainer.tick()
        self.leader.tick(status)
        self.sites.tick(status)
        if self.lease.is_up:
            self.seats.ledger_sync.tick(status)
            self.seats.peer_checkouts.tick(status)

    def _publish_events_and_usage(self, status: EngineStatus, *, has_lease: bool) -> None:
        """Emit events, send them to peers, record usage, and run the administrative jobs.

        This comes last, so that it covers the other phases. Events are created first, and the
        ledger is flushed before gossip and the usage log pass them on.
        """
        self.admin.failovers.tick(status)
        self._change_events.tick(status)
        self.activity.denials.tick()
        self.events.tick()
        self.flush_ledger()  # A restart must not revive a checkout whose end was reported.
        self.activity.gossip.tick(status)
        self.admin.health_checks.gossip.tick(status)
        self.admin.notifier.tick(status)
        self.activity.usage_log.tick()
        self.activity.usage_backfill.tick(status)
        self.activity.site_logs.tick(status)
        self.activity.name_expiry.tick()
        self.admin.audit_log.tick(self._context)
        self.admin.history.tick()
        self.admin.queue.tick()
        self.admin.usage_reports.tick()
        if has_lease:
            self.admin.ldap.tick()

    async def run(self) -> None:
        """Call `tick` whenever it is due, until the task is canceled."""
        while True:
            self.tick()
            if self._has_expiry_backlog:
                await self._expire_timed_out_checkouts()
            else:
                await self.scheduler.wait_for_next_tick()

    async def _expire_timed_out_checkouts(self) -> None:
        """Keep expiring a large backlog of timed-out checkouts until the next tick is due."""
        due_s = self.clock.now() + self.config.tick_s
        while self._has_expiry_backlog and self.clock.now() < due_s:
            await asyncio.sleep(0)  # Yield so that requests are not delayed.
            self._free_expired_seats()
            self.flush_ledger()

    def _free_expired_seats(self) -> None:
        """Free a batch of expired checkouts, and the seats of a lost ledger once all expired."""
        if self.clients.former_holders.are_awaited():
            self._has_expiry_backlog = False
            self.grants.tombstones.flush()
            return
        if self.grants.is_recovering and not self.lease.recovery_remaining_s():
            self.grants.end_recovery()
        self._has_expiry_backlog = self.grants.expire_checkouts()

    def on_engine_status_changed(self) -> None:
        """React to a change of leader or connectivity in the Raft engine."""
        self._refresh_servers_and_policy()
        self.scheduler.wake()
        self._context.recheck_wait_conditions()

    def _refresh_servers_and_policy(self) -> None:
        """Update the server list that is sent to clients, and load the policy if it has changed."""
        self.clients.responses.refresh_server_list(
            self.state, self.engine.status(), self._context.reloadable.public_url
        )
        self.clients.responses.site = None if self.state.uplink is None else self.sites.leased_seats
        self.policy_evaluator.load_if_changed()
        self._defer_checkouts_while_policy_loads()

    async def handle_rpc(self, server: str, body: bytes) -> bytes:
        """Dispatch an RPC from a peer to its handler, and return the response."""
        rpc = self._context.peers.identify_rpc(body)
        response = await self._context.peers.handle(server, rpc, body)
        if rpc.flushes_ledger:
            self.flush_ledger()
        return response

    async def stop(self) -> None:
        """Stop granting, give clients a moment to move, and flush everything to disk."""
        self.lease.stop_granting()
        self.leader.close()
        announcing = self._context.tasks.start(self.admin.failovers.announce_stop())
        await self._drainer.drain_before_stop(self.tick, self.config.tick_s)
        self.lease.release_permanently()
        self.activity.denials.close()
        await asyncio.gather(announcing, self.activity.gossip.flush())
        self._context.tasks.cancel_all()
        self.admin.usage_reports.close()
        self.proposer.close()
        await self.sites.close()
        await self._pool_time.close()
        await self.admin.audit_log.close()
        self.activity.gossip.close()
        await self.activity.usage_log.close()
        if self.lease.is_up:
            self.seats.ledger_file.close_cleanly()

    def _on_checkout_moved(self, event: CheckoutMoved) -> None:
        self.clients.seat_modes.on_checkout_moved(event)
        self.clients.quota_claimer.on_checkout_moved(event)

    def _on_group_changed(self, event: GroupChanged) -> None:
        """Update the members of a group of leveled checkouts, and the requests to join it."""
        for id in event.repriced:
            self.grants.update_leveled_units(id)
        if self.grants.wait_queue.has_waiter_in_group(event.group):
            self.grants.wait_queue.reevaluate_seat_groups(event.group)

    def _build_lease_renewal(self) -> RenewLease:
        grants = self.grants
        return self.lease.build_renewal(
            {feature: count for feature, count in grants.ledger.in_use.items() if count},
            wait_counts_by_feature(self.state, grants.wait_queue),
            grants.ledger.list_product_use(self.state.pool_held),
            dict(+self.clients.seat_modes.lingering.counts),
            dict(grants.unconfirmed),
            self.clients.former_holders.report_short_features(),
            self.admin.setup_progress.has_first_use(),
        )

    def _check_out_at_site(
        self, request: CheckoutRequest
    ) -> CheckoutResult | Awaitable[CheckoutResult]:
        return self.clients.referrals.check_out(self.clients.checkouts.checkout, request)

    def _defer_checkouts_while_policy_loads(self) -> None:
        """Make checkouts wait while a new policy is parsed, and restore the fast path after."""
        policy_evaluator = self.policy_evaluator
        is_site = self.state.uplink is not None
        checkout = self._check_out_at_site if is_site else self.clients.checkouts.checkout
        self.checkout = (
            checkout
            if policy_evaluator.loading is None
            else _defer_until_policy_loaded(policy_evaluator, checkout)
        )

    def _emit_waiting_event(self, waiter: Waiter) -> None:
        """Emit a `waiting` event for a checkout request that has joined the queue.

        This wrapper exists so that it can be passed as a callback before the `admin` components,
        which emit the event, have been built.
        """
        self.admin.queue.announce_wait(waiter)


def _raise_fatal_error(error: BaseException) -> None:
    raise error


def _defer_until_policy_loaded[**P, R](
    policy_evaluator: PolicyEvaluator, handler: Callable[P, R]
) -> Callable[P, R | Awaitable[Any]]:
    """Wrap a request handler so that it runs only when the installed policy is loaded.

    The previous policy may allow more than the new one, so it must not decide the request.
    """

    def call_handler(*args: P.args, **kwargs: P.kwargs) -> R | Awaitable[Any]:
        if policy_evaluator.loading is None:
            return handler(*args, **kwargs)
        return _call_when_policy_loaded(policy_evaluator, partial(handler, *args, **kwargs))

    return call_handler


async def _call_when_policy_loaded(
    policy_evaluator: PolicyEvaluator, handler: Callable[[], object]
) -> object:
    await policy_evaluator.wait_until_loaded()
    result = handler()
    return await result if isinstance(result, Awaitable) else result
