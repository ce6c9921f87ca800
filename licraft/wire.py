"""The request bodies that programs pass to the methods of `Client` and `InProcessPool`.

This is their public module, because `licraft.schema`, which defines them, is internal.
"""

from licraft.schema.checkouts import CheckoutRequest, CheckoutsRequest, ClientInfo, FeatureCount
from licraft.schema.sites import SiteLimitsBody, SiteSettings

__all__ = [
    "CheckoutRequest",
    "CheckoutsRequest",
    "ClientInfo",
    "FeatureCount",
    "SiteLimitsBody",
    "SiteSettings",
]
