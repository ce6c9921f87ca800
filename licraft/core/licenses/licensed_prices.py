"""The prices that a license offers, each made up of the price codes that have the same terms."""

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import date
from math import inf

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import LicenseCode
from licraft.core.prices import Price, Product
from licraft.core.product_version import covers_version, version_coverage_sort_key


@dataclass(frozen=True, slots=True)
class LicensedPrice:
    """One way to pay for a product. `code` is the one of its price codes that lasts longest."""

    key: str
    """A digest of the price, the version and the options, by which checkouts refer to it."""
    price: Price
    """The price, with the sum of the codes' caps."""
    code: LicenseCode
    options: dict[str, str]
    """The options of its codes that are meant for the program."""

    @property
    def code_signature(self) -> str:
        """The vendor's signature on `code`, by which a license proof identifies it."""
        return self.code.code.rpartition(".")[2]


def merge_price_codes(codes: Iterable[LicenseCode]) -> tuple[LicensedPrice, ...]:
    """Combine the valid price codes of one product, and sort them in the order of use.

    Among prices with the same `order`, those for older versions come first, which leaves the caps
    of the others to the programs that need them.
    """
    found: dict[str, LicensedPrice] = {}
    for code in codes:
        if (price := code.price) is None:
            continue
        terms = price.paid_with, price.text, price.level, price.add_up, code.version
        text = repr((*terms, sorted(code.program_options.items())))
        key = hashlib.sha256(text.encode()).hexdigest()[:16]
        if (known := found.get(key)) is not None:
            cap = price.cap and known.price.cap and price.cap + known.price.cap
            price = replace(price, cap=cap, order=min(price.order, known.price.order))
            code = replace(  # The caps add up, so the strictest limits apply to all seats.
                max(code, known.code, key=lambda each: each.expires or date.max),
                max_ttl=min(filter(None, (code.max_ttl, known.code.max_ttl)), default=None),
                no_write_off=code.no_write_off or known.code.no_write_off,
            )
        found[key] = LicensedPrice(key, price, code, code.program_options)
    return tuple(
        sorted(
            found.values(),
            key=lambda each: (each.price.order, version_coverage_sort_key(each.code.version or "")),
        )
    )


def find_current_price(
    prices: Iterable[LicensedPrice], feature: str, product: Product, editions: Editions
) -> LicensedPrice | None:
    """Return the price that a holder has paid with `feature`, or else the one that succeeds it.

    The successor is the cheapest price of the closest edition, so that a change of prices neither
    upgrades nor downgrades anybody.
    """
    fitting = []
    for each in prices:
        if each.key == product.terms:
            return each
        if each.price.paid_with == feature and covers_version(each.code.version, product.version):
            fitting.append(each)

    def cost(each: LicensedPrice) -> float:
        units = each.price.units_for(product.seats)
        return inf if units is None else units

    closest = editions.list_closest(product.terms, (each.key for each in fitting))
    return min(fitting, key=lambda each: (each.key not in closest, cost(each)), default=None)
