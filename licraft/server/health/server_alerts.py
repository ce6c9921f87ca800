"""Alerts about the state of the pool's servers, such as down, recovering or draining."""

import math
from collections.abc import Iterator

from msgspec.structs import replace

from licraft.alerts.alerts import make_alert
from licraft.core import state_version
from licraft.core.pool.state import ServerState, ServerStatus
from licraft.schema.pool import Concern
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.consensus.upgrade_hints import describe_upgrade_steps
from licraft.server.context import ServerContext
from licraft.server.health.gossip import HealthGossip
from licraft.server.license.expiry import format_truncated_list

_PLANNED_UPGRADE_S = 86400.0
"""For how long after this server's start an unfinished upgrade counts as planned work."""
_DRAINING = "is being drained: it grants no new seats and is moving its clients to other servers"
_JOINING = "has been added to the pool but has not caught up yet; if it is not running, start it"


class ServerAlerts:
    """Builds alerts about the state of each server in the pool, as seen from this server."""

    def __init__(self, context: ServerContext, lease: ServerLease, gossip: HealthGossip) -> None:
        self._context = context
        self._lease = lease
        self._gossip = gossip
        self._started_s = context.now()

    def all_alerts(self) -> Iterator[Concern]:
        """Yield an alert for each server that is not serving normally, this server first."""
        if own := self.local_alert():
            yield own
        for server in self._context.state.servers.values():
            if server.name != self._context.name and (alert := self._peer_alert(server)):
                yield alert

    def upgrade_alerts(self) -> Iterator[Concern]:
        """Yield an alert while some server keeps the pool at an older state version."""
        state = self._context.state
        latest = state_version.LATEST_STATE_VERSION
        # Without a lease, this server may still be replaying the log.
        if state.version < latest and self._lease.is_valid():
            steps = describe_upgrade_steps(state, latest)
            text = f"the pool still runs under the rules of an older release: {steps}"
            alert = make_alert("upgrade_incomplete", text, detail=steps)
            is_overdue = self._context.now() - self._started_s > _PLANNED_UPGRADE_S
            yield replace(alert, severity="warning") if is_overdue else alert

    def local_alert(self) -> Concern | None:
        """Return an alert about this server's state, or None if it is serving normally."""
        own_name = self._context.name
        code, predicate = self._local_alert_code_and_text()
        text = f"server {own_name} {predicate}"
        match code:
            case "":
                return None
            case "server_recovering":
                return make_alert(
                    code, text, own_name, seconds=round(self._lease.recovery_remaining_s())
                )
            case "server_refused":
                return make_alert(
                    code, text, own_name, detail=self._context.raft_status().turned_away
                )
            case "server_removing":
                return make_alert(code, text, own_name, self_reported=1)
            case _:
                return make_alert(code, text, own_name)

    def describe_local_state(self) -> str:
        """Describe this server's state in a phrase that follows its name, such as "is stopping"."""
        return self._local_alert_code_and_text()[1]

    def isolation_alert(self) -> Concern | None:
        """Return an alert that says why this server is cut off from the pool, if it is."""
        own_name = self._context.name
        state = self._lease.state_name()
        if state in ("refused", "removed"):
            return self.local_alert()
        if state not in ("starting", "no_quorum"):
            return None
        status = self._context.raft_status()
        known = self._context.state.voters or [
            member.name for member in self._context.config.members
        ]
        absent = [name for name in known if name not in {own_name, *status.connected}]
        is_heard = status.leader in status.connected or 2 * len(absent) < len(known)
        if is_heard and self._lease.health_monitor.out_of_service_cause():
            return None  # The leader will report that this server is out of service.
        missing = format_truncated_list(absent)
        text = f"server {own_name} cannot grant seats: it cannot reach a majority of the pool"
        text += f"; unreachable: {missing}" if missing else ""
        return make_alert("quorum_lost", text, own_name, missing=missing)

    def _has_unconfirmed_seats(self) -> bool:
        me = self._lease.member
        return bool(me and me.unconfirmed and self._lease.recovery_remaining_s())

    def _local_alert_code_and_text(self) -> tuple[str, str]:
        """Return the alert code and the description of this server's state.

        The code is "" if no alert applies.
        """
        match self._lease.state_name():
            case "serving" if self._has_unconfirmed_seats():
                predicate = (
                    "is recovering from an unclean shutdown, and keeps the seats that may still be "
                    f"in use for {self._lease.recovery_remaining_s():.0f} s; no action is needed"
                )
                return "server_recovering", predicate
            case "serving":
                return "", f"holds its lease for another {self._lease.lease_remaining_s():.1f} s"
            case "witness":
                return "", "is a witness: it votes, but grants no seats"
            case "recovering":
                left_s = self._lease.recovery_remaining_s()
                predicate = (
                    "is recovering from an unclean shutdown and resumes granting seats in "
                    f"{left_s:.0f} s; no action is needed"
                )
                return "server_recovering", predicate
            case "no_quorum" | "starting" if (
                reason := self._lease.health_monitor.out_of_service_reason()
            ):
                return "", f"is out of service because {reason}"  # See `degradation_alerts`.
            case "no_quorum":
                predicate = "has lost its lease: it cannot reach a majority of the pool"
                return "server_no_quorum", predicate
            case "draining" if not self._lease.stopping:
                return "server_draining", _DRAINING
            case "draining":
                return "server_stopping", "is stopping"
            case "joining":
                return "server_joining", _JOINING
            case "removing":
                return "server_removing", "is being removed from the pool and grants no new seats"
            case "removed":
                return "server_removed", "was removed from the pool and can be stopped"
            case "refused":
                reason = self._context.raft_status().turned_away
                return "server_refused", f"is rejected by the other servers: {reason}"
            case _:
                return "server_starting", "is starting and is looking for the other servers"

    def _peer_alert(self, server: ServerState) -> Concern | None:
        name = server.name
        if server.removing:
            text = (
                f"server {name} is being removed: it will leave the pool once no client "
                "relies on its seats"
            )
            return make_alert("server_removing", text, name)
        if server.status is ServerStatus.JOINING:
            return make_alert("server_joining", f"server {name} {_JOINING}", name)
        if server.status is ServerStatus.DOWN:
            reasons = list(self._likely_outage_causes(name))
            seats = (
                ("other servers can now use its seats")
                if server.reclaimed
                else "its seats are still held for its clients"
            )
            if server.witness:
                seats = "it is a witness, and the pool needs its vote to survive another failure"
            text = f"server {name} is down: {'; '.join([*reasons, seats])}"
            detail = "; ".join(reasons)
            alert = make_alert(
                "server_down", text, name, detail=detail, reclaimed=int(server.reclaimed)
            )
            is_running = name in self._context.raft_status().connected
            return replace(alert, fix="") if is_running else alert
        if name not in self._context.raft_status().connected and self._has_no_quorum():
            # Without a quorum the peer cannot be marked as down, so the replicated state is stale.
            detail = "; ".join(self._likely_outage_causes(name)) or "there is no connection to it"
            text = f"server {name} is unreachable from {self._context.name}: {detail}"
            return make_alert("server_unreachable", text, name, detail=detail)
        if server.status is ServerStatus.NEW and name not in self._context.raft_status().connected:
            text = f"server {name} has never started in this pool: start it, or remove it"
            return make_alert("server_not_started", text, name)
        if server.status is ServerStatus.DRAINING and not server.witness:
            return make_alert("server_draining", f"server {name} {_DRAINING}", name)
        return self._gossip.peer_state_alert(name)

    def _has_no_quorum(self) -> bool:
        return self._lease.state_name() in ("starting", "no_quorum")

    def _likely_outage_causes(self, server: str) -> Iterator[str]:
        """Yield likely reasons why a peer is unreachable.

        They are based on the peer's last health report and on a test connection to its port.
        """
        last = self._gossip.last_report(server)
        status = self._context.raft_status()
        if last.lacks_room:
            yield "its disk was nearly full"
        if server in status.silent and server not in status.connected:
            yield status.silent[server]
        elif (last.certificate_ends_s or math.inf) <= self._context.clock.wall():
            yield "its peer certificate has expired"
