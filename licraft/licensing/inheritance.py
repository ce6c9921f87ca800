"""The terms that a new license code inherits from the codes that it renews or replaces.

A term that is missing from a code is unlimited, and a customer can keep any code. A term that an
order does not name therefore stays as it was. An order removes a term by listing it in `without`.
"""

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import date
from typing import Any

from licraft.core.licenses.editions import SERVER_OPTIONS
from licraft.core.licenses.license import OVERDRAFT, LicenseCode
from licraft.core.product_version import version_coverage_sort_key
from licraft.errors import LicenseError
from licraft.licensing.license_models import MODEL_FIELDS, POOL_FIELDS, model_terms
from licraft.licensing.prices import PRICE_FIELDS, SEAT_OPTIONS, price_fields, signed_count
from licraft.licensing.quoting import shown

LIMIT_FIELDS = ("max_ttl", "no_write_off", "grace_days")
"""The signed fields that servers before 0.4 reject."""
OPTION_PREFIX = "option:"
"""Marks an item of `without` as the name of an option."""

_REMOVABLE = {
    **{name: (name,) for name in ("starts", "expires", "version", "pool", "count", *LIMIT_FIELDS)},
    # These models imply `uncounted`, which alone would license any number of users.
    "named_users": ("named_users", "reassign_after", "uncounted"),
    "trial": ("trial_days", "uncounted"),
    "price": (*PRICE_FIELDS, "count"),
    "level": ("level", "add_up"),
    "add_up": ("add_up",),
}
"""The fields that each item of `without` removes."""
_YEAR = re.compile("20[0-9]{2}")
_MAY_BE_FALSE = (*LIMIT_FIELDS, *PRICE_FIELDS, *MODEL_FIELDS)


def inherited_terms(old: LicenseCode) -> dict[str, Any]:
    """Return the arguments of `make_code` that copy the code `old`, except its ID and dates."""
    names = ("vendor", "feature", "version", "pool", "pool_key", *LIMIT_FIELDS)
    options = old.program_options
    options.pop(OVERDRAFT, None)  # It had no effect in a code of the first release.
    if old.overdraft:
        options[OVERDRAFT] = str(old.overdraft)
    price = {name: value for name, value in price_fields(old).items() if name in PRICE_FIELDS}
    same = {name: getattr(old, name) for name in names}
    return {**same, **price, **model_terms(old), "count": signed_count(old), "options": options}


def merge_terms(kept: Mapping[str, Any], order: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `kept` terms with the changes that an order names."""
    given = _select_named(order)
    removed = {field for name in given.pop("without", ()) for field in _list_fields(name)}
    if given.pop("any_pool", False):
        removed |= {"pool", "pool_key"}
    if "level" in given and not given["level"]:
        removed.add("add_up")
    if "count" in given:
        removed.add("uncounted")
    elif given.get("uncounted"):
        removed |= {"count", OPTION_PREFIX + OVERDRAFT}
    terms = _remove_terms(kept, removed)
    return terms | given | {"options": terms["options"] | dict(given.get("options", {}))}


def complete_replacement(
    old: Sequence[LicenseCode], order: Mapping[str, Any], today: date
) -> dict[str, Any]:
    """Return an order with the terms that it inherits from the `old` codes that it replaces.

    Raises LicenseError if they differ in a term that the order does not name.
    """
    given = _select_named(order)
    merged = []
    for code in old:
        if given.get("feature", code.feature) != code.feature:
            raise LicenseError(f"{code.id} is for {code.feature}, not for {given['feature']}")
        starts = code.starts if code.starts and code.starts > today else None
        kept = {**inherited_terms(code), "starts": starts, "expires": code.expires}
        merged.append(merge_terms(_remove_terms(kept, _list_inapplicable(code, given)), order))
    first, *others = merged
    unclear = [
        name
        for name in dict.fromkeys(name for terms in merged for name in terms)
        if any(terms.get(name) != first.get(name) for terms in others)
        or (others and name in ("count", "named_users") and first.get(name) and name not in given)
    ]
    if unclear:
        raise LicenseError(
            f"{' and '.join(code.id for code in old)} each have their own {', '.join(unclear)}: "
            "give the new code's value for each, or remove the term with --without"
        )
    return first


def check_removals(old: Sequence[LicenseCode], without: Iterable[str] | None) -> None:
    """Raise LicenseError if an item of `without` is neither a term nor an option of `old` codes."""
    options = (name for code in old for name in inherited_terms(code)["options"])
    known = [*_REMOVABLE, *dict.fromkeys(OPTION_PREFIX + name for name in options)]
    for name in without or ():
        if not old:
            raise LicenseError(f"there is no earlier code from which to remove {shown(name)}")
        if name not in known and name.replace("-", "_") not in _REMOVABLE:
            raise LicenseError(f"cannot remove {shown(name)}: expected one of {', '.join(known)}")


def may_allow_less(terms: Mapping[str, Any], old: LicenseCode) -> bool:
    """Return whether new terms may take something from the users of the code `old`.

    Only the application knows what its options mean, so any other value may allow less, except a
    later year.
    """
    before, after = (
        version_coverage_sort_key(each or "") for each in (old.version, terms.get("version"))
    )
    return (
        after < before
        or (terms.get("count") or math.inf) < (signed_count(old) or math.inf)
        or bool(terms.get("trial_days") and not old.trial_days)
        or not all(
            _covers(terms["options"].get(name), value)
            for name, value in old.program_options.items()
        )
    )


def _covers(new: str | None, old: str) -> bool:
    if new and _YEAR.fullmatch(new) and _YEAR.fullmatch(old):
        return new >= old
    return new == old


def require_binding(code: LicenseCode, old: Sequence[LicenseCode], any_pool: bool | None) -> None:
    """Raise LicenseError if a sale would work in every pool, unless the vendor has chosen that.

    A code that only continues such `old` codes needs no new choice.
    """
    if _is_unbound(code) and not any_pool and not (old and all(map(_is_unbound, old))):
        raise LicenseError(
            "without a pool key, the code would grant its seats in any number of pools, and in no "
            "application that checks your vendor key: give --pool-key or --machine, or allow that "
            "with --any-pool (in an order: `pool_key`, `machine` or `any_pool`)"
        )


def _is_unbound(code: LicenseCode) -> bool:
    return not (code.pool_key or code.is_local)


def _select_named(order: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: value
        for name, value in order.items()
        if value or (value is not None and name in _MAY_BE_FALSE)
    }


def _list_fields(name: str) -> Iterable[str]:
    return _REMOVABLE.get(name.replace("-", "_"), (name,))


def _remove_terms(terms: Mapping[str, Any], removed: set[str]) -> dict[str, Any]:
    kept = {name: value for name, value in terms.items() if name not in removed}
    options = terms["options"].items()
    kept["options"] = {name: text for name, text in options if OPTION_PREFIX + name not in removed}
    return kept


def _list_inapplicable(old: LicenseCode, given: Mapping[str, Any]) -> set[str]:
    """Return the terms of `old` that cannot exist in the license model that an order chooses."""
    if given.get("machine") or given.get("trial_days"):
        if old.is_local:
            return set()
        options = (OPTION_PREFIX + name for name in (*SERVER_OPTIONS, OVERDRAFT))
        return {*POOL_FIELDS, *PRICE_FIELDS, "reassign_after", *options}
    if given.get("paid_with") and old.price is None:
        return {*MODEL_FIELDS, "count", *(OPTION_PREFIX + name for name in SEAT_OPTIONS)}
    if old.is_local and (given.get("pool_key") or given.get("any_pool")):
        return set(MODEL_FIELDS)
    return set()
