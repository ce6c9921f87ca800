"""Derives a feature's `SeatCounts` from the replicated state and the use at each server."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from licraft.core.counting.site_seats import SiteTotals, sum_site_seats
from licraft.core.licenses.license import CodeStatus
from licraft.core.pool.state import PoolState, ServerStatus
from licraft.core.seat_counts import SEAT, SeatCounts
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import HoldPurpose, count_idle_held_seats


@dataclass(frozen=True, slots=True)
class PoolHeldTotals:
    """The idle booked seats and the sites' seats, by feature."""

    booked: Counter[str]
    sites: SiteTotals


def sum_pool_held_seats(state: PoolState) -> PoolHeldTotals:
    """Add up the pool-held seats of all features. This looks at every one of them."""
    return PoolHeldTotals(
        count_idle_held_seats(state.pool_held, HoldPurpose.BOOKING), sum_site_seats(state)
    )


def list_reported_use(state: PoolState, seats: FeatureSeats) -> dict[str, int]:
    """Return each server's last reported use, without seats that have since left its allocation."""
    return {
        name: min(server.in_use.get(seats.feature, 0), seats.allocations.get(name, 0))
        for name, server in state.servers.items()
    }


def list_down_seats(
    state: PoolState, seats: FeatureSeats, in_use_by_server: Mapping[str, int]
) -> dict[str, int]:
    """Return the unreported seats that each down or recovering server may have granted."""
    found = {}
    for name, server in state.servers.items():
        unused = seats.allocations.get(name, 0) - in_use_by_server.get(name, 0)
        if server.status is not ServerStatus.DOWN:
            unused = min(unused, server.unconfirmed.get(seats.feature, 0))
        if unused > 0 and not server.reclaimed:
            found[name] = unused
    return found


def count_seats(
    state: PoolState,
    seats: FeatureSeats,
    in_use_by_server: Mapping[str, int],
    pool_held: PoolHeldTotals | None = None,
    *,
    unit: str = SEAT,
    reservations: Sequence[tuple[str, int]] = (),
    lingering: int = 0,
    wanted: int = 0,
    has_lease: bool = True,
    claimable: int | None = None,
) -> SeatCounts:
    """Count a feature's seats, given the seats in use at each server.

    Without `pool_held`, all seats that are `away` count as offline. That is enough for a denial,
    which must not look at every booking and lease.
    """
    name = seats.feature
    total = None if seats.is_unlimited else seats.shown_in_service
    counts = SeatCounts(
        unit=unit, total=total, online=sum(in_use_by_server.values()), leveled=seats.leveled
    )
    counts.lingering = lingering
    if pool_held is not None:
        counts.booked = pool_held.booked[name]
        counts.at_sites = pool_held.sites.leased[name]
        counts.in_use_at_sites = pool_held.sites.in_use[name]
    counts.offline = seats.pool_held - seats.leveled - counts.booked - counts.at_sites
    if reservations:
        counts.reserved = sum(
            split_reserved_seats(state, seats, in_use_by_server, reservations).values()
        )
    if (users := state.named_users.get(name)) is not None and users.limit:
        counts.places = users.limit
        counts.places_assigned = users.taken
    return counts.add_up(
        is_valid=has_lease and seats.status is CodeStatus.VALID,
        is_over=seats.excess_seats > 0,
        down=sum(list_down_seats(state, seats, in_use_by_server).values()),
        wanted=wanted,
        claimable=claimable,
    )


def split_reserved_seats(
    state: PoolState,
    seats: FeatureSeats,
    in_use_by_server: Mapping[str, int],
    reservations: Sequence[tuple[str, int]],
) -> dict[str, int]:
    """Return the unused seats of each policy reservation, by the name of its quota counter."""
    unused = max(0, seats.deployed - seats.pool_held - sum(in_use_by_server.values()))
    return state.quotas.idle_reserved_seats(seats.deployed, unused, reservations)
