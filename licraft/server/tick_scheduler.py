"""Schedules a server's ticks, in which its components do their periodic work.

A busy server ticks every `tick_s`. After `IDLE_AFTER_S` without activity, ticks are up to
`IDLE_TICK_S` apart, but never later than the next deadline. Any activity then triggers a tick
immediately.
"""

import asyncio

from licraft.core.log.commands import RenewLease
from licraft.core.log.events import AppliedEntry
from licraft.server.consensus.lease_renewal import LeaseRenewer
from licraft.server.consensus.server_lease import ServerLease
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream
from licraft.server.leader import LeaderDuties
from licraft.server.seats.grants import GrantManager
from licraft.system.timer_coalescing import seconds_until_next_period

IDLE_AFTER_S = 5.0
"""The quiet time before a server goes idle. By then all follow-up work, such as reports, is
done.
"""
IDLE_TICK_S = 1.0
IDLE_TICK_IN_USE_S = 0.25
"""The longest idle interval while seats are in use, so that a dead client's seats are freed on
time.
"""


class TickScheduler:
    """Decides when this server next runs its periodic work (a tick)."""

    def __init__(
        self,
        context: ServerContext,
        lease: ServerLease,
        lease_renewer: LeaseRenewer,
        grants: GrantManager,
        events: EventStream,
        leader: LeaderDuties,
    ) -> None:
        self._tick_s = context.config.tick_s
        self._lease = lease
        self._lease_renewer = lease_renewer
        self._grants = grants
        self._events = events
        self._leader = leader
        self._now = context.clock.now
        self.is_idle = False
        """Whether the server has no imminent work."""
        self._awake_until_s = self._latest_s = float("-inf")
        self._longest_s = IDLE_TICK_S
        self._sleep_future: asyncio.Future[bool] | None = None

    def wake(self) -> None:
        """Run the server's periodic work frequently for a while, because there was activity."""
        self._awake_until_s = self._now() + IDLE_AFTER_S
        self.is_idle = False
        self._interrupt_sleep()

    def on_entry_applied(self, applied: AppliedEntry) -> None:
        """Leave idle mode because a Raft log entry was applied.

        An entry that only renews leases does not count as activity. It only changes when the
        server's periodic work is next due.
        """
        if not all(isinstance(event, RenewLease) for event in applied.events):
            self.wake()
        elif applied.events:
            self._interrupt_sleep(is_due=False)

    def is_tick_due(self) -> bool:
        """Return whether the server's periodic work (a tick) should run now.

        The caller must already have waited the minimum interval, `tick_s`, since the last tick.
        """
        return (
            not self.is_idle or self._now() >= self._latest_s or self._seconds_until_deadline() <= 0
        )

    def update_idle_state(self) -> None:
        """Decide, after a round of periodic work, whether the server can enter idle mode."""
        now = self._now()
        self.is_idle = now >= self._awake_until_s and self._can_go_idle()
        self._longest_s = IDLE_TICK_IN_USE_S if len(self._grants.ledger) else IDLE_TICK_S
        self._latest_s = now + self._longest_s

    async def wait_for_next_tick(self) -> None:
        """Sleep until the next tick is due."""
        if not self.is_idle:
            await asyncio.sleep(self._tick_s)
            return
        loop = asyncio.get_running_loop()
        is_due = False
        while not is_due:
            self._sleep_future = loop.create_future()
            pause_s = max(
                self._tick_s,
                min(self._seconds_until_deadline(), seconds_until_next_period(self._longest_s)),
            )
            timer = loop.call_later(pause_s, self._interrupt_sleep)
            try:
                is_due = await self._sleep_future
            finally:
                timer.cancel()
                self._sleep_future = None

    def _interrupt_sleep(self, *, is_due: bool = True) -> None:
        if self._sleep_future is not None and not self._sleep_future.done():
            self._sleep_future.set_result(is_due)

    def _seconds_until_deadline(self) -> float:
        """Return the seconds until a lease renewal or one of the leader's duties is due."""
        return min(self._lease_renewer.seconds_until_due(), self._leader.seconds_until_next_duty())

    def _can_go_idle(self) -> bool:
        """Return whether this server is serving normally and has no pending work.

        Pending work is an event that has not been emitted, a checkout request in the queue, or an
        unfinished request to borrow seats from another server.
        """
        lease = self._lease
        is_working = lease.may_grant() or (lease.is_witness and lease.is_valid())
        if not is_working or self._events.has_backlog:
            return False
        return not self._grants.wait_queue.busy_queues() and not self._leader.has_open_borrows()
