"""Stores a site's leases at its parent, each with its pool-held seats and its quota claim."""

from dataclasses import replace
from math import ceil

from licraft.core.client_identity import ClientIdentity
from licraft.core.counting.lease_admission import make_lease_claim
from licraft.core.pool.state import PoolState
from licraft.core.seats.pool_held_seats import CLOCK_MARGIN_S, HoldPurpose, PoolHeldSeats
from licraft.core.site_records.sites import SiteLease, site_lease_id


def store_lease(state: PoolState, name: str, id: str, lease: SiteLease, count: int) -> None:
    """Record leased seats as pool-held, and count them toward the quotas of their class."""
    state.sites[name].leases[id] = lease
    feature = lease.seat_class.feature
    holding = state.pool_held.get(id)
    if holding is None or lease.index == state.index:
        until_s = state.median_wall_clock_s + lease.length_s
        free_s = find_free_time_s(state, lease.length_s)
        holding = PoolHeldSeats(
            HoldPurpose.SITE, feature, 0, identify_site(name), until_s, free_s, name
        )
    holding.count = count
    state.pool_held[id] = holding
    state.quotas.replace_claim(id, make_lease_claim(state, lease.seat_class, count))


def identify_site(name: str) -> ClientIdentity:
    """Return the client that stands for a site as the holder of its seats."""
    return ClientIdentity("", f"site {name}", "", 0, "")


def find_free_time_s(state: PoolState, length_s: int) -> int:
    """Return when, on the pool clock, a lease that is given now has surely ended at the site."""
    return state.time_s + ceil(length_s * (1 + state.drift)) + CLOCK_MARGIN_S


def remove_lease(state: PoolState, name: str, id: str) -> None:
    """Forget a lease. The caller returns its seats to the allocation table."""
    del state.sites[name].leases[id]
    state.pool_held.pop(id, None)
    state.quotas.remove_claim(id)


def move_leased_seats(state: PoolState, name: str, old_id: str, part: SiteLease) -> None:
    """Move the `promised` seats of `part` from a lease to its class. They keep their end."""
    leases = state.sites[name].leases
    old = state.pool_held[old_id]
    count = part.promised
    id = site_lease_id(name, part.instance, part.seat_class.id)
    if part.seat_class.feature != old.feature or not may_store_lease(state, id, part):
        return
    left = leases[old_id]
    used = min(count, leases[old_id].in_use)
    left = replace(left, promised=max(0, left.promised - count), in_use=left.in_use - used)
    store_lease(state, name, old_id, left, old.count - count)
    known = leases.get(id) or replace(part, promised=0, offered=0)
    holding = state.pool_held.setdefault(id, replace(old, count=0, lent={}))
    holding.until_s = max(holding.until_s, old.until_s)
    holding.free_s = max(holding.free_s, old.free_s)
    merged = replace(
        part,
        length_s=max(known.length_s, part.length_s),
        promised=known.promised + count,
        offered=known.offered + part.offered,
        in_use=known.in_use + used,
        succession=known.succession,
    )
    store_lease(state, name, id, merged, holding.count + count)


def may_store_lease(state: PoolState, id: str, lease: SiteLease) -> bool:
    """Return whether the feature exists, and `id` names no other holding."""
    holding = state.pool_held.get(id)
    feature = lease.seat_class.feature
    is_own = holding is None or (holding.purpose is HoldPurpose.SITE and holding.feature == feature)
    return is_own and "@" not in id and feature in state.table.features
