"""Price codes for tests, declared with the terms that a vendor would sign."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from itertools import pairwise

from licraft.core.prices import Price
from licraft.errors import InvalidRequest

_PRICE = re.compile("[0-9]+|[0-9]+:[0-9]+(,[0-9]+:[0-9]+)*")
_LEVELS = ("id", "user", "host", "display", "project", "app")


@dataclass(frozen=True)
class PriceCode:
    """Says that `feature` is paid with units of `paid_with`, for `FakeClient` and `InProcessPool`.

    The fields are the options of `licraft vendor code`. `price` is the units per seat, or a table
    such as "1:5,4:8,9:12". `count` caps the seats of `feature` that may be in use at once.
    """

    feature: str
    paid_with: str
    price: int | str
    count: int | None = None
    level: str = ""
    add_up: bool = False
    order: int = 1
    version: str | None = None
    options: Mapping[str, str] | None = None
    expires: date | None = None


def parse_price(code: PriceCode) -> Price:
    """Return the price that a code declares. Raises InvalidRequest if it cannot work.

    `licraft.licensing` is stricter, but `licraft-client` does not include it.
    """
    text = str(code.price).replace(" ", "")
    level = tuple(sorted(filter(None, re.split("[, ]+", code.level.lower()))))
    is_valid = _PRICE.fullmatch(text)
    pairs = re.findall("([0-9]+):([0-9]+)", text)
    steps = tuple((int(seats), int(units)) for seats, units in pairs)
    if not is_valid:
        fault = f'expected a price such as 25 or "1:5,4:8,9:12", found {code.price!r}'
    elif any(b[0] <= a[0] or b[1] < a[1] for a, b in pairwise(((0, 0), *steps))):
        fault = f"the steps of the price {text} are out of order"
    elif not set(level) <= set(_LEVELS):
        fault = f"expected a level of {', '.join(_LEVELS)}, found {code.level!r}"
    elif code.add_up and not level:
        fault = "`add_up` needs `level`, which says whose seats are added up"
    elif code.count is not None and code.count < 1:
        fault = f"expected a count of 1 or more, or None for no cap, found {code.count}"
    else:
        per_seat = 0 if steps else int(text)
        return Price(code.paid_with, per_seat, steps, code.count, level, code.add_up, code.order)
    raise InvalidRequest(f"prices: {code.feature}: {fault}", "invalid_request")
