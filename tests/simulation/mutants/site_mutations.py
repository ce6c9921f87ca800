"""Mutants that each remove one rule about quotas or offline seats."""

from typing import Any

from licraft.core.pool.state import PoolState
from licraft.core.rules import pool_held_seats
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.policies.policy import QuotaDemand
from licraft.server.checkout.quotas.claim_cache import ClaimCache
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from simulation.mutants.mutation import Mutation
from simulation.plan import FULL

_RULED: dict[str, Any] = {
    **FULL,
    "servers": 3,
    "features": {"cad": 9},
    "limit": 3,
    "travellers": 6,
    "revives": False,
    "calm_s": 5.0,
}
_BRIEF: dict[str, Any] = {
    "features": {"cad": 40},
    "clients": 16,
    "travellers": 0,
    "seats": 1,
    "stays": (0.05, 1.0),
    "pauses_s": (0.2, 1.0),
    "duration_s": 15.0,
}


def assume_claim_is_committed(self: QuotaClaimer, id: str, count: int, demand: QuotaDemand) -> bool:
    """A pending checkout gets its seats without a committed quota claim."""
    return True


def free_too_soon(state: PoolState, until_s: int) -> int:
    """Offline seats are free again while somebody uses them."""
    return until_s - 30


def at_both_places(self: FeatureSeats, server: str, count: int):
    """A server keeps seats in its allocation although they are checked out offline."""
    self.pool_held += count
    self.deployed += count


def cover_a_second_checkout(self: ClaimCache, id: str, count: int, demand: QuotaDemand) -> bool:
    """A share that is in use also covers another checkout."""
    return any(share.limits == demand.limits for share in self.by_id.values())


SITE_MUTANTS = [
    Mutation(
        "grants two checkouts from one share",
        {(ClaimCache, "use_idle"): cover_a_second_checkout},
        2,
        {**_RULED, **_BRIEF, "shares": True},
    ),
    Mutation(
        "grants a checkout without the right that it needs",
        {(QuotaClaimer, "has_claim"): assume_claim_is_committed},
        2,
        _RULED,
    ),
    Mutation(
        "frees offline seats before their time is over",
        {(pool_held_seats, "_earliest_safe_release_time_s"): free_too_soon},
        4,
        _RULED,
    ),
    Mutation(
        "leaves seats that are used offline to their server",
        {(FeatureSeats, "move_to_pool_held"): at_both_places},
        2,
        _RULED,
    ),
]
