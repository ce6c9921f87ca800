"""One sale in a vendor's register: its customer, and the rule that its ID is unique."""

from collections.abc import Iterable
from dataclasses import dataclass, fields

from licraft.core.licenses.license import LicenseCode
from licraft.errors import LicenseError
from licraft.licensing.customer_names import make_customer_key
from licraft.licensing.license_models import shown_count
from licraft.licensing.prices import format_price
from licraft.licensing.repeated_orders import extract_comparable_terms

_TRIAL_CUSTOMER = "Trial"
"""The customer of a trial that anyone may download."""


@dataclass(frozen=True, slots=True)
class Sale:
    """A license code and the customer it was issued to."""

    customer: str
    code: LicenseCode


def resolve_customer(code: LicenseCode, given_name: str | None, old: Iterable[Sale]) -> str:
    """Return the name of the customer to whom a new license code belongs.

    Raises LicenseError if the new code replaces another customer's code.
    """
    customer = given_name
    for sale in old:
        customer = customer or sale.customer
        fault = ""
        if sale.code.feature != code.feature:
            fault = f"is for {sale.code.feature}, not for {code.feature}"
        elif make_customer_key(sale.customer) != make_customer_key(customer):
            fault = f"was sold to {sale.customer}, not to {customer}"
        elif sale.code.is_local != code.is_local and not given_name:
            fault = "would stay valid in addition to the new code: name the customer to confirm it"
        elif code.pool_key and sale.code.pool_key not in (None, code.pool_key) and not given_name:
            fault = f"is bound to another pool of {sale.customer}: name the customer to confirm it"
        if fault:
            raise LicenseError(f"{sale.code.id} {fault}")
    if not customer and code.trial_days and not code.machine:
        return _TRIAL_CUSTOMER
    if not customer:
        raise LicenseError("the register needs the customer's name: --customer, or `customer`")
    return customer


def reject_id_conflict(existing: Sale, sale: Sale) -> None:
    """Raise LicenseError if `sale` reuses the ID of a different, known sale.

    The error message lists the differences between the two sales.
    """
    ours = extract_comparable_terms(existing.code)
    theirs = extract_comparable_terms(sale.code)
    pairs = {f.name: (getattr(ours, f.name), getattr(theirs, f.name)) for f in fields(ours)}
    pairs["price"] = format_price(ours) or None, format_price(theirs) or None
    del pairs["is_uncounted"]
    if ours.is_uncounted or theirs.is_uncounted:
        pairs["count"] = shown_count(ours), shown_count(theirs)
    differing = [
        "other options, or replaces other codes"
        if name == "options"
        else f"{name} {'none' if one is None else one}, not {'none' if other is None else other}"
        for name, (one, other) in pairs.items()
        if one != other
    ]
    if make_customer_key(existing.customer) != make_customer_key(sale.customer):
        differing.insert(0, f"a customer other than {sale.customer}")
    if differing or existing.code.code != sale.code.code:
        raise LicenseError(
            f"the id {existing.code.id} is already used by a code for {existing.customer} with "
            f"{'; '.join(differing) or 'another signature'}: each code needs a unique id"
        )
