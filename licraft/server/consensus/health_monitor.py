"""Self-monitoring that takes a degraded server out of service.

A server with a slow disk, a stalling event loop or a bad network link may see its lease renewals
committed too late to use them. The pool would consider it up, yet it would neither renew its
checkouts nor hand them over.

Whatever the cause, the symptom is a slow round trip through the Raft log. A server therefore renews
its lease only if it had a timely round trip within the last lease period. Otherwise it sends
probes, which are empty log entries. It is then marked as down as if it had crashed, and its peers
take over its clients.

These rules only ever prevent a server from renewing, coming up or leading. They cannot cause a seat
to be granted twice.
"""

import logging
import math
from collections import deque

from licraft.core.pool import flap_damping
from licraft.core.pool.state import ServerState
from licraft.replication.engine import EngineStatus
from licraft.server.context import ServerContext

log = logging.getLogger(__name__)

SLOW_SYNC_S = 0.25
"""The disk sync latency that counts as slow. At twice this, a leader misses the election
timeout.
"""
# In lease periods. Renewals are a third of a lease apart, so the lease lapses if round trips take
# longer than `_TIMELY`.
_TIMELY = 2 / 3
_PROBE_EACH = 1 / 3
_STEP_ASIDE = 3.0
# Also in lease periods. A server that is marked down twice within `_RELAPSE` comes up again only
# after `_STEADY` without a late round trip.
_RELAPSE = 20.0
_STEADY = 2.0
# A leader counts as slow if `_OFTEN` of its recent round trips were, even if the last was fast.
_RECENT_ROUND_TRIPS = 8
_OFTEN = 3
_REASONS = {
    "slow_disk": "its disk is slow",
    "lagging": "it lags behind the pool, as on an overloaded machine or a slow network",
    "flapping": "it keeps restarting or losing its connections",
}


class HealthMonitor:
    """Decides whether this server is healthy enough to hold a lease and to be the leader."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._timely_since_s = self._timely_until_s = -math.inf
        self._round_trips_s = deque([0.0], maxlen=_RECENT_ROUND_TRIPS)
        self._last_late_s = self._went_down_s = -math.inf
        self._has_relapsed = False
        self._dispensable = False
        """Whether the other live servers form a quorum. If not, this server keeps serving as best
        it can.
        """
        self._probe_due_s = self._step_down_due_s = -math.inf
        self._term = self._probed_term = 0
        self._unfit_leader_since_s = math.inf
        self.slow_disk = False
        self._up = self._has_been_up = False
        self._lags = False
        self._logged_reason = ""
        """Whether the last probe took too long even though there is a leader."""

    def record_round_trip(self, proposed_s: float) -> None:
        """Record that this server has just applied a log entry that it proposed at `proposed_s`."""
        now = self._context.now()
        lease_s = self._context.state.lease_s
        self._round_trips_s.append(now - proposed_s)
        if self._round_trips_s[-1] > _TIMELY * lease_s:
            self._last_late_s = now
            return
        if now >= self._timely_until_s:
            self._timely_since_s = now
        self._timely_until_s = max(self._timely_until_s, proposed_s + lease_s)
        self._set_lagging(False)

    def may_renew(self) -> bool:
        """Return whether this server is healthy enough to renew its lease."""
        return not self._dispensable or self._context.now() < self._timely_until_s

    def may_propose_server_up(self) -> bool:
        """Return whether this server may propose `ServerUp` to enter service.

        At startup, that proposal also serves as the first health probe.
        """
        return (self.may_renew() or not self._has_been_up) and not self.probation_left_s()

    def probation_left_s(self) -> float:
        """Return how much longer this server must stay healthy before it reenters service.

        The wait applies to a server that has been going in and out of service (flapping). On a
        slow link, an occasional timely round trip would bring it back, and its late renewals would
        then work off the replicated penalty. A relapse is therefore also tracked locally.
        """
        state = self._context.state
        now = self._context.now()
        me = state.servers.get(self._context.name)
        if me is None or not (self._has_relapsed or flap_damping.is_flapping(me.penalty)):
            return 0.0
        if not self._is_majority([s for s in self._other_voters() if s.is_active]):
            return 0.0
        worked_s = now - self._timely_since_s if now < self._timely_until_s else 0.0
        return max(
            0.0,
            flap_damping.required_stable_time_s(me.penalty, state.lease_s, state.longest_ttl_s)
            - worked_s,
            self._last_late_s + _STEADY * state.lease_s - now if self._has_relapsed else 0.0,
        )

    def out_of_service_cause(self) -> str:
        """Return why this server took itself out of service (a key of `_REASONS`), or ""."""
        stopped_renewing = self._has_been_up and not self.may_renew()
        if stopped_renewing and self.slow_disk:
            return "slow_disk"
        if not self._has_leader(self._context.raft_status()):
            return ""  # The server is cut off from the pool, which explains any other symptom.
        if stopped_renewing and self._lags:
            return "lagging"
        return "flapping" if not self._up and self.probation_left_s() else ""

    def out_of_service_reason(self) -> str:
        """Return why this server took itself out of service, as a clause for messages."""
        return _REASONS.get(self.out_of_service_cause(), "")

    def tick(self, status: EngineStatus, *, up: bool) -> None:
        """Probe the Raft log's latency if it is high, and give up leadership if unhealthy."""
        self._track_relapses(status.term, went_down=self._up and not up)
        self._up = up
        self._has_been_up |= up
        live = [s for s in self._other_voters() if s.is_active or s.name in status.connected]
        self._dispensable = (
            self._is_majority(live) and self._context.name in self._context.state.voters
        )
        slow_s = SLOW_SYNC_S / 2 if self.slow_disk else SLOW_SYNC_S  # Hysteresis.
        self.slow_disk = status.syncs is not None and status.syncs.latency_s >= slow_s
        declines_lease = not (self.may_renew() if up else self.may_propose_server_up())
        if declines_lease:
            self._start_probe_if_due(status)
        if status.leads and (
            reason := self._step_down_reason(status, declines_lease=declines_lease)
        ):
            self._step_down_if_due(reason)
        else:
            self._unfit_leader_since_s = math.inf

    def _track_relapses(self, term: int, *, went_down: bool) -> None:
        """Note whether this server was marked down again under the same leader."""
        if term != self._term:  # The previous leader may have been the slow one.
            self._term = term
            self._went_down_s = -math.inf
            self._has_relapsed = False
            self._round_trips_s = deque([self._round_trips_s[-1]], maxlen=_RECENT_ROUND_TRIPS)
        if went_down:
            now = self._context.now()
            self._has_relapsed = now - self._went_down_s < _RELAPSE * self._context.state.lease_s
            # A server that was cut off has measured no late round trip, but its renewal was late.
            self._went_down_s = self._last_late_s = now

    def _other_voters(self) -> list[ServerState]:
        """Return all voting servers except this one."""
        servers = self._context.state.servers.values()
        return [s for s in servers if s.is_voter and s.name != self._context.name]

    def _is_majority(self, servers: list[ServerState]) -> bool:
        """Return whether `servers` have a quorum and can grant seats on their own."""
        has_quorum = 2 * len(servers) > len(self._context.state.voters)
        return has_quorum and not all(server.witness for server in servers)

    def _start_probe_if_due(self, status: EngineStatus) -> None:
        now = self._context.now()
        if status.leader is None or (now < self._probe_due_s and status.term == self._probed_term):
            return
        self._probed_term = status.term
        self._probe_due_s = now + _PROBE_EACH * self._context.state.lease_s
        self._context.tasks.start(self._measure_round_trip(status.term))

    async def _measure_round_trip(self, term: int) -> None:
        proposed_s = self._context.now()
        timely_s = _TIMELY * self._context.state.lease_s
        if is_timely := await self._context.proposer.probe(timely_s):
            self.record_round_trip(proposed_s)
        status = self._context.raft_status()
        same_leader = self._has_leader(status) and status.term == term
        if same_leader and not is_timely:
            self._last_late_s = self._context.now()
        self._set_lagging(same_leader and self._context.now() >= self._timely_until_s)

    def _has_leader(self, status: EngineStatus) -> bool:
        return status.leader == self._context.name or status.leader in status.connected

    def _set_lagging(self, lags: bool) -> None:
        self._lags = lags
        logged = self._logged_reason
        # A slow disk may at first look like any other delay.
        reason = self.out_of_service_reason() if lags else ""
        self._logged_reason = reason
        if reason and reason != logged:
            log.warning("%s stops renewing its lease because %s", self._context.name, reason)

    def _step_down_reason(self, status: EngineStatus, *, declines_lease: bool) -> str:
        """Return why the pool would be better off with a different leader, or "" if not."""
        others = [s for s in self._other_voters() if s.name in status.connected]
        if not self._is_majority(others):
            return ""
        if self.slow_disk and self._is_majority([s for s in others if not s.slow_disk]):
            return "its disk is slow"
        if declines_lease:
            return "it cannot hold its lease"
        # If the leader's links are slow, a follower's renewal takes twice as long as the leader's
        # own. That one needs only the fastest follower, so it is often in time by chance.
        is_slow = [2 * each > _TIMELY * self._context.state.lease_s for each in self._round_trips_s]
        starves = is_slow[-1] or sum(is_slow) >= _OFTEN
        if starves and any(not s.is_active or s.penalty for s in others):
            return "it commits so slowly that followers lose their leases"
        return ""

    def _step_down_if_due(self, reason: str) -> None:
        """Give up leadership after being unhealthy for a whole lease period.

        This is necessary because a leader never marks itself as down.
        """
        now = self._context.now()
        lease_s = self._context.state.lease_s
        self._unfit_leader_since_s = min(self._unfit_leader_since_s, now)
        if now >= max(self._unfit_leader_since_s + lease_s, self._step_down_due_s):
            log.warning("%s steps down as the leader: %s", self._context.name, reason)
            self._step_down_due_s = now + _STEP_ASIDE * lease_s
            self._context.engine.step_down(_STEP_ASIDE * lease_s)
