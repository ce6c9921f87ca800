"""Which of a site's seats their vendor protects from a write-off (`no_write_off`)."""

from collections import Counter
from collections.abc import Iterable

from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.pool.state import PoolState
from licraft.core.product_version import covers_version
from licraft.core.site_records.sites import Site, resolve_limits

ALL_SEATS = 10**12
_USABLE = CodeStatus.VALID, CodeStatus.SUPERSEDED
"""A superseded code still protects, because a code that the customer signed can supersede it."""


def list_protected_leases(state: PoolState, site: Site) -> set[str]:
    """Return the IDs of the leases that cannot be written off."""
    priced = _find_protected_units(state, site)
    return {
        id
        for id, lease in site.leases.items()
        if lease.seat_class.feature in priced or parse_terms(lease.seat_class.terms).no_write_off
    }


def count_protected_seats(state: PoolState, site: Site) -> dict[str, int]:
    """Return the most seats of each feature that stay withheld for a site after its write-off.

    Seats are withheld by number. If a feature's other seats cannot stand in for the protected ones,
    the pool would grant exactly those, so it withholds `ALL_SEATS`.
    """
    protected = dict[str, list[LicenseCode]]()
    others = dict[str, list[LicenseCode]]()
    for code, status in _list_codes(state):
        if code.price is None and code.no_write_off and status in _USABLE:
            protected.setdefault(code.feature, []).append(code)
        elif code.price is None and status is CodeStatus.VALID:
            others.setdefault(code.feature, []).append(code)
    found = {
        feature: sum(code.count + code.overdraft for code in codes)
        if _can_stand_in(others.get(feature, []), codes)
        else ALL_SEATS
        for feature, codes in protected.items()
    }
    return found | dict.fromkeys(sorted(_find_protected_units(state, site)), ALL_SEATS)


def count_withheld_after_write_offs(state: PoolState, sites: Iterable[Site]) -> Counter[str]:
    """Return the protected seats that written-off sites may hold beyond their known leases."""
    maximum = Counter[str]()
    caps = Counter[str]()
    known = Counter[str]()
    codes = Counter(code.feature for code in state.license.codes if not code.price)
    for site in sites:
        for feature, count in (site.protected_seats or {}).items():
            cap = resolve_limits(site.restored_limits or {}, feature).cap
            maximum[feature] = max(maximum[feature], count)
            caps[feature] += count if cap and codes[feature] > 1 and count == ALL_SEATS else cap
        for id, lease in site.leases.items():
            if lease.instance == site.instance and not site.serial and id in state.pool_held:
                known[lease.seat_class.feature] += state.pool_held[id].count
    return (maximum & caps) - known


def is_report_believed(site: Site, feature: str) -> bool:
    """Return whether a restored parent still withholds every seat that a site may report."""
    if site.restored_limits is None:
        return False
    return site.protected_seats is None or site.protected_seats.get(feature) == ALL_SEATS


def remember_protected_prices(state: PoolState) -> None:
    """Keep the current leases protected, even if the next license file drops a price code."""
    features = _find_features_with_protected_price(state)
    for site in state.sites.values() if features else ():
        ends = {
            name: end_s for name, end_s in site.protected_until_s.items() if end_s > state.time_s
        }
        for id in site.leases:
            if (holding := state.pool_held.get(id)) is not None and holding.feature in features:
                ends[holding.feature] = max(holding.free_s, ends.get(holding.feature, 0))
        site.protected_until_s = ends


def _find_protected_units(state: PoolState, site: Site) -> set[str]:
    """Return the features of which a site can spend any unit on a protected product."""
    earlier = {name for name, end_s in site.protected_until_s.items() if end_s > state.time_s}
    return earlier | _find_features_with_protected_price(state)


def _find_features_with_protected_price(state: PoolState) -> set[str]:
    if not any(code.price and code.no_write_off for code in state.license.codes):
        return set()
    # Sites never get a price with a cap, but they do get one that starts later.
    return {
        code.price.paid_with
        for code, status in _list_codes(state)
        if code.price and code.no_write_off and code.price.cap is None
        if status in (*_USABLE, CodeStatus.NOT_STARTED)
    }


def _list_codes(state: PoolState) -> Iterable[tuple[LicenseCode, CodeStatus]]:
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    return zip(state.license.codes, license_code_statuses(state.license, *which), strict=True)


def _can_stand_in(others: list[LicenseCode], protected: list[LicenseCode]) -> bool:
    """Return whether the seats of `others` serve every program that the `protected` ones do."""
    editions = {
        (code.vendor, code.pool_key, frozenset((code.program_options | {"offline": ""}).items()))
        for code in (*others, *protected)
    }
    offered, needed = ({code.version for code in codes} for codes in (others, protected))
    return (
        bool(others)
        and len(editions) == 1
        and all(
            not own or (each and covers_version(own, each)) for own in offered for each in needed
        )
    )
