"""Prices: how many units of a counted feature a product costs.

A *price code* is a license code that has no seats of its own. It says that its feature, the
*product*, is paid with seats of another, the *counted feature*. Those seats are called *units*.
`docs/sell/tokens.rst` describes the rules for users.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from licraft.core.state_version import added_in_version

PriceSteps = tuple[tuple[int, int], ...]
"""A price table: (up to this many seats, units), in ascending order."""

_UNLIMITED = 10**9


@dataclass(frozen=True)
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
        for maximum, units in self.steps:
            if count <= maximum:
                return units
        return None

    def count_affordable(self, units: int) -> int:
        """Return the most seats that `units` could pay for, in any number of checkouts."""
        steps = self.steps or ((1, self.per_seat),)
        maximum = max(seats * (units // cost) if cost else _UNLIMITED for seats, cost in steps)
        return min(maximum, self.cap or maximum)

    @property
    def text(self) -> str:
        """The price as a vendor writes it: `25` or `1:5,4:8,9:12`."""
        return ",".join(f"{maximum}:{units}" for maximum, units in self.steps) or str(self.per_seat)


class Product(NamedTuple):
    """The label on a checkout of units: the feature and the count that the program asked for."""

    feature: str
    seats: int
    group: str = ""
    """The group of a leveled checkout. The pool holds its units, and the checkout has none."""
    terms: str = ""
    """The key of the price under which it was granted, which a renewal at that price keeps."""
    version: str | None = None
    """The product version that the program needs, or None for any."""

    @property
    def is_leveled(self) -> bool:
        """Whether the checkout is a member of a group."""
        return bool(self.group)


class ProductUse(NamedTuple):
    """The seats of a product that are in use at one price, and the units of `feature` they cost."""

    feature: str
    product: str
    terms: str
    seats: int
    units: int


def requested_feature(feature: str, product: Product | None) -> str:
    """Return the feature that a program asked for, given what its checkout holds."""
    return feature if product is None else product.feature


@dataclass(frozen=True)
class ProductClaim:
    """The part of a quota claim that counts seats of a product, rather than their units.

    `keys` are the policy's counters for the product. `group` to `is_cached` are for leveling.
    """

    feature: str
    seats: int
    terms: str = ""
    keys: tuple[str, ...] = ()
    group: str = ""
    units: int = 0
    """What the checkout would cost if it were alone in its group."""
    add_up: PriceSteps | None = None
    """If its seats are added to others: the price table, which is empty for a price per seat."""
    is_cached: bool = False
    """Whether it belongs to a server, and covers that server's checkouts of the same kind."""
    signer_cap: int = field(default=0, metadata=added_in_version(5))
    """If other signers sell the same price: the lower cap under which the claim was admitted."""
    repriced_seats: int = field(default=0, metadata=added_in_version(6))
    """If it enlarges a booking at another price: the booked seats, which move to this price too."""

    @property
    def capped_seats(self) -> int:
        """The seats that count against the cap of its price."""
        return self.seats + self.repriced_seats

    def is_like(self, product: Product) -> bool:
        """Return whether it is for the same seats, price and group as a checkout's `product`."""
        return (self.feature, self.seats, self.group, self.terms) == product[:4]


@dataclass(frozen=True)
class ProductDemand:
    """The claim that a checkout of a product needs, and the quotas that it must fit."""

    claim: ProductClaim
    limits: tuple[tuple[str, int], ...] = ()
    reserved: tuple[tuple[str, int], ...] = ()
    """The reservations within the cap, as in `ProposedClaim.reserved`."""
    cap: int | None = None
    other_terms: tuple[str, ...] = ()
    """The product's prices that other caps cover. All remaining seats count against `cap`."""
    owner: tuple[str, ...] = ()
    """The `LevelGroup.owner` of the group that it joins or starts."""
    former_units: tuple[str, ...] = field(default=(), metadata=added_in_version(6))
    """The features that no longer pay for the product, whose holders count against `cap` too."""


def rank_payment(
    units: int, member: ProductClaim | None, *, is_price: bool, is_booked: bool = False
) -> int:
    """Return the position of a way to pay `units`. What the user already pays for comes first."""
    if member is not None and units < member.units:
        return 3 if units else 0
    if not is_price:
        return 2
    return 1 if is_booked else 4
