"""Until when the pool may hold offline or booked seats.

Nobody can take an offline seat back, so its claim must fit (see `core.counting.admission`) on every
day of its period, beside the other seats that the pool will still hold on that day. Time is added
to a holding only if it also fits today, so the excess after a license has shrunk is never extended.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import date

from licraft.core.counting.admission import (
    Quota,
    QuotaKind,
    count_others,
    find_shortage,
    make_quota,
)
from licraft.core.counting.lease_admission import list_holder_claims, make_lease_claim
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.supply import derive_product_demand, derive_terms_demand, limit_to_terms
from licraft.core.licenses import editions, named_places
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    add_code_seats,
    license_code_statuses,
    seats_by_version,
)
from licraft.core.licenses.license_expiry import MAX_SCHEDULE_DATES, future_change_dates
from licraft.core.licenses.license_terms import (
    SeatsByTerms,
    parse_terms,
    terms_of_code,
)
from licraft.core.licenses.licensed_prices import find_current_price, merge_price_codes
from licraft.core.licenses.named_users import NamedUser, NamedUserList, PlaceRequest, user_key
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.log.commands import ChangeBooking
from licraft.core.pool.state import PoolState
from licraft.core.prices import ProductClaim
from licraft.core.product_version import version_coverage_sort_key
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import (
    HoldLimits,
    HoldPurpose,
    PoolHeldSeats,
    booked_seats_id,
    job_of_checkout,
)
from licraft.core.seats.quota import QuotaClaim, QuotaState

_DAY_S = 86_400
_COUNTS_LEASES_SINCE = 9
"""The state version from which an extension must fit today beside leases that end before it."""


def judge_period(
    state: PoolState, id: str, held_seats: PoolHeldSeats, until_s: int, limits: HoldLimits
) -> int | Quota:
    """Return until when, up to `until_s`, the pool may hold the seats, or the forbidding quota.

    If the pool already holds `id`, the time is an extension. A booking is not shortened for later
    days, because each of its steps is judged when it starts.
    """
    if held_seats.feature not in state.table.features:
        return make_quota(QuotaKind.SEATS, "", 0, 0, held_seats.count)
    holding = _Holding(state, id, held_seats, limits)
    since_s = state.pool_held[id].until_s if id in state.pool_held else 0
    if (shortage := check_offline_limit(state, held_seats, limits, since_s)) is not None:
        return shortage
    if since_s and (shortage := holding.find_shortage(state.pool_day, since_s)) is not None:
        return shortage
    days = future_change_dates(holding.codes, state.pool_day)
    for number, day in enumerate(days if held_seats.purpose is HoldPurpose.OFFLINE else ()):
        from_s = max(since_s, start_of_day_s(state, day))
        if from_s >= until_s:
            break
        is_unknown = number >= MAX_SCHEDULE_DATES
        if is_unknown or holding.find_shortage(day, from_s) or not holding.has_place(day, from_s):
            return from_s
    return until_s


def judge_booking_change(state: PoolState, change: ChangeBooking) -> tuple[str, Quota] | None:
    """Return a feature whose booked seats may not be held until the new end, and the reason."""
    booking = state.bookings.get(change.job)
    if booking is None or not booking.is_held or (change.until_s or 0) <= booking.until_s:
        return None
    for name, before in booking.features.items():
        id = booked_seats_id(change.job, name)
        seats = dict(change.features).get(name, before)
        holding = state.pool_held[id]
        if seats < before:
            product = holding.product and holding.product._replace(seats=seats)
            count = change.reduced_units.get(name, holding.count) if product else seats
            holding = replace(holding, count=count, product=product)
        verdict = judge_period(state, id, holding, change.until_s or 0, HoldLimits())
        if seats and isinstance(verdict, Quota):
            return name, verdict
    return None


def check_offline_limit(
    state: PoolState, holding: PoolHeldSeats, limits: HoldLimits, since_s: int = 0
) -> Quota | None:
    """Return the policy's limit on a group's offline seats, if it has no room after `since_s`."""
    if limits.most is None:
        return None
    group = [k for k in state.pool_held.values() if k.group == holding.group]
    group = [k for k in group if k.until_s > since_s] if since_s else group
    if limits.counts_product:
        alike = (k for k in group if k.requested_feature == holding.requested_feature)
        used = sum(k.requested_count for k in alike if not k.written_off)
        needed = holding.requested_count
    else:
        used = sum(k.count for k in group if k.feature == holding.feature)
        needed = holding.count
    quota = make_quota(QuotaKind.OFFLINE_LIMIT, holding.group, limits.most, used, needed)
    return quota if quota.is_short else None


def start_of_day_s(state: PoolState, day: date) -> int:
    """Return when a day begins on the pool clock."""
    return (state.time_s // _DAY_S + (day - state.pool_day).days) * _DAY_S


def list_claims_on(state: PoolState, id: str, day: date) -> list[QuotaClaim]:
    """Return what pool-held seats will claim on `day`, when a lease may have other classes."""
    holding = state.pool_held[id]
    site = state.sites.get(holding.held_for) if holding.purpose is HoldPurpose.SITE else None
    lease = site.leases.get(id) if site else None
    if lease and lease.succession and lease.succession.day <= day:
        return [
            make_lease_claim(state, *each) for each in lease.succession.split(holding.count).items()
        ]
    claim = state.quotas.claims.get(id) or QuotaClaim((), holding.feature, holding.count)
    product = holding.product
    if product is not None and claim.product is None:
        claim = replace(claim, product=ProductClaim(*product[:2], product.terms))
    return [claim]


def short_signature(code: LicenseCode) -> str:
    """Return the name of a code in `HoldLimits.signed`."""
    return code.code[-22:]


@dataclass(frozen=True, slots=True)
class _Supply:
    """The codes that are valid on one day, and those of them that can prove a holding."""

    licensed: list[LicenseCode]
    provable: list[LicenseCode] | None


class _Holding:
    """Offline or booked seats, whose claim is judged by the license of one day after another."""

    def __init__(
        self, state: PoolState, id: str, holding: PoolHeldSeats, limits: HoldLimits
    ) -> None:
        self._state = state
        self._id = id
        self._holding = holding
        self._limits = limits
        self._seats = state.table.features[holding.feature]
        claim = state.quotas.claims.get(id) or QuotaClaim((), holding.feature, holding.count)
        self._claim = claim.shrunk_to(holding.count)
        if holding.purpose is HoldPurpose.BOOKING:  # Any code will do, because each step is judged.
            self._claim = replace(self._claim, version=None, terms=())
        self.codes = tuple(
            code
            for code in state.license.codes
            if code.feature == (holding.requested_feature if code.price else holding.feature)
        )
        today = self._supply_on(state.pool_day)
        self._terms_today = {
            terms_of_code(code)
            for code in (*today.licensed, *(today.provable or ()))
            if not code.price
        }

    def find_shortage(self, day: date, since_s: int) -> Quota | None:
        """Judge the holding by the license of `day`, beside all that is held after `since_s`.

        Running programs count only today. They may be gone later, and are the excess if not.
        """
        supply = self._supply_on(day)
        is_today = day == self._state.pool_day
        codes = [code for code in supply.licensed if not code.price and self._is_useful(code)]
        if (total := self._total_quota(codes, since_s, is_today)).is_short and self._holding.count:
            return total
        # Even a free product needs valid units, and for a proof, units of the same signer.
        if all(code.price for code in supply.provable or supply.licensed):
            return make_quota(QuotaKind.SEATS, "", 0, 0, 1)
        seats = FeatureSeats(self._holding.feature, versions=seats_by_version(codes))
        for sold in (
            (supply.licensed, supply.provable) if self._holding.product else (supply.licensed,)
        ):
            claim = None if sold is None else self._build_claim(sold, supply, is_today)
            if isinstance(claim, Quota):
                return claim
            # The running totals have only today's classes of leased seats.
            has_totals = is_today or not self._state.sites
            if claim is None or (has_totals and self._fits_beside_all(claim, seats, supply)):
                continue
            other_claims = self._count_lasting_claims(since_s, day)
            if (shortage := self._judge(claim, other_claims, seats, supply)) is not None:
                return shortage
        return None

    def has_place(self, day: date, since_s: int) -> bool:
        """Return whether the holder will still be a named user on `day`, if that is required."""
        supply = self._supply_on(day)
        feature = self._holding.feature
        classes, provable = map(named_places.list_classes, (supply.licensed, supply.provable or ()))
        today = self._state.named_users.get(feature, NamedUserList())
        request = self._limits.place or PlaceRequest(
            feature, user_key(self._holding.client.user, self._state.version)
        )
        if not classes or (classes, provable) == (today.classes, request.provable):
            return True
        # Users who are offline by then come first, because the pool cannot suspend their seats.
        lasting = (k for _, k in self._iter_lasting(since_s) if k.purpose is HoldPurpose.OFFLINE)
        users = {
            name: replace(today.users.get(name, NamedUser(0)), free_at_s=0)
            for name in (user_key(each.client.user, self._state.version) for each in lasting)
        }
        users |= {n: u for n, u in today.users.items() if n not in users and not u.is_removed}
        names = NamedUserList(named_places.count_places(classes), users=users)
        named_places.set_classes(names, classes, self._state.editions)
        return named_places.has_room(names, replace(request, provable=provable))

    # What the license allows

    def _supply_on(self, day: date) -> _Supply:
        state = self._state
        signed = self._limits.signed

        def keep_valid(codes: Sequence[LicenseCode]) -> list[LicenseCode]:
            file = replace(state.license, codes=tuple(codes))
            statuses = license_code_statuses(file, state.pool, day, state.pool_key, state.version)
            return [c for c, its in zip(codes, statuses, strict=True) if its is CodeStatus.VALID]

        if signed is None:
            return _Supply(keep_valid(self.codes), None)
        known = set(signed)
        own = keep_valid([code for code in self.codes if short_signature(code) in known])
        return _Supply(keep_valid(self.codes), [code for code in own if code.pool_key])

    def _is_useful(self, code: LicenseCode) -> bool:
        """Return whether a code can take over any seats that are granted today."""
        terms = terms_of_code(code)
        can_succeed = self._state.editions.can_succeed
        return terms in self._terms_today or any(can_succeed(terms, t) for t in self._terms_today)

    def _build_claim(
        self, codes: list[LicenseCode], supply: _Supply, is_today: bool
    ) -> ProposedClaim | Quota:
        """Return the holding's claim under `codes`, or the price that it has not paid."""
        holding = self._holding
        own = self._claim
        demand = None
        limits = self._limits.policy if is_today else ()
        if (product := holding.product) is not None:
            prices = merge_price_codes(codes)
            price = find_current_price(prices, holding.feature, product, self._state.editions)
            cost = price.price.units_for(product.seats) if price else None
            is_offline = holding.purpose is HoldPurpose.OFFLINE
            if price is None or (is_offline and (cost is None or cost > holding.count)):
                return make_quota(QuotaKind.PRICE, "", holding.count, 0, cost or 0)
            if is_today and price.key == product.terms:
                # As at checkout, other signers' prices have their own caps. Seats at an outdated
                # price must not hide behind a copy of it that somebody else has signed.
                prices = (*prices, *merge_price_codes(supply.licensed))
            claim = ProductClaim(product.feature, product.seats, price.key)
            demand = replace(
                derive_product_demand(self._state, claim, price, prices),
                limits=_select_limits(limits, own.product.keys if own.product else ()),
            )
        return ProposedClaim(
            holding.feature,
            holding.count,
            self._id,
            keys=own.keys,
            limits=_select_limits(limits, own.keys if holding.count else ()),
            version=own.version if holding.count else None,
            product=demand,
        )

    def _judge(
        self, claim: ProposedClaim, other_claims: QuotaState, seats: FeatureSeats, supply: _Supply
    ) -> Quota | None:
        """Apply the rule to the claim, and then to its seats under each of its license terms."""
        feature = claim.feature
        provable = _count_by_terms(supply.provable or ())
        proofs = None if supply.provable is None else sum(count for _, count in provable)
        foreign = self._list_foreign_seats(supply)
        claim = replace(claim, proofs=proofs if claim.count else None, foreign=foreign)
        shortage = find_shortage(self._state, claim, other_claims, seats)
        licensed = tuple((dict(provable) | dict(_count_by_terms(supply.licensed))).items())
        for key, count in self._claim.terms:
            eligible = self._list_successors(key, licensed if proofs is None else provable)
            demand = derive_terms_demand(eligible, licensed, provable, foreign)
            if self._state.version < editions.SINCE:  # Superseded codes did not count in full.
                demand = replace(demand, licensed=licensed)
            part = ProposedClaim(feature, count, self._id, proofs=proofs)
            if self._state.version >= COMBINATIONS_SINCE:
                part.version = claim.version
                demand = replace(demand, signer=self._limits.vendor)
            part = limit_to_terms(self._state, part, demand, other_claims)
            shortage = shortage or find_shortage(self._state, part, other_claims, seats)
            counted = ((key, count),)
            other_claims.adjust_counters(
                QuotaClaim((), feature, 0, terms=counted, proved_terms=counted), 1
            )
        return shortage

    def _list_foreign_seats(self, supply: _Supply) -> SeatsByTerms:
        """Return the proofs of other keys than the holding's, as far as they have own codes."""
        own = set(supply.provable or ())
        vendor = self._holding.vendor or self._limits.vendor
        if not (vendor and own and own.issubset(supply.licensed)):
            return ()
        sold = dict(_count_by_terms([c for c in supply.licensed if c.pool_key and c not in own]))
        signed = self._state.quotas.signed_terms.get(self._holding.feature, {})
        return tuple(
            (key, sold.get(key.partition(" ")[2], 0))
            for key in signed
            if key.partition(" ")[0] != vendor
        )

    def _list_successors(self, key: str, offered: SeatsByTerms) -> tuple[str, ...]:
        """Return the terms that can take over seats. Only an edition that is gone can change."""
        old = parse_terms(key)
        known = self._state.editions
        closest = known.list_closest(old.options, (each.options for each in self._terms_today))
        return tuple(
            new.key
            for new in (parse_terms(each) for each, _ in offered)
            if any(
                known.can_succeed(new, replace(old, options=o)) for o in closest or [new.options]
            )
        )

    # What others hold. There may be 100,000 of them, so running totals are tried first.

    def _total_quota(self, codes: list[LicenseCode], since_s: int, is_today: bool) -> Quota:
        seats = self._seats
        count = self._holding.count
        stored = self._state.pool_held.get(self._id)
        overdraft = min(seats.overdraft, sum(code.overdraft for code in codes))
        maximum = max(0, sum(code.count for code in codes) + overdraft - seats.retired)
        held = seats.pool_held - seats.leveled
        if is_today:
            maximum = seats.desired_seats_in_service
            # Unused seats leave service at once while there is an excess, so the rest are in use.
            running = seats.deployed - held
            running -= stored.count - stored.idle_count if stored else 0
        else:
            running = self._count_lent_seats(since_s)
        used = running + held - (stored.idle_count if stored else 0)
        if used + count > maximum >= count:
            # A lease stands for a site's running programs, which outlast its current period.
            has_leases = is_today and self._state.version >= _COUNTS_LEASES_SINCE
            lasting = self._iter_lasting(since_s, has_leases=has_leases)
            used = running + sum(each.idle_count for _, each in lasting)
        return make_quota(QuotaKind.SEATS, "", maximum, used, count)

    def _count_lent_seats(self, since_s: int) -> int:
        """Count the seats of job steps that stay with their bookings after `since_s`."""
        state = self._state
        booked = (
            state.pool_held.get(booked_seats_id(job, name))
            for job, booking in state.bookings.items()
            if booking.until_s > since_s
            for name in booking.features
        )
        feature = self._holding.feature
        return sum(k.count - k.idle_count for k in booked if k and k.feature == feature)

    def _fits_beside_all(self, claim: ProposedClaim, seats: FeatureSeats, supply: _Supply) -> bool:
        product = claim.product
        stored = self._state.pool_held.get(self._id)
        has_new_cap = (
            product and product.cap and product.claim.feature not in self._seats.capped_products
        )
        if has_new_cap or (stored and stored.lent):
            return False  # The running totals do not tell what the others hold.
        other_claims = count_others(self._state, replace(claim, instead_of=self._id))
        return self._judge(claim, other_claims, seats, supply) is None

    def _count_lasting_claims(self, since_s: int, day: date) -> QuotaState:
        state = self._state
        other_claims = QuotaState()
        for id, _ in self._iter_lasting(since_s):
            for claim in list_claims_on(state, id, day):
                other_claims.adjust_counters(claim, 1)
        for id, claim in state.quotas.claims.items() if day == state.pool_day else ():
            if id not in state.pool_held:
                other_claims.adjust_counters(claim, 1)
        # A site's holders may be offline, and a site may have missed the answer that moved a seat.
        for claim in (
            list_holder_claims(state, self._holding.feature) if day > state.pool_day else ()
        ):
            other_claims.adjust_counters(claim, 1)
        return other_claims

    def _iter_lasting(
        self, since_s: int, *, has_leases: bool = False
    ) -> Iterator[tuple[str, PoolHeldSeats]]:
        job = job_of_checkout(self._id)  # All seats of a booking are extended together.
        for id, holding in self._state.pool_held.items():
            is_sibling = job and job_of_checkout(id) == job
            is_lease = has_leases and holding.purpose is HoldPurpose.SITE
            is_lasting = holding.until_s > since_s or is_sibling or is_lease
            is_lasting = is_lasting and not holding.written_off
            if is_lasting and holding.feature == self._holding.feature and id != self._id:
                yield id, holding


def _select_limits(
    limits: Sequence[tuple[str, int]], keys: tuple[str, ...]
) -> tuple[tuple[str, int], ...]:
    """Return the limits on the counters `keys`. Several rules can limit the same counter."""
    return tuple((key, limit) for key, limit in limits if key in keys)


def _count_by_terms(codes: Sequence[LicenseCode]) -> SeatsByTerms:
    """Return the seats of each license terms, oldest version first."""
    found: dict[str, int] = {}
    for code in sorted(codes, key=lambda each: version_coverage_sort_key(each.version or "")):
        if not code.price:
            key = terms_of_code(code).key
            found[key] = add_code_seats(found.get(key, 0), code)
    return tuple(found.items())
