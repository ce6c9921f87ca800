"""Handlers that describe a parent pool's sites, or a site's connection to its parent."""

import asyncio
import re
from collections.abc import Mapping

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.lease_admission import list_held_seats
from licraft.core.counting.site_seats import SeatsAtSite, list_site_seats
from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.license_expiry import group_codes_by_feature
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.pool.state import PoolState
from licraft.core.seat_distribution import MAX_SEATS
from licraft.core.site_records.sites import SiteLimits, resolve_limits
from licraft.policies.site_rules import list_restricting_rules
from licraft.schema.problems import Problem
from licraft.schema.site_status import (
    ParentView,
    SiteClassView,
    SiteFeatureView,
    SiteList,
    SiteRestriction,
    SiteView,
)
from licraft.schema.sites import SiteLimitsBody
from licraft.server.admin.views.seat_counter import MAX_RULES_LISTED, SeatCounter
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.context import ServerContext
from licraft.server.license.leased_seats import LeasedSeats
from licraft.server.sites.license_notes import announce_site
from licraft.server.sites.parent.catalog import find_refused_features
from licraft.server.sites.status import find_parent_state, find_site_state
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.memoization import memoize_by

_ROWS_AT_ONCE = 200
_USER_INFO = re.compile(r"^(\w+://)?.*@", re.DOTALL)


class SiteViews:
    """Read-only handlers for both ends of a site's connection."""

    def __init__(
        self,
        context: ServerContext,
        seat_counter: SeatCounter,
        policy_evaluator: PolicyEvaluator,
        leased_seats: LeasedSeats,
    ) -> None:
        self._context = context
        self._seat_counter = seat_counter
        self._policy_evaluator = policy_evaluator
        self._leased_seats = leased_seats
        self._restricting_rules = memoize_by(
            lambda: list_restricting_rules(policy_evaluator.policy)[:MAX_RULES_LISTED],
            key=lambda: policy_evaluator.policy,
        )
        self._refused_features = memoize_by(
            lambda: _find_refused_features(context.state),
            key=lambda: (context.state.license, context.state.pool_day),
        )

    async def list_sites(self) -> SiteList:
        """List all sites. The list is built in batches, so that checkouts can run in between."""
        views = []
        rows = 0
        for name in sorted(self._context.state.sites):
            if name in self._context.state.sites:
                views.append(_build_site_view(self._context.state, name))
                rows += 1 + len(views[-1].features)
            if rows >= _ROWS_AT_ONCE:
                rows = 0
                await asyncio.sleep(0)
        state = self._context.state
        features = state.table.features.items()
        withheld = {name: seats.shown_withheld for name, seats in features if seats.shown_withheld}
        refused = self._refused_features() if state.uplink is None else {}
        restrictions = self._list_restrictions(refused) if state.uplink is None else []
        return SiteList(views, restrictions, withheld, state.index)

    def get_site(self, name: str) -> SiteView | Problem:
        """Return one site, or a 404 error."""
        state = self._context.state
        if name not in state.sites:
            return unknown_site_error(state, name)
        view = _build_site_view(state, name)
        _add_leased_classes(state, view)
        return view

    async def get_site_with_exceptions(self, name: str) -> SiteView | Problem:
        """Return one site with the lines that `licraft site add` prints, or a 404 error."""
        await self._policy_evaluator.wait_until_loaded()
        state = self._context.state
        view = self.get_site(name)
        if isinstance(view, SiteView):
            view.exceptions = await asyncio.to_thread(
                announce_site,
                state,
                self._policy_evaluator.policy,
                name,
                state.sites[name].limits,
            )
        return view

    def get_parent(self) -> ParentView | Problem:
        """Return this site's connection and leases, or a 404 error if the pool is not a site."""
        state = self._context.state
        uplink = self._context.state.uplink
        if uplink is None:
            detail = f"the pool {state.pool} is not a site, so it has no parent"
            return Problem(404, DenialCode.NOT_FOUND, detail)
        link = uplink.connection
        limits = uplink.catalog.limits
        return ParentView(
            site=link.site,
            parent=link.parent,
            state=find_parent_state(self._leased_seats),
            last_contact=format_known_time(uplink.accepted_at_s) if uplink.accepted else None,
            error=uplink.error,
            urls=[_without_user_info(url) for url in link.urls],
            proxy=_without_user_info(link.proxy),
            features=self._list_leased_features(),
            defaults=_build_limits_body(limits.get("", SiteLimits())),
            limits={name: _build_limits_body(each) for name, each in limits.items() if name},
            restrictions=self._list_restrictions(uplink.catalog.refused),
            index=state.index,
            verified=uplink.accepted > uplink.joined,
        )

    def _list_leased_features(self) -> list[SiteFeatureView]:
        state = self._context.state
        uplink = self._leased_seats.uplink
        age_s = self._leased_seats.clock.age_s()
        views = []
        for name, seats in sorted(state.table.features.items()):
            if not seats.deployed and name not in uplink.catalog.limits:
                continue
            view = _build_feature_view(name, uplink.catalog.limits)
            has_lease = not self._seat_counter.has_lease_ended(name)
            view.uncounted = has_lease and seats.is_unlimited
            view.leased = seats.deployed if has_lease and not seats.has_unlimited_seats else 0
            view.in_use = self._seat_counter.count(seats).taken
            found = self._leased_seats.features().get(name)
            lease = uplink.leases.get(name)
            if has_lease and found and lease and len(found.classes) > 1:
                leased = (each for each in found.classes if each.id in lease.kept)
                view.classes = [_build_class_view(c.code, lease.kept[c.id]) for c in leased]
            if seats.deployed and age_s is not None:
                left_s = uplink.length_for(name) - age_s
                view.until = format_timestamp(self._context.clock.wall() + left_s)
                view.ends_in = max(0, int(left_s))
            views.append(view)
        return views

    def _list_restrictions(self, refused: Mapping[str, str]) -> list[SiteRestriction]:
        return [
            *(SiteRestriction(feature, reason) for feature, reason in sorted(refused.items())),
            *(
                SiteRestriction(rule.features, reason, str(rule), rule.line)
                for rule, reason in self._restricting_rules()
            ),
        ]


def unknown_site_error(state: PoolState, name: str) -> Problem:
    """Build the error for a request that names a site that the pool does not have."""
    known = ", ".join(sorted(state.sites)[:20]) or "none"
    return Problem(404, DenialCode.NOT_FOUND, f"no site {name!r} in this pool; it has {known}")


def _build_site_view(state: PoolState, name: str) -> SiteView:
    site = state.sites[name]
    now_s = state.median_wall_clock_s
    own = list_site_seats(state, site)
    earlier = list_site_seats(state, site, earlier=True)
    features = []
    for feature in sorted({*own, *earlier, *site.limits} - {""}):
        view = _build_feature_view(feature, site.limits)
        seats = own.get(feature, SeatsAtSite())
        if seats.leased:
            view.leased = seats.leased
            view.in_use = seats.in_use
            view.until = format_timestamp(seats.until_s)
            view.ends_in = max(0, seats.until_s - now_s)
        if feature in earlier:
            view.earlier = earlier[feature].leased
            view.earlier_until = format_timestamp(earlier[feature].until_s)
        features.append(view)
    is_at_risk = site.written_off_until_at_s > now_s
    withheld_s = now_s + site.restored_free_s - state.time_s
    return SiteView(
        name=name,
        state=find_site_state(state, site, now_s),
        last_contact=format_known_time(site.contact_at_s) if site.instance else None,
        features=features,
        defaults=_build_limits_body(site.limits.get("", SiteLimits())),
        limits={name: _build_limits_body(each) for name, each in site.limits.items() if name},
        withheld_until=None if site.restored_limits is None else format_timestamp(withheld_s),
        written_off=site.written_off if is_at_risk else 0,
        written_off_until=format_timestamp(site.written_off_until_at_s) if is_at_risk else None,
    )


def _add_leased_classes(state: PoolState, view: SiteView) -> None:
    """Break down a site's seats of the features whose license codes differ."""
    site = state.sites[view.name]
    by_feature = group_codes_by_feature(state.license)
    held = list_held_seats(state, site, site.instance)
    for row in view.features:
        codes = by_feature.get(row.feature, ())
        by_terms = {terms_of_code(code).key: code for code in codes} if len(codes) > 1 else {}
        if len(by_terms) > 1 or len({code.vendor for code in codes}) > 1:
            row.classes = [
                _build_class_view(by_terms[own.terms], count, own.signer)
                for own, count in held.get(row.feature, {}).items()
                if own.terms in by_terms
            ]


def _build_class_view(code: LicenseCode, count: int, signer: str = "") -> SiteClassView:
    expires = code.expires.isoformat() if code.expires else None
    return SiteClassView(count, code.version, code.program_options, expires, signer or code.vendor)


def _build_feature_view(feature: str, limits: Mapping[str, SiteLimits]) -> SiteFeatureView:
    """Describe a feature of which a site has no seats."""
    found = resolve_limits(limits, feature)
    cap = found.cap if found.cap < MAX_SEATS else None
    return SiteFeatureView(feature, 0, 0, None, None, found.floor, cap, found.lease_s)


def _build_limits_body(limits: SiteLimits) -> SiteLimitsBody:
    return SiteLimitsBody(limits.floor, limits.cap, limits.lease_s)


def _find_refused_features(state: PoolState) -> dict[str, str]:
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    pairs = zip(state.license.codes, license_code_statuses(state.license, *which), strict=True)
    return find_refused_features([code for code, status in pairs if status is CodeStatus.VALID])


def _without_user_info(url: str) -> str:
    return _USER_INFO.sub(r"\1", url)
