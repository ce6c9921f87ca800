"""Compares the order for a renewal with a code that may already fulfill it."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import date
from typing import Any

from licraft.core.licenses.license import LicenseCode
from licraft.licensing.codes import inherited_terms
from licraft.licensing.license_models import normalize_machine
from licraft.util.value_parsing import parse_date


def read_last_day(order: Mapping[str, Any]) -> date | None:
    """Return an order's last day if it is given as a date, and not as a length."""
    with suppress(ValueError):
        return parse_date(str(order.get("expires")))
    return None


def has_terms(code: LicenseCode, order: Mapping[str, Any]) -> bool:
    """Return whether a code has all terms that a renewal asks for, apart from its last day."""
    if order.get("machine"):
        order = {**order, "machine": normalize_machine(order["machine"])}
    own = {**inherited_terms(code), "id": code.id, "starts": code.starts}
    return all(
        value == own.get(name) or str(value) == str(own.get(name))
        for name, value in order.items()
        if name not in ("renews", "expires") and (value or type(value) is int)
    )
