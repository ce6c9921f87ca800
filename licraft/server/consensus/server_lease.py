"""The server lease, which determines whether this server may currently serve clients.

A server may serve only while it holds a valid lease. It enters service by committing `ServerUp`,
which numbers its new period of service (its incarnation). If it may have lost checkouts from an
earlier incarnation, it enters recovery: it grants none of the seats that those checkouts may hold
until they must have expired.
"""

import logging
import math
import secrets

from licraft.core import state_version
from licraft.core.leases import lease_expiry_time, ledger_recovery_end
from licraft.core.log.commands import FormPool, Member, RenewLease, ServerUp
from licraft.core.log.events import ServerCameUp
from licraft.core.pool.state import LeaseEnd, PoolState, ServerState, ServerStatus
from licraft.core.prices import ProductUse
from licraft.core.rules.upgrades import FORCES_ADVANCE_SINCE
from licraft.core.seats.wait_queue import WaitCounts
from licraft.errors import DataError, InvariantBroken
from licraft.replication.engine import EngineStatus
from licraft.server.config import ServerConfig
from licraft.server.consensus.health_monitor import HealthMonitor
from licraft.server.consensus.pool_key import PoolKey
from licraft.server.consensus.pool_time import PoolTimeEstimator
from licraft.server.consensus.proposer import COMMIT_TIMEOUT_S
from licraft.server.context import ServerContext

log = logging.getLogger(__name__)

SETTLING_S = 60.0
"""For how long after an outage its clients may still be returning."""
_RETRY_S = 0.2
_UP_RETRY_S = 0.5
_NEVER = float("-inf")
_MAX_PENDING_RENEWALS = 64
_ADVANCE_TASK = "advance an old pool"


class LeaseExpiry:
    """Tracks when a lease expires, based on the renewals that have been committed."""

    def __init__(self) -> None:
        self._serial = 0
        self._proposed: dict[int, float] = {}
        self.until_s = float("-inf")

    def reset(self) -> None:
        """Drop the lease, and restart renewal serial numbers at 1."""
        self._serial = 0
        self._proposed.clear()
        self.until_s = float("-inf")

    def record_proposal(self, now_s: float) -> int:
        """Record that a renewal is being proposed now, and return its serial number."""
        self._serial += 1
        self._proposed[self._serial] = now_s
        self._proposed.pop(self._serial - _MAX_PENDING_RENEWALS, None)
        return self._serial

    def extend(self, serial: int, lease_s: float) -> float | None:
        """Extend the lease, now that the renewal numbered `serial` is committed.

        Return the time at which that renewal was proposed. If the renewal is unknown, do nothing
        and return None.
        """
        first_s = self._proposed.pop(serial, None)
        if first_s is not None:
            self.until_s = max(self.until_s, lease_expiry_time(first_s, lease_s))
        return first_s

    def is_valid(self, now_s: float) -> bool:
        """Return whether the lease is still valid at `now_s`."""
        return now_s < self.until_s

    def remaining_s(self, now_s: float) -> float:
        """Return the seconds until the lease expires, unless it is renewed."""
        return max(0.0, self.until_s - now_s)


class ServerLease:
    """This server's lease and lifecycle state, which decide if it may renew and grant seats."""

    def __init__(self, context: ServerContext, pool_time: PoolTimeEstimator, boot: str) -> None:
        self._boot = boot
        self._config = context.config
        self._replicated = context.replicated
        self._engine = context.engine
        self._proposer = context.proposer
        self._tasks = context.tasks
        self._now = context.clock.now
        self._pool_time = pool_time
        self.health_monitor = HealthMonitor(context)
        self._lease = LeaseExpiry()
        self._founding_versions: set[int] = set()
        self._peers_to_upgrade: list[str] = []
        self._up_due_s = _NEVER
        self._up_proposed_s = float("inf")
        # Distinguishes this process's `ServerUp` from that of an earlier process.
        self._nonce = secrets.token_hex(8)
        self._recovering_until_s = _NEVER
        self._closed_until_s = _NEVER
        # The end of the latest lease, and when service last resumed after a restart or an outage.
        self._served_until_s = _NEVER
        self.resumed_s = _NEVER
        self.resumed_index = 0
        self.incarnation = 0
        self.is_up = False
        self.stopping = False
        self.leaving = False
        self.draining = context.config.witness
        # When this incarnation's first lease began. No heartbeat was received before then.
        self.valid_since_s = float("inf")
        self._stopped = False

    @property
    def state(self) -> PoolState:
        """This server's copy of the pool's replicated state. Callers must not modify it."""
        return self._replicated.state

    @property
    def member(self) -> ServerState | None:
        """This server's replicated state, or None if it has not been added or has been removed.

        While a new server replays the log, its name may still belong to an earlier generation.
        """
        me = self.state.servers.get(self._config.server)
        return me if me is not None and me.generation == self._config.generation else None

    @property
    def is_witness(self) -> bool:
        """Whether this server acts as a witness.

        The setting is ignored if all other servers are witnesses, so that the pool keeps serving.
        """
        return self._config.witness and self.state.has_seat_server_besides(self._config.server)

    def is_valid(self) -> bool:
        """Return whether this server holds a valid lease, which it needs to renew checkouts."""
        return self._lease.is_valid(self._now())

    def may_grant(self) -> bool:
        """Return whether this server may grant seats to clients or lend them to other servers."""
        return self.is_in_service() and self.may_return_seats()

    def is_in_service(self) -> bool:
        """Return False if this server is stopping, leaving the pool or being drained."""
        return not (self.stopping or self.leaving or self.draining)

    def may_return_seats(self) -> bool:
        """Return whether this server may give its unused seats back to the pool.

        It may if its lease is valid and it knows which of its seats are certainly unused.
        """
        now = self._now()
        return self._lease.is_valid(now) and now >= self._closed_until_s

    def can_any_peer_grant(self) -> bool:
        """Return whether any other server in the pool may grant seats."""
        me = self._config.server
        return any(s.may_grant for s in self.state.servers.values() if s.name != me)

    def is_last_resort(self) -> bool:
        """Return whether this server is drained, and all servers that should grant have failed.

        It then still renews checkouts, so load balancers must send it the heartbeats.
        """
        if not (self.draining and self.is_valid()) or self.stopping or self.leaving:
            return False
        undrained = [server for server in self.state.servers.values() if not server.drained]
        return bool(undrained) and not (self.is_witness or any(s.is_active for s in undrained))

    @property
    def lease_until_s(self) -> float:
        """When the lease expires, on this server's monotonic clock."""
        return self._lease.until_s

    def lease_remaining_s(self) -> float:
        """Return the seconds until the lease expires, unless it is renewed."""
        return self._lease.remaining_s(self._now())

    def recovery_remaining_s(self) -> float:
        """Return how much longer clients may rely on checkouts that this server has lost."""
        return max(0.0, self._recovering_until_s - self._now())

    def state_name(self) -> str:
        """Return this server's state as the HTTP API names it.

        The usual states are `starting`, `serving`, `draining`, `recovering` and `no_quorum`. A
        server that is entering or leaving the pool is `joining`, `removing` or `removed`. The state
        is `refused` if a peer rejects this server's connection. A working witness is `witness`.
        """
        if self.stopping:
            return "draining"
        me = self.member
        turned_away = bool(self._engine.status().turned_away)
        if self.state.is_formed and me is None:
            return "removed" if turned_away or self.incarnation else "joining"
        if me is not None and not me.is_voter:
            return "removed" if turned_away and me.removing else me.state_name
        if turned_away:
            return "refused"
        if not self.incarnation:
            return "starting"
        if not self.is_valid():
            return "no_quorum"
        if self.is_witness:
            return "witness"
        if self._now() < self._closed_until_s:
            return "recovering"
        return "draining" if self.draining else "serving"

    def tick(self, status: EngineStatus) -> None:
        """Update the health and draining status, and propose `ServerUp` if not yet in service."""
        if not self.stopping:
            self.health_monitor.tick(status, up=self.is_up)
        me = self.member
        witness = self.is_witness
        draining = witness or (me is not None and me.status is ServerStatus.DRAINING)
        if draining and not self.draining and not witness:
            log.warning("%s is being drained: it grants no new seats", self._config.server)
        self.draining = draining
        if not self.is_up and not self.stopping:
            self._propose_server_up(self._now(), status)

    def should_renew(self) -> bool:
        """Return whether this server should keep renewing its lease."""
        return (
            self.is_up
            and not self._stopped
            and not self.leaving
            and self.health_monitor.may_renew()
        )

    def build_renewal(
        self,
        in_use: dict[str, int],
        waiting: dict[str, WaitCounts],
        products: tuple[ProductUse, ...],
        lingering: dict[str, int],
        unconfirmed: dict[str, int],
        resuming: tuple[str, ...],
        first_use: bool,
    ) -> RenewLease:
        """Build the next `RenewLease` command, which also reports usage and waiting requests."""
        now = self._now()
        serial = self._lease.record_proposal(now)
        time_s = self._pool_time.time_to_report_s(now)
        name = self._config.server
        real_s = self._pool_time.wall_s
        slow_disk = self.health_monitor.slow_disk
        until_s = math.ceil(lease_expiry_time(now, self.state.lease_s))
        return RenewLease(
            name,
            self.incarnation,
            serial,
            in_use,
            time_s,
            real_s,
            slow_disk,
            waiting,
            products,
            lingering,
            unconfirmed,
            LeaseEnd(self._boot, until_s, self.state.index) if self._boot else None,
            resuming,
            first_use,
        )

    def on_renewal_committed(self, serial: int) -> None:
        """Extend the lease after one of this server's renewals was committed."""
        if self.is_up:
            proposed_s = self._lease.extend(serial, self.state.lease_s)
            if proposed_s is not None:
                self.health_monitor.record_round_trip(proposed_s)
            self.valid_since_s = min(self.valid_since_s, self._now())
            self._record_service()

    def _record_service(self) -> None:
        """Note whether a new lease ends a restart, or a gap of more than a lease period.

        Soon after an outage, any gap counts. The returning clients can overload the pool, and those
        that it turns away need time to retry.
        """
        me = self.member
        if me is None or not self.is_valid():
            return
        has_served = me.starts > 1 or self._served_until_s > _NEVER
        is_settling = self._served_until_s < self.resumed_s + SETTLING_S
        tolerated_gap_s = 0.0 if is_settling else self.state.lease_s
        if has_served and self._now() > self._served_until_s + tolerated_gap_s:
            self.resumed_s = self._now()
            self.resumed_index = self.state.index
        self._served_until_s = self._lease.until_s

    def last_renewal_s(self, event: ServerCameUp) -> float:
        """Return the latest time at which an earlier process can have renewed a checkout.

        Only the monotonic clock is trusted, so a reboot hides how long the server was stopped.
        """
        if event.lease_end is None or event.lease_end.boot != self._boot:
            return self._now()
        return min(self._now(), float(event.lease_end.until_s))

    def is_event_about_this_process(self, event: ServerCameUp) -> bool:
        """Return whether a `ServerCameUp` event is about this process rather than an earlier one.

        Raises InvariantBroken if another process came up under this server's name while this one
        was up.
        """
        if event.nonce == self._nonce:
            return True
        if self.is_up:
            raise InvariantBroken(
                f"another process came up as {event.server}, start {event.incarnation}: "
                "two servers run under one name; stop one of them"
            )
        return False

    def begin_incarnation(self, incarnation: int) -> None:
        """Begin a new incarnation (period of service) of this server.

        The server can serve clients once its first lease renewal is committed.
        """
        self._proposer.begin_incarnation(incarnation)
        self.health_monitor.record_round_trip(min(self._up_proposed_s, self._now()))
        self._up_proposed_s = float("inf")
        self._lease.reset()
        self.incarnation = incarnation
        self.is_up = True
        self.valid_since_s = float("inf")

    def start_recovery(self, renewed_s: float, *, has_ceilings: bool) -> None:
        """Wait for the expiry of lost checkouts, none of which was renewed after `renewed_s`.

        Without ceilings (see `usage_ceilings`), this server grants nothing meanwhile.
        """
        self._recovering_until_s = ledger_recovery_end(
            renewed_s, self.state.longest_ttl_s, self.state.drift
        )
        if not has_ceilings:
            self._closed_until_s = self._recovering_until_s

    def end_recovery(self) -> None:
        """Stop waiting for lost checkouts, because the pool has reclaimed their seats."""
        self._recovering_until_s = self._closed_until_s = _NEVER

    def on_marked_down(self) -> None:
        """Drop the lease because the pool has marked this server as down.

        The server then tries to reenter service.
        """
        if self.is_up:
            log.warning("%s was marked as down; rejoining the pool", self._config.server)
            self._nonce = secrets.token_hex(8)
        self.is_up = False
        self._lease.reset()

    def set_leaving(self, leaving: bool) -> None:
        """Record whether this server is being removed from the pool and so grants no seats."""
        if leaving and not self.leaving:
            log.warning(
                "%s is being removed from the pool: it grants no new seats", self._config.server
            )
        self.leaving = leaving

    def stop_granting(self) -> None:
        """Stop granting seats because the server is shutting down.

        Existing checkouts are still renewed, and can still be handed over to other servers.
        """
        self.stopping = True

    def release_permanently(self) -> None:
        """Give up the lease permanently."""
        self._stopped = True
        self._lease.reset()

    def _propose_server_up(self, now: float, status: EngineStatus) -> None:
        """Propose `ServerUp`, or first form the pool if it does not exist yet."""
        if now < self._up_due_s or status.leader is None:
            return
        if not self.state.is_formed:
            self._up_due_s = now + _RETRY_S
            if status.leads:
                # A retry must not be newer than an attempt that may still be committed.
                self._founding_versions.update(status.state_versions.values())
                version = min({state_version.LATEST_STATE_VERSION, *self._founding_versions})
                self._proposer.try_commit_once(_build_form_pool_command(self._config, version))
            return
        me = self.member
        if me is None or not me.is_voter:
            return  # This server is still joining, or was removed.
        if self.state.version > state_version.LATEST_STATE_VERSION:
            raise DataError(
                f"pool {self.state.pool} uses log format version {self.state.version}, but this "
                f"licraft supports only up to {state_version.LATEST_STATE_VERSION}: install the "
                "release that the other servers run"
            )
        if not self.health_monitor.may_propose_server_up():
            return
        self._up_due_s = now + _UP_RETRY_S
        if self.state.version >= state_version.OLDEST_SERVED_VERSION:
            self._send_server_up(me)
        elif not self._tasks.is_running(_ADVANCE_TASK):
            self._tasks.start(self._advance_old_pool(), _ADVANCE_TASK)

    async def _advance_old_pool(self) -> None:
        """Enter service in a pool from before 1.2, which raises its state version.

        That entry stops every server of 1.2, so it waits until none is connected. The probe rules
        out that the pool only looks old because this server is still replaying its log.
        """
        if not await self._proposer.probe(COMMIT_TIMEOUT_S):
            return
        me = self.member
        if me is None or self.stopping or self.state.version >= state_version.OLDEST_SERVED_VERSION:
            return
        versions = self._engine.status().state_versions
        older = sorted(name for name in versions if versions[name] < FORCES_ADVANCE_SINCE)
        if not older:
            self._send_server_up(me)
        elif older != self._peers_to_upgrade:
            log.warning(
                "%s cannot serve yet, because the pool's upgrade to 1.2 is incomplete (see `licraft"
                " status`): complete it, or upgrade %s too",
                self._config.server,
                ", ".join(older),
            )
        self._peers_to_upgrade = older

    def _send_server_up(self, me: ServerState) -> None:
        config = self._config
        self._up_proposed_s = min(self._up_proposed_s, self._now())
        incarnation = me.next_incarnation
        knows = state_version.LATEST_STATE_VERSION
        real_s = self._pool_time.wall_s
        self._proposer.try_commit_once(
            ServerUp(config.server, incarnation, config.threshold, self._nonce, knows, real_s)
        )


def _build_form_pool_command(config: ServerConfig, version: int) -> FormPool:
    """Build the command that forms a new pool, with a new secret, from this server's config."""
    members: tuple[Member, ...] = config.members
    secret = config.secret + secrets.token_hex(16 if config.secret else 32)
    return FormPool(
        config.pool,
        members,
        config.lease_s,
        config.ttl_s,
        config.drift,
        secret,
        PoolKey(secret).public,
        version,
    )
