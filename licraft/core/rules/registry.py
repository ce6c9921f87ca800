"""The registry that maps each command type to the rule that applies it."""

from collections.abc import Callable
from typing import Any

from licraft.core.command_outcomes import CommandOutcome
from licraft.core.log.commands import Command
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState

type Rule[C: Command] = Callable[[PoolState, C, list[Event]], CommandOutcome]

RULES: dict[type[Command], Rule[Any]] = {}
"""The rule for each command type."""


def rule_for[C: Command](kind: type[C]) -> Callable[[Rule[C]], Rule[C]]:
    """Return a decorator that registers a function as the rule for the command type `kind`."""

    def register(rule: Rule[C]) -> Rule[C]:
        RULES[kind] = rule
        return rule

    return register
