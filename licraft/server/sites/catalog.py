"""What a parent pool offers to its sites: classes of seats, prices and the policy."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Container, Sequence
from dataclasses import dataclass, field, replace
from datetime import date

import msgspec

from licraft.core.license import CodeStatus, LicenseCode, add_code_seats, license_code_statuses
from licraft.core.license_expiry import (
    group_codes_by_feature,
    last_day_with_current_seats,
    licensed_until,
)
from licraft.core.license_terms import terms_of_code
from licraft.core.price_schedules import find_expiring_prices, price_schedules
from licraft.core.sites import SeatClass, Site
from licraft.core.state import PoolState
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.server.context import ServerContext
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import DEFAULT_MAX_OFFLINE_S, OFFLINE, parse_duration_option
from licraft.server.sites.messages import CatalogCode, SharedCatalog

SHORTEST_VENDOR_LEASE_S = 600
"""The lease of seats whose vendor forbids offline use."""
_NAMED = "its named users are counted by the parent pool"
_CAPPED = "a price with a cap is counted by the parent pool"


@dataclass(frozen=True, slots=True)
class OfferedClass:
    """A class of seats. `code` is its newest code, and `signer` its vendor if it is bound."""

    seat_class: SeatClass
    code: LicenseCode
    signer: str
    seats: int


@dataclass(slots=True)
class OfferedFeature:
    """A feature's classes by ID, and the longest lease that its vendor allows."""

    classes: dict[str, OfferedClass] = field(default_factory=dict)
    longest_lease_s: float = DEFAULT_MAX_OFFLINE_S
    last_day: date | None = None
    """The last day on which it has any seats, or None if there is no such day."""


@dataclass(frozen=True, slots=True)
class ParentCatalog:
    """The catalog. `text` is the `SharedCatalog`, and `names` lists its features and products."""

    features: dict[str, OfferedFeature]
    refused: dict[str, str]
    names: tuple[str, ...]
    uncounted: tuple[str, ...]
    text: str
    digest: str

    def digest_for(self, site: Site) -> str:
        """Return a digest that also covers a site's limits."""
        return _digest(f"{self.digest} {site.limits}")


class CatalogCache:
    """Builds the catalog in a thread, whenever the license or the policy has changed."""

    def __init__(self, context: ServerContext, licenses: LicenseManager) -> None:
        self._context = context
        self._licenses = licenses
        self._built: tuple[object, asyncio.Future[ParentCatalog]] | None = None

    def key(self) -> object:
        """Return a value that changes whenever the catalog may have."""
        state = self._context.state
        keys = self._licenses.vendor_keys
        return state.license, state.pool_day, state.policy, state.ldap.revision, keys

    async def get(self) -> ParentCatalog:
        """Return the catalog for the current state."""
        while True:
            if self._built is None or self._built[0] != self.key():
                state = self._context.state
                frozen = replace(state, ldap=replace(state.ldap, groups=dict(state.ldap.groups)))
                building = asyncio.to_thread(build_catalog, frozen, self._licenses.vendor_keys)
                self._built = self.key(), asyncio.ensure_future(building)
            elif self._built[1].done():
                return self._built[1].result()
            await asyncio.wait([self._built[1]])


def build_catalog(state: PoolState, keys: Sequence[VendorPublicKey]) -> ParentCatalog:
    """Group the valid license codes into classes, and leave out what a site cannot enforce."""
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    pairs = zip(state.license.codes, license_code_statuses(state.license, *which), strict=True)
    valid = [code for code, status in pairs if status is CodeStatus.VALID]
    refused = find_refused_features(valid)
    named = {code.feature for code in valid if code.named_users}
    features: dict[str, OfferedFeature] = {}
    for code in valid:
        if code.price is None and code.feature not in named:
            _add_code(features.setdefault(code.feature, OfferedFeature()), code, keys)
    prices = [c for c in valid if c.price and c.price.cap is None and c.price.paid_with in features]
    for code in valid:
        units = features.get(code.price.paid_with if code.price else code.feature)
        if units is not None:
            allowed_s = parse_duration_option(code.program_options, OFFLINE, DEFAULT_MAX_OFFLINE_S)
            units.longest_lease_s = min(
                units.longest_lease_s, max(allowed_s, SHORTEST_VENDOR_LEASE_S)
            )
    _find_last_days(state, features)
    codes = [
        CatalogCode(id, each.code.code, each.seats, each.code.threshold)
        for feature in features.values()
        for id, each in feature.classes.items()
    ]
    shared = SharedCatalog(
        codes + [CatalogCode("", code.code, 0, None) for code in prices],
        sorted(key.key.public_bytes_raw().hex() for key in keys),
        refused,
        state.policy.number,
        state.policy.text,
        {name: group.members for name, group in state.ldap.groups.items()},
        _find_renewals(state, features),
    )
    text = msgspec.json.encode(shared).decode()
    names = tuple(sorted({*features, *(code.feature for code in prices)}))
    uncounted = tuple(sorted({c.feature for c in valid if c.is_uncounted} & features.keys()))
    return ParentCatalog(features, refused, names, uncounted, text, _digest(text))


def find_refused_features(valid: Sequence[LicenseCode]) -> dict[str, str]:
    """Return the features and products whose limits hold for the whole company, with the reason."""
    named = {code.feature for code in valid if code.named_users}
    refused = dict.fromkeys(sorted(named), _NAMED)
    for code in valid:
        if code.price is not None and code.price.paid_with in named:
            refused[code.feature] = f"it is paid with {code.price.paid_with}, and {_NAMED}"
        elif code.price is not None and code.price.cap is not None:
            refused[code.feature] = _CAPPED
    return refused


def _add_code(feature: OfferedFeature, code: LicenseCode, keys: Sequence[VendorPublicKey]) -> None:
    terms, signer = terms_of_code(code).key, vendor_of(code, keys) if code.pool_key else ""
    id = _digest(f"{code.feature} {signer} {terms}")[:12]
    known = feature.classes.get(id)
    seats = add_code_seats(known.seats if known else 0, code)
    newest = known.code if known and known.code.is_uncounted else code
    seat_class = SeatClass(id, code.feature, terms, bool(signer))
    feature.classes[id] = OfferedClass(seat_class, newest, signer, seats)


def _find_last_days(state: PoolState, features: dict[str, OfferedFeature]) -> None:
    by_feature: dict[str, list[LicenseCode]] = {}
    for code in state.license.codes:
        by_feature.setdefault(code.feature, []).append(code)
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    for name, feature in features.items():
        if all(each.code.expires for each in feature.classes.values()):
            own = replace(state.license, codes=tuple(by_feature[name]))
            feature.last_day = licensed_until(own, name, 1, *which)


def _find_renewals(state: PoolState, features: Container[str]) -> dict[str, date | None]:
    """Return the last day without a loss for everything that has a code which starts later."""
    today, which = state.pool_day, (state.pool, state.pool_day, state.pool_key)
    later = {code.feature for code in state.license.codes if code.starts and code.starts > today}
    file = replace(state.license, codes=tuple(c for c in state.license.codes if c.feature in later))
    prices = find_expiring_prices(price_schedules(file, *which), today)
    found = {name: prices[name].day if name in prices else None for name in sorted(later)}
    for name, codes in group_codes_by_feature(file).items():
        if name in features:
            own = replace(file, codes=codes)
            found[name] = last_day_with_current_seats(own, *which, state.version)
    return found


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]
