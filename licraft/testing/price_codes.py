"""Price codes for tests, declared with the terms that a vendor would sign."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date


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
