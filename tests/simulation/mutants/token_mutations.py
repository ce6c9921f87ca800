"""Mutants that each remove one rule about prices, caps or leveling."""

from typing import Any

from support.runner.mutants import Mutant
from support.tokens.token_mutants import CAP_IS_EXCEEDED, CHARGE_FALLS_EARLY

from licraft.core.prices import Price
from licraft.schema.checkouts import CheckoutRequest
from licraft.server.checkout.eligibility.pricing import Pricing
from simulation.mutants.mutation import Mutation
from simulation.plan import MOVING, TOKENS

_PLAN: dict[str, Any] = {
    **MOVING,
    **TOKENS,
    "servers": 3,
    "clients": 16,
    "stays": (0.2, 1.0),
    "pauses_s": (0.2, 2.0),
    "duration_s": 20.0,
}
_find_group = Pricing._find_group


def level_at_each_server(
    self: Pricing, client_request: CheckoutRequest, price: Price
) -> tuple[str, tuple[str, ...]]:
    """Programs are leveled only if they happen to ask the same server."""
    group, owner = _find_group(self, client_request, price)
    return f"{group} at {self._license_manager._server}", owner


def _in_simulation(mutant: Mutant) -> Mutation:
    return Mutation(mutant.name, mutant.replaced, 4, _PLAN, killed_by=mutant.killed_by)


TOKEN_MUTANTS = [
    _in_simulation(CHARGE_FALLS_EARLY),
    _in_simulation(CAP_IS_EXCEEDED),
    Mutation(
        "the group pays at two servers",
        {(Pricing, "_find_group"): level_at_each_server},
        4,
        _PLAN,
        killed_by="pays twice",
    ),
]
