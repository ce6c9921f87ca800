"""A mutant that removes one rule of the protocol, together with the runs that must kill it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from support.runner.mutants import Mutant


@dataclass(frozen=True)
class Mutation(Mutant):
    """It must be killed within `seeds` runs of `plan`, by its `scenario`, or by both."""

    seeds: int = 0
    plan: dict[str, Any] = field(default_factory=dict)
    scenario: Callable[[], None] | None = None
