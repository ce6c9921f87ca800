"""Liveness checks: how, and how soon, a simulated pool must recover after the last fault.

The package `checkers` has the safety checks.
"""

from pathlib import Path

from support.virtual.scenario_helpers import has_recovered

from licraft.client.checkouts.validity import EXPIRED
from licraft.core.pool.flap_damping import is_flapping
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.testing.pool import InProcessPool
from simulation.checkers.bounds import oversized_collections
from simulation.holders import HeldSeats, Holders, SafetyBroken
from simulation.injection.network import Network
from simulation.plan import Plan


class Settling:
    """Checks that the pool recovers in time after all faults are healed."""

    def __init__(self, chosen: Plan, pool: InProcessPool, network: Network, holders: Holders):
        self.plan = chosen
        self.pool = pool
        self.network = network
        self.holders = holders

    async def recover(self) -> int:
        """Check that within `ttl` plus three leases all servers serve and no holder loses its seat.

        The time starts when flapping servers have finished their probation. Return the number of
        checkouts that were checked: those with enough time left at their next heartbeat for a
        server to be marked down and for an election. A holder that never contacted its own server
        is exempt, because no other server can take over a checkout from a server that has lost its
        ledger.
        """
        pool, lease_s = self.pool, self.plan.lease_s
        await pool.until(lambda: not self._on_probation(), "no server waits", self._probation_s())
        end_s = pool.now() + self.plan.ttl_s + 3 * lease_s
        judged: dict[str, HeldSeats] = {}
        served = known = False
        while pool.now() < end_s:
            for hold in self.holders.holding():
                at_s = max(hold.due_s, hold.clock.now())
                if hold.tenure.valid_until - at_s > lease_s + 2.5:
                    judged[hold.id] = hold
            served = served or has_recovered(pool)
            known = known or (served and not self._unknown())
            await pool.advance(0.2)
        if not served:
            idle = [
                n
                for n in pool.names
                if n not in pool.running
                or not pool.server(n).may_grant()
                or pool.server(n).grants.is_recovering
            ]
            raise SafetyBroken(f"not all servers serve again: {', '.join(idle)} do not")
        if not known:
            raise SafetyBroken(f"on no record, but relied on: {self._unknown()}")
        for hold in judged.values():
            tenure = hold.tenure.as_of(hold.clock.now())
            strayed = tenure.reason == EXPIRED and not hold.asked_home
            if hold.wanted and not hold.relied_on and not strayed and not self._has_ended(hold):
                raise SafetyBroken(
                    f"{hold.count} seats of {hold.feature} by {hold.server} were lost though all "
                    f"faults were mended: {hold.id}, {tenure.reason}"
                )
        return len(judged)

    def _has_ended(self, hold: HeldSeats) -> bool:
        """Whether the policy has ended a checkout."""
        return hold.tenure.reason in self.plan.end_rules

    def _on_probation(self) -> bool:
        """Whether a server that has flapped is not up yet."""
        pool = self.pool
        states = [pool.server(name).state.servers for name in pool.running]
        flapping = {s.name for seen in states for s in seen.values() if is_flapping(s.penalty)}
        return any(not pool.server(name).lease.is_up for name in pool.running if name in flapping)

    def _probation_s(self) -> float:
        """The longest probation, and the time for an election and a probe before it."""
        relied_s = max(self.pool.server(name).state.longest_ttl_s for name in self.pool.running)
        return 1.2 * (relied_s + 4 * self.plan.lease_s)

    async def settle(self):
        """Check that all seats become available again soon after the clients have stopped."""
        pool, ttl_s = self.pool, self.plan.ttl_s
        calm_s = ttl_s + 3 * self.plan.lease_s
        # Delayed requests may still check out seats.
        late_s = 2 * ttl_s + pool.server(pool.names[0]).state.lease_s
        await pool.until(
            lambda: not self.network.has_pending_requests(), "every request is answered", late_s
        )
        server = pool.server(pool.names[0])
        for id, kept in list(server.state.pool_held.items()):
            # The client never got the response, or its machine is gone.
            if kept.purpose is HoldPurpose.OFFLINE:
                await server.admin.change_handlers.write_off_offline_seats(id)
        for job in list(server.state.bookings):
            await server.clients.bookings.end(job)
        await pool.until(lambda: not self._in_use(), "all seats come back", calm_s)
        if self.plan.prices:
            servers = [pool.server(name) for name in pool.names]
            await pool.until(
                lambda: not any(s.state.quotas.claims or s.state.quotas.groups for s in servers),
                "no cap or group counts a checkout",
                calm_s,
            )
        await pool.until(lambda: not self._busy(), "every borrow ends, nothing is over", calm_s)
        for name in pool.names:
            for feature in sorted(self._table()):
                await self._take_all(name, feature)
        await pool.until(lambda: not self._differences(), "all servers agree", calm_s)
        if self.plan.raft:
            await pool.until(
                lambda: not any(oversized_collections(pool)), "what was kept is gone", calm_s
            )

    async def _take_all(self, name: str, feature: str):
        """Check that one server can grant every seat, which shows that none has leaked."""
        pool = self.pool
        deployed = self._table()[feature].deployed
        if not deployed:
            return
        judge = ClientInfo(user="judge")  # whom no rule of a policy limits
        id = f"all.{name}.{feature}"
        request = CheckoutRequest(feature, deployed, wait=20.0, id=id, client=judge)
        _, answer = await pool.checkout(name, request)
        if isinstance(answer, Problem):
            raise SafetyBroken(f"{name} cannot have all {deployed} of {feature}: {answer}")
        await pool.checkin(name, answer.token)

    def _differences(self) -> set[str]:
        """Return the parts of the state, or the license file on disk, on which servers differ."""
        pool = self.pool
        servers = [pool.server(name) for name in pool.names]
        seen: dict[str, set[object]] = {
            "the license": {server.state.license.sequence for server in servers},
            "the license's copy": {_content(pool.data_dir(n) / "license.yaml") for n in pool.names},
            "the audit": {server.state.audit.sha256 for server in servers},
            "the seats": {repr(server.state.table) for server in servers},
        }
        return {what for what, found in seen.items() if len(found) > 1}

    def _table(self) -> dict[str, FeatureSeats]:
        return self.pool.server(self.pool.names[0]).state.table.features

    def _unknown(self) -> set[str]:
        """Return the checkouts that holders rely on but that are in no server's ledger."""
        servers = (self.pool.server(name) for name in self.pool.running)
        known = {a.id for server in servers for a in server.grants.ledger}
        for name in self.pool.running:
            known |= self.pool.server(name).state.pool_held.keys()
        return {hold.id for hold in self.holders.holding()} - known

    def _in_use(self) -> bool:
        return any(
            sum(self.pool.server(name).grants.ledger.in_use.values()) for name in self.pool.names
        )

    def _busy(self) -> bool:
        """Return whether any seats are still being requested, moved or retired."""
        return any(pool.pending or pool.excess_seats for pool in self._table().values()) or any(
            queue.borrow or queue.set_aside or queue.waiters
            for name in self.pool.names
            for queue in self.pool.server(name).grants.queues.values()
        )


def _content(path: Path) -> bytes:
    return path.read_bytes() if path.exists() else b""
