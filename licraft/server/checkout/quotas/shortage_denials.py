"""The denial of a request for which a feature has too few seats. Dry runs get the same one."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.seat_counting import count_seats, list_down_seats, sum_pool_held_seats
from licraft.core.seat_counts import SEAT, SeatCounts
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.schema.problems import (
    OVER_LICENSE,
    QUEUED,
    SEATS_MOVING,
    SEATS_WITHHELD,
    SERVER_DOWN,
    Problem,
)
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.denial_helpers import build_feature_denial, describe_use
from licraft.server.checkout.model.responses import UNCOUNTED_HAS_ENDED, ResponseBuilder
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.checkout.quotas.product_quotas import describe_price
from licraft.server.context import ServerContext
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.pool_use import list_use
from licraft.util.plurals import format_count, format_list

_NOT_BORROWED = "it is uncounted, but this server could not borrow seats in time: try again"
MAX_HOLDS_ITEMIZED = 200
"""With more pool-held entries, a denial gives only their sum, so that denying stays cheap."""


@dataclass(eq=False, repr=False)
class ShortageDenials:
    """Says where a feature's seats are. It decides nothing, and its cost is bounded."""

    _context: ServerContext
    _grants: GrantManager
    _responses: ResponseBuilder
    _policy_evaluator: PolicyEvaluator

    def count(self, seats: FeatureSeats, use: Mapping[str, int] | None = None) -> SeatCounts:
        """Count a feature's seats in as much detail as a denial needs."""
        use = list_use(self._grants, seats) if use is None else use
        unit = self._responses.unit_of(seats.feature)
        return count_seats(self._context.state, seats, use, unit=unit)

    def explain_failed_search(self, request: SeatRequest, seats: FeatureSeats) -> Problem:
        """Return the denial for a request that was admitted, and found too few seats."""
        use = list_use(self._grants, seats)
        is_waited_for = self._is_waited_for(seats)
        has_searched = (
            self._context.now() < self._grants.queue(seats.feature).request_backoff_until_s
            or any(borrow.exhausted and borrow.need for borrow in seats.pending.values())
            or (not is_waited_for and request.count <= self.count(seats, use).reachable)
        )
        if has_searched and request.count <= seats.deployed:
            use |= self._list_used_up_peers(seats, request.count)
        return self.explain(request, seats, use, is_waited_for=is_waited_for)

    def _is_waited_for(self, seats: FeatureSeats) -> bool:
        own_name = self._context.name
        servers = self._context.state.servers
        return (
            bool(self._grants.queue(seats.feature).waiters)
            or bool(self._grants.queue(seats.feature).placeholders)
            or any(each.need and name != own_name for name, each in seats.pending.items())
            or any(
                seats.feature in each.waiting for name, each in servers.items() if name != own_name
            )
        )

    def _list_used_up_peers(self, seats: FeatureSeats, count: int) -> dict[str, int]:
        """Return the use of the peers that have just lent all their unused seats.

        That is more recent than their last reports.
        """
        own_name = self._context.name
        connected = self._context.raft_status().connected
        if (
            seats.is_unlimited
            or seats.excess_seats
            or explain_borrowing_limit(seats, own_name, count)
        ):
            return {}
        return {
            name: max(0, seats.allocations.get(name, 0) - server.unconfirmed.get(seats.feature, 0))
            for name, server in self._context.state.servers.items()
            if name != own_name and name in connected and server.may_grant
            if name not in seats.pending or not seats.pending[name].need
        }

    def explain(
        self,
        request: SeatRequest,
        seats: FeatureSeats,
        use: Mapping[str, int] | None = None,
        *,
        claimed: int = 0,
        reserved: int = 0,
        is_waited_for: bool = False,
        away: str = "",
    ) -> Problem:
        """Return the denial, given the `use` at each server.

        `claimed` seats have quota claims, so they are taken even if no server has reported them
        yet. `reserved` seats must stay unused for other users. `away` is a more detailed
        description of the offline, booked and leased seats.
        """
        use = list_use(self._grants, seats) if use is None else use
        counts = self.count(seats, use)
        site = self._responses.site
        if claimed > counts.taken:
            counts = replace(counts, online=counts.online + claimed - counts.taken)
            counts.add_up(down=counts.held_for_down)
        cause: str | None
        if seats.has_unlimited_seats:
            text = UNCOUNTED_HAS_ENDED if seats.is_ending_unlimited else _NOT_BORROWED
            cause = SEATS_MOVING
        else:
            reason, cause = self._find_reason(seats, counts, request.count, is_waited_for)
            text = self._describe_counts(request, seats, counts, away)
            text += self._describe_down_seats(seats, counts, use) + reason
        denial = build_feature_denial(
            409,
            DenialCode.NO_SEATS,
            seats.feature,
            text,
            cause=cause,
            in_use=counts.taken,
            held_for_down=counts.held_for_down or None,
            is_recovery=bool(counts.held_for_down)
            and self._list_conditions(seats, use) == ["recovering"],
            reserved=reserved or None,
            deployed=seats.shown_in_service,
            waiting=len(self._grants.queue(seats.feature).waiters),
            unit=None if counts.unit == SEAT else counts.unit,
        )
        if cause != SEATS_MOVING:
            denial.entitled = None if site is None else site.max_leasable_seats(seats.feature)
            denial.detail = denial.detail if request.product is None else text
        return denial

    def _describe_counts(
        self, request: SeatRequest, seats: FeatureSeats, counts: SeatCounts, away: str
    ) -> str:
        if request.product is not None:
            if self._responses.site is None and request.count > seats.deployed:
                return f"{describe_price(request)} and the pool has only {seats.deployed}"
            return (
                f"{describe_price(request)} and {format_count(counts.reachable, 'is', 'are')} free"
            )
        text = describe_use(request.count, counts.taken, seats.deployed, counts.unit)
        if away:
            return f"{text}, of which {away}"
        return f"{text}, including {self._itemize_away_seats(seats)}" if counts.away else text

    def _itemize_away_seats(self, seats: FeatureSeats) -> str:
        """Name the offline seats, and the idle ones that other views do not count as in use."""
        state = self._context.state
        if len(state.pool_held) > MAX_HOLDS_ITEMIZED:
            where = "offline, booked or at sites" if state.sites else "offline or booked"
            return f"{count_seats(state, seats, {}).away} {where}"
        counts = count_seats(state, seats, {}, sum_pool_held_seats(state))
        numbers = {
            "offline": counts.offline,
            "in use at sites": counts.in_use_at_sites,
            "idle at sites": counts.idle_at_sites,
            "booked but idle": counts.booked,
        }
        return format_list([f"{count} {name}" for name, count in numbers.items() if count])

    def _list_conditions(
        self, seats: FeatureSeats, in_use_by_server: Mapping[str, int]
    ) -> list[str]:
        """Return whether the servers whose seats are held are `down`, `recovering` or both."""
        state = self._context.state
        names = list_down_seats(state, seats, in_use_by_server)
        return sorted({"recovering" if state.servers[name].is_active else "down" for name in names})

    def _describe_down_seats(
        self, seats: FeatureSeats, counts: SeatCounts, in_use_by_server: Mapping[str, int]
    ) -> str:
        if not counts.held_for_down:
            return ""
        state = self._context.state
        reservations = self._policy_evaluator.active_reservations(seats.feature)
        held = count_seats(state, seats, in_use_by_server, reservations=reservations).held_for_down
        held = min(held, counts.held_for_down)
        names = list_down_seats(state, seats, in_use_by_server)
        conditions = self._list_conditions(seats, in_use_by_server)
        whose = f"the clients of {' and '.join(names)}, now {' or '.join(conditions)}"
        reserved = counts.held_for_down - held  # Other views show these as reserved.
        if not held:
            some = format_count(reserved, "reserved one is", "reserved ones are")
            return f"; {some} held for {whose}"
        text = f"; {format_count(held, 'more is', 'more are')} held for {whose}"
        return f"{text}, besides {format_count(reserved, 'reserved one')}" if reserved else text

    def _find_reason(
        self, seats: FeatureSeats, counts: SeatCounts, count: int, is_waited_for: bool
    ) -> tuple[str, str | None]:
        """Return why the unused seats do not help, as the end of a message and as a `cause`."""
        site = self._responses.site
        if count <= counts.unused and seats.excess_seats and site is None:
            limit = seats.desired_seats_in_service
            retired = f"{counts.unit}s are retired as they are checked in"
            source = "an administrator has left" if seats.retired else "the license has"
            return f"; {source} only {limit}, so {retired}", OVER_LICENSE
        if count <= counts.reachable:
            if bound := explain_borrowing_limit(seats, self._context.name, count):
                return bound, None
            if is_waited_for:
                return "; the unused ones are held for earlier requests that asked for more", QUEUED
        elif count <= counts.unused:
            return "", SERVER_DOWN
        if site is not None:
            return site.explain_shortage(seats.feature, count), None
        if seats.shown_withheld:
            more = format_count(seats.shown_withheld, "more is", "more are")
            return f"; {more} withheld for sites after a restore", SEATS_WITHHELD
        is_stuck = count <= counts.reachable
        return "; the unused ones cannot be obtained right now" if is_stuck else "", None


def explain_borrowing_limit(seats: FeatureSeats, server: str, count: int) -> str:
    """Return a message suffix if borrowing settings keep free seats away from `server`."""
    here = seats.allocations.get(server, 0)
    cap = seats.borrowing_limits_at(server).cap
    if not seats.may_borrow(server):
        return f"; {server} has {here} of them, and borrowing is off there"
    if cap is not None and cap < max(here + 1, count):
        return f"; {server} has {here} of them, and may not borrow beyond {cap}"
    others = [name for name in seats.allocations if name != server]
    if any(seats.lendable_seats(name) < seats.allocations[name] for name in others):
        return (
            "; other servers cannot lend theirs, because borrowing is off there or a floor is set"
        )
    return ""
