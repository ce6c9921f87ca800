"""The request for units into which `Pricing` converts a request for a product."""

from __future__ import annotations

from licraft.core.prices import Product, ProductClaim
from licraft.schema.checkouts import CheckoutRequest
from licraft.server.license.prices import LicensedPrice


class PaidRequest(CheckoutRequest, kw_only=True, gc=False):
    """A request for `count` units of the counted `feature`, which pay for the request `asked`.

    It is admitted, queued and granted like any other. For a leveled product, `count` is what it
    adds to its group's charge, and becomes 0 once the pool holds those units.
    """

    asked: CheckoutRequest
    price: LicensedPrice
    product: Product
    member: ProductClaim | None = None
    """Its place in a group, if it is leveled."""
    owner: tuple[str, ...] = ()
    """The `LevelGroup.owner` of that group."""
    is_fixed: bool = False
    """Whether `count` was not taken from the price list, because it enlarges a booking."""
    includes: tuple[CheckoutRequest, ...] = ()
    """The other parts of a request for several features whose units `count` includes."""


def original_request(request: CheckoutRequest) -> CheckoutRequest:
    """Return the request for the feature that the program named."""
    return request.asked if isinstance(request, PaidRequest) else request


def product_of(request: CheckoutRequest) -> Product | None:
    """Return the product that a request pays for, or None if it asks for a feature's own seats."""
    return request.product if isinstance(request, PaidRequest) else None


def product_name(request: CheckoutRequest) -> str:
    """Return the name of the product that a request pays for, or "" if there is none."""
    return request.product.feature if isinstance(request, PaidRequest) else ""
