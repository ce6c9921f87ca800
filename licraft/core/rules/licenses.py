"""Rules that install the license file and keep seat counts in line with its entitlements.

The file with the higher sequence number wins, regardless of which server it was installed on. A
server that installs one vendor's file first merges in the other vendors' codes. Codes start and
expire according to the pool clock (`core.rules.pool_clock`).
"""

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandEffect,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting.license_replacement import (
    ignore_missing_distributions,
    plan_own_targets,
    record_past_license,
)
from licraft.core.counting.site_write_offs import (
    ALL_SEATS,
    count_withheld_after_write_offs,
    remember_protected_prices,
)
from licraft.core.licenses import editions
from licraft.core.licenses.license import (
    UNCOUNTED_SEATS,
    CodeStatus,
    LicenseCode,
    compute_entitlements,
    license_code_statuses,
    unpack_license,
)
from licraft.core.licenses.license_terms import COUNTS_TERMS_SINCE, terms_of_code
from licraft.core.licenses.licensed_prices import merge_price_codes
from licraft.core.licenses.named_users import NAMED_USERS_SINCE
from licraft.core.licenses.offer_history import (
    CARRIES_SINCE,
    REPLACES_SINCE,
    InstalledCode,
    Offer,
    offer_key,
)
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.log.commands import InstallLicense, ReportLicenseConflict
from licraft.core.log.events import AllocationsChanged, Event, LicenseChanged
from licraft.core.pool.state import PoolState
from licraft.core.product_version import SeatsByVersion
from licraft.core.rules import holder_claims, named_users, seat_borrowing
from licraft.core.rules.quota import begin_quota_recount
from licraft.core.rules.registry import rule_for
from licraft.core.seats.allocation_table import AllocationTable, FeatureSeats
from licraft.core.site_records.sites import resolve_limits

_PROTECTED_PRICES_SINCE = 5
"""The state version from which a removed price code still protects leases from a write-off."""


@rule_for(InstallLicense)
def install_license(
    state: PoolState, command: InstallLicense, events: list[Event]
) -> CommandOutcome:
    """Replace the license file with one that has a higher sequence number."""
    old = state.license
    # Missing backup parts may contain offline seats, and a site's seats come from its parent.
    if state.restore_parts or state.uplink is not None:
        return refused_outcome(DenialCode.INVALID_LICENSE, old.sequence)
    if command.base is not None and command.base != old.sequence:
        return CommandOutcome(CommandEffect.NONE, old.sequence)
    new = unpack_license(command.license)
    if new.pool is not None and new.pool != state.pool:
        return refused_outcome(DenialCode.INVALID_LICENSE, old.sequence)
    if new.sequence == old.sequence and new.says_the_same(old):
        return CommandOutcome(CommandEffect.DONE, old.sequence)
    if new.sequence <= old.sequence:
        return refused_outcome(DenialCode.STALE_SEQUENCE, old.sequence)
    if state.version >= _PROTECTED_PRICES_SINCE and state.sites:
        remember_protected_prices(state)
    state.past_licenses = record_past_license(state, new)
    for feature, plan in plan_own_targets(state, new).items():
        if plan.is_kept:
            seats = state.table.features[feature]
            seats.licensed_target = plan.licensed_target
            if plan.target != seats.target:
                seats.set_target_distribution(plan.target)
    state.license = new
    _clear_license_conflicts(state)
    sync_seats_with_license(state, events, new_file=True)
    return CommandOutcome(CommandEffect.DONE, new.sequence)


@rule_for(ReportLicenseConflict)
def record_license_conflict(
    state: PoolState, command: ReportLicenseConflict, events: list[Event]
) -> CommandOutcome:
    """Record or clear a server's report that its license file conflicts with the pool's.

    Two files conflict if they have the same sequence number but different content. The pool keeps
    its own file, and every server displays the conflict until it is resolved.
    """
    server = state.servers.get(command.server)
    if server is None:
        return NO_EFFECT
    contradicts = (
        command.sequence == state.license.sequence and command.sha256 != state.license.sha256
    )
    if command.sha256 and not contradicts:
        return NO_EFFECT
    server.license_conflict = command.sha256
    return DONE


def _clear_license_conflicts(state: PoolState) -> None:
    """Clear all conflicts with the previous license file, which the new file makes obsolete."""
    for server in state.servers.values():
        server.license_conflict = ""


def sync_seats_with_license(
    state: PoolState,
    events: list[Event],
    *,
    new_file: bool = False,
    resized: frozenset[str] | None = None,
) -> None:
    """Update every feature's seats to the number that the license grants today.

    If only the counts of the features `resized` have changed, the others are skipped. A site's
    counts change all day, and its license may have 5,000 features.
    """
    if state.version >= editions.SINCE and resized is None:
        _record_editions(state)
        holder_claims.follow_license(state)
    part = state if resized is None else _select_features(state, resized)
    granted = compute_entitlements(
        part.license,
        state.pool,
        state.pool_day,
        list(state.servers),
        state.pool_key,
        state.version,
    )
    ignore_missing_distributions(part, granted)
    features = part.table.features
    for feature, seats in features.items():
        if feature not in granted:
            for pending in list(seats.pending.values()):
                seat_borrowing.close_borrow(seats, pending, events)
    counted = {name for name, seats in features.items() if seats.recount_version is None}
    before = {name: seats.versions for name, seats in features.items() if seats.deployed}
    changed_features = part.table.apply_entitlements(
        granted,
        state.undrained_voters,
        state.reclaimable_servers(),
        new_file=new_file,
        state_version=state.version,
        overdraft=state.policy.overdraft_lookup,
        withheld=_count_withheld_seats(state),
    )
    recounts_terms = state.version >= COUNTS_TERMS_SINCE and _mark_terms_for_recount(part, before)
    if recounts_terms or any(
        name in counted and seats.recount_version is not None for name, seats in features.items()
    ):
        begin_quota_recount(state)
    _distribute_changed_seats(state, features, changed_features, events)
    if state.version >= NAMED_USERS_SINCE and resized is None:
        named_users.sync_lists_with_license(state)
    events.append(LicenseChanged(state.license.sequence, resized))


def _record_editions(state: PoolState) -> None:
    current = {}
    for code in state.license.codes:
        edition = editions.edition_of(code.program_options)
        current[terms_of_code(code).options] = edition
        current |= {price.key: edition for price in merge_price_codes([code])}
    statuses = license_code_statuses(
        state.license, state.pool, state.pool_day, state.pool_key, state.version
    )
    known = state.editions
    if state.version >= CARRIES_SINCE:
        known = replace(known, history=known.history.with_codes(_list_codes(state, statuses)))
    state.editions = known.with_current(current, _list_offers(state, statuses))


def _list_codes(state: PoolState, statuses: list[CodeStatus]) -> Iterator[InstalledCode]:
    """Yield the codes for seats with application options that are valid, or may have been."""
    for code, status in zip(state.license.codes, statuses, strict=True):
        is_valid = status is CodeStatus.VALID
        has_started = is_valid or status in (CodeStatus.SUPERSEDED, CodeStatus.EXPIRED)
        if has_started and code.price is None and editions.edition_of(code.program_options):
            terms = terms_of_code(code).key
            yield InstalledCode(code.feature, code.id, terms, code.replaces or (), is_valid)


def _list_offers(state: PoolState, statuses: list[CodeStatus]) -> dict[str, Offer]:
    """Return today's prices, and today's seats with application options."""
    seats: dict[str, list[LicenseCode]] = {}
    prices: dict[str, list[LicenseCode]] = {}
    for code, status in zip(state.license.codes, statuses, strict=True):
        if status is not CodeStatus.VALID:
            continue
        if code.price is not None:
            prices.setdefault(code.feature, []).append(code)
        elif editions.edition_of(code.program_options):
            seats.setdefault(offer_key(code.feature, terms_of_code(code).options), []).append(code)

    def name_codes(offer: Offer, codes: list[LicenseCode]) -> Offer:
        if state.version < REPLACES_SINCE:
            return offer
        replaced = tuple(id for code in codes for id in code.replaces or ())
        return replace(offer, ids=tuple(code.id for code in codes), replaces=replaced)

    def count_sold(code: LicenseCode) -> int:
        has_places = state.version >= COMBINATIONS_SINCE and code.named_users
        return has_places or code.count

    # A site's counts are those of its lease, whose growth says nothing about a renewal.
    is_leased = state.uplink is not None and state.version >= COMBINATIONS_SINCE
    last_gap = 0 if state.version >= COMBINATIONS_SINCE else None
    offers = {}
    for key, own in seats.items():
        count = 1 if is_leased else sum(map(count_sold, own))
        offer = Offer(count, last_gap=last_gap)
        if state.version >= CARRIES_SINCE and not is_leased:
            offer = replace(offer, concurrent=min(sum(code.count for code in own), UNCOUNTED_SEATS))
        offers[key] = name_codes(offer, own)
    for product, codes in prices.items():
        by_price: dict[str, list[LicenseCode]] = {}
        for code in codes:
            by_price.setdefault(merge_price_codes([code])[0].key, []).append(code)
        for each in merge_price_codes(codes):
            offer = Offer(each.price.cap, each.code.version or "", each.price.order)
            offers[offer_key(product, each.key)] = name_codes(offer, by_price.get(each.key, []))
    return offers


def _distribute_changed_seats(
    state: PoolState,
    features: dict[str, FeatureSeats],
    changed_features: Iterable[str],
    events: list[Event],
) -> None:
    """Announce the features whose seats have changed, and serve their open borrows."""
    for feature in changed_features:
        events.append(AllocationsChanged(feature))
        changed = features.get(feature)
        # There may be 5,000 features, and most have no seats to distribute.
        if changed is not None and (changed.pending or changed.changing or changed.above_target):
            seat_borrowing.distribute_available_seats(state, changed, events)


def _select_features(state: PoolState, names: frozenset[str]) -> PoolState:
    """Return a view of the state with only these licensed features, whose rows it shares."""
    codes = tuple(code for code in state.license.codes if code.feature in names)
    table = AllocationTable({name: state.table.features[name] for name in sorted(names)})
    return replace(state, license=replace(state.license, codes=codes), table=table)


def _count_withheld_seats(state: PoolState) -> dict[str, int]:
    """Return how many more seats than a restored pool knows of its sites may hold, by feature.

    If a feature has several codes, the sites' seats may be those of any code, so all are withheld.
    """
    unreported = [site for site in state.sites.values() if site.restored_limits is not None]
    codes = Counter(code.feature for code in state.license.codes if unreported and not code.price)
    written_off = [site for site in unreported if site.protected_seats is not None]
    withheld = count_withheld_after_write_offs(state, written_off) if written_off else Counter()
    for site in (each for each in unreported if each.protected_seats is None):
        known = Counter[str]()
        for id, lease in site.leases.items():
            if lease.instance == site.instance and not site.serial and id in state.pool_held:
                known[lease.seat_class.feature] += state.pool_held[id].count
        for feature, count in codes.items():
            cap = resolve_limits(site.restored_limits or {}, feature).cap
            withheld[feature] += ALL_SEATS if cap and count > 1 else max(0, cap - known[feature])
    return withheld


def _mark_terms_for_recount(state: PoolState, before: dict[str, SeatsByVersion]) -> bool:
    """Mark the features whose seats may have to be counted per license terms from now on.

    Their current checkouts may have no quota claim, so no terms are handed out until the servers
    have reported them. That concerns a feature that had seats in service (`before`), if it has
    several codes and one of them changed, or if its license has shrunk below the seats in service.
    The same goes for a feature that pays for a product with a new cap.
    Return whether there is such a feature.
    """
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    statuses = license_code_statuses(state.license, *which)
    by_feature: dict[str, list[tuple[LicenseCode, CodeStatus]]] = {}
    capped: dict[str, set[str]] = {}
    for code, status in zip(state.license.codes, statuses, strict=True):
        if code.price is None:
            by_feature.setdefault(code.feature, []).append((code, status))
        elif code.price.cap is not None and status in (CodeStatus.VALID, CodeStatus.SUPERSEDED):
            capped.setdefault(code.price.paid_with, set()).add(code.feature)
    is_any_marked = False
    for feature, seats in state.table.features.items():
        old_digest = seats.codes_digest
        _record_codes(seats, by_feature.get(feature, []))
        has_new_cap = feature in capped and not capped[feature].issubset(seats.capped_products)
        seats.capped_products = tuple(sorted(capped[feature])) if feature in capped else ()
        if feature in before and (
            has_new_cap
            or seats.codes_digest not in ("", old_digest)
            or (seats.excess_seats and seats.entitled and seats.versions != before[feature])
        ):
            seats.recounts_terms = is_any_marked = True
    return is_any_marked


def _record_codes(seats: FeatureSeats, codes: list[tuple[LicenseCode, CodeStatus]]) -> None:
    """Update a feature's `codes_digest` and `plain_terms` from its license codes."""
    text = " ".join(f"{code.code} {status}" for code, status in codes) if len(codes) > 1 else ""
    seats.codes_digest = hashlib.sha256(text.encode()).hexdigest()[:24] if text else ""
    valid = [code for code, status in codes if status is CodeStatus.VALID]
    if valid and all(code.program_options == valid[0].program_options for code in valid[1:]):
        seats.plain_terms = terms_of_code(valid[0]).key if valid[0].program_options else ""
