"""A site's part in the company-wide queue.

While another pool waits for a feature, it is *contested*. The site then returns each seat above its
floor that is checked in, and its requests wait in the parent's queue (see `queueing`). A request
gets its *turn* at the site when the parent has served it. None of this affects safety.
"""

import asyncio
import math
from collections.abc import Mapping, Sequence

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import SetTurns
from licraft.core.site_records import timeouts
from licraft.server.context import ServerContext
from licraft.server.sites.messages import (
    Contested,
    FeatureReport,
    LeaseAnswer,
    LeaseRequest,
    QueuedRequest,
)

_RECENT_S = 0.25
_RECENT_AFTER_PROBE_S = 2.0


class TurnTracker:
    """What the site's leader has heard about contested features, and who may be served."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self.contested: Contested | None = None
        """The contested features, or None if either pool is too old to take turns."""
        self.stalled_features: Sequence[str] = ()
        """Their requests take turns even if no other pool waits (see `stalled_requests`)."""
        self._turns: dict[str, dict[str, float]] = {}
        """When each turn ends, by feature and ticket."""
        self._queued: set[tuple[str, QueuedRequest]] = set()
        self._commit: asyncio.Future[CommandOutcome] | None = None
        self._heard_s = -math.inf
        self._silent_since_s = math.inf
        self._has_probed = False

    def start_leading(self, contested: Sequence[str]) -> None:
        """Keep the previous leader's features contested until the parent answers."""
        self.contested = {name: [] for name in contested}
        self._silent_since_s = self._context.now()

    def record_request(self) -> None:
        """Start to wait for an answer, unless an earlier request got none."""
        self._silent_since_s = min(self._silent_since_s, self._context.now())

    def record_contested(self, contested: Contested | None) -> None:
        """Record the contested features in any answer of the parent."""
        self.contested = contested
        self._heard_s = self._context.now()
        self._silent_since_s = math.inf

    def record_answer(self, request: LeaseRequest, response: LeaseAnswer) -> None:
        """Start the turns of the requests for which an answer has seats."""
        self.record_contested(response.contested)
        self._queued = _index_queues(request.features)
        for name, tickets in response.served.items():
            ends_s = self._context.now() + timeouts.TURN_S
            self._turns.setdefault(name, {}).update(dict.fromkeys(tickets, ends_s))
        self._queued = {
            (name, each)
            for name, each in self._queued
            if each.ticket not in response.served.get(name, ())
        }
        for name, lease in response.leases.items() if self.contested else ():
            report = request.features.get(name)
            if self.contested and report and report.first and lease.seats != report.keeps:
                # A request without a ticket has got its seats. The next poll repeats the news.
                self.contested.pop(name, None)

    def has_new_requests(self, reports: Mapping[str, FeatureReport]) -> bool:
        """Return whether the parent's queue has other requests than these reports."""
        return self._queued != _index_queues(reports)

    def probe_if_needed(self) -> bool:
        """Return whether the next request must test the link instead of returning seats.

        Seats that are returned over a link that hangs are of no use to anyone until it recovers.
        """
        recent_s = _RECENT_AFTER_PROBE_S if self._has_probed else _RECENT_S
        takes_turns = bool(self.contested or self.stalled_features)
        self._has_probed = takes_turns and self._context.now() > self._heard_s + recent_s
        return self._has_probed

    def publish(self) -> bool:
        """Tell the site's servers whose turn it is. Return whether that is committed."""
        now = self._context.now()
        uplink = self._context.state.uplink
        if self.contested is not None and now > self._silent_since_s + timeouts.SILENCE_S:
            self.contested = {}
            self.stalled_features = ()
        names = () if self.contested is None else (*self.contested, *self.stalled_features)
        self._turns = {
            name: {ticket: s for ticket, s in self._turns.get(name, {}).items() if now < s}
            for name in names
        }
        turns = {name: tuple(tickets) for name, tickets in self._turns.items()}
        if self._commit is not None and not self._commit.done():
            return False
        if uplink is None or turns == uplink.turns:
            return True
        self._commit = self._context.proposer.submit(SetTurns(turns))
        return False


def _index_queues(reports: Mapping[str, FeatureReport]) -> set[tuple[str, QueuedRequest]]:
    return {(name, each.without_age()) for name, report in reports.items() for each in report.queue}
