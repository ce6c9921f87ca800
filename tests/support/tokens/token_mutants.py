"""Mutants of the rules for leveling and caps. The property tests and the simulation kill them.

Each keeps the replicated state consistent, so that `licraft.core.pool.invariants` does not notice
it.
"""

from dataclasses import replace

from licraft.core.rules import leveling, quota
from licraft.core.seats.quota import QuotaState
from support.runner.mutants import Mutant

_price_members = leveling.price_members
_try_claim_product = quota._try_claim_product


def charge_for_the_cheapest(members):
    """When a member ends, the charge falls to the price of the cheapest one that remains."""
    prices = _price_members(members)
    return [min(prices)] * len(prices)


def keep_a_group_per_server(state, command, demand, events):
    """A new member does not see the members that other servers have, and pays the full price."""
    group, claims = state.quotas.groups.get(demand.claim.group), state.quotas.claims
    if group and all(command.server not in claims[id].servers for id in group.members):
        claim = replace(demand.claim, group=f"{demand.claim.group} at {command.server}")
        demand = replace(demand, claim=claim)
        command = replace(command, product=demand)
    return _try_claim_product(state, command, demand, events)


def count_one_seat_less(self, feature, demand):
    """A cap lets one seat too many through."""
    by_terms = self.products.get(f"{demand.claim.feature} {feature}", {})
    return sum(by_terms.values()) - 1


CHARGE_FALLS_EARLY = Mutant(
    "the charge falls too early",
    {(leveling, "price_members"): charge_for_the_cheapest},
    killed_by="hold only",
)
CAP_IS_EXCEEDED = Mutant(
    "a cap allows a seat too many",
    {(QuotaState, "count_capped_seats"): count_one_seat_less},
    killed_by="cap is",
)
STATE_MUTANTS = [
    CHARGE_FALLS_EARLY,
    Mutant(
        "the group pays at two servers",
        {(quota, "_try_claim_product"): keep_a_group_per_server},
        killed_by="but cost",
    ),
    CAP_IS_EXCEEDED,
]
