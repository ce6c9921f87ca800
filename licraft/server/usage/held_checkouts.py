"""Collects the checkouts that are still held, as input for a usage report.

The report needs them because the usage log does not yet record their end.
"""

from collections.abc import Iterable
from datetime import datetime

from msgspec import UnsetType

from licraft.core.site_records.sites import SITE_ID_PREFIX
from licraft.reports.log.log_events import CurrentCheckouts, LoggedClient, LoggedProduct, UsageEvent
from licraft.schema.checkouts import AuthorizationList, FeatureCount
from licraft.schema.offline import OfflineView


def collect_held_checkouts(
    listing: AuthorizationList, offline: Iterable[OfflineView]
) -> CurrentCheckouts | None:
    """Convert the pool's current checkouts and offline seats into input for a usage report.

    Return None if the list of checkouts was truncated.
    """
    if listing.truncated:
        return None
    checkouts = {
        a.id: UsageEvent(
            id="",
            time=datetime.fromisoformat(a.granted_at),
            kind="granted",
            server=a.server,
            feature=a.feature,
            count=a.count,
            checkout=a.id,
            client=LoggedClient(a.client.user, a.client.host, a.client.app),
            product=_convert_product(a.product),
        )
        for a in listing.authorizations
        if not a.id.startswith(SITE_ID_PREFIX)  # It gathers seats for a site.
    }
    for seats in offline:
        if not seats.written_off:
            checkouts[seats.id] = UsageEvent(
                id="",
                time=datetime.fromisoformat(seats.since),
                kind="offline",
                server="",
                feature=seats.feature,
                count=seats.count,
                checkout=seats.id,
                client=LoggedClient(seats.client.user, seats.client.host, seats.client.app),
                product=_convert_product(seats.product),
            )
    as_of = {
        server: None if time is None else datetime.fromisoformat(time)
        for server, time in listing.as_of.items()
    }
    return CurrentCheckouts(as_of, checkouts)


def _convert_product(product: FeatureCount | UnsetType | None) -> LoggedProduct | None:
    return LoggedProduct(product.feature, product.count) if product else None
