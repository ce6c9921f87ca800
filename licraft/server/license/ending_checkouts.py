"""The part of a license preview that names the checkouts which the change would end."""

import asyncio
import math
from collections.abc import Awaitable, Callable

from licraft.core.pool.state import PoolState
from licraft.schema.checkouts import AuthorizationList, AuthorizationView
from licraft.schema.holder_names import name_holders
from licraft.schema.problems import Problem
from licraft.server.license.expiry import format_grace_end
from licraft.server.license.preview import PlannedLicense, find_newly_counted_at_sites
from licraft.util.plurals import format_count

type HolderLister = Callable[[str | None], Awaitable[AuthorizationList | Problem]]
"""Lists the checkouts of a feature or product, or all checkouts."""


async def describe_ending_checkouts(
    state: PoolState, plan: PlannedLicense, list_holders: HolderLister
) -> list[str]:
    """Return a line for each feature whose holders cannot keep their seats until they check in."""
    ends = plan.grace_ends
    counted = await asyncio.to_thread(find_newly_counted_at_sites, state, plan.file)
    names = {*ends.seats, *ends.prices, *counted}
    if not names:
        return []
    listing = await list_holders(names.pop() if len(names) == 1 else None)
    if isinstance(listing, Problem):
        return [f"the checkouts that would end cannot be listed: {listing.detail}"]
    groups: dict[tuple[str, str], list[AuthorizationView]] = {}
    for each in listing.authorizations:
        product = each.product.feature if each.product else ""
        end_s = min(ends.seats.get(each.feature, math.inf), ends.prices.get(product, math.inf))
        if end_s <= state.time_s:
            fate = "would end at the next heartbeat"
        elif each.site and each.feature in counted:
            fate = "at sites would end if the counted seats are too few"
        elif end_s < math.inf:
            fate = f"would end at {format_grace_end(end_s)}, unless the license is renewed"
        else:
            continue
        groups.setdefault((product or each.feature, fate), []).append(each)
    lines = [
        f"{name}: {format_count(len(holders), 'checkout')} {fate}: {name_holders(holders)}"
        for (name, fate), holders in sorted(groups.items())
    ]
    if listing.truncated or listing.unreached or None in listing.as_of.values():
        lines.append("further checkouts may end: the list of holders is incomplete")
    return lines
