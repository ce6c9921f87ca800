"""The rules of the replicated state: one function for each command, marked by `@applies`.

A rule takes the state, the command and a list of events. It changes the state, adds an event for
each change that servers have to follow, and returns the command's outcome. A command that does not
fit the state never changes it.
"""

from licraft.core.rules import (
    administrators,
    audited,
    bookings,
    borrows,
    kept,
    licenses,
    membership,
    moves,
    notices,
    policies,
    pool_clock,
    restoring,
    rights,
    settings,
    shares,
    up_and_down,
    waiting,
)
from licraft.core.rules.registry import RULES

__all__ = [
    "RULES",
    "administrators",
    "audited",
    "bookings",
    "borrows",
    "kept",
    "licenses",
    "membership",
    "moves",
    "notices",
    "policies",
    "pool_clock",
    "restoring",
    "rights",
    "settings",
    "shares",
    "up_and_down",
    "waiting",
]
