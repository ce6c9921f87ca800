"""Prices: how many units of a counted feature a product costs.

A *price code* is a license code that has no seats of its own. It says that its feature, the
*product*, is paid with seats of another, the *counted feature*. Those seats are called *units*.
`docs/tokens.rst` describes the rules for users.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

PRICES_SINCE = 4
"""The first state version in which a license may have price codes."""

PriceSteps = tuple[tuple[int, int], ...]
"""A price table: (up to this many seats, units), in ascending order."""


@dataclass(frozen=True, slots=True)
class Price:
    """The terms of a price code: either `per_seat` units for each seat, or a table of `steps`."""

    paid_with: str
    per_seat: int = 0
    steps: PriceSteps = ()
    cap: int | None = None
    """The most seats of the product that may be in use at once."""
    level: tuple[str, ...] = ()
    """The client attributes in which programs must agree to be leveled (see `core.leveling`)."""
    add_up: bool = False
    """Whether leveled seats of the product are added up before the price is looked up."""
    order: int = 1
    """The position among the product's prices. The lowest is tried first."""

    def units_for(self, count: int) -> int | None:
        """Return the price of `count` seats, or None if that is beyond the table's last step."""
        if not self.steps:
            return self.per_seat * count
        for most, units in self.steps:
            if count <= most:
                return units
        return None

    @property
    def text(self) -> str:
        """The price as a vendor writes it: `25` or `1:5,4:8,9:12`."""
        return ",".join(f"{most}:{units}" for most, units in self.steps) or str(self.per_seat)


class Product(NamedTuple):
    """The label on a checkout of units: the feature and the count that the program asked for."""

    feature: str
    seats: int
    is_leveled: bool = False
    """Whether the pool holds the units, so that the checkout itself has none."""
