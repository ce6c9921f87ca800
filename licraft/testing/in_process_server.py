"""The license server of an `InProcessPool`."""

from licraft.replication.engine import Engine
from licraft.server.config import ServerConfig
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license_server import LicenseServer
from licraft.util.clock import Clock


class InProcessServer(LicenseServer):
    """A license server for tests, with aliases for the handler names of earlier releases.

    Users' tests call handlers by those names, as in `pool.server("alpha").feature("cad")`.
    """

    def __init__(
        self,
        config: ServerConfig,
        replicated: ReplicatedState,
        engine: Engine,
        clock: Clock,
        boot: str,
    ) -> None:
        super().__init__(config, replicated, engine, clock, boot)
        self.access_rules = self.policy_evaluator
        self.add_allocations = self.admin.change_handlers.add_or_retire_seats
        self.add_code = self.admin.change_handlers.add_license_code
        self.add_server = self.admin.change_handlers.add_server
        self.administrators = self.admin.administrators
        self.asks = self.admin.release_requests
        self.audit = self.admin.views.list_audit_records
        self.authorizations = self.admin.views.list_checkouts
        self.bookings = self.clients.bookings.list_bookings
        self.bound_borrowing = self.admin.change_handlers.set_borrowing_limits
        self.distribute = self.admin.change_handlers.set_distribution
        self.drain = self.admin.change_handlers.drain
        self.end_booking = self.clients.bookings.end
        self.end_own_booking = self.clients.bookings.end_as_owner
        self.feature = self.admin.views.get_feature
        self.features = self.admin.views.list_features
        self.followed_features = self.admin.feature_changes
        self.history = self.admin.history.recent_history
        self.install_license = self.admin.change_handlers.install_license
        self.install_policy = self.admin.change_handlers.install_policy
        self.latest_denials = self.activity.denials.list_recent
        self.lead = self.admin.change_handlers.set_leader
        self.license = self.admin.views.get_license
        self.notices = self.admin.notifier
        self.offline = self.clients.offline.list_seats
        self.policy = self.admin.views.get_policy
        self.pool = self.admin.views.pool_status
        self.preview_license = self.admin.change_handlers.preview_license
        self.preview_policy = self.admin.policy_preview.preview
        self.queue = self.admin.queue.list_waiting
        self.reached = self.admin.views.wait_for_index
        self.readiness = self.admin.views.readiness
        self.remove_authorization = self.admin.change_handlers.revoke_checkout
        self.remove_server = self.admin.change_handlers.remove_server
        self.restore = self.admin.backups.restore
        self.restore_usage = self.activity.usage_backfill.restore_part
        self.return_offline = self.clients.offline.check_in
        self.rules = self.admin.views.list_rules
        self.saved = self.admin.backups.create_backup
        self.saved_settings = self.admin.settings_restorer
        self.serve_first = self.admin.queue.move_to_front
        self.services = self.admin.process_control
        self.set_clock = self.admin.change_handlers.reset_pool_clock
        self.set_pool = self.admin.change_handlers.update_pool_settings
        self.usage = self.activity.usage_log.read
        self.usage_report = self.admin.usage_reports.get_report
        self.watch = self.admin.subscriptions.subscribe
        self.write_off = self.admin.change_handlers.write_off_offline_seats
