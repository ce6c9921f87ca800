"""The parent's leader frees the seats of a site once their lease has surely ended there.

Either of two clocks can show that. The leader's monotonic clock is exact, but starts again with
each leader. The pool clock survives restarts, but needs a wider margin.
"""

from collections.abc import Iterator
from itertools import islice

from licraft.core.log.commands import EndSiteLease, FreeNewSiteSeats
from licraft.core.seats.pool_held_seats import CLOCK_MARGIN_S
from licraft.core.site_records import timeouts
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext

_CHECK_INTERVAL_S = 1.0
_ENDS_PER_ENTRY = 500
_MARGIN_FRACTION = 0.05
"""The part of a lease by which a site's wall clock may be off after a reboot."""


class LeaseExpirer:
    """Proposes the end of the leases that were not renewed."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._check_timer = IntervalTimer(_CHECK_INTERVAL_S)
        self._seen_s: dict[tuple[str, str, int], float] = {}
        """When this server first saw each renewal, by site, lease ID and log index."""

    def tick(self, *, is_leader: bool) -> None:
        """Check the leases. Followers do too, so that a new leader does not start from zero."""
        context = self._context
        if not context.state.sites or not self._check_timer.start_if_due(context.now()):
            return
        ended = list(self._find_ended_leases())
        if ended and is_leader:
            context.proposer.try_commit_once(*islice(ended, _ENDS_PER_ENTRY))

    def _find_ended_leases(self) -> Iterator[EndSiteLease | FreeNewSiteSeats]:
        state = self._context.state
        now = self._context.now()
        before = self._seen_s
        self._seen_s = {}
        for name, site in state.sites.items():
            if site.has_new_seats:
                key = name, site.instance, site.serial
                if now - self._seen_s.setdefault(key, before.get(key, now)) > timeouts.PICKUP_S:
                    yield FreeNewSiteSeats(name)
            leases = [
                (
                    id,
                    lease.index,
                    lease.length_s,
                    state.pool_held[id].free_s if id in state.pool_held else 0,
                )
                for id, lease in site.leases.items()
            ]
            if site.restored_limits is not None:
                length_s = site.longest_restored_lease_s
                leases.append(("", site.restored_index, length_s, site.restored_free_s))
            for id, index, length_s, free_s in leases:
                seen_s = self._seen_s[name, id, index] = before.get((name, id, index), now)
                if state.time_s >= free_s or now - seen_s > hold_time_s(length_s, state.drift):
                    yield EndSiteLease(name, id, index)


def hold_time_s(length_s: float, drift: float) -> float:
    """Return how long after a renewal the parent keeps the seats of a lease of `length_s`."""
    return length_s * (1 + drift) + min(CLOCK_MARGIN_S, length_s * _MARGIN_FRACTION)
