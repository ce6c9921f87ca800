"""Keeps counting an edition, a version or a vendor key after the seats that run it have moved on.

A program keeps running when its license code ends, and its seat then moves to another code. If the
vendor later sells the old edition again, that code would look unused. These rules prevent that:

    event                                          terms   withdrawn   resold
    A program takes the only pro seat              pro
    Pro expires, and the seat moves to gold        gold    pro
    One pro seat is sold again, and is not free    gold    pro         pro

`remember_move` sets `withdrawn`, and only when a claim moves. `follow_license` recomputes `resold`.
`docs/internals/claims.rst` has the whole example.

The parent does not see a site's checkouts. It keeps claims without seats for the products that run
there, and for what the holders run (`core.rules.site_holders`). In state version 7, it remembers
the site's withdrawn classes instead, and counts those that are sold again.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cached_property, partial
from itertools import count as count_from

from licraft.core.counting.lease_admission import make_lease_claim
from licraft.core.counting.withdrawn_terms import (
    MAX_REMEMBERED,
    SUMMARY,
    SoldTerms,
    summarize_terms,
)
from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.license_terms import SeatsByTerms, parse_terms
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.pool.state import PoolState
from licraft.core.prices import ProductClaim, ProductUse
from licraft.core.rules import site_holders
from licraft.core.rules.lease_records import move_leased_seats, remove_lease
from licraft.core.seats.quota import COVERS_HOLDERS_SINCE, QuotaClaim
from licraft.core.site_records.sites import (
    HolderReport,
    SeatClass,
    Site,
    SiteLease,
    WithdrawnSeats,
    site_lease_id,
)


class _Sales(dict[str, SoldTerms]):
    """What is sold today, by feature. The license is read only when a feature is looked up."""

    def __init__(self, state: PoolState) -> None:
        self._state = state

    @cached_property
    def _codes(self) -> dict[str, list[LicenseCode]]:
        state = self._state
        which = (state.pool, state.pool_day, state.pool_key, state.version)
        statuses = license_code_statuses(state.license, *which)
        found: dict[str, list[LicenseCode]] = {}
        for code, status in zip(state.license.codes, statuses, strict=True):
            if status is CodeStatus.VALID and code.price is None:
                found.setdefault(code.feature, []).append(code)
        return found

    def __missing__(self, feature: str) -> SoldTerms:
        self[feature] = SoldTerms(feature, self._codes.get(feature, ()), self._state.editions)
        return self[feature]


def follow_license(state: PoolState) -> None:
    """Remember the terms that are no longer sold, and count those that are sold again."""
    if state.version < COVERS_HOLDERS_SINCE:
        return
    sales = _Sales(state)
    for id in [id for id, claim in state.quotas.claims.items() if claim.withdrawn]:
        _update_claim(state, id, state.quotas.claims[id].withdrawn, sales)
    for name, site in state.sites.items():
        _remember_withdrawn_classes(state, site, sales)
        _move_back_to_resold_classes(state, name, sales)
        _update_site_claims(state, name, sales)


# The pool's own holders


def remember_move(state: PoolState, id: str, old_terms: SeatsByTerms) -> None:
    """Record that the claim `id` has just left `old_terms` while its holders run."""
    claim = state.quotas.claims[id]
    if old_terms and state.version >= COMBINATIONS_SINCE and claim.feature in state.named_users:
        old, new = ({parse_terms(key).options for key, _ in t} for t in (old_terms, claim.terms))
        if old != new:
            state.quotas.replace_claim(id, replace(claim, has_changed_options=True))
    if old_terms and state.version >= COVERS_HOLDERS_SINCE:
        withdrawn = Counter(dict(claim.withdrawn)) | Counter(dict(old_terms))
        _update_claim(state, id, tuple(withdrawn.items()), _Sales(state))


def _update_claim(state: PoolState, id: str, withdrawn: SeatsByTerms, sales: _Sales) -> None:
    claim = state.quotas.claims[id]
    own = [key for key, _ in claim.terms]

    def list_options(key: str) -> set[str]:
        return set(state.editions.of(parse_terms(key).options))

    sold = sales[claim.feature]
    exact = [
        (old, count)
        for old, count in withdrawn
        if not (old.startswith(SUMMARY) or any(list_options(old) <= list_options(n) for n in own))
    ]
    older = [old for old, _ in withdrawn if old.startswith(SUMMARY)]
    older += [old for old, _ in exact[:-MAX_REMEMBERED]]
    withdrawn = tuple(exact[-MAX_REMEMBERED:])
    counted = {
        old: count
        for old, count in withdrawn
        if all(sold.sells_dropped_option(old, new) for new in own)
    }
    if older:
        summary = summarize_terms(state.editions, older)
        withdrawn = ((summary, claim.count), *withdrawn)
        for each in sold.list_classes():
            if any(sold.may_resell_option(summary, each.terms, new) for new in own):
                counted[each.terms] = claim.count
    resold = tuple(counted.items())
    if (withdrawn, resold) != (claim.withdrawn, claim.resold):
        state.quotas.replace_claim(id, replace(claim, withdrawn=withdrawn, resold=resold))


# The holders at a site


def remember_site_terms(state: PoolState, site: Site) -> None:
    """Remember the leased classes that are no longer sold, before their seats move on."""
    if state.version >= COVERS_HOLDERS_SINCE:
        _remember_withdrawn_classes(state, site, _Sales(state))


def note_uncovered_seats(state: PoolState, site: Site, uncovered: Mapping[str, int]) -> None:
    """Record how many holders of each feature run a sold term that the site has not leased."""
    sales = _Sales(state)
    for id, old in site.withdrawn.items():
        if (feature := old.seat_class.feature) in uncovered:
            reported_for = sales[feature].digest
            site.withdrawn[id] = replace(old, needed=uncovered[feature], reported_for=reported_for)


def record_lease_change(
    state: PoolState, name: str, before: Iterable[SiteLease], reports: Mapping[str, HolderReport]
) -> None:
    """Record what a site has reported, and what it may run on the leases that it had `before`."""
    if state.version >= COMBINATIONS_SINCE:
        sales = _Sales(state)
        site_holders.record_leases(state, name, before, reports, sales)
        site_holders.update_claims(state, name, sales)


def forget_site_holders(state: PoolState, name: str) -> None:
    """Stop counting the products of a site that has no leases, as when it is removed."""
    if state.version >= COVERS_HOLDERS_SINCE:
        state.sites[name].products = ()
        update_site_claims(state, name)


def update_site_claims(state: PoolState, name: str) -> None:
    """Bring the claims for a site's holders in line with its leases and its last report."""
    if state.version >= COVERS_HOLDERS_SINCE:
        _update_site_claims(state, name, _Sales(state))


def _update_site_claims(state: PoolState, name: str, sales: _Sales) -> None:
    site = state.sites[name]
    if state.version >= COMBINATIONS_SINCE:
        site_holders.update_claims(state, name, sales)
    claims = [
        _claim_dropped_terms(state, site, old, count, sales[old.feature])
        for old, count in _count_resold_seats(state, site, sales).items()
    ]
    for use in site.products:
        units = state.table.features.get(use.feature)
        # Uncounted units need no lease, and nor does a product that costs none.
        if site.leases or (units and units.is_unlimited) or _is_free(state, site, use):
            product = ProductClaim(use.product, use.seats, use.terms)
            claims.append(QuotaClaim(("",), use.feature, 0, product=product))
    ids = (site_lease_id(name, "", f"holders {number}") for number in count_from())
    for claim, id in zip(claims, ids, strict=False):
        state.quotas.replace_claim(id, claim)
    while (id := next(ids)) in state.quotas.claims:
        state.quotas.remove_claim(id)


def _is_free(state: PoolState, site: Site, use: ProductUse) -> bool:
    """Return whether a site's copies of a product cost no units, even through a leveled group."""
    if state.version < COMBINATIONS_SINCE or use.units:
        return False
    prices = (code.price for code in state.license.codes if code.feature == use.product)
    is_leveled = any(price and price.level for price in prices)
    return not (is_leveled and any(u.units for u in site.products if u.feature == use.feature))


def _claim_dropped_terms(
    state: PoolState, site: Site, old: SeatClass, count: int, sold: SoldTerms
) -> QuotaClaim:
    """Return a lease's claim for the class `old`, without what the site's leases count already."""
    claim = make_lease_claim(state, old, count).without_keys()
    classes = (lease.seat_class for lease in site.leases.values())
    leased = [new for new in classes if new.feature == old.feature]
    if not any(sold.sells_dropped_option(old.terms, new.terms) for new in leased):
        claim = replace(claim, terms=())
    if not any(sold.sells_dropped_version(old, new) for new in leased):
        claim = replace(claim, version=None)
    if not any(sold.sells_dropped_key(old, new) for new in leased):
        claim = replace(claim, proved=False, proved_terms=(), signer="")
    return claim


def _list_leased_seats(state: PoolState, site: Site) -> dict[str, Counter[SeatClass]]:
    found: dict[str, Counter[SeatClass]] = {}
    for id, lease in site.leases.items():
        if id in state.pool_held:
            seats = found.setdefault(lease.seat_class.feature, Counter())
            seats[lease.seat_class] += state.pool_held[id].count
    return found


def _remember_withdrawn_classes(state: PoolState, site: Site, sales: _Sales) -> None:
    if state.version >= COMBINATIONS_SINCE:
        return
    for feature, leased in _list_leased_seats(state, site).items():
        for seat_class, count in leased.items():
            if not sales[feature].has_successor(seat_class):
                known = site.withdrawn.pop(seat_class.id, WithdrawnSeats(seat_class, 0))
                site.withdrawn[seat_class.id] = replace(known, count=max(count, known.count))
                _summarize_oldest_classes(state, site, feature)


def _summarize_oldest_classes(state: PoolState, site: Site, feature: str) -> None:
    """Merge the classes beyond `MAX_REMEMBERED` into the one summary that a feature has."""
    own = SUMMARY + feature
    alike = [id for id, old in site.withdrawn.items() if old.seat_class.feature == feature]
    if oldest := [id for id in alike if id != own][:-MAX_REMEMBERED]:
        merged = [site.withdrawn.pop(id) for id in (own, *oldest) if id in alike]
        keys = [old.seat_class.terms for old in merged]
        summary = summarize_terms(state.editions, keys, (old.seat_class.signer for old in merged))
        count = max(old.count for old in merged)
        site.withdrawn[own] = WithdrawnSeats(SeatClass(own, feature, summary, False), count)


def _count_resold_seats(state: PoolState, site: Site, sales: _Sales) -> Counter[SeatClass]:
    """Return the withdrawn seats with a sold term that the site's leases do not count.

    The site has no more holders than seats, so this also forgets those that it has returned.
    """
    leases = _list_leased_seats(state, site) if site.withdrawn else {}
    resold = Counter[SeatClass]()
    for id, old in list(site.withdrawn.items()):
        seat_class = old.seat_class
        leased = leases.get(seat_class.feature, Counter())
        if not (count := min(old.count, leased.total())):
            del site.withdrawn[id]
            continue
        site.withdrawn[id] = replace(old, count=count)
        sold = sales[seat_class.feature]
        if id.startswith(SUMMARY):
            uncovered = _count_summarized_seats(seat_class.terms, count, leased, sold)
        else:
            count -= _count_covering_seats(leased, partial(sold.sells_dropped_term, seat_class))
            uncovered = Counter({seat_class: count})
        for each, count in uncovered.items():
            most = old.needed if old.reported_for == sold.digest else count
            resold[each] = max(resold[each], min(count, most))
    return +resold


def _count_summarized_seats(
    summary: str, largest: int, leased: Counter[SeatClass], sold: SoldTerms
) -> Counter[SeatClass]:
    """Return the seats to count under each sold class that may have a term of a summary.

    Its `largest` class had that many seats, but the holders of several classes may add up.
    """
    found = Counter[SeatClass]()
    for each in sold.list_classes():
        covered = _count_covering_seats(leased, partial(sold.may_resell_term, summary, each))
        if covered < largest:
            found[each] = leased.total() - covered
    return found


def _count_covering_seats(leased: Counter[SeatClass], drops: Callable[[SeatClass], bool]) -> int:
    return sum(count for new, count in leased.items() if not drops(new))


def _move_back_to_resold_classes(state: PoolState, name: str, sales: _Sales) -> None:
    """Count seats under their earlier class if that covers their present one, as after a rollback.

    They would otherwise count under both, and leave themselves no room to move.
    """
    site = state.sites[name]
    for old in _count_resold_seats(state, site, sales):
        if old.id not in site.withdrawn:
            continue  # It stands in for a summary, so the site may never have had it.
        for id, lease in list(_iter_covered_leases(state, site, old, sales[old.feature])):
            count = min(_count_resold_seats(state, site, sales)[old], state.pool_held[id].count)
            if count:
                part = SiteLease(lease.instance, old, lease.length_s, lease.index, count)
                move_leased_seats(state, name, id, part)
                if not state.pool_held[id].count:
                    remove_lease(state, name, id)


def _iter_covered_leases(
    state: PoolState, site: Site, old: SeatClass, sold: SoldTerms
) -> Iterator[tuple[str, SiteLease]]:
    for id, lease in site.leases.items():
        new = lease.seat_class
        is_held = new.feature == old.feature and id in state.pool_held
        if is_held and sold.sells_dropped_term(old, new) and not sold.sells_dropped_term(new, old):
            yield id, lease
