"""What a parent pool offers to its sites: classes of seats, prices and the policy."""

import asyncio
import hashlib
from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, timedelta

import msgspec

from licraft.core.counting.leased_license import list_statuses
from licraft.core.counting.price_schedules import find_expiring_prices, price_schedules
from licraft.core.licenses.editions import edition_of
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    add_code_seats,
    license_code_statuses,
)
from licraft.core.licenses.license_ends import find_license_ends
from licraft.core.licenses.license_expiry import (
    MAX_SCHEDULE_DATES,
    future_change_dates,
    group_codes_by_feature,
    last_day_with_current_seats,
    licensed_until,
)
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.pool.state import PoolState
from licraft.core.site_records.sites import (
    MAX_LEASE_S,
    ClassSeats,
    DaySupply,
    SeatClass,
    Site,
    make_class_id,
)
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.server.context import ServerContext
from licraft.server.license.lease_limits import longest_lease_s
from licraft.server.license.manager import LicenseManager
from licraft.server.license.terms import DEFAULT_MAX_OFFLINE_S
from licraft.server.sites.messages import CatalogCode, SharedCatalog

_HORIZON = timedelta(days=1, seconds=MAX_LEASE_S)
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
    """A feature's classes by ID, and the longest leases that any and all of its codes allow."""

    classes: dict[str, OfferedClass] = field(default_factory=dict)
    longest_lease_s: float = 0.0
    common_lease_s: float = DEFAULT_MAX_OFFLINE_S
    last_day: date | None = None
    """The last day on which it has any seats, or None if there is no such day."""
    later: list[DaySupply] = field(default_factory=list)
    """What is sold from each day on which that changes, as far as a lease can reach."""
    rotated: dict[SeatClass, tuple[ClassSeats, ...]] = field(default_factory=dict)
    """The classes that another key has superseded, each with all that its own key has sold."""
    reissued: dict[str, int] = field(default_factory=dict)
    """The seats of such classes, today's or later ones, that can prove all seats of their terms."""


def list_sold_seats(classes: Mapping[str, OfferedClass]) -> tuple[ClassSeats, ...]:
    """Return the seats of each class."""
    return tuple(ClassSeats(each.seat_class, each.seats) for each in classes.values())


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

    def __init__(self, context: ServerContext, license_manager: LicenseManager) -> None:
        self._context = context
        self._license_manager = license_manager
        self._built: tuple[object, asyncio.Future[ParentCatalog]] | None = None

    def key(self) -> object:
        """Return a value that changes whenever the catalog may have."""
        state = self._context.state
        keys = self._license_manager.vendor_keys
        return state.license, state.pool_day, state.policy, state.ldap.revision, keys, state.version

    async def get(self) -> ParentCatalog:
        """Return the catalog for the current state."""
        while True:
            if self._built is None or self._built[0] != self.key():
                state = self._context.state
                frozen = replace(state, ldap=replace(state.ldap, groups=dict(state.ldap.groups)))
                building = asyncio.to_thread(
                    build_catalog, frozen, self._license_manager.vendor_keys
                )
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
            _add_code(features.setdefault(code.feature, OfferedFeature()).classes, code, keys)
    prices = [c for c in valid if c.price and c.price.cap is None and c.price.paid_with in features]
    for code in valid:
        units = features.get(code.price.paid_with if code.price else code.feature)
        if units is not None:
            units.common_lease_s = min(units.common_lease_s, longest_lease_s(code))
            if code.price is None:
                units.longest_lease_s = max(units.longest_lease_s, longest_lease_s(code))
    dated: list[LicenseCode] = []
    for name, own in group_codes_by_feature(state.license).items():
        if name in features and len(own) > 1:
            _add_other_days(state, features[name], own, keys)
        dated += _select_dated_codes(state, own, named, features)
    _find_last_days(state, features)
    codes = [
        CatalogCode(id, each.code.code, each.seats, each.code.threshold)
        for feature in features.values()
        for id, each in feature.classes.items()
    ]
    known = {*features, *(code.feature for code in (*prices, *dated))}
    # Only the parent can say that such a code has expired, or has not started.
    for name, reason in find_refused_features(state.license.codes).items():
        if name not in known:
            refused.setdefault(name, reason)
    shared = SharedCatalog(
        codes + [CatalogCode("", code.code, 0, None) for code in prices],
        sorted(key.key.public_bytes_raw().hex() for key in keys),
        refused,
        state.policy.number,
        state.policy.text,
        {name: group.members for name, group in state.ldap.groups.items()},
        _find_renewals(state, features),
        [_describe_code(code, keys) for code in dated],
        refused_from=_find_later_refusals(state),
    )
    ends = find_license_ends(state.license.codes, state.pool, state.pool_day, state.pool_key)
    ends = ends.postpone_to(state.past_licenses.ends)
    shared.ends = ends.keep_within(state.pool_day, _HORIZON.days)
    text = msgspec.json.encode(shared).decode()
    uncounted = tuple(sorted({c.feature for c in valid if c.is_uncounted} & features.keys()))
    return ParentCatalog(features, refused, tuple(sorted(known)), uncounted, text, _digest(text))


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


def _find_signer(code: LicenseCode, keys: Sequence[VendorPublicKey]) -> str:
    return vendor_of(code, keys) if code.pool_key else ""


def _add_code(
    classes: dict[str, OfferedClass], code: LicenseCode, keys: Sequence[VendorPublicKey]
) -> None:
    terms = terms_of_code(code).key
    signer = _find_signer(code, keys)
    id = make_class_id(code.feature, signer, terms)
    known = classes.get(id)
    seats = add_code_seats(known.seats if known else 0, code)
    newest = known.code if known and known.code.is_uncounted else code
    seat_class = SeatClass(id, code.feature, terms, bool(signer), signer)
    classes[id] = OfferedClass(seat_class, newest, signer, seats)


def _describe_code(code: LicenseCode, keys: Sequence[VendorPublicKey]) -> CatalogCode:
    if code.price is not None:
        return CatalogCode("", code.code, 0, None)
    id = make_class_id(code.feature, _find_signer(code, keys), terms_of_code(code).key)
    return CatalogCode(id, code.code, add_code_seats(0, code), code.threshold)


def _keep_valid(state: PoolState, codes: Sequence[LicenseCode], day: date) -> list[LicenseCode]:
    pairs = zip(codes, list_statuses(state, codes, day), strict=True)
    return [code for code, status in pairs if status is CodeStatus.VALID]


def _list_days(state: PoolState, codes: tuple[LicenseCode, ...]) -> list[date]:
    """Return today, and the days within the longest lease on which a code starts or has expired."""
    today = state.pool_day
    later = future_change_dates(codes, today)[:MAX_SCHEDULE_DATES]
    return [today, *(day for day in later if day - today <= _HORIZON)]


def _select_dated_codes(
    state: PoolState, codes: tuple[LicenseCode, ...], named: Container[str], offered: Container[str]
) -> list[LicenseCode]:
    """Return the codes of one feature or product for `SharedCatalog.all_codes`."""

    def is_leasable(code: LicenseCode) -> bool:
        status = code.status(state.pool, state.pool_day, state.pool_key)
        if code.cancels or status in (CodeStatus.BAD_SIGNATURE, CodeStatus.OTHER_POOL):
            return False
        if code.price is None:
            return not code.named_users and code.feature not in named
        return code.price.cap is None and code.price.paid_with not in named

    has_units = all(code.price is None or code.price.paid_with in offered for code in codes)
    # A class shows only one of its codes, but a renewal may name any (`core.licenses.renewals`).
    renewable = [terms_of_code(c) for c in codes if not c.price and edition_of(c.program_options)]
    shows_all = len(set(renewable)) == len(renewable)
    if has_units and shows_all and len(_keep_valid(state, codes, state.pool_day)) == len(codes):
        return []
    own = list(filter(is_leasable, codes))
    # Without the code that supersedes it, a code would be valid at the site.
    for day in _list_days(state, codes) if len(own) < len(codes) else ():
        if not set(_keep_valid(state, own, day)).issubset(_keep_valid(state, codes, day)):
            return []
    return own


def _find_later_refusals(state: PoolState) -> dict[str, date]:
    """Return when features get named users, and when products have only prices with a cap."""
    found: dict[str, date] = {}
    for name, codes in group_codes_by_feature(state.license).items():
        for day in _list_days(state, codes)[1:] if find_refused_features(codes) else ():
            valid = _keep_valid(state, codes, day)
            is_capped = valid and all(code.price and code.price.cap is not None for code in valid)
            if is_capped or any(code.named_users for code in valid):
                found.setdefault(name, day)
    return found


def _add_other_days(
    state: PoolState,
    feature: OfferedFeature,
    codes: tuple[LicenseCode, ...],
    keys: Sequence[VendorPublicKey],
) -> None:
    """Find what is sold on later days, and what a rotated vendor key can still prove."""

    def classify(valid: Iterable[LicenseCode]) -> tuple[ClassSeats, ...]:
        classes: dict[str, OfferedClass] = {}
        for code in valid:
            if code.price is None:
                _add_code(classes, code, keys)
        return list_sold_seats(classes)

    by_signer: dict[str, list[LicenseCode]] = {}
    for code in codes:
        by_signer.setdefault(vendor_of(code, keys), []).append(code)
    for day in _list_days(state, codes):
        valid = _keep_valid(state, codes, day)
        sold = () if any(code.named_users for code in valid) else classify(valid)
        if day > state.pool_day:
            feature.later.append(DaySupply(day, sold, sum(code.overdraft for code in valid)))
        for own in by_signer.values() if len(by_signer) > 1 else ():
            signed = classify(code for code in _keep_valid(state, own, day) if code.pool_key)
            _add_rotated_classes(feature, signed, sold, is_today=day == state.pool_day)
    feature.reissued = {id: seats for id, seats in feature.reissued.items() if seats}


def _add_rotated_classes(
    feature: OfferedFeature,
    signed: tuple[ClassSeats, ...],
    sold: tuple[ClassSeats, ...],
    *,
    is_today: bool,
) -> None:
    by_terms = Counter[str]()
    valid = set(sold)
    for each in sold:
        by_terms[each.seat_class.terms] += each.count
    for each in signed:
        if each not in valid:
            seat_class = each.seat_class
            seats = each.count if 0 < by_terms[seat_class.terms] <= each.count else 0
            feature.reissued[seat_class.id] = min(seats, feature.reissued.get(seat_class.id, seats))
            if is_today:
                feature.rotated[seat_class] = signed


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
    today = state.pool_day
    which = (state.pool, state.pool_day, state.pool_key)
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
