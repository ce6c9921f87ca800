"""Names the checkouts that a command is about to end."""

from typing import TYPE_CHECKING

from licraft.cli.common.terminal.output import print_message
from licraft.errors import Denied, InvalidRequest, PoolUnavailable
from licraft.schema.holder_names import name_holders
from licraft.util.plurals import format_count

if TYPE_CHECKING:
    from collections.abc import Callable

    from licraft.client import Client
    from licraft.schema.checkouts import AuthorizationView


def announce_ending(
    client: Client,
    *,
    select: Callable[[AuthorizationView], bool] = lambda _: True,
    site: str | None = None,
    fate: str = "would end",
) -> bool:
    """Print the selected checkouts by feature. Return False if there are certainly none."""
    try:
        listing = client.authorizations(server=site, sites=True)
    except (Denied, InvalidRequest, PoolUnavailable) as error:
        print_message(f"the affected checkouts cannot be listed: {error}")
        return True
    found = [each for each in listing.authorizations if select(each)]
    by_feature: dict[str, list[AuthorizationView]] = {}
    for checkout in found:
        by_feature.setdefault((checkout.product or checkout).feature, []).append(checkout)
    for feature, some in sorted(by_feature.items()):
        print_message(
            f"{feature}: {format_count(len(some), 'checkout')} {fate}: {name_holders(some)}"
        )
    is_partial = bool(listing.truncated or listing.unreached or None in listing.as_of.values())
    if is_partial:
        print_message("the list of affected checkouts may be incomplete")
    return bool(found) or is_partial
