"""Parsing and validation of the fields that make a license code a price code."""

from __future__ import annotations

import re
from itertools import pairwise

from licraft.core.prices import Price, PriceSteps
from licraft.errors import LicenseError
from licraft.licensing.lint import SHARE_ATTRIBUTES
from licraft.licensing.quoting import shown
from licraft.schema.fields import MAX_COUNT

MAX_STEPS = 200
_NUMBER = re.compile("[0-9]{1,9}")


def build_price(
    paid_with: str, price: str, cap: int | None, level: str, add_up: bool, order: int
) -> Price:
    """Return the price that these fields describe. Raise LicenseError if it cannot work."""
    attributes = _parse_level(level)
    if add_up and not attributes:
        raise LicenseError("`add_up` needs `level`, which says whose seats are added up")
    if ":" in price:
        return Price(paid_with, 0, _parse_steps(price), cap, attributes, add_up, order)
    return Price(paid_with, _parse_number(price, price), (), cap, attributes, add_up, order)


def _parse_steps(text: str) -> PriceSteps:
    parts = [part.partition(":") for part in text.split(",")]
    if len(parts) > MAX_STEPS:
        raise LicenseError(f"the price has {len(parts)} steps, more than {MAX_STEPS}")
    steps = tuple((_parse_number(a, text), _parse_number(b, text)) for a, _, b in parts)
    if not steps[0][0]:
        raise LicenseError("the first step of the price is for 0 seats: it must be for 1 or more")
    for (seats, units), (next_seats, next_units) in pairwise(steps):
        if next_seats <= seats or next_units < units:
            raise LicenseError(
                f"the steps of the price are out of order: {next_seats}:{next_units} follows "
                f"{seats}:{units}. Each step must be for more seats, and may not cost less"
            )
    return steps


def _parse_number(text: str, whole: str) -> int:
    if not _NUMBER.fullmatch(text.strip()) or int(text) > MAX_COUNT:
        raise LicenseError(
            f"{shown(whole)} is not a price: expected the units per seat, such as 25, or steps of "
            f"SEATS:UNITS, such as 1:5,4:8,9:12, in whole numbers up to {MAX_COUNT}"
        )
    return int(text)


def _parse_level(text: str) -> tuple[str, ...]:
    names = {name.strip() for name in text.lower().split(",")} if text else set()
    if not names.issubset(SHARE_ATTRIBUTES):
        raise LicenseError(
            f"`level` is {shown(text)}; expected one or more of {', '.join(SHARE_ATTRIBUTES)}, "
            "separated by commas"
        )
    return tuple(sorted(names))
