"""Detects orders that confuse two buyers, or two spellings of a feature.

The register knows a customer only by name, and sends all of that name's codes to its last address.
Two buyers with one name, or a cell copied from the wrong row, would misdirect a license.
"""

import re
from collections import Counter
from collections.abc import Iterator
from difflib import get_close_matches

from licraft.core.licenses.license import LicenseCode
from licraft.licensing.quoting import first_of, shown

_SIMILARITY = 0.85
_MAX_COMPARED_FEATURES = 500


class MixUpDetector:
    """What a register's sales say about each buyer and feature.

    A `customer` is the name as it is spelled in that customer's first sale.
    """

    def __init__(self) -> None:
        self._addresses: dict[str, dict[str, str]] = {}
        """Each customer's email addresses, with the ID of the first sale to each."""
        self._address_owners: dict[str, str] = {}
        self._binding_owners: dict[str, list[str]] = {}
        self._bound_customers: set[str] = set()
        self._spellings: dict[str, Counter[str]] = {}

    def add_sale(self, customer: str, code: LicenseCode) -> None:
        """Note a sale's feature, and its pool key or machine."""
        self._spellings.setdefault(_simplify(code.feature), Counter())[code.feature] += 1
        if binding := code.pool_key or code.machine:
            self._bound_customers.add(customer)
            owners = self._binding_owners.setdefault(binding, [])
            if len(owners) < 2 and customer not in owners:
                owners.append(customer)

    def add_address(self, customer: str, email: str, id: str) -> None:
        """Note the address that came with the sale `id`."""
        self._addresses.setdefault(customer, {}).setdefault(email, id)
        self._address_owners.setdefault(email.casefold(), customer)

    def review_order(self, customer: str, code: LicenseCode, email: str | None) -> Iterator[str]:
        """Yield warnings about a sale that has not been added yet."""
        if not code.replaces and (meant := self._find_similar_feature(code.feature)):
            yield (
                f"the feature {shown(code.feature)} differs from {shown(meant)} in earlier sales, "
                "and an application needs the exact name: check it before you send the code"
            )
        known = self._addresses.get(customer, {})
        if email and email not in known:
            owner = self._address_owners.get(email.casefold(), customer)
            if owner != customer:
                yield f"{shown(email)} is also the address of {owner}: check it for {customer}"
        binding = code.pool_key or code.machine
        if not binding:
            return
        what = "pool key" if code.pool_key else "machine"
        owners = self._binding_owners.get(binding, [])
        other = next((name for name in owners if name != customer), None)
        if other and not (code.replaces and customer in owners):  # A renewal changes nothing.
            yield f"its {what} is also that of {other}: check that it belongs to {customer}"
        is_another = not (owners or code.replaces) and customer in self._bound_customers
        if is_another and bool(email) != bool(known):  # No two addresses confirm one buyer.
            yield (
                f"its {what} is new for {customer}, all of whose codes go to "
                f"{shown(email or next(reversed(known)))}: if this is another buyer, change the "
                "name in the register's `customer` column"
            )

    def review_addresses(self, customer: str, email: str) -> Iterator[str]:
        """Yield a warning if a customer's codes go to `email`, but some were sold to another."""
        recipients = _split_addresses(email)
        if others := [
            f"{id} was sold to {shown(address)}"
            for address, id in self._addresses.get(customer, {}).items()
            if not _split_addresses(address) <= recipients
        ]:
            yield (
                f"all codes for {customer} are addressed to {shown(email)}, but "
                f"{', '.join(first_of(others))}. If these are different buyers, give them "
                "different names in the register's `customer` column. Otherwise, correct its "
                "`email` column"
            )

    def _find_similar_feature(self, feature: str) -> str | None:
        """Return the registered feature of which `feature` is probably a misspelling."""
        simple = _simplify(feature)
        if spellings := self._spellings.get(simple):
            usual = spellings.most_common(1)[0][0]
            return None if usual == feature else usual
        if len(self._spellings) > _MAX_COMPARED_FEATURES:
            return None
        # Names that differ in a number, such as cad2d and cad3d, are different products.
        names = [n for n in self._spellings if re.findall(r"\d", n) == re.findall(r"\d", simple)]
        near = [name for name in names if sorted(name) == sorted(simple)]
        near += get_close_matches(simple, names, 1, _SIMILARITY)
        return self._spellings[near[0]].most_common(1)[0][0] if near else None


def _simplify(feature: str) -> str:
    return re.sub(r"[\W_]", "", feature.casefold())


def _split_addresses(email: str) -> set[str]:
    return set(re.findall(r"[^\s,;]+", email.casefold()))
