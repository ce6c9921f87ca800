"""Parsing, validation and formatting of the fields that make a license code a price code.

A signed price has one spelling, so that programs in any language can read it. What a vendor types
is converted to that spelling first, by `normalize_price` and `normalize_level`.
"""

import re
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Any

from msgspec.structs import asdict

from licraft.core.counting.price_schedules import PriceCodes
from licraft.core.licenses.license import OVERDRAFT, LicenseCode
from licraft.core.prices import Price, PriceSteps
from licraft.errors import LicenseError
from licraft.licensing.lint import SHARE_ATTRIBUTES, suggest_spelling
from licraft.licensing.quoting import shown
from licraft.schema.fields import MAX_COUNT
from licraft.schema.licenses import CodeView

PRICE_FIELDS = ("paid_with", "price", "level", "add_up", "order")
"""The signed fields of a price code. Servers before state version 4 reject each of them."""
SEAT_OPTIONS = {
    "share": "use `level` to let programs share units",
    "share_limit": "use `level` to let programs share units",
    OVERDRAFT: "put it in the code of the counted feature",
}
"""The options that a price code cannot have, with what to do instead."""
MAX_STEPS = 200

_MAX_LISTED = 3
_NUMBER = re.compile("0|[1-9][0-9]{0,6}")
_SEPARATORS = re.compile(r"[,;\s]+")
_FULL_WIDTH = {ord(each) + 0xFEE0: each for each in "0123456789:,;"}
"""Converts the digits and punctuation that East Asian input methods produce."""
_FORMAT_HINTS = {
    r"[0-9]\s*[-\u2013]\s*[0-9]": "A step names only its last seat: write 4:8 for up to 4 seats",
    r"[0-9][,.' ][0-9]{3}\b": "Write numbers without thousands separators",
    r"^[0-9]*[,.][0-9]+$|[0-9]\.[0-9]": "For a fraction, multiply all prices and the units by 10",
}


def normalize_price(price: object) -> str:
    """Convert a typed price, such as `1: 5; 4: 8`, to its signed form. Raises LicenseError."""
    if isinstance(price, float) and price.is_integer():
        price = int(price)  # Spreadsheets and some JSON encoders write 25 as 25.0.
    typed = str(price)
    text = ":".join(part.strip() for part in typed.translate(_FULL_WIDTH).split(":"))
    if ":" in text:  # Next to a single number, a comma may be a decimal comma.
        text = ",".join(filter(None, _SEPARATORS.split(text)))
    _parse_amounts(text, typed)
    return text


def normalize_level(level: str | Iterable[str]) -> str:
    """Convert client attributes, as text or a list, to their signed form. Raises LicenseError."""
    text = level if isinstance(level, str) else ",".join(map(str, level))
    return ",".join(_parse_level(",".join(filter(None, _SEPARATORS.split(text.lower())))))


def build_price(
    paid_with: str, price: str, cap: int | None, level: str, add_up: bool, order: int
) -> Price:
    """Return the price that these signed fields describe. Raise LicenseError if it cannot work."""
    attributes = _parse_level(level)
    if add_up and not attributes:
        raise LicenseError("`add_up` needs `level`, which says whose seats are added up")
    return Price(paid_with, *_parse_amounts(price, price), cap, attributes, add_up, order)


def signed_count(code: LicenseCode) -> int | None:
    """Return the `count` that the vendor signed: a code's seats, or a price code's cap."""
    if code.is_uncounted:
        return None
    return code.count if code.price is None else code.price.cap


def is_ever_cheaper(first: Price, other: Price) -> bool:
    """Return whether some number of seats costs less at `first`, or is beyond `other`'s table."""
    edges = {seats + beyond for seats, _ in (*first.steps, *other.steps) for beyond in (0, 1)}
    costs = ((first.units_for(count), other.units_for(count)) for count in {1, *edges})
    return any(own is not None and (its is None or own < its) for own, its in costs)


def levels_more(first: Price, other: Price) -> bool:
    """Return whether the price `first` levels some programs that `other` charges separately."""
    return bool(first.level) and not (other.level and set(other.level) <= set(first.level))


def price_fields(code: LicenseCode) -> dict[str, Any]:
    """Return the fields that describe a price code in JSON output; none for any other code."""
    if (price := code.price) is None:
        return {}
    return {
        **{"paid_with": price.paid_with, "price": price.text, "cap": price.cap},
        **{"level": list(price.level), "add_up": price.add_up, "order": price.order},
    }


def format_price(code: LicenseCode | CodeView | Mapping[str, Any]) -> str:
    """Format a price code's terms, as in `21 units per seat, cap 2`. Return "" for other codes.

    A mapping holds the code's `price_fields`.
    """
    if isinstance(code, LicenseCode):
        code = price_fields(code)
    fields = asdict(code) if isinstance(code, CodeView) else code
    if not fields.get("paid_with"):
        return ""
    price = fields["price"]
    paid_with = fields["paid_with"]
    parts = [
        f"{price} {paid_with}" if ":" in price else f"{price} {paid_with} per seat",
        fields["cap"] and f"cap {fields['cap']}",
        fields["level"] and f"leveled by {'+'.join(fields['level'])}",
        fields["add_up"] and "added up",
        fields["order"] != 1 and f"order {fields['order']}",
    ]
    return ", ".join(part for part in parts if part)


def format_prices(codes: PriceCodes) -> str:
    """Format the first few of a product's prices, joined by `or`."""
    texts = [format_price(code) for code, _ in codes[:_MAX_LISTED]]
    return " or ".join([*texts, "others"] if codes[_MAX_LISTED:] else texts)


def _parse_amounts(text: str, typed: str) -> tuple[int, PriceSteps]:
    """Parse a signed price into its units per seat and its steps. Errors quote `typed`."""
    if ":" not in text:
        return _parse_number(text, typed), ()
    parts = [part.partition(":") for part in text.split(",")]
    if len(parts) > MAX_STEPS:
        raise LicenseError(f"the price has {len(parts)} steps, more than {MAX_STEPS}")
    steps = tuple((_parse_number(a, typed), _parse_number(b, typed)) for a, _, b in parts)
    if not steps[0][0]:
        raise LicenseError("the first step of the price is for 0 seats: it must be for 1 or more")
    for (seats, units), (next_seats, next_units) in pairwise(steps):
        # With a falling price, a group's charge could rise when one of its members ends.
        if next_seats <= seats or next_units < units:
            raise LicenseError(
                f"the steps of the price are out of order: {next_seats}:{next_units} follows "
                f"{seats}:{units}. Each step gives the total for more seats than the step before, "
                "and may not cost less"
            )
    return 0, steps


def _parse_number(text: str, typed: str) -> int:
    if not _NUMBER.fullmatch(text) or int(text) > MAX_COUNT:
        raise _format_error(typed)
    return int(text)


def _format_error(typed: str) -> LicenseError:
    hints = (hint for mistake, hint in _FORMAT_HINTS.items() if re.search(mistake, typed[:200]))
    return LicenseError(
        f"{shown(typed)} is not a price: expected the units per seat, such as 25, or steps of "
        f"SEATS:UNITS, such as 1:5,4:8,9:12, in whole numbers from 0 to {MAX_COUNT}"
        + (f". {hint}" if (hint := next(hints, "")) else "")
    )


def _parse_level(text: str) -> tuple[str, ...]:
    names = text.split(",") if text else []
    for name in names:
        if name not in SHARE_ATTRIBUTES:
            raise LicenseError(
                f"`level` is {shown(text)}; expected one or more of {', '.join(SHARE_ATTRIBUTES)}, "
                f"separated by commas{suggest_spelling(name, SHARE_ATTRIBUTES)}"
            )
    return tuple(name for name in SHARE_ATTRIBUTES if name in names)
