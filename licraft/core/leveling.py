"""Leveling: a group of programs pays only for its most expensive member.

Each member has a quota claim that names its group, and its checkout holds no seats. The pool holds
the group's *charge* instead, so the members may be on any servers. The charge is split among their
claims, which makes quotas and listings add up. `core.rules.leveling` changes groups.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from licraft.core.prices import Price, ProductClaim

MAX_GROUP_MEMBERS = 5_000
"""Every join and every checkin looks at all members."""
PROVED_BY = " proved by "
"""In a group's name, this precedes the vendor keys that prove the units of all its members."""
_KEEPS_SIGNER_SINCE = 9


@dataclass(frozen=True)
class LevelGroup:
    """Leveled checkouts that together hold `units` seats of the counted `feature`."""

    feature: str
    owner: tuple[str, ...]
    """The user and the host as the first member spelled them; "" for one that does not matter."""
    units: int = 0
    members: tuple[str, ...] = ()
    """The IDs of the members' quota claims, oldest first."""


def make_member(
    feature: str, seats: int, price: Price, group: str = "", terms: str = ""
) -> ProductClaim:
    """Describe a leveled checkout of `seats` seats, which must be within the price table."""
    units = price.units_for(seats) or 0
    add_up = price.steps if price.add_up else None
    return ProductClaim(feature, seats, terms, (), group, units, add_up)


def price_members(members: Iterable[ProductClaim]) -> list[int]:
    """Return the charge that each member requires of its group.

    Seats that are added up beyond the table's last step cost as much as that step. A new member is
    refused in that case, so it only occurs while one checkout replaces another.
    """
    members = list(members)
    totals: dict[str, tuple[int, int]] = {}
    for member in members:
        if member.add_up is not None:
            seats, units = totals.get(member.feature, (0, 0))
            totals[member.feature] = seats + member.seats, units + member.units
    if not totals:
        return [member.units for member in members]
    known: dict[tuple[str, object], int] = {}
    found = []
    for member in members:
        steps = member.add_up
        kind = (member.feature, member.add_up)
        if steps is not None and kind not in known:
            seats, units = totals[member.feature]
            fitting = (price for maximum, price in steps if seats <= maximum)
            known[kind] = next(fitting, steps[-1][1]) if steps else units
        found.append(known.get(kind, member.units))
    return found


def group_charge(members: Iterable[ProductClaim]) -> int:
    """Return the units that a group with these members must hold."""
    return max(price_members(members), default=0)


def seats_left_in_table(new: ProductClaim, members: Iterable[ProductClaim]) -> int | None:
    """Return how many seats `new` may add to its group, or None if its price has no last step."""
    if not new.add_up:
        return None
    added = (m.seats for m in members if m.feature == new.feature and m.add_up is not None)
    return new.add_up[-1][0] - sum(added)


def limit_signer(signer: str, group: str, state_version: int) -> str:
    """Return the `QuotaClaim.signer` of a checkout in `group`, which is "" if it is not leveled.

    Units pass from one member to another, so they count against every key unless all have this one.
    """
    is_common = group.rstrip("+").endswith(PROVED_BY + signer)
    return signer if not group or (is_common and state_version >= _KEEPS_SIGNER_SINCE) else ""
