"""Compares an order with a code that may already fulfill it."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import date
from typing import Any

from licraft.core.licenses.license import REPLACES, LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.codes import read_code, sign_order
from licraft.licensing.inheritance import complete_replacement, inherited_terms, merge_terms
from licraft.licensing.keys import VendorPrivateKey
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
    wanted = merge_terms(own, order)
    return all(
        wanted.get(name) == own.get(name)
        or str(wanted.get(name)) == str(own.get(name))
        or (name not in wanted and not own[name])
        for name in {*own, *wanted} - {"renews", "expires"}
    )


def is_result_of(
    code: LicenseCode, key: VendorPrivateKey, order: Mapping[str, Any], day: date
) -> bool:
    """Return whether signing an order on `day` may have produced a code, whatever its ID is."""
    order = {**order, "id": code.id, REPLACES: code.replaces or ()}
    try:
        if code.replaces and "renews" not in order:  # Only the terms that it names must agree.
            order = complete_replacement([code], order, day)
        again = read_code(sign_order(key, order, day), [key.public])
    except LicenseError:
        return False
    if code.is_local and "renews" in order and "starts" not in order:
        again = replace(again, starts=code.starts)  # Its default differs between releases.
    is_own = read_code(code.code, [key.public]).trusted
    return is_own and extract_comparable_terms(code) == extract_comparable_terms(again)


def extract_comparable_terms(code: LicenseCode) -> LicenseCode:
    """Return a copy of a license code without its text, for comparing its terms.

    The text cannot be compared, because other signers may encode the same fields differently.
    """
    return replace(code, code="", signer="", distribution=None, threshold=None)
