"""Builds the components of a server in groups, one for each layer.

Each group depends only on the groups above it in this file. HTTP routes reach a component through
its group, as in `server.admin.change_handlers.drain(...)`.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from licraft.core.leases import checkout_expiry_time
from licraft.core.log.events import SiteChanged
from licraft.replication.engine import EngineStatus
from licraft.schema.problems import Problem
from licraft.schema.sites import SiteMessage, SiteReply
from licraft.server.admin.changes.administrators import AdministratorRegistry
from licraft.server.admin.changes.backups import BackupHandler
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.changes.license_updates import LicenseUpdateHandlers
from licraft.server.admin.changes.named_user_lists import NamedUserHandlers
from licraft.server.admin.changes.policy_preview import PolicyPreviewer
from licraft.server.admin.changes.release_own_checkouts import OwnCheckoutsHandler
from licraft.server.admin.changes.release_requests import ReleaseRequests
from licraft.server.admin.changes.settings_restore import SettingsRestorer
from licraft.server.admin.changes.sites import SiteHandlers
from licraft.server.admin.company import CompanyHandlers
from licraft.server.admin.parent_calls import ParentCallHandler
from licraft.server.admin.previews.seat_plans import SeatPlanner
from licraft.server.admin.previews.server_plans import ServerPlanner
from licraft.server.admin.process.process_control import ProcessControl
from licraft.server.admin.process.request_relay import RequestRelay
from licraft.server.admin.queue.dry_run import CheckoutDryRun
from licraft.server.admin.queue.pool_queue import PoolQueue
from licraft.server.admin.views.denial_holders import DenialHolders
from licraft.server.admin.views.event_subscriptions import EventSubscriptions
from licraft.server.admin.views.feature_deltas import FeatureChangeFeed
from licraft.server.admin.views.personal_data import PersonalDataSearch
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.admin.views.product_views import ProductViews
from licraft.server.admin.views.seat_counter import SeatCounter
from licraft.server.admin.views.setup_progress import SetupProgress
from licraft.server.admin.views.shared_status import SharedPoolStatus
from licraft.server.admin.views.site_views import SiteViews
from licraft.server.admin.views.usage_history import UsageHistory
from licraft.server.admin.views.usage_reports import UsageReportService
from licraft.server.checkout.acquisition.acquire import SeatAcquirer
from licraft.server.checkout.acquisition.admission import AdmissionController
from licraft.server.checkout.acquisition.direct_claims import DirectClaims
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.acquisition.site_demand import DemandPublisher
from licraft.server.checkout.bookings import BookingManager
from licraft.server.checkout.checkout_handler import CheckoutHandler
from licraft.server.checkout.eligibility.place_backfill import PlaceBackfill
from licraft.server.checkout.eligibility.policy_evaluator import POLICY_RPC, PolicyEvaluator
from licraft.server.checkout.eligibility.pricing import Pricing
from licraft.server.checkout.eligibility.referrals import ParentReferrals
from licraft.server.checkout.ending.checkin import CheckinProcessor
from licraft.server.checkout.ending.duplicates import DuplicateRemover
from licraft.server.checkout.ending.site_excess import ExcessTerminator
from licraft.server.checkout.ending.termination import CheckoutTerminator
from licraft.server.checkout.failover import FailoverHandler
from licraft.server.checkout.former_holders import FormerHolders
from licraft.server.checkout.grant_responder import GrantResponder
from licraft.server.checkout.heartbeat import HeartbeatCheckinHandler
from licraft.server.checkout.heartbeat_forwarding import HeartbeatForwarder
from licraft.server.checkout.license_proofs import ProofIssuer
from licraft.server.checkout.model.denial_helpers import suggest_remedy
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.checkout.multi_feature import MultiFeatureHandler
from licraft.server.checkout.offline import OfflineCheckoutHandler
from licraft.server.checkout.proof_failures import ProofFailures
from licraft.server.checkout.quotas.job_steps import JobStepManager
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.server.checkout.retries import RetryResolver
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.events.audit_log import AuditLog
from licraft.server.events.denials import DenialTracker
from licraft.server.events.gossip import EventGossip
from licraft.server.events.read_auditing import ReadAuditor
from licraft.server.events.retention import RetentionPeriod
from licraft.server.events.stream import EventStream
from licraft.server.events.transfers import RecentTransfers
from licraft.server.health.checks import HealthChecks
from licraft.server.health.degradation_alerts import DegradationAlerts
from licraft.server.health.failover_tracker import FailoverTracker
from licraft.server.license.code_selection import CodeSelector
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.license.updates import LicenseUpdater
from licraft.server.seats.adoption_reversal import AdoptionReverser
from licraft.server.seats.borrower import Borrower
from licraft.server.seats.checkout_moves import CheckoutMover
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.idle_seats import IdleSeatReturner
from licraft.server.seats.ledger_file import LedgerFile
from licraft.server.seats.ledger_sync import LedgerSync
from licraft.server.seats.lender import Lender
from licraft.server.seats.peer_checkouts import PeerCheckouts
from licraft.server.seats.revocations import Revoker
from licraft.server.seats.sharer_rosters import SharerRosters
from licraft.server.seats.tombstones import Tombstones
from licraft.server.seats.usage_ceilings import UsageCeilings
from licraft.server.seats.waiters import Waiter
from licraft.server.sites.messages import LeaseRequest, ResultRequest, UploadRequest, WatchRequest
from licraft.server.sites.parent.availability import RemoteSeatEstimator, TakenSeatCounter
from licraft.server.sites.parent.catalog import CatalogCache
from licraft.server.sites.parent.expiry import LeaseExpirer
from licraft.server.sites.parent.gateway import SiteGateway
from licraft.server.sites.parent.gathering import SeatGatherer
from licraft.server.sites.parent.leasing import SiteLeasing
from licraft.server.sites.parent.queueing import SiteQueue
from licraft.server.sites.parent.reservations import ReservationGuard
from licraft.server.sites.parent.watches import SiteWatches
from licraft.server.sites.uplink.link import ParentLink
from licraft.server.sites.uplink.parent_client import ParentClient
from licraft.server.sites.uplink.planner import LeasePlanner
from licraft.server.sites.usage_upload import UsageReceiver, UsageUploader
from licraft.server.usage.backfill import UsageBackfill
from licraft.server.usage.name_expiry import NameExpiry
from licraft.server.usage.site_logs import SiteLogs
from licraft.server.usage.usage_log import UsageLog


class EventComponents:
    """The event stream, and the components that gossip, count and store its events."""

    def __init__(self, context: ServerContext) -> None:
        config = context.config
        directory = context.config.data_dir / "usage"
        self.events = EventStream(context.name, context.clock)
        self.events.find_timeout_s = lambda: checkout_expiry_time(
            0.0, context.state.longest_ttl_s, context.state.drift
        )
        self.denials = DenialTracker(self.events, context.clock, suggest_remedy)
        self.usage_log = UsageLog(
            directory,
            self.events,
            today=lambda: context.state.pool_day,
            keep_s=config.usage_keep_s,
            names=config.usage_names,
            names_from=lambda: RetentionPeriod.visible(context, config.usage_names_s).first_day,
            list_claims=lambda: context.state.quotas.claims,
        )
        self.gossip = EventGossip(context, self.events)  # It skips the events from the usage log.
        self.transfers = RecentTransfers(self.events)
        self.usage_backfill = UsageBackfill(context, directory, self.usage_log.make_appender)
        self.site_logs = SiteLogs(context, directory)
        self.name_expiry = NameExpiry(
            context, self.events, self.denials, self.usage_log, self.site_logs
        )


class SeatComponents:
    """The checkout ledger, and the components that move seats between servers."""

    def __init__(
        self, context: ServerContext, lease: ServerLease, events: EventStream, boot: str
    ) -> None:
        name = context.name
        clock = context.clock
        replicated = context.replicated
        self.ledger_file = LedgerFile(context.config.data_dir / "record.log", boot)
        tombstones = Tombstones(
            name, context.config.data_dir / "former.log", replicated, events, clock
        )
        self.grants = grants = GrantManager(
            name, replicated, lease.may_grant, clock, self.ledger_file, events, tombstones
        )
        grants.wait_queue.commit_time_s = context.proposer.recent_commit_time_s
        self.ceilings = UsageCeilings(context, grants)
        self.lender = Lender(context, grants)
        # Seats that are checked in may be owed to another server.
        grants.release_owed_seats = self.lender.release_owed_seats
        self.borrower = Borrower(context, grants)
        self.idle_seats = IdleSeatReturner(context, grants, self.lender)
        self.rosters = SharerRosters(grants, self.ledger_file, clock)
        self.revoker = Revoker(context, grants, self.rosters, self.ledger_file, events)
        self.ledger_sync = LedgerSync(context, grants, self.revoker, self.rosters)
        self.peer_checkouts = PeerCheckouts(context, events, self.ledger_sync)
        self.mover = CheckoutMover(
            name, grants, lease, context.proposer, clock, self.peer_checkouts, self.rosters
        )
        self.adoption_reverser = AdoptionReverser(context, grants, self.revoker)
        self.mover.undo_adoptions = self.adoption_reverser.start


class ClientComponents:
    """The components that handle checkouts, heartbeats, checkins, offline seats and bookings."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        activity: EventComponents,
        seats: SeatComponents,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
        announce: Callable[[Waiter], None],
    ) -> None:
        """Build the components that serve clients.

        `announce` is called to emit an event when a checkout request starts to wait for seats.
        """
        self._build_admission(context, lease, activity, seats, license_manager)
        self._build_acquisition(context, lease, activity, seats, leased_seats, announce)
        self._build_handlers(context, lease, activity, seats, license_manager, leased_seats)

    def _build_admission(
        self,
        context: ServerContext,
        lease: ServerLease,
        activity: EventComponents,
        seats: SeatComponents,
        license_manager: LicenseManager,
    ) -> None:
        """Build the components that decide whether the license and the policy allow a request."""
        replicated = context.replicated
        grants = seats.grants
        self.responses = responses = ResponseBuilder(context.name, lease, license_manager)
        self.proof_signer = proof_signer = ProofSigner(context, lambda: license_manager.vendor_keys)
        self.code_selector = code_selector = CodeSelector(replicated, license_manager, proof_signer)
        self.policy_evaluator = policy_evaluator = PolicyEvaluator(
            replicated, lambda: license_manager.terms
        )
        activity.events.attribute_checkout = policy_evaluator.attribute_checkout
        activity.denials.attribute_request = policy_evaluator.attribute_request
        activity.denials.find_limits = policy_evaluator.find_limits
        self.pricing = pricing = Pricing(replicated, license_manager, proof_signer, code_selector)
        context.peers.register(POLICY_RPC, lambda _, text: policy_evaluator.preload_from_peer(text))
        self.quota_claimer = quota_claimer = QuotaClaimer(
            context,
            grants,
            policy_evaluator,
            responses,
            proof_signer,
            code_selector,
            license_manager,
        )
        self.job_steps = job_steps = JobStepManager(context, grants, responses, quota_claimer)
        # The seats of a finished job step return to its booking.
        grants.return_to_booking = job_steps.return_to_booking
        self.place_backfill = PlaceBackfill(context, grants.ledger, code_selector)
        # A checkout that a cached claim covers needs its own quota claim before it moves.
        grants.before_handover = quota_claimer.claim_before_handover
        grants.on_changes_popped = quota_claimer.scan_triggers.on_ledger_changed
        seats.mover.may_move = quota_claimer.can_compute_claims
        seats.mover.before_adoption = quota_claimer.claim_before_adoption
        self.seat_modes = seat_modes = SeatModes(
            context,
            grants,
            seats.rosters,
            seats.revoker,
            policy_evaluator,
            license_manager,
            code_selector,
            quota_claimer,
        )
        activity.events.listeners.append(seat_modes.ends.forget_if_granted_again)
        seats.ledger_sync.reported_idle_s = seat_modes.idle_timeouts.reported_idle_s
        self.admission = AdmissionController(
            replicated,
            grants,
            responses,
            policy_evaluator,
            quota_claimer,
            seat_modes,
            job_steps,
            license_manager,
            code_selector,
            pricing,
        )

    def _build_acquisition(
        self,
        context: ServerContext,
        lease: ServerLease,
        activity: EventComponents,
        seats: SeatComponents,
        leased_seats: LeasedSeats,
        announce: Callable[[Waiter], None],
    ) -> None:
        """Build the components that obtain seats for an admitted request, and check them in."""
        grants = seats.grants
        self._checkin_processor = CheckinProcessor(
            context,
            grants,
            seats.peer_checkouts,
            self.seat_modes,
            self.quota_claimer,
        )
        self._remote_seats = remote_seats = RemoteSeatBroker(
            context,
            lease,
            grants,
            seats.mover,
            self.responses,
            self.seat_modes,
            self.quota_claimer,
        )
        self.demand_publisher = DemandPublisher(context, grants, self.code_selector, leased_seats)
        self.acquirer = SeatAcquirer(
            context,
            grants,
            seats.borrower,
            self.admission,
            self.responses,
            activity.denials,
            self.policy_evaluator,
            self.quota_claimer,
            self.job_steps,
            self.seat_modes,
            remote_seats,
            self.demand_publisher,
            announce,
        )

    def _build_handlers(
        self,
        context: ServerContext,
        lease: ServerLease,
        activity: EventComponents,
        seats: SeatComponents,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
    ) -> None:
        """Build the request handlers, which use the components of both earlier phases."""
        grants = seats.grants
        responses = self.responses
        policy_evaluator = self.policy_evaluator
        pricing = self.pricing
        quota_claimer = self.quota_claimer
        seat_modes = self.seat_modes
        admission = self.admission
        acquirer = self.acquirer
        self.forwarder = forwarder = HeartbeatForwarder(context, lease, grants)
        duplicates = DuplicateRemover(context, grants, seat_modes.sharing, quota_claimer)
        failover = FailoverHandler(
            context.name,
            grants,
            lease,
            seats.mover,
            responses,
            seat_modes.sharing,
            seat_modes.time_limits,
            self.job_steps,
            admission,
            acquirer,
            self._remote_seats,
            forwarder,
            duplicates,
            self.quota_claimer.missing_claims,
        )
        failures = ProofFailures(context, license_manager, pricing)
        self.proof_issuer = proof_issuer = ProofIssuer(
            context,
            grants,
            seat_modes.ends,
            self.proof_signer,
            self.code_selector,
            pricing,
            failures,
        )
        self.terminator = terminator = CheckoutTerminator(
            context, grants, policy_evaluator, seat_modes, activity.events
        )
        self.excess_terminator = ExcessTerminator(context, grants, seat_modes, leased_seats)
        self.heartbeat_checkin = heartbeat_checkin = HeartbeatCheckinHandler(
            context.name,
            context.replicated,
            grants,
            failover,
            responses,
            self._checkin_processor,
            proof_issuer,
            quota_claimer,
            seat_modes,
            terminator,
            self.excess_terminator,
            license_manager.expiry,
            duplicates,
            seats.adoption_reverser,
        )
        direct_claims = DirectClaims(grants, admission, responses, policy_evaluator, quota_claimer)
        responder = GrantResponder(
            context.replicated, responses, proof_issuer, seat_modes, acquirer.undelivered
        )
        retries = RetryResolver(
            context,
            grants,
            responses,
            policy_evaluator,
            self.job_steps,
            acquirer,
            responder,
            direct_claims,
            heartbeat_checkin.checkin,
            seat_modes.sharing,
        )
        self.former_holders = FormerHolders(context, lease, grants, seats.mover, seat_modes.sharing)
        self.checkouts = checkouts = CheckoutHandler(
            context.replicated,
            admission,
            grants,
            seats.borrower,
            acquirer,
            responses,
            responder,
            activity.denials,
            seat_modes,
            heartbeat_checkin.checkin,
            retries,
            quota_claimer.claim_cache,
            direct_claims,
            license_manager,
            self.former_holders,
        )
        self.referrals = ParentReferrals(
            responses, policy_evaluator, license_manager, activity.denials
        )
        self.multi_feature = MultiFeatureHandler(checkouts, admission, responses, retries)
        self.offline = OfflineCheckoutHandler(
            context,
            grants,
            policy_evaluator,
            responses,
            self.proof_signer,
            proof_issuer,
            license_manager,
            self.code_selector,
            pricing,
            checkouts.checkout_for_offline,
            self._remote_seats,
            quota_claimer,
            activity.denials,
            acquirer.wait_evaluator,
        )
        self.bookings = BookingManager(
            context, grants, responses, self.multi_feature, activity.events, pricing
        )


class SiteComponents:
    """The components that lease seats from a parent pool, or to sites."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        grants: GrantManager,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
        clients: ClientComponents,
        activity: EventComponents,
    ) -> None:
        self._context = context
        self._lease = lease
        proof_signer = clients.proof_signer
        responses = clients.responses
        demand_publisher = clients.demand_publisher
        self.leased_seats = leased_seats
        self._excess_terminator = clients.excess_terminator
        self.parent_client = ParentClient(context, proof_signer)
        planner = LeasePlanner(context, leased_seats, grants, demand_publisher)
        self._demand_publisher = demand_publisher
        self.link = ParentLink(
            context, leased_seats, clients.policy_evaluator, self.parent_client, planner
        )
        catalogs = CatalogCache(context, license_manager)
        self.gateway = gateway = SiteGateway(context, responses, proof_signer)
        reserved = ReservationGuard(
            context, clients.policy_evaluator, grants.wait_queue.quota_waiters
        )
        gatherer = SeatGatherer(context, grants, clients.acquirer, reserved)
        self._queue = queue = SiteQueue(context, grants, gatherer, reserved)
        taken_counter = TakenSeatCounter(context, gatherer, clients.policy_evaluator)
        self.leasing = SiteLeasing(
            context,
            gatherer,
            queue,
            responses,
            proof_signer,
            demand_publisher,
            catalogs,
            gateway,
            taken_counter,
        )
        self.watches = SiteWatches(context, lease, demand_publisher, reserved, catalogs, gateway)
        self.calls = self.watches.calls
        self.expirer = LeaseExpirer(context)
        self._upload_client = parent_client = ParentClient(context, proof_signer)
        parent_client.connect = self.parent_client.open_transport
        site_logs = activity.site_logs
        self.uploader = UsageUploader(
            context, parent_client, activity.events, activity.usage_log, site_logs.sender
        )
        self._uploads = UsageReceiver(context, responses, site_logs)

    def serve_lease(self, message: SiteMessage) -> Awaitable[SiteReply | Problem]:
        """Handle a site's request for a lease."""
        renew = partial(self.leasing.renew, key=message.key)
        return self.gateway.serve("lease", message, LeaseRequest, self.calls.deliver_with(renew))

    def serve_watch(self, message: SiteMessage) -> Awaitable[SiteReply | Problem]:
        """Handle a site's long poll."""
        watch = self.calls.deliver_with(self.watches.watch)
        return self.gateway.serve("watch", message, WatchRequest, watch)

    def serve_result(self, message: SiteMessage) -> Awaitable[SiteReply | Problem]:
        """Handle a site's result of a call."""
        return self.gateway.serve("result", message, ResultRequest, self.calls.receive)

    def serve_usage(self, message: SiteMessage) -> Awaitable[SiteReply | Problem]:
        """Handle an upload of a site's usage log."""
        return self.gateway.serve("usage", message, UploadRequest, self._uploads.receive)

    async def close(self) -> None:
        """Close a site's connections to its parent."""
        await self.parent_client.close()
        await self._upload_client.close()

    def tick(self, status: EngineStatus) -> None:
        """Run the periodic work of a site or a parent. Other pools have none."""
        has_lease = self._lease.is_valid()
        self.leased_seats.clock.follow_wall_clock()
        if self._context.state.uplink is None:
            self.watches.tick()
            self.expirer.tick(is_leader=status.leads and has_lease)
            return
        if has_lease:
            self.leased_seats.clock.tick()
            self.leased_seats.note_awaited_answer()
            self._excess_terminator.tick()
        self.link.tick(is_leader=status.leads and has_lease)
        self.uploader.tick(is_leader=status.leads and has_lease)

    def on_site_changed(self, event: SiteChanged) -> None:
        """React at once to new demand or a new lease, for which requests are waiting."""
        if self._context.state.uplink is None:
            self.watches.on_site_changed(event.site)
            self._queue.on_site_changed(event.site)
            return
        self._demand_publisher.note_published_demand()
        if self._lease.is_valid():
            asyncio.get_running_loop().call_soon(self._demand_publisher.tick)
            asyncio.get_running_loop().call_soon(lambda: self.tick(self._context.raft_status()))


class AdminComponents:
    """The components behind the administration and monitoring routes."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        pool_time: PoolTimeEstimator,
        activity: EventComponents,
        seats: SeatComponents,
        license_manager: LicenseManager,
        leased_seats: LeasedSeats,
        clients: ClientComponents,
        sites: SiteComponents,
        flush_ledger: Callable[[], None],
    ) -> None:
        events = activity.events
        usage_log = activity.usage_log
        grants = seats.grants
        ledger_sync = seats.ledger_sync
        policy_evaluator = clients.policy_evaluator
        responses = clients.responses
        self.audit_log = AuditLog(context.config.data_dir / "audit.log")
        self.seat_counter = seat_counter = SeatCounter(
            context,
            grants,
            policy_evaluator,
            license_manager,
            leased_seats,
            clients.seat_modes.lingering.counts,
        )
        self.history = UsageHistory(
            context.name, context.replicated, grants, activity.denials, context.clock, seat_counter
        )
        self.failovers = FailoverTracker(context, lease, seats.peer_checkouts)
        self.license_updater = LicenseUpdater(context, license_manager)
        self.health_checks = HealthChecks(
            context,
            lease,
            license_manager,
            self.audit_log,
            pool_time,
            policy_evaluator,
            clients.proof_signer,
            usage_log,
            events,
            lambda: self.history.advice,
            lambda: self.queue.deadlock_alerts(),
            leased_seats,
            clients.proof_issuer.failures,
            self.failovers,
            self.license_updater,
        )
        self.setup_progress = SetupProgress(
            context, grants.ledger, clients.proof_issuer, self.health_checks
        )
        self.health_checks.add_alert_source(
            DegradationAlerts(context, lease.health_monitor).current_alerts
        )
        self.notifier = self.health_checks.notifier
        product_views = ProductViews(context, grants, license_manager, leased_seats, seat_counter)
        sites.link.list_product_use = product_views.list_own_use
        self.views = views = PoolViews(
            context,
            lease,
            grants,
            ledger_sync,
            license_manager,
            responses,
            self.health_checks,
            seat_counter,
            product_views,
            leased_seats,
            self.setup_progress,
        )
        self.subscriptions = EventSubscriptions(events, lambda: lease.stopping)
        self.change_handlers = change_handlers = AdminChangeHandlers(
            context,
            grants,
            seats.revoker,
            ledger_sync,
            license_manager,
            responses,
            views,
            pool_time,
            policy_evaluator,
        )
        self.feature_changes = FeatureChangeFeed(context, views)
        self.shared_status = SharedPoolStatus(context, lease, grants, views.pool_status)
        self.release_requests = ReleaseRequests(context, grants, ledger_sync, events)
        self.self_release = OwnCheckoutsHandler(
            context,
            ledger_sync,
            policy_evaluator,
            clients.seat_modes.sharing,
            clients.terminator,
            change_handlers,
        )
        self.queue = PoolQueue(context, grants, events, change_handlers, product_views)
        handlers = views, self.queue, self.release_requests, change_handlers
        self.company = CompanyHandlers(context, sites.calls, *handlers)
        parent_calls = ParentCallHandler(
            context, sites.parent_client, sites.link, *handlers, flush_ledger
        )
        sites.link.start_calls = parent_calls.start
        holders = DenialHolders(context, ledger_sync, clients.quota_claimer, leased_seats)
        clients.checkouts.describe_holders = holders.describe_largest
        clients.checkouts.name_holders = holders.name_users
        self.dry_run = CheckoutDryRun(
            context,
            grants,
            ledger_sync,
            responses,
            views,
            self.queue,
            clients.quota_claimer,
            clients.admission,
            clients.acquirer.wait_evaluator,
            clients.acquirer.remote_seats,
            holders,
            RemoteSeatEstimator(
                context, leased_seats, clients.code_selector, clients.demand_publisher
            ),
            self.health_checks,
        )
        self.usage_reports = UsageReportService(
            context,
            views,
            clients.offline.list_seats,
            events,
            usage_log,
            activity.name_expiry,
            responses.check_can_serve,
            lambda: license_manager.vendor_keys,
        )
        self.read_auditor = ReadAuditor(context)
        self.personal_data = PersonalDataSearch(
            context, views, events, usage_log, self.audit_log, self.failovers.records
        )
        self.ldap = change_handlers.ldap
        self.policy_preview = PolicyPreviewer(context, views, change_handlers.ldap)
        self.license_updates = LicenseUpdateHandlers(
            context, self.license_updater, self.health_checks, change_handlers
        )
        self.backups = BackupHandler(context, change_handlers)
        self.settings_restorer = SettingsRestorer(context, change_handlers)
        self.relay = RequestRelay(context)
        self.process_control = ProcessControl(context, lease, change_handlers)
        self.named_users = NamedUserHandlers(context, views, change_handlers)
        self.seat_planner = SeatPlanner(
            context,
            change_handlers,
            self.company,
            self.queue,
            holders,
            self.self_release,
            self.named_users,
            clients.bookings,
            responses.unit_of,
            clients.seat_modes.sharing.is_shared_across_users,
        )
        self.server_planner = ServerPlanner(context, change_handlers, self.process_control)
        self.sites = SiteHandlers(context, change_handlers)
        self.site_views = SiteViews(context, seat_counter, policy_evaluator, leased_seats)
        self.administrators = AdministratorRegistry(context, change_handlers)
