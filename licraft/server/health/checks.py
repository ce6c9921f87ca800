"""Health checks that collect the pool's alerts and advice, as seen from this server."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import date

from msgspec import structs
from msgspec.structs import replace

from licraft import __version__
from licraft.alerts.alerts import MAX_LISTED, Value, deduplicate_alerts, make_alert
from licraft.core.pool.state import PoolState
from licraft.core.rules.pool_clock import can_set_clock_back
from licraft.core.seats.pool_held_seats import booked_seats_id
from licraft.policies.lint import is_closed
from licraft.schema.license_updates import VendorUpdates
from licraft.schema.pool import Concern
from licraft.server.checkout import proof_failures
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.events.audit_log import AuditLog
from licraft.server.events.stream import EventStream
from licraft.server.health import license_alerts
from licraft.server.health.failover_tracker import FailoverTracker
from licraft.server.health.gossip import HealthGossip, HealthReport
from licraft.server.health.named_user_alerts import NamedUserAlerts
from licraft.server.health.notifier import Notifier
from licraft.server.health.outage_alerts import outage_alerts
from licraft.server.health.restore_mark import read_restore_mark
from licraft.server.health.server_alerts import ServerAlerts
from licraft.server.health.site_alerts import ParentAlerts, site_alerts
from licraft.server.health.update_alerts import merge_statuses, update_alerts
from licraft.server.license.expiry import format_truncated_list
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.license.manager import LicenseManager
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.license.updates import LicenseUpdater
from licraft.server.usage.usage_log import UsageLog
from licraft.util.blake2 import blake2b
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.value_parsing import format_duration

_CERTIFICATE_NOTICE_DAYS = 30
_CLOCK_NOTICE_S = 86_400.0
_RESTORED_NOTICE_S = 7 * 86_400.0
_CA = "peer_tls.ca"
_CERTIFICATES = {"peer_tls": "its peer certificate", "api.tls": "the certificate in `api.tls`"}
_BACKUP_TOLERANCE = 1 / 8
"""How late a backup may be, as a part of the interval. A daily one then survives a 25-hour day."""
_BOOKING_IDLE_S = 86_400
_LDAP_GRACE_S = 600
"""How late a synchronization may be: enough for the last server in line to read the directory."""
_MAX_GROUP_ALERTS = 10


@dataclass(eq=False, repr=False)
class HealthChecks:
    """Collects the alerts and advice that `licraft status` shows."""

    _context: ServerContext
    _lease: ServerLease
    _license_manager: LicenseManager
    _audit_log: AuditLog
    _pool_time: PoolTimeEstimator
    _policy_evaluator: PolicyEvaluator
    _proof_signer: ProofSigner
    _usage_log: UsageLog
    _events: EventStream
    _advice: Callable[[], list[Concern]]
    _deadlocks: Callable[[], list[Concern]]
    _leased_seats: LeasedSeats
    _proof_failures: proof_failures.ProofFailures
    failovers: FailoverTracker
    _updater: LicenseUpdater

    def __post_init__(self) -> None:
        self._cold_restore = read_restore_mark(self._context.config.data_dir)
        self._parent = ParentAlerts(self._context, self._leased_seats)
        self._named_users = NamedUserAlerts(self._context, self._events)
        self.gossip = HealthGossip(self._context, self.build_local_report)
        self._servers = ServerAlerts(self._context, self._lease, self.gossip)
        self.describe_local_state = self._servers.describe_local_state
        self.notifier = Notifier(
            self._context,
            self._events,
            self.current_alerts,
            self.current_advice,
            self._servers.isolation_alert,
            self.failovers.records,
        )
        self._certificates: dict[str, float] = {}
        self._files: Sequence[Concern] = []
        self._tokens: list[str] = []
        self._sources: list[Callable[[], Iterable[Concern]]] = [
            self._parent.local_alerts,
            self._proof_failures.current_alerts,
        ]

    def add_alert_source(self, source: Callable[[], Iterable[Concern]]) -> None:
        """Register a function that returns current alerts about this server. They are gossiped to
        peers.
        """
        self._sources.append(source)

    def set_certificate_expiry(self, setting: str, ends_s: float | None) -> None:
        """Record when the certificate in `api.tls` or `peer_tls.ca` expires, as a Unix time."""
        if ends_s is not None:
            self._certificates[setting] = ends_s

    def set_file_alerts(self, alerts: Sequence[Concern]) -> None:
        """Replace the alerts about the files that this server's configuration refers to."""
        self._files = alerts

    def set_access_tokens(self, tokens: Iterable[str]) -> None:
        """Record this server's access tokens, so that they can be compared with its peers'."""
        self._tokens = sorted(tokens)

    @property
    def has_access_tokens(self) -> bool:
        """Whether this server requires access tokens."""
        return bool(self._tokens)

    def list_proof_alerts(self) -> list[Concern]:
        """Return all servers' alerts about failed proofs under the installed license."""
        gossiped = (each for _, report in self.gossip.peer_reports() for each in report.alerts)
        return [
            alert
            for alert in (*self._proof_failures.current_alerts(), *gossiped)
            if alert.code == proof_failures.ALERT_CODE
            and alert.params.get("sequence") == self._context.state.license.sequence
        ]

    def list_license_updates(self) -> list[VendorUpdates]:
        """Return the latest check for each vendor's license updates, by any server."""
        gossiped = (each for _, report in self.gossip.peer_reports() for each in report.updates)
        return merge_statuses([*self._updater.list_statuses(), *gossiped])

    def current_alerts(self) -> list[Concern]:
        """Return all of the pool's alerts, including those about planned work.

        The alerts that affect the most clients come first.
        """
        found = [
            *self._servers.all_alerts(),
            *self._configuration_alerts(),
            *self._clock_alerts(),
            *self._parent.pool_alerts(),
            *self._license_alerts(),
            *self._servers.upgrade_alerts(),
            *self._named_users.alerts(),
            *_idle_booking_alerts(self._context.state),
            *self._deadlocks(),
            *self._token_mismatch_alerts(),
            *self._component_alerts(),
            *self.notifier.channel_alerts(),
            *self._local_certificate_alerts(),
            *self._peer_certificate_alerts(),
            *self._old_ca_alerts(),
            *backup_alerts(self._context.state),
            *update_alerts(self.list_license_updates(), self._context.clock.wall()),
            *(alert for _, report in self.gossip.peer_reports() for alert in report.alerts),
        ]
        if self._lease.is_valid():  # Otherwise, this server's copy of the state may be stale.
            found = [
                *outage_alerts(
                    self._context.state, found, self._list_closed_servers(), self._is_closed
                ),
                *found,
            ]
        return deduplicate_alerts(_merge_ca_alerts(found))

    def _is_closed(self, feature: str) -> bool:
        products = self._license_manager.terms.products.get(feature, ())
        return is_closed(self._policy_evaluator.policy, feature, products)

    def _list_closed_servers(self) -> list[str]:
        """Return the servers that grant nothing until they have recovered."""
        own = [self._context.name] if self._lease.state_name() == "recovering" else []
        return own + [
            name
            for name, report in self.gossip.peer_reports()
            if report.state_alert
            and report.state_alert.code == "server_recovering"
            and not report.may_grant
        ]

    def current_advice(self) -> list[Concern]:
        """Return hints for administrators about seat shortages and a recent backup restore."""
        found = [*self._advice(), *self._named_users.advice()]
        restores = self._context.state.restored, self._cold_restore
        saved_s, restored_s = max(restores, key=lambda times: times[1])
        if restored_s and self._context.state.time_s < restored_s + _RESTORED_NOTICE_S:
            text = (
                f"this pool was restored from a backup taken at {format_timestamp(saved_s)}: redo "
                "any later changes; seats checked out offline after that time may be in use "
                "beyond the license until they expire"
            )
            found.append(make_alert("pool_restored", text, saved=format_timestamp(saved_s)))
        return found

    def build_local_report(self) -> HealthReport:
        """Build the health report that this server sends to its peers."""
        found = [
            *self._configuration_alerts(),
            *self._clock_alerts(),
            *self._component_alerts(),
            *self._local_certificate_alerts(),
        ]
        return HealthReport(
            tokens=self._hash_tokens(),
            certificate_ends_s=self._context.raft_status().certificate_ends_s.get(
                self._context.name
            ),
            lacks_room=self._usage_log.is_disk_full,
            alerts=found,
            state_alert=self._servers.local_alert(),
            version=__version__,
            may_grant=self._lease.may_grant(),
            updates=self._updater.list_statuses(),
        )

    def _license_alerts(self) -> Iterator[Concern]:
        state = self._context.state
        if (
            state.is_restore_pending
        ):  # Without its license, every restored seat looks like an excess.
            text = "a backup is being restored: if that was interrupted, run the restore again"
            yield make_alert("restore_pending", text)
            return
        yield from license_alerts.invalid_license_alerts(
            state, self._license_manager.expiry.invalid_products
        )
        yield from self._license_manager.expiry.alerts()
        if state.uplink is None:  # At a site, these would depend on what happens to be leased.
            yield from license_alerts.unverifiable_seat_alerts(self._proof_signer)
        yield from license_alerts.excess_seat_alerts(state, self._leased_seats.count_lasting_excess)
        yield from site_alerts(state)
        yield from license_alerts.offline_write_off_alerts(state)
        yield from license_alerts.policy_alerts(self._policy_evaluator)
        yield from license_alerts.overbooked_reservation_alerts(self._policy_evaluator, state)
        yield from _ldap_alerts(state)
        yield from license_alerts.license_conflict_alerts(state)

    def _configuration_alerts(self) -> Iterator[Concern]:
        """Yield alerts where this server's addresses or timings differ from the pool's."""
        own_name = self._context.name
        state = self._context.state
        config = self._context.config
        if not state.is_formed:
            return
        known = state.servers.get(own_name)
        for member in config.members:
            if known is not None and member.name == own_name and member.api != known.api:
                text = (
                    f"{own_name} is configured with the URL {member.api}, but the pool directs "
                    f"clients to {known.api}: the pool adopts a new URL only if the server listens "
                    "on that URL's port"
                )
                yield make_alert("url_mismatch", text, own_name, url=member.api, pool_url=known.api)
        urls = {s.name: s.public_url or "none" for s in state.servers.values() if s.is_active}
        if len(set(urls.values())) > 1:
            listed = ", ".join(f"{name} has {url}" for name, url in urls.items())
            text = f"`public_url` differs between the servers: {listed}"
            yield make_alert("public_url_differs", text, detail=listed)
        if config.witness and not state.has_seat_server_besides(own_name):
            text = (
                f"{own_name} is configured as a witness, but the setting is ignored because no "
                "other server can hold seats: remove `witness` from one server's configuration"
            )
            yield make_alert("only_witnesses", text, own_name)
        for setting, own, pools in (
            ("lease", config.lease_s, state.lease_s),
            ("ttl", state.ttl_s if state.ttl_index else config.ttl_s, state.ttl_s),
            ("drift", config.drift, state.drift),
        ):
            if own != pools:
                text = (
                    f"{own_name} is configured with {setting} {own:g}, but the pool uses "
                    f"{pools:g}, the "
                    "value that it was created with"
                )
                values = {"value": f"{own:g}", "pool_value": f"{pools:g}"}
                yield make_alert("setting_mismatch", text, own_name, setting=setting, **values)

    def _clock_alerts(self) -> Iterator[Concern]:
        """Yield an alert if this server's wall clock and the pool clock disagree."""
        own_name = self._context.name
        pool_time = self._pool_time
        if not self._context.state.clock_s:
            return
        clock = format_timestamp(self._context.state.time_s)
        offset = _format_rounded_duration(abs(pool_time.pool_clock_lag_s()))
        if pool_time.is_pool_clock_ahead():
            settable = can_set_clock_back(self._context.state)
            text = f"the pool clock reads {clock}, {offset} ahead of the clock on {own_name}: " + (
                f"if the clock on {own_name} is correct, run `licraft license set-clock` to set "
                "the pool clock from it"
                if settable
                else f"correct the clock on {own_name}. The pool clock has not jumped recently, so "
                "it cannot be set back"
            )
            ahead = make_alert("pool_clock_ahead", text, own_name, clock=clock, offset=offset)
            yield ahead if settable else structs.replace(ahead, fix="")
        elif pool_time.pool_clock_lag_s() > _CLOCK_NOTICE_S:
            wait = (
                _format_rounded_duration(left_s)
                if (left_s := pool_time.seconds_until_trusted())
                else ""
            )
            text = (
                f"the pool clock reads {clock}, {offset} behind the clock on {own_name}: correct "
                f"the clock on {own_name} if it is wrong"
            )
            text += f"; otherwise the pool accepts its time in {wait}" if wait else ""
            yield make_alert(
                "pool_clock_behind", text, own_name, clock=clock, offset=offset, accepted_in=wait
            )

    def _token_mismatch_alerts(self) -> Iterator[Concern]:
        """Yield an alert if the servers have different access tokens.

        Some servers then reject clients that others accept.
        """
        servers = self._context.state.servers
        tokens = {
            name: report.tokens
            for name, report in self.gossip.peer_reports()
            if servers[name].is_active
        }
        tokens[self._context.name] = self._hash_tokens()
        alike: dict[str, list[str]] = {}
        for name in sorted(tokens):
            alike.setdefault(tokens[name], []).append(name)
        if len(alike) > 1:
            groups = " and ".join(map(format_truncated_list, alike.values()))
            names = ",".join(sorted(tokens))
            text = (
                f"{groups} have different access tokens: copy the same token files to all "
                "servers, then reload the servers"
            )
            yield make_alert(
                "tokens_differ", text, self._context.name, groups=groups, reported_by=names
            )

    def _hash_tokens(self) -> str:
        """Return a digest of this server's access tokens, for comparison with its peers' digests.

        The digest is keyed with the pool secret, so outsiders cannot use it to test guessed tokens.
        """
        secret = bytes.fromhex(self._context.state.secret)
        digest = blake2b(key=secret, digest_size=16)
        digest.update("\n".join(self._tokens).encode())
        return digest.hexdigest() if self._tokens else ""

    def _component_alerts(self) -> Iterator[Concern]:
        """Yield the alerts of this server's components. An alert without a subject gets this
        server's name.
        """
        own_name = self._context.name
        for source in self._sources:
            yield from source()
        for alert in (
            *self._license_manager.alerts,
            *self._audit_log.alerts,
            *self._usage_log.alerts,
            *self._usage_log.name_alerts,
            *self._files,
        ):
            if alert.about:
                yield alert
            else:
                yield make_alert(
                    alert.code, f"server {own_name}: {alert.text}", own_name, **alert.params
                )

    def _local_certificate_alerts(self) -> Iterator[Concern]:
        own_name = self._context.name
        ends = self._context.raft_status().certificate_ends_s
        if own_name in ends:
            yield from self._certificate_expiry_alerts(own_name, "peer_tls", ends[own_name])
        for setting, ends_s in self._certificates.items():
            yield from self._certificate_expiry_alerts(own_name, setting, ends_s)

    def _peer_certificate_alerts(self) -> Iterator[Concern]:
        """Yield certificate expiry alerts for peers that send no health report.

        A peer's own report takes precedence, because the peer may already have a newer certificate.
        """
        reporting = {self._context.name, *(name for name, _ in self.gossip.peer_reports())}
        for name, ends_s in sorted(self._context.raft_status().certificate_ends_s.items()):
            if name not in reporting:
                yield from self._certificate_expiry_alerts(name, "peer_tls", ends_s)

    def _old_ca_alerts(self) -> Iterator[Concern]:
        """Yield an alert about the expiry of a CA certificate (`ca.crt`) that was replaced.

        Clients that still use the old certificate are locked out when it expires. The alert is only
        informational while the expiry is more than 30 days away. It is dropped 30 days after the
        expiry.
        """
        day = self._context.state.old_ca_expires
        if not day:
            return
        days = (date.fromisoformat(day) - self._context.state.pool_day).days
        if days < -_CERTIFICATE_NOTICE_DAYS:
            return
        text = (
            f"the old ca.crt {'expired' if days < 0 else 'expires'} on {day}, which locks out"
            " clients that still use it: give them the new one, then run"
            " `licraft renew --dismiss-old-ca`"
        )
        alert = make_alert("client_ca_expiry", text, day=day, days=days, expired=int(days < 0))
        yield alert if days <= _CERTIFICATE_NOTICE_DAYS else replace(alert, severity="info")

    def _certificate_expiry_alerts(
        self, server: str, setting: str, ends_s: float
    ) -> Iterator[Concern]:
        """Yield an alert if one of a server's TLS certificates expires soon.

        Once it has expired, clients or peers can no longer connect to that server.
        """
        left_s = ends_s - self._context.clock.wall()
        if left_s > _CERTIFICATE_NOTICE_DAYS * 86_400:
            return
        params: dict[str, Value] = {
            "day": format_timestamp(ends_s)[:10],
            "expired": int(left_s <= 0),
        }
        expiry = "has expired" if left_s <= 0 else f"expires on {params['day']}"
        if setting == _CA:
            text = f"the certificate authority in `{_CA}` {expiry}: run `licraft renew`"
            yield make_alert("ca_expiry", text, server, reported_by=server, **params)
        else:
            text = f"server {server}: {_CERTIFICATES[setting]} {expiry}: run `licraft renew`"
            yield make_alert("certificate_expiry", text, server, certificate=setting, **params)


def backup_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield an alert if the pool expects scheduled backups, and one is overdue."""
    if not state.backup_interval_s:
        return
    # A time in the future came from a wrong clock, and must not hide failures until then.
    waited_s = abs(state.median_wall_clock_s - state.backups_expected_since_s)
    if waited_s <= state.backup_interval_s * (1 + _BACKUP_TOLERANCE):
        return
    interval = format_duration(state.backup_interval_s)
    last = format_known_time(state.last_backup_s) or ""
    found = f"the last one was written at {last}"
    if not last:
        found = f"none has succeeded since {format_timestamp(state.backups_expected_since_s)}"
    text = (
        f"a backup is expected every {interval}, but {found}: check the backup job, or run "
        "`licraft pool set --backup-interval 0` if it was removed on purpose"
    )
    yield make_alert("backup_overdue", text, interval=interval, last_backup=last)


def _idle_booking_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield a warning if bookings hold seats that nothing has used or confirmed for a day."""
    jobs = sorted(
        job
        for job, booking in state.bookings.items()
        if booking.is_held
        and booking.last_active_s + _BOOKING_IDLE_S <= state.time_s
        and not any(state.pool_held[booked_seats_id(job, name)].lent for name in booking.features)
    )
    if jobs:
        text = (
            f"nothing has used or confirmed the seats booked for {format_truncated_list(jobs)} for "
            "a day: if a job is gone, run `licraft booking end JOB`; for Slurm jobs, check that "
            "`licraft slurm --apply` runs"
        )
        more = max(0, len(jobs) - MAX_LISTED)
        yield make_alert("bookings_idle", text, jobs=",".join(jobs[:MAX_LISTED]), more=more)


def _ldap_alerts(state: PoolState) -> Iterator[Concern]:
    """Yield an alert if the directory cannot be read, and one for each group that is held back."""
    ldap = state.ldap
    if not state.policy.ldap_groups or state.uplink is not None:
        return
    error = ldap.error
    if (
        not error
        and state.median_wall_clock_s > ldap.synced_s + 2 * ldap.interval_s + _LDAP_GRACE_S
    ):
        error = "check that a running server has an `ldap` section in its configuration"
    if error:
        since = format_known_time(ldap.synced_s) or ""
        text = "the LDAP groups are not being synchronized"
        text += f", and keep their members of {since}" if since else ""
        yield make_alert("ldap_sync_failing", f"{text}: {error}", since=since, detail=error)
    held = [(name, group.status) for name, group in ldap.groups.items() if group.status.problem]
    for name, status in held[:_MAX_GROUP_ALERTS]:
        text = f"LDAP group `{name}` keeps its members: {status.problem}"
        if status.pending_removals:
            text += "; if that is intended, accept it with `licraft policy sync --accept`"
            yield make_alert("ldap_group_shrank", text, group=name, count=status.pending_removals)
        else:
            yield make_alert("ldap_group_missing", text, group=name, detail=status.problem)


def _merge_ca_alerts(alerts: Sequence[Concern]) -> list[Concern]:
    """Merge the servers' alerts about their shared CA certificate into one alert.

    The merged alert has the earliest expiry.
    """
    others = [alert for alert in alerts if alert.code != "ca_expiry"]
    reports = [alert for alert in alerts if alert.code == "ca_expiry"]
    if not reports:
        return others
    first = min(reports, key=lambda report: str(report.params.get("day", "")))
    servers = ",".join(sorted(str(report.params["reported_by"]) for report in reports))
    return [*others, replace(first, params={**first.params, "reported_by": servers})]


def _format_rounded_duration(seconds: float) -> str:
    """Format a duration, rounded to days or minutes, such as `12d` or `3h20m`."""
    unit_s = 86_400 if seconds >= 2 * 86_400 else 60
    return format_duration(round(seconds / unit_s) * unit_s)
