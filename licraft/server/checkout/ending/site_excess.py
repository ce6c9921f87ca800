"""Ends the checkouts at a site that do not fit into the seats that its parent keeps for it.

That happens after a write-off, or when an uncounted feature becomes counted. All servers derive the
same split of the kept seats from the allocation table, and each chooses among its own checkouts.
"""

import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.ledger import LedgerCheckout
from licraft.schema.checkouts import HeartbeatResult
from licraft.schema.problems import SITE_EXCESS
from licraft.server.checkout.modes.seat_modes import SeatModes
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.context import ServerContext
from licraft.server.license.end_warnings import EndWarning
from licraft.server.license.leased_seats import MIN_TTL_S, LeasedSeats, floor_to_ms
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.heartbeat_entries import HeartbeatEntry

_SETTLE_S = 5.0
"""The time for servers to release unused seats, and for the parent to find the missing ones."""
_NOTICE_TTLS = 2
_REVIEW_S = _RETRY_S = 1.0


@dataclass(slots=True)
class _Allowance:
    """What may go on at one server: a number of `seats`, and some leveled groups and job steps."""

    seats: int = 0
    groups: set[str] = field(default_factory=set)
    steps: set[str] = field(default_factory=set)
    may_grow: bool = False
    """Whether another server must end a checkout that may be larger than its own excess."""

    def take(self, checkout: LedgerCheckout) -> bool:
        """Deduct a checkout if it fits, and return whether it does."""
        if checkout.id in self.steps:
            return True
        if checkout.product is not None and checkout.product.is_leveled:
            return checkout.product.group in self.groups
        fits = checkout.count <= self.seats
        self.seats -= checkout.count if fits else 0
        return fits


@dataclass(slots=True)
class _Excess:
    """One feature's excess. `deadlines_s` has each checkout's end by ID: infinite if it fits."""

    began_s: float
    deadlines_s: dict[str, float] = field(default_factory=dict)


class ExcessTerminator:
    """Warns the holders of a site's excess seats, and then ends their checkouts."""

    def __init__(
        self,
        context: ServerContext,
        grants: GrantManager,
        seat_modes: SeatModes,
        leased_seats: LeasedSeats,
    ) -> None:
        self._context = context
        self._grants = grants
        self._seat_modes = seat_modes
        self._leased_seats = leased_seats
        self._review_timer = IntervalTimer(_REVIEW_S)
        self._excess: dict[str, _Excess] = {}

    def tick(self) -> None:
        """Choose the checkouts that must end. Call this while the server has its lease."""
        now = self._context.now()
        leased_seats = self._leased_seats
        self._excess = {
            name: self._excess.get(name) or _Excess(now) for name in leased_seats.list_overdrawn()
        }
        if not self._excess or not self._review_timer.start_if_due(now):
            return
        due: dict[str, list[LedgerCheckout]] = {
            name: []
            for name, excess in self._excess.items()
            if now
            >= min(excess.began_s + _SETTLE_S, leased_seats.covered_until_s(name) - _SETTLE_S)
        }
        for checkout in self._grants.ledger if due else ():
            if checkout.feature in due:
                due[checkout.feature].append(checkout)
        for name, checkouts in due.items():
            self._review(name, checkouts, now)

    def _review(self, feature: str, checkouts: list[LedgerCheckout], now: float) -> None:
        state = self._context.state
        excess = self._excess[feature]
        lingering = self._seat_modes.lingering
        if idle := [each.id for each in checkouts if lingering.is_lingering(each.id)]:
            lingering.end(idle)
            return
        covered_s = self._leased_seats.covered_until_s(feature)
        retained = self._leased_seats.count_kept(feature)
        seats = state.table.features[feature]
        allowance = _find_allowance(
            state, seats, retained, self._context.name, is_covered=now < covered_s
        )
        notice_s = _NOTICE_TTLS * state.longest_ttl_s * (2 if allowance.may_grow else 1)
        before = excess.deadlines_s
        excess.deadlines_s = {}
        for checkout in sorted(checkouts, key=lambda each: (each.granted_at_s, each.id)):
            end_s = before.get(checkout.id, math.inf)
            # From this moment on, its holder may have been told that the checkout has ended.
            is_final = end_s - MIN_TTL_S <= now < covered_s
            if not is_final and allowance.take(checkout):
                end_s = math.inf
            elif end_s == math.inf:
                end_s = now + notice_s
            elif end_s + state.longest_ttl_s * state.drift <= now:  # No `ttl` outlasts `end_s`.
                self._grants.revoke(checkout.id, DenialCode.NO_SEATS)
            excess.deadlines_s[checkout.id] = end_s

    def limit_renewals(self, entries: Iterable[HeartbeatEntry]) -> None:
        """Shorten or withdraw the renewals of excess seats in a heartbeat."""
        overdrawn = self._leased_seats.list_overdrawn()
        for entry in entries if overdrawn else ():
            # A peer has already judged a checkout that it has renewed.
            result = entry.result
            checkout = self._grants.ledger.get(result.id)
            if result.ttl is not None and checkout is not None and checkout.feature in overdrawn:
                entry.result = self._limit_renewal(checkout, entry)

    def _limit_renewal(self, checkout: LedgerCheckout, entry: HeartbeatEntry) -> HeartbeatResult:
        result = entry.result
        excess = self._excess.get(checkout.feature)
        now = self._context.now()
        end_s = excess.deadlines_s.get(checkout.id) if excess else None
        if end_s == math.inf:
            return result
        if end_s is not None and end_s - now < MIN_TTL_S:
            return self._seat_modes.ends.end(checkout, entry, DenialCode.NO_SEATS, SITE_EXCESS)
        # After the lease that covered these seats, the parent has given them away by right.
        left_s = min(end_s or math.inf, self._leased_seats.covered_until_s(checkout.feature)) - now
        if left_s < MIN_TTL_S:
            return HeartbeatResult(entry.fields.id, "pending", retry_after=_RETRY_S)
        result.ttl = floor_to_ms(min(result.ttl or 0.0, left_s))
        if end_s is not None:
            site = f"site {self._leased_seats.uplink.connection.site}"
            text = f"the {site} uses more seats than its parent pool has for it, so this seat ends"
            EndWarning(SITE_EXCESS, f"{end_s:.0f}", site, text).add_to(result, left_s)
        return result


def _find_allowance(
    state: PoolState, seats: FeatureSeats, retained_seats: int, server: str, *, is_covered: bool
) -> _Allowance:
    """Split `retained_seats` among offline seats and bookings, groups and servers, in that order.

    `is_covered` means that the last lease that had all these seats has not ended yet.
    """
    allowance = _Allowance()
    lent = Counter[str]()
    for held in state.pool_held.values():
        if held.feature == seats.feature and (is_covered or held.until_s > state.time_s):
            for id, step in held.lent.items():
                allowance.steps.add(id)
                lent[step.server] += step.count
    left = max(0, retained_seats - (seats.pool_held - seats.leveled) - lent.total())
    for name, group in state.quotas.groups.items():
        if group.feature == seats.feature and group.units <= left:
            allowance.groups.add(name)
            left -= group.units
    # A down server cannot release its unused seats, which must not displace anyone.
    for name in sorted(state.servers, key=lambda each: (not state.servers[each].is_active, each)):
        if name == server:
            break
        allocated = max(0, seats.allocations.get(name, 0) - lent[name])
        allowance.may_grow |= 0 < left < allocated
        left = max(0, left - allocated)
    allowance.seats = left
    return allowance
