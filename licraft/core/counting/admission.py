"""The one rule for what may be held: does a claim fit, in place of the claim that it replaces?

A *holding* is anything that uses up part of a license, such as a checkout, a lingering or offline
seat, a booking, a job step or a lease. A `ProposedClaim` has a holding's claim, and the limits that
the policy and the license set for it (see `core.counting.supply`). `find_shortage` compares it with
the other claims. The state machine is the authority, and the wait queue, `licraft why` and denials
compare the same quotas, so they cannot disagree with it.

`core.counting.hold_periods` applies the rule to later days, for holdings that have an end, and
`core.counting.lease_admission` applies it to the leases of sites.
"""

from collections.abc import Iterator
from dataclasses import replace
from enum import IntEnum, auto
from functools import cache
from itertools import accumulate
from typing import NamedTuple

from licraft.core.counting.combinations import MATCHES_HOLDERS_SINCE, limit_combinations
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.leveling import MAX_GROUP_MEMBERS, seats_left_in_table
from licraft.core.licenses import editions
from licraft.core.licenses.license_terms import (
    SeatsByTerms,
    count_choosable_seats,
    count_free_seats,
    drop_seats,
    free_seats_within_limits,
    parse_terms,
)
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.pool.state import PoolState
from licraft.core.prices import ProductDemand
from licraft.core.product_version import (
    SeatsByVersion,
    count_too_old_versions,
    find_latest_covered,
    sum_newer_seats,
    version_coverage_sort_key,
)
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import (
    HoldPurpose,
    PoolHeldSeats,
    count_idle_held_seats,
    is_step_checkout,
)
from licraft.core.seats.quota import QuotaClaim, QuotaState

SINCE = 5
"""The first state version that applies the rule to job steps, added time and named places."""
_OWN_RESERVATION_SINCE = 3
"""The state version from which a group can use its reservation, however many others hold."""


class QuotaKind(IntEnum):
    """What limits a claim, in the order in which it is checked."""

    SEATS = auto()
    """The feature's total. For a checkout, the allocation table enforces it instead."""
    BOOKING = auto()
    BOOKED_UNITS = auto()
    PRICE = auto()
    PRODUCT_LIMIT = auto()
    CAP = auto()
    RESERVED_CAP = auto()
    """The part of a product's cap that is not reserved for others."""
    MEMBERS = auto()
    TABLE = auto()
    """The last step of a price table, for a group whose seats are added up."""
    LIMIT = auto()
    RESERVED = auto()
    VERSION = auto()
    RESERVED_VERSION = auto()
    PROOFS = auto()
    TERMS = auto()
    OFFLINE_LIMIT = auto()


class Quota(NamedTuple):
    """A `limit` on seats, of which others use `used`. A claim takes `needed` of its `headroom`."""

    kind: QuotaKind
    key: str
    limit: int
    used: int
    headroom: int
    needed: int

    @property
    def is_short(self) -> bool:
        """Whether the claim does not fit."""
        return self.needed > self.headroom


def make_quota(kind: QuotaKind, key: str, limit: int, used: int, needed: int) -> Quota:
    """Return a quota whose room is simply what others do not use."""
    return Quota(kind, key, limit, used, limit - used, needed)


def find_shortage(
    state: PoolState,
    claim: ProposedClaim,
    other_claims: QuotaState | None = None,
    seats: FeatureSeats | None = None,
) -> Quota | None:
    """Return the first quota that has no room for a claim, or None if the claim fits."""
    for quota in iter_quotas(state, claim, other_claims, seats):
        if quota.needed > quota.headroom:
            return quota
    return None


def iter_quotas(
    state: PoolState,
    claim: ProposedClaim,
    other_claims: QuotaState | None = None,
    seats: FeatureSeats | None = None,
) -> Iterator[Quota]:
    """Yield every quota that a claim must fit.

    By default, `other_claims` counts all current claims but the replaced one, and `seats` are
    today's.
    """
    seats = seats or state.table.features[claim.feature]
    if other_claims is None:
        other_claims = count_others(state, claim)
        booked = state.pool_held.get(claim.instead_of)
        if booked is not None and booked.purpose is HoldPurpose.BOOKING:
            yield from _iter_booking_quotas(state, seats, booked, claim)
    if claim.product is not None:
        yield from _iter_product_quotas(other_claims, claim, claim.product)
    for key, limit in claim.limits:
        yield make_quota(QuotaKind.LIMIT, key, limit, other_claims.counts.get(key, 0), claim.count)
    if claim.reserved:
        yield _reservation_quota(other_claims, seats.deployed, claim, state.version)
    if claim.version is not None:
        position = count_too_old_versions(seats.versions, claim.version)
        quotas = _list_version_quotas(other_claims, seats.versions, claim, position)
        yield from quotas
        yield from _iter_reserved_version_quotas(other_claims, quotas, claim, state.version)
    if claim.proofs is not None:
        proved = other_claims.count_proofs(claim.feature, claim.foreign)
        yield make_quota(QuotaKind.PROOFS, "", claim.proofs, proved, claim.count)
    if claim.terms is not None:
        yield _terms_quota(state, other_claims, seats, claim)


def _terms_quota(
    state: PoolState, other_claims: QuotaState, seats: FeatureSeats, claim: ProposedClaim
) -> Quota:
    """Its `limit` is the free seats, and `used` the headroom that reserved versions take away."""
    free = list_free_terms(state, other_claims, seats, claim)
    headroom = count_choosable_seats(free, proved=claim.proofs is not None)
    if claim.sold:
        whole = _terms_quota(state, other_claims, seats, replace(claim, sold=()))
        return whole._replace(used=whole.headroom - headroom, headroom=headroom)
    return Quota(QuotaKind.TERMS, "", sum(count for _, count in free), 0, headroom, claim.count)


def list_free_terms(
    state: PoolState,
    other_claims: QuotaState,
    seats: FeatureSeats,
    claim: ProposedClaim,
    own: QuotaClaim | None = None,
) -> list[tuple[str, int]]:
    """Return the free seats under each of the license terms that a claim may get.

    `own` is the claim that its holders have now, if they move to other terms.
    """
    free = _list_unclaimed_terms(state, other_claims, seats, claim)
    if not claim.licensed:
        return free
    is_held = own or claim.succeeds or claim.id in state.pool_held or is_step_checkout(claim.id)
    is_matched = state.version >= MATCHES_HOLDERS_SINCE and not is_held
    return limit_combinations(free, claim, other_claims, state.editions, own, is_matched=is_matched)


def _list_unclaimed_terms(
    state: PoolState, other_claims: QuotaState, seats: FeatureSeats, claim: ProposedClaim
) -> list[tuple[str, int]]:
    proved = (
        None
        if claim.proofs is None
        else other_claims.count_proved_terms(claim.feature, claim.foreign)
    )
    free = free_seats_within_limits(
        claim.terms or (), other_claims.terms.get(claim.feature, {}), proved
    )
    if (proved is None and not claim.sold) or len(seats.versions) < 2 or state.version < SINCE:
        return free
    return _limit_to_version_quotas(state, other_claims, seats.versions, claim, free)


def _limit_to_version_quotas(
    state: PoolState,
    other_claims: QuotaState,
    versions: SeatsByVersion,
    claim: ProposedClaim,
    free: list[tuple[str, int]],
) -> list[tuple[str, int]]:
    """The seats of a code's version may be reserved, or used by programs that have no terms."""
    quotas = _list_version_quotas(other_claims, versions, claim, len(versions))
    if not claim.sold and not any(each.limit and each.is_short for each in quotas):
        return free
    reservable = _limit_to_free_terms(state, other_claims, versions, claim, quotas)

    @cache
    def list_limiting(version: str) -> tuple[int, list[Quota]]:
        """Return the position of a version, and its quotas if one of them is short."""
        position = count_too_old_versions(versions, version)
        newer = len(quotas) - position
        own = reservable[newer:] if claim.sold else []
        reserved = _iter_reserved_version_quotas(other_claims, own, claim, state.version)
        if claim.proofs is None:  # Without a proof, the seats do not count at their code's version.
            limiting = [each for each in reserved if each.limit and each.used]
        else:
            limiting = [each for each in (*quotas[newer:], *reserved) if each.limit]
        return position, limiting if any(each.is_short for each in limiting) else []

    found = []
    taken = [0] * (len(versions) + 1)  # At each position or a later one.
    for key, usable in free:
        count = usable
        position, limiting = list_limiting(parse_terms(key).version)
        if limiting:
            is_by_position = state.version >= editions.SINCE
            rooms = (q.headroom - taken[int(q.key or 0) if is_by_position else 0] for q in limiting)
            count = max(0, min(count, *rooms))
            taken[: position + 1] = [seats + count for seats in taken[: position + 1]]
        found.append((key, count))
    return found


def find_proved_version(state: PoolState, feature: str, terms: SeatsByTerms) -> str | None:
    """Return the version that a proof under `terms` is counted at, unless it is the oldest."""
    version = parse_terms(terms[0][0]).version
    versions = state.table.features[feature].versions
    is_newer = state.version >= SINCE and 0 < count_too_old_versions(versions, version) < len(
        versions
    )
    return version if is_newer else None


def find_step_version(state: PoolState, id: str, terms: SeatsByTerms) -> str | None:
    """Return `QuotaClaim.step_version` for the claim `id`, if it gets these `terms`.

    Each of them covers the version that the step needs, and its grant or proof shows the oldest.
    """
    if not (terms and is_step_checkout(id) and state.version >= COMBINATIONS_SINCE):
        return None
    versions = (parse_terms(key).version for key, _ in terms)
    return find_latest_covered(min(versions, key=version_coverage_sort_key))


# The replaced claim


def count_others(state: PoolState, claim: ProposedClaim) -> QuotaState:
    """Return the counters that concern a claim, without the claims that it replaces."""
    if not claim.instead_of:
        return state.quotas
    limits = claim.limits + claim.reserved + claim.newer
    product = claim.product
    if product is not None:
        limits += product.limits + product.reserved
    other_claims = state.quotas.copy_counters(
        claim.feature, (key for key, _ in limits), product.claim.feature if product else ""
    )
    for id in {claim.instead_of, *claim.also_instead_of}:
        if (old := find_replaced_claim(state, id)) is not None:
            other_claims.adjust_counters(old, -1)
    for terms in _iter_overbooked_terms(state, claim):
        other_claims.adjust_counters(QuotaClaim((), claim.feature, 0, terms=terms), -1)
    return other_claims


def _iter_overbooked_terms(state: PoolState, step: ProposedClaim) -> Iterator[SeatsByTerms]:
    """Yield the idle seats of other bookings, if the license has shrunk below what is held.

    A job step may use them, as for the feature's total. Otherwise, bookings would block each other.
    """
    seats = state.table.features.get(step.feature)
    if not (seats and seats.excess_seats and state.version >= SINCE and is_step_checkout(step.id)):
        return
    bookings = {
        id
        for id, holding in state.pool_held.items()
        if holding.purpose is HoldPurpose.BOOKING and holding.feature == step.feature
    }
    for id in bookings - {step.instead_of} if step.instead_of in bookings else ():
        if (idle := find_replaced_claim(state, id)) is not None:
            yield idle.terms


def find_replaced_claim(state: PoolState, id: str) -> QuotaClaim | None:
    """Return the part of the claim `id` that becomes free for a claim that replaces it."""
    claim = state.quotas.claims.get(id)
    booked = state.pool_held.get(id)
    if claim is not None and claim.group:  # Its units stay with its group.
        return QuotaClaim((), claim.feature, 0, product=claim.product)
    if claim is None or booked is None or not booked.lent:
        return claim
    steps = [(step, state.quotas.claims.get(step_id)) for step_id, step in booked.lent.items()]
    product = claim.product
    if product is not None:
        covered = (step.product for step, own in steps if not (own and own.product))
        product = replace(product, seats=product.seats - sum(p.seats for p in covered if p))
    terms = drop_seats(claim.terms, count_booked_terms(state, booked) - booked.idle_count)
    return replace(claim, count=booked.idle_count, terms=terms, product=product)


def count_booked_terms(state: PoolState, booked: PoolHeldSeats) -> int:
    """Return how many booked seats have their license terms from the booking, not from a step."""
    claims = state.quotas.claims
    lent = booked.lent.items() if state.version >= SINCE else ()
    return booked.count - sum(step.count for id, step in lent if id in claims and claims[id].terms)


# The quotas of each kind


def _iter_booking_quotas(
    state: PoolState, seats: FeatureSeats, booked: PoolHeldSeats, step: ProposedClaim
) -> Iterator[Quota]:
    id = step.instead_of
    if seats.excess_seats and (step.count or state.version < SINCE):
        in_use = seats.deployed
        if state.version >= SINCE:
            in_use -= count_idle_held_seats(state.pool_held, HoldPurpose.BOOKING)[step.feature]
        yield make_quota(QuotaKind.SEATS, id, seats.desired_seats_in_service, in_use, step.count)
    needed = step.product.claim.seats if step.product and booked.product else step.count
    quota = make_quota(QuotaKind.BOOKING, id, booked.requested_count, booked.used_by_steps, needed)
    # An earlier step with the same ID may still be returning its seats.
    yield quota._replace(headroom=-1) if step.id in booked.lent else quota
    if booked.product is not None:
        spent = booked.count - booked.idle_count
        yield make_quota(QuotaKind.BOOKED_UNITS, id, booked.count, spent, step.count)


def _iter_product_quotas(
    other_claims: QuotaState, claim: ProposedClaim, demand: ProductDemand
) -> Iterator[Quota]:
    new = demand.claim
    for key, limit in demand.limits:
        yield make_quota(
            QuotaKind.PRODUCT_LIMIT, key, limit, other_claims.counts.get(key, 0), new.seats
        )
    if (cap := demand.cap) is not None:
        used = other_claims.count_capped_seats(claim.feature, demand)
        yield make_quota(
            QuotaKind.CAP, f"{new.feature}/cap {new.terms}", cap, used, new.capped_seats
        )
        if demand.reserved and new.keys:
            idle = other_claims.idle_reserved_seats(cap, max(0, cap - used), demand.reserved)
            used += sum(seats for key, seats in idle.items() if key not in new.keys)
            yield make_quota(QuotaKind.RESERVED_CAP, new.keys[-1], cap, used, new.capped_seats)
    if new.group in other_claims.groups:
        members = other_claims.list_members(new.group, claim.instead_of)
        key = f"{new.feature}/group {new.group}"
        if len(members) >= MAX_GROUP_MEMBERS:
            yield make_quota(QuotaKind.MEMBERS, key, MAX_GROUP_MEMBERS, MAX_GROUP_MEMBERS, 1)
        elif new.add_up and (left := seats_left_in_table(new, members.values())) is not None:
            limit = new.add_up[-1][0]
            yield make_quota(QuotaKind.TABLE, key, limit, limit - left, new.seats)


def _reservation_quota(
    other_claims: QuotaState, in_service: int, claim: ProposedClaim, state_version: int
) -> Quota:
    """A group can always use its own reservation, and competes for the unreserved seats."""
    unreserved = in_service
    beyond = 0
    own_idle = list[int]()
    key = ""
    for key, seats in claim.reserved:
        reserved = min(seats, unreserved)
        used = other_claims.counts.get(key, 0)
        unreserved -= reserved
        beyond += max(0, used - reserved)
        if key in claim.keys:
            own_idle.append(reserved - used)
    if beyond <= unreserved:
        # A claim normally has one reservation. With several, it counts against each of them.
        totals = enumerate(accumulate(sorted(max(0, idle) for idle in own_idle)), 1)
        headroom = min(
            ((unreserved - beyond + idle) // n for n, idle in totals), default=claim.count
        )
    else:
        headroom = (
            min(own_idle, default=claim.count) if state_version >= _OWN_RESERVATION_SINCE else -1
        )
    return Quota(
        QuotaKind.RESERVED, key, in_service, other_claims.counts.get(key, 0), headroom, claim.count
    )


def _list_version_quotas(
    other_claims: QuotaState, versions: SeatsByVersion, claim: ProposedClaim, position: int
) -> list[Quota]:
    """Programs that need a version or later may hold only the seats for those versions.

    A quota's key is the position of that version among the licensed ones, from `position` to 1.
    """
    if not position:
        return []
    limits = [*accumulate((count for _, count in reversed(versions)), initial=0)][::-1]
    used = other_claims.list_newer_version_seats(claim.feature, versions)
    return [
        make_quota(QuotaKind.VERSION, str(place), limits[place], used[place], claim.count)
        for place in range(position, 0, -1)
    ]


def _iter_reserved_version_quotas(
    other_claims: QuotaState, quotas: list[Quota], claim: ProposedClaim, state_version: int
) -> Iterator[Quota]:
    top = len(quotas)
    positions = claim.newer_positions or (top,) * len(claim.newer)
    for place in sorted({min(each, top) for each in positions}, reverse=True):
        if place > 0:
            newer = [r for r, each in zip(claim.newer, positions, strict=False) if each >= place]
            yield _version_reservation_quota(
                other_claims, quotas[top - place :], newer, claim, state_version
            )


def _limit_to_free_terms(
    state: PoolState,
    other_claims: QuotaState,
    versions: SeatsByVersion,
    claim: ProposedClaim,
    quotas: list[Quota],
) -> list[Quota]:
    """A program that needs only an edition can occupy a seat of any version."""
    if not claim.sold:
        return quotas
    held = other_claims.terms.get(claim.feature, {})
    free = count_free_seats(claim.feature, claim.sold, held, state.editions)
    rooms = sum_newer_seats(versions, ((parse_terms(key).version, n) for key, n in free.items()))
    return [each._replace(headroom=min(each.headroom, rooms[int(each.key)])) for each in quotas]


def _version_reservation_quota(
    other_claims: QuotaState,
    quotas: list[Quota],
    reservations: list[tuple[str, int]],
    claim: ProposedClaim,
    state_version: int,
) -> Quota:
    """The unused seats of other users' reservations must stay free in each of the `quotas`."""
    left = quotas[0].limit
    for_others = 0
    own_idle = list[int]()
    for key, count in reservations:
        reserved = min(count, left) if state_version >= _OWN_RESERVATION_SINCE else count
        left -= reserved
        idle = reserved - other_claims.counts.get(key, 0)
        if key not in claim.keys:
            for_others += max(0, idle)
        elif state_version >= _OWN_RESERVATION_SINCE:
            own_idle.append(idle)
    headroom = max([min(each.headroom for each in quotas) - for_others, *own_idle])
    return Quota(QuotaKind.RESERVED_VERSION, "", quotas[0].limit, for_others, headroom, claim.count)
