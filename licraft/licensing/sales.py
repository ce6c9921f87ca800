"""A vendor's sales, and the rules that keep a new one from doubling a customer's seats.

An id names one code. A repeated order gets the code that it got before. A code is replaced once.
`register` keeps the sales in a file.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, fields, replace
from datetime import date
from typing import Any

from licraft.core import product_version
from licraft.core.license import REPLACES, CodeStatus, LicenseCode, LicenseFile, code_statuses
from licraft.errors import LicenseError
from licraft.licensing.codes import MAX_OPTION_CHARS, read_code, sign_order
from licraft.licensing.doubts import meant
from licraft.licensing.keys import VendorPrivateKey
from licraft.licensing.paste import PREFIX
from licraft.licensing.renewals import MAX_ID_CHARS, TERM, first_day, renewed, terms_of
from licraft.licensing.wording import shown
from licraft.texts import composed

MAX_CUSTOMER_CHARS = 200

_UPGRADE = re.compile(r":v[\w.-]+(:[0-9]+)?$")
"""The end of an upgrade's id."""


@dataclass(frozen=True, slots=True)
class Sale:
    """A license code, and the customer that it was made for."""

    customer: str
    code: LicenseCode


class Sales:
    """The sales of a register on one day. Each method that adds some raises LicenseError."""

    def __init__(self, today: date) -> None:
        self.today = today
        self.new: dict[str, Sale] = {}
        """The sales that the file does not have yet, by their ids."""
        self._all: dict[str, Sale] = {}
        self._sold: dict[str, Collection[date]] = {}
        self._successors: dict[str, list[Sale]] = {}
        self._customers: dict[str, list[Sale]] = {}

    def add(self, sale: Sale, sold: Collection[date] = ()) -> bool:
        """Take in a sale, made on one of the days `sold`; returns False if it is here already."""
        id = sale.code.id
        if known := self._all.get(id):
            _refuse_other(known, sale)
            return False
        self._all[id], self._sold[id] = sale, sold
        self._customers.setdefault(_folded(sale.customer), []).append(sale)
        for old in sale.code.replaces or ():
            self._successors.setdefault(old, []).append(sale)
        return True

    # -- looking ----------------------------------------------------------------------------

    def of(self, customer: str | None = None) -> list[Sale]:
        """The sales of one customer, or of all."""
        if customer is None:
            return list(self._all.values())
        name = _folded(customer)
        if name not in self._customers:
            hint = meant(name, self._customers)
            raise LicenseError(f"the register has no customer {shown(customer)}{hint}")
        return list(self._customers[name])

    def ending(self, days: int, customer: str | None = None) -> list[Sale]:
        """The sales without a renewal whose last day is within `days`, before today or after."""
        near = [
            sale
            for sale in self.of(customer)
            if abs((_end(sale) - self.today).days) <= days and sale.code.expires
        ]
        unrenewed = [s for s in near if all(_end(n) < _end(s) for n in self.successors(s))]
        return sorted(unrenewed, key=_end)

    def successors(self, sale: Sale) -> list[Sale]:
        """The sales whose codes name this one as replaced."""
        return self._successors.get(sale.code.id, [])

    def statuses(self) -> dict[str, CodeStatus]:
        """The status of each code by its id, in a pool that has all codes of its customer."""
        found: dict[str, CodeStatus] = {}
        for sales in self._customers.values():
            codes = tuple(replace(sale.code, pool=None) for sale in sales)
            statuses = code_statuses(LicenseFile(None, 1, "", codes), "", self.today)
            found |= zip((code.id for code in codes), statuses, strict=True)
        return found

    # -- selling ----------------------------------------------------------------------------

    def record(self, customer: str, code: LicenseCode) -> Sale:
        """Enter a code that was made without the register."""
        if not code.trusted:
            raise LicenseError(f"the code {code.id} is not signed by your key")
        if self.add(sale := Sale(_customer(customer), code)):
            self.new[code.id] = sale
        return self._all[code.id]

    def sell(self, key: VendorPrivateKey, order: Mapping[str, Any], name: str = "") -> Sale:
        """Make the code of an order, or find the one that it got before.

        `order` has the fields of `sign_order`, and `customer`. Its `renews` may be an id. `name` is
        the id for a new code whose order has none.
        """
        terms = {field: value for field, value in order.items() if value is not None}
        customer = _customer(terms.pop("customer")) if "customer" in terms else None
        ids = terms.pop(REPLACES, ())
        old = [self._find(id) for id in dict.fromkeys([ids] if isinstance(ids, str) else ids)]
        if REPLACES in terms.get("options", ()):
            raise LicenseError(f"`{REPLACES}` is no option here: give the ids by --replaces")
        if "renews" in terms:
            old.insert(0, self._renewed(key, terms["renews"], customer))
            terms["renews"] = old[0].code.code
        named = {"id": name} if name else {}
        made = self._sign(key, {**named, **terms}, old)
        sale = Sale(_customer_of(made, customer, old), made)
        if before := self._sold_before(key, terms, sale, old):
            return before
        for each in old:
            self._refuse_replaced(each, made)
        self.record(sale.customer, made)
        return sale

    def upgrade(
        self, key: VendorPrivateKey, id: str, version: str, count: int | None = None
    ) -> list[Sale]:
        """Replace a code by one for a newer version; seats beyond `count` get a second code."""
        old = renewed(self._find(id).code.code, key)
        if old.version is None:
            raise LicenseError(f"{id} is for every version: it needs no upgrade")
        if product_version.reach(version) <= product_version.reach(old.version):
            raise LicenseError(f"{id} is for version {old.version}, and {version} is not newer")
        count = old.count if count is None else count
        if not 1 <= count <= old.count:
            raise LicenseError(f"{id} has {old.count} seats, so {count} cannot be upgraded")
        kept = {**terms_of(old), "starts": self._begin(old), "expires": old.expires, REPLACES: id}
        orders = [{**kept, "version": version, "count": count}]
        if count < old.count:  # The overdraft goes with the first code alone.
            orders.append({**kept, "count": old.count - count, "options": old.program_options})
        return [self.sell(key, order, self._free_id(id, order["version"])) for order in orders]

    def _find(self, id: str) -> Sale:
        if id not in self._all:
            raise LicenseError(
                f"the register has no code {shown(id)}{meant(id, self._all)}; `licraft vendor"
                " record` enters codes that were made without it"
            )
        return self._all[id]

    def _renewed(self, key: VendorPrivateKey, renews: str, customer: str | None) -> Sale:
        """The sale to renew, by its id or its code. A code that is not here is entered."""
        if renews in self._all or f"{PREFIX}." not in renews:
            return self._find(renews)
        code = renewed(renews, key)
        known = self._all.get(code.id)
        return self.record(known.customer if known else _customer_of(code, customer, []), code)

    def _sign(self, key: VendorPrivateKey, terms: dict[str, Any], old: list[Sale]) -> LicenseCode:
        """Make a code that replaces `old`, and their predecessors that have not ended.

        A pool finds these by itself only if the customer has installed each code in between.
        """
        ids = [sale.code.id for sale in old]
        code = _signed(key, {**terms, REPLACES: ids}, self.today)
        for sale in _reached(old, self._predecessors)[len(old) :]:
            fits = len(" ".join([*ids, sale.code.id])) <= MAX_OPTION_CHARS
            if fits and _end(sale) >= max(self.today, code.starts or self.today):
                ids.append(sale.code.id)
        if len(ids) == len(old):
            return code
        return _signed(key, {**terms, "id": code.id, REPLACES: ids}, self.today)

    def _sold_before(
        self, key: VendorPrivateKey, terms: dict[str, Any], sale: Sale, old: list[Sale]
    ) -> Sale | None:
        """The sale that this order has made before, if any."""

        def repeats(other: Sale) -> bool:
            code, ids = other.code, other.code.replaces or ()
            if _folded(other.customer) != _folded(sale.customer) or code.count != sale.code.count:
                return False
            if bool(old) != bool(ids) or any(each.code.id not in ids for each in old):
                return False
            # A term such as `30d` counts from the day of the first order.
            days = {self.today, *(day for day in self._sold[code.id] if day <= self.today)}
            again = [_signed(key, {**terms, "id": code.id, REPLACES: ids}, day) for day in days]
            return read_code(code.code, [key.public]).trusted and _terms(code) in map(_terms, again)

        if known := self._all.get(sale.code.id):
            if repeats(known):
                return known
            _refuse_other(known, sale)
        if "id" in terms:
            return None
        if old:
            earlier = (s for s in self.successors(old[0]) if s.code.id not in self.new)
            return next(filter(repeats, earlier), None)
        if twin := next(filter(repeats, self._customers.get(_folded(sale.customer), ())), None):
            raise LicenseError(
                f"{twin.customer} has bought the same before, as {twin.code.id}: give that id to"
                " get its code again, or a new id to sell more seats"
            )
        return None

    def _refuse_replaced(self, old: Sale, code: LicenseCode) -> None:
        """Refuse a second successor, unless both are made together and share the old seats."""
        others = self.successors(old)
        together = all(sale.code.id in self.new for sale in others)
        seats = code.count + sum(sale.code.count for sale in others)
        if others and not (together and seats <= old.code.count):
            line = _reached(others, self.successors)
            ids = [sale.code.id for sale in [s for s in line if not self.successors(s)] or line]
            raise LicenseError(
                f"{old.code.id} is replaced already, and a second code would add its seats: name"
                f" {' or '.join(ids[:5])} instead"
            )

    def _predecessors(self, sale: Sale) -> list[Sale]:
        return [self._all[id] for id in sale.code.replaces or () if id in self._all]

    def _begin(self, code: LicenseCode) -> date | None:
        """The first day of an upgrade: that of the earliest term with the same seats before it."""
        for before in self._predecessors(self._all[code.id]):
            follows = code.starts is not None and code.starts == first_day(before.code)
            if follows and code.count == before.code.count:
                return self._begin(before.code)
        return code.starts

    def _free_id(self, old: str, version: str) -> str:
        """The id of an upgrade, such as `order-9:v2028`; empty if that is too long."""
        name = re.sub("[^A-Za-z0-9.]+", "-", version).removeprefix("v")
        id = first = f"{_UPGRADE.sub('', TERM.sub('', old))}:v{name}"
        number = 1
        while id in self._all:
            number += 1
            id = f"{first}:{number}"
        return id if len(id) <= MAX_ID_CHARS else ""


def _reached(first: Iterable[Sale], step: Callable[[Sale], list[Sale]]) -> list[Sale]:
    """Some sales and all that steps lead to from them, each once, the nearest first."""
    found = list(first)
    for sale in found:
        found += [other for other in step(sale) if other not in found]
    return found


def _signed(key: VendorPrivateKey, order: Mapping[str, Any], today: date) -> LicenseCode:
    return read_code(sign_order(key, order, today), [key.public])


def _terms(code: LicenseCode) -> LicenseCode:
    """A code without its text: other signers may write the same fields in other bytes."""
    return replace(code, code="", distribution=None, threshold=None)


def _end(sale: Sale) -> date:
    return sale.code.expires or date.max


def _folded(customer: str) -> str:
    return " ".join(composed(customer).casefold().split())


def _customer(name: str) -> str:
    """A customer's name, on one line."""
    name = " ".join(composed(name).split())
    if not name.isprintable() or not 1 <= len(name) <= MAX_CUSTOMER_CHARS:
        raise LicenseError(
            f"the customer is {shown(name)}; expected 1 to {MAX_CUSTOMER_CHARS} printable"
            " characters"
        )
    return name


def _customer_of(code: LicenseCode, given: str | None, old: Iterable[Sale]) -> str:
    """The customer of a new code; LicenseError if it would replace another customer's code."""
    customer = given
    for sale in old:
        customer = customer or sale.customer
        fault = ""
        if sale.code.feature != code.feature:
            fault = f"is for {sale.code.feature}, not for {code.feature}"
        elif _folded(sale.customer) != _folded(customer):
            fault = f"was sold to {sale.customer}, not to {customer}"
        elif sale.code.pool_key not in (None, code.pool_key) and not given:
            fault = f"is bound to another pool of {sale.customer}: name the customer to confirm it"
        if fault:
            raise LicenseError(f"{sale.code.id} {fault}")
    if not customer:
        raise LicenseError("the register needs the customer's name: --customer, or `customer`")
    return customer


def _refuse_other(known: Sale, sale: Sale) -> None:
    """Refuse a sale that has the id of a different one, and name the difference."""
    ours, theirs = _terms(known.code), _terms(sale.code)
    pairs = {f.name: (getattr(ours, f.name), getattr(theirs, f.name)) for f in fields(ours)}
    differing = [
        "other options, or replaces other codes"
        if name == "options"
        else f"{name} {one or 'none'}, not {other or 'none'}"
        for name, (one, other) in pairs.items()
        if one != other
    ]
    if _folded(known.customer) != _folded(sale.customer):
        differing.insert(0, f"another customer than {sale.customer}")
    if differing or known.code.code != sale.code.code:
        raise LicenseError(
            f"the id {known.code.id} is that of a code for {known.customer} with"
            f" {'; '.join(differing) or 'another signature'}: each code needs an id of its own"
        )
