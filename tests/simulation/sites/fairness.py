"""Checks that connected pools serve their waiting requests by priority and then by arrival."""

import asyncio
from collections import Counter
from dataclasses import dataclass

from simulation.holders import SafetyBroken
from simulation.sites.offices import Office
from simulation.sites.plan import Timing

STATED_DELAY_S = 2.0
"""Within this time, docs/reference/sites.rst lets a request pass one that waits in another pool."""


@dataclass(eq=False)
class Waiting:
    """A request that has no response yet."""

    id: str
    office: Office
    is_urgent: bool
    since_s: float

    def __repr__(self) -> str:
        return f"{'urgent ' * self.is_urgent}{self.id} at {self.office.name} ({self.since_s:.1f} s)"


class FairnessChecker:
    """Sees all requests for one feature, any seat of which would serve each of them."""

    def __init__(self, timing: Timing, parent: Office, tally: Counter[str]):
        self._parent, self._tally = parent, tally
        self._loop = asyncio.get_running_loop()
        self.delay_s = STATED_DELAY_S + 4 * timing.tick_s
        self._settling_s = timing.ttl_s + 2 * timing.lease_s
        self._waiting: list[Waiting] = []

    def add(self, id: str, office: Office, *, is_urgent: bool) -> Waiting:
        """Record a request that is being sent."""
        self._waiting.append(Waiting(id, office, is_urgent, self._loop.time()))
        return self._waiting[-1]

    def remove(self, request: Waiting, *, is_granted: bool):
        """Record the end of a wait. The seats of those that it passed may be on their way."""
        self._waiting.remove(request)
        for other in self._waiting if is_granted else ():
            if other.office is not request.office and self._are_connected(request, other):
                self._tally["grants judged for their order between pools"] += 1
                if self._comes_first(other, request):
                    self._loop.call_later(self.delay_s, self._require_served, other, request)

    def _comes_first(self, request: Waiting, other: Waiting) -> bool:
        if request.is_urgent == other.is_urgent:
            return request.since_s + self.delay_s < other.since_s
        return request.is_urgent and request.since_s + self.delay_s < self._loop.time()

    def _are_connected(self, *requests: Waiting) -> bool:
        since_s = min(each.since_s for each in requests) - self._settling_s
        offices = (self._parent, *(each.office for each in requests))
        return all(each.is_connected_since(since_s) for each in offices)

    def _require_served(self, request: Waiting, granted: Waiting):
        if request in self._waiting and self._are_connected(request, granted):
            raise SafetyBroken(f"unfair: {granted} has passed {request}, which is still waiting")
