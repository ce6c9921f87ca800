"""The pace of a server's ticks: often while anything happens, seldom while nothing does.

While a server is at work its ticks are `tick_s` apart. Once nothing has happened for `AWAKE_S` they
are up to `REST_S` apart, and never later than the next thing that is due. Any activity then has the
next tick come at once.
"""

from __future__ import annotations

import asyncio

from licraft.core.commands import RenewLease
from licraft.core.events import Applied
from licraft.machine.timers import until_next
from licraft.server.events.stream import Events
from licraft.server.leader import Leader
from licraft.server.log.here import Here
from licraft.server.log.renewals import Renewals
from licraft.server.log.server_lease import ServerLease
from licraft.server.seats.grants import Grants

AWAKE_S = 5.0
"""By then all that follows on a call or a change by itself has been done, reports among it."""
REST_S = 1.0
HELD_S = 0.25
"""The longest rest while seats are in use: those of a lost client are to come free in time."""


class Pace:
    """Finds out when the next tick of one server is due."""

    def __init__(
        self,
        here: Here,
        lease: ServerLease,
        renewals: Renewals,
        grants: Grants,
        events: Events,
        leader: Leader,
    ) -> None:
        self._tick_s = here.config.tick_s
        self._lease = lease
        self._renewals = renewals
        self._grants = grants
        self._events = events
        self._leader = leader
        self._now = here.clock.now
        self.rests = False
        """Whether there is nothing to do soon."""
        self._awake_until_s = self._latest_s = float("-inf")
        self._longest_s = REST_S
        self._resting: asyncio.Future[bool] | None = None

    def wake(self) -> None:
        """Have ticks come soon for a while: something has happened."""
        self._awake_until_s = self._now() + AWAKE_S
        self.rests = False
        self._end_rest()

    def follow(self, applied: Applied) -> None:
        """Have ticks come soon after a change. After a renewal only the next one is due later."""
        if not all(isinstance(event, RenewLease) for event in applied.events):
            self.wake()
        elif applied.events:
            self._end_rest(is_due=False)

    def is_due(self) -> bool:
        """Whether there is something to do, `tick_s` after the last tick."""
        return not self.rests or self._now() >= self._latest_s or self._left_s() <= 0

    def ticked(self) -> None:
        """Decide after a tick whether this server may rest."""
        now = self._now()
        self.rests = now >= self._awake_until_s and self._is_quiet()
        self._longest_s = HELD_S if len(self._grants.record) else REST_S
        self._latest_s = now + self._longest_s

    async def rest(self) -> None:
        """Return when it is time for the next tick."""
        if not self.rests:
            await asyncio.sleep(self._tick_s)
            return
        loop = asyncio.get_running_loop()
        is_due = False
        while not is_due:
            self._resting = loop.create_future()
            pause_s = max(self._tick_s, min(self._left_s(), until_next(self._longest_s)))
            timer = loop.call_later(pause_s, self._end_rest)
            try:
                is_due = await self._resting
            finally:
                timer.cancel()
                self._resting = None

    def _end_rest(self, *, is_due: bool = True) -> None:
        if self._resting is not None and not self._resting.done():
            self._resting.set_result(is_due)

    def _left_s(self) -> float:
        """Seconds until the lease of this server, or another's, needs something done."""
        return min(self._renewals.rest_s(), self._leader.rest_s())

    def _is_quiet(self) -> bool:
        """Whether this server serves, and nobody waits for seats or to be told of any."""
        if not self._lease.may_grant() or self._events.has_more:
            return False
        return not self._grants.waiting.busy_queues() and not self._leader.any_borrow()
