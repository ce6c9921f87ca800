"""How long a site may use each license code without contact, if its vendor limits offline use."""

from math import inf

from licraft.core.licenses.editions import OFFLINE
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import parse_terms, terms_of_code
from licraft.core.licenses.licensed_prices import merge_price_codes
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.server.license.terms import DEFAULT_MAX_OFFLINE_S, parse_duration_option
from licraft.server.seats.token_fields import TokenFields

SHORTEST_VENDOR_LEASE_S = 600
"""The lease of seats whose vendor forbids offline use."""


def longest_lease_s(code: LicenseCode) -> float:
    """Return the longest lease that a license code or a price code allows."""
    allowed_s = parse_duration_option(code.program_options, OFFLINE, DEFAULT_MAX_OFFLINE_S)
    return max(allowed_s, SHORTEST_VENDOR_LEASE_S)


class VendorLeaseLimits:
    """The limits in a site's license, which may be shorter than the lease of their feature."""

    def __init__(self, codes: tuple[LicenseCode, ...]) -> None:
        self._by_options: dict[str, dict[str, float]] = {}
        self._by_price: dict[tuple[str, str], float] = {}
        for code in codes:
            if OFFLINE not in code.program_options:
                continue
            limits = self._by_options.setdefault(
                code.price.paid_with if code.price else code.feature, {}
            )
            if code.price is None:
                limits[terms_of_code(code).options] = longest_lease_s(code)
            else:
                key = merge_price_codes([code])[0].key
                self._by_price[code.feature, key] = longest_lease_s(code)

    def of_product(self, product: Product | None) -> float:
        """Return the limit of a product's price code, in seconds."""
        return inf if product is None else self._by_price.get((product.feature, product.terms), inf)

    def of_checkout(self, state: PoolState, fields: TokenFields) -> float:
        """Return the shortest limit among the codes under which a checkout has its seats."""
        limits = self._by_options.get(fields.feature)
        seats = state.table.features.get(fields.feature)
        if limits is None or seats is None:
            return inf
        claim = state.quotas.claims.get(fields.id)
        keys = [key for key, _ in claim.terms] if claim else []
        keys = keys or [fields.license_terms or seats.plain_terms]
        own = (limits.get(parse_terms(key).options, inf) for key in keys)
        return min(self.of_product(fields.product), *own)
