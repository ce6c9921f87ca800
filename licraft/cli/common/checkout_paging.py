"""Fetching of a pool's checkouts page by page, since one response lists at most 10,000."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from licraft.schema.checkout_pagination import CheckoutPager
from licraft.schema.features import FeatureView

if TYPE_CHECKING:
    from licraft.client import Client


def fetch_checkouts(
    client: Client, features: Sequence[FeatureView], feature: str | None = None
) -> CheckoutPager:
    """Fetch every page of checkouts for all `features`, or only for `feature` if it is given."""
    pager = CheckoutPager(features, feature)
    for query in pager:
        page = client.authorizations(
            query.feature, server=query.server, limit=query.limit, start=query.start
        )
        pager.add_page(query, page)
    return pager
