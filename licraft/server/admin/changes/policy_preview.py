"""Preview of how a policy would affect the clients that currently hold seats."""

import asyncio
from datetime import UTC, datetime
from difflib import unified_diff
from itertools import islice

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.price_schedules import add_product_seats, current_prices, group_products
from licraft.errors import TextError
from licraft.policies.policy import read_policy
from licraft.policies.preview import preview_policy
from licraft.policies.site_exceptions import announce_policy
from licraft.schema.checkout_pagination import CheckoutPager, PageQuery
from licraft.schema.checkouts import AuthorizationList
from licraft.schema.features import FeatureList
from licraft.schema.policies import Doubt, PolicyPreview, PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.admin.changes.ldap_sync import LdapSynchronizer
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.context import ServerContext
from licraft.util.text_input import normalize_nfc

_MAX_COMPARED_LINES = 5000
_MAX_DIFFERENCE_LINES = 200


class PolicyPreviewer:
    """Handler that previews the effect of a policy before it is installed.

    Only one preview runs at a time, because a large policy takes seconds to check.
    """

    def __init__(self, context: ServerContext, views: PoolViews, ldap: LdapSynchronizer) -> None:
        self._context = context
        self._views = views
        self._ldap = ldap
        self._lock = asyncio.Lock()

    async def preview(self, request: PolicyRequest) -> PolicyPreview | Problem:
        """Report a policy's likely mistakes, and the current holders that each rule would deny."""
        if refusal := self._context.check_pool_formed():
            return refusal
        async with self._lock:
            try:
                policy = await asyncio.to_thread(read_policy, normalize_nfc(request.text))
            except TextError as error:
                return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="text")
        # Without the lock, so that a slow directory delays only the previews that need it.
        groups = await self._ldap.read_new_groups(policy, is_preview=True)
        if isinstance(groups, Problem):
            return groups
        async with self._lock:
            listed = self._views.list_features()
            features = (listed if isinstance(listed, FeatureList) else await listed).features
            pager = CheckoutPager(features)
            for query in pager:
                pager.add_page(query, await self._fetch_checkout_page(query))
            now = datetime.fromtimestamp(self._context.clock.wall(), UTC)
            state = self._context.state
            prices = current_prices(state.license, state.pool, state.pool_day, state.pool_key)
            licensed = {view.feature: view.leasable or view.entitled for view in features}
            seats = add_product_seats(licensed, prices)
            found = await asyncio.to_thread(
                preview_policy,
                policy,
                features,
                pager,
                now,
                groups.members,
                seats,
                group_products(prices),
            )
            found.doubts += (Doubt(each.line, each.detail) for each in groups.warnings)
            found.sites = announce_policy(policy, state.sites)
            found.difference = await asyncio.to_thread(_compare, state.policy.text, request.text)
            return found

    async def _fetch_checkout_page(self, query: PageQuery) -> AuthorizationList:
        found = await self._views.list_checkouts(
            query.feature, None, query.server, limit=query.limit, from_s=float(query.start or 0)
        )
        if isinstance(found, Problem):  # The server has left the pool since the first page.
            return AuthorizationList([], False, {})
        return found


def _compare(installed: str, new: str) -> list[str]:
    old_lines = installed.splitlines()
    new_lines = new.splitlines()
    if max(len(old_lines), len(new_lines)) > _MAX_COMPARED_LINES:  # The time can be quadratic.
        return ["@@ too long to compare here: run `licraft policy diff FILE` @@"]
    lines = islice(unified_diff(old_lines, new_lines, lineterm="", n=1), 2, None)
    shown = list(islice(lines, _MAX_DIFFERENCE_LINES))
    return [*shown, "@@ and more @@"] if any(lines) else shown
