"""Runs all checkers on every server after every log index, and whenever a holder gains seats.

The first violation ends the run.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence

from support.tokens.token_model import Code

from licraft.core.codec import decode_entry
from licraft.core.log.commands import Command, RenewLease, unwrap_audited
from licraft.core.pool.state import PoolState
from licraft.testing.pool import InProcessPool
from simulation.checkers.acknowledged import Acknowledged, AdminOutcome
from simulation.checkers.borrows import Borrows
from simulation.checkers.conserved import Conserved
from simulation.checkers.entitlement import Entitlement
from simulation.checkers.entry import Entry, InvariantChecker
from simulation.checkers.leader_list import LeaderList
from simulation.checkers.license_order import LicenseOrder
from simulation.checkers.limits import Limits
from simulation.checkers.live_claims import LiveClaims
from simulation.checkers.one_order import OneOrder
from simulation.checkers.over_issue import OverIssue
from simulation.checkers.own_seats import OwnSeats
from simulation.checkers.releases import Releases
from simulation.checkers.tokens import Tokens
from simulation.checkers.true_time import TrueTime
from simulation.coverage_counters import CoverageCounters
from simulation.holders import Holders, SafetyBroken
from simulation.trace import Trace, format_command

RENEWALS_EACH = 8
"""Entries that only renew leases are checked at every eighth log index."""


class Checker:
    """Passes each applied entry to all checkers, and stores the first violation."""

    def __init__(
        self,
        pool: InProcessPool,
        holders: Holders,
        trace: Trace | None = None,
        knows: Mapping[str, int] | None = None,
        *,
        doubts: bool = False,
        limit: int = 0,
        prices: Sequence[Code] = (),
        token_limits: Mapping[str, int] | None = None,
        is_relied_on: Callable[[str], bool] | None = None,
    ):
        """`knows` maps each server to its command version during a rolling upgrade.

        `doubts` means that servers do not trust wall clock jumps immediately. `limit` is the quota
        of seats for each user. `prices` and `token_limits` are those of the `Plan`.
        `is_relied_on` takes a checkout's ID, if `holders` does not know the clients.
        """
        self._pool = pool
        self._trace = trace or Trace()
        self._newest = 0
        self._commands: dict[int, tuple[Command, ...]] = {}
        self._renewals: set[int] = set()
        self.seen = CoverageCounters(pool, holders)
        self.fault: SafetyBroken | None = None
        self._over_issue = OverIssue(holders, self.seen.counts)
        self._limits = Limits(holders, limit or 10**9)
        self._tokens = Tokens(holders, self.seen.counts, prices, token_limits or {})
        self._acknowledged = Acknowledged()
        self._promises: tuple[InvariantChecker, ...] = (
            Conserved(),
            OneOrder(),
            Entitlement(),
            self._over_issue,
            OwnSeats(pool, holders, self.seen.came_up),
            LiveClaims(pool, is_relied_on or holders.relies),
            LicenseOrder(),
            Borrows(),
            LeaderList(),
            self._acknowledged,
            Releases(knows),
            *((self._limits,) if limit else ()),
            *((self._tokens,) if prices else ()),
            *((TrueTime(pool),) if doubts else ()),
        )

    def applied(self, server: str, index: int):
        """`server` has applied the log up to `index`."""
        self.seen.counts["entries applied"] += 1
        commands = self._commands_at(index)
        if index in self._renewals and index % RENEWALS_EACH:
            # Most entries only renew leases, which affects no invariant.
            self._newest = max(self._newest, index)
            return
        state = self._state(server)
        entry = Entry(server, index, state, commands, self._newest)
        for promise in self._promises:
            if broken := promise.check(entry):
                self._record_violation(f"{server} at index {index}: {broken}")
        if entry.newest:
            self._newest = index
            self._trace_entry(entry)
            self.seen.committed(index, entry.commands, state)

    def holders(self):
        """Check the invariants after a holder has gained or renewed seats."""
        if broken := self._over_issue.now() or self._limits.now() or self._tokens.now():
            self._record_violation(broken)

    def lived(self, life: asyncio.Task[None]):
        """Handle the end of a client's task, which may have failed an assertion."""
        if life.cancelled() or (fault := life.exception()) is None:
            return
        if not isinstance(fault, AssertionError):
            raise fault  # A crash is not a finding of the checkers. The event loop ends the run.
        self._record_violation(f"{type(fault).__name__}: {fault}")

    def told(self, order: str, what: AdminOutcome):
        """Check the outcome that was reported for an administrative request."""
        if broken := self._acknowledged.told(order, what):
            self._record_violation(broken)

    def _state(self, server: str) -> PoolState:
        state = getattr(self._pool.log.engines[server].machine, "state", None)
        assert isinstance(state, PoolState)
        return state

    def _commands_at(self, index: int) -> tuple[Command, ...]:
        """Return the commands committed at a log index, or () if it is a no-op or was compacted."""
        known = self._commands.get(index)
        if known is None:
            log = self._pool.log
            entry = log.entry(index) if index > log.base[0] else None
            known = (
                () if entry is None else tuple(map(unwrap_audited, decode_entry(entry).commands))
            )
            self._commands[index] = known
            if all(isinstance(command, RenewLease) for command in known):
                self._renewals.add(index)
        return known

    def _trace_entry(self, entry: Entry):
        """Add the committed commands to the trace, except for lease renewals."""
        told = [format_command(c) for c in entry.commands if not isinstance(c, RenewLease)]
        if told:
            self._trace.tell("log", "; ".join(told), entry.index)

    def _record_violation(self, text: str):
        if self.fault is None:
            self.fault = SafetyBroken(f"{self._pool.now():.3f} s: {text}")
