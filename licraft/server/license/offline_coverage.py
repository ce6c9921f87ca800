"""For how long a license code and its installed renewals allow a seat to be offline.

An offline application has only the codes in its ticket, so a period can pass the last day of one
code only if another continues it. `core.counting.hold_periods` decides whether the seats also fit.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import date, timedelta

from licraft.core.counting.hold_periods import start_of_day_s
from licraft.core.licenses.editions import OFFLINE, edition_of
from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.license_terms import parse_terms, terms_of_code
from licraft.core.licenses.licensed_prices import find_current_price, merge_price_codes
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key
from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.schema.offline import MAX_TICKET_CHARS
from licraft.server.license.terms import (
    DEFAULT_MAX_OFFLINE_S,
    parse_duration_option,
    share_attributes,
    share_limit,
)
from licraft.util.value_parsing import format_duration

_MAX_RENEWALS = 12
_MAX_CODE_CHARS = MAX_TICKET_CHARS // 2
"""The room for codes in a ticket, which also has other fields and is encoded in base64."""


@dataclass(frozen=True, slots=True)
class Period:
    """The end of an offline period on the pool clock, and why it is earlier than requested."""

    until_s: int
    shortened: str = ""

    def limit_to(self, until_s: int, reason: str) -> Period:
        """Return a period that ends at `until_s` at the latest."""
        return Period(until_s, reason) if until_s < self.until_s else self


@dataclass(frozen=True, slots=True)
class Coverage:
    """The part of a period that a code covers, and the renewals that it needs for that."""

    period: Period
    renewals: tuple[LicenseCode, ...] = ()


@dataclass(frozen=True, slots=True)
class CoverageFinder:
    """Follows the renewals of the codes of one offline checkout."""

    state: PoolState
    keys: Sequence[VendorPublicKey]
    id: str
    holding: PoolHeldSeats
    signer: str
    """The fingerprint of the key that proves the seats, or "" if they have no proof."""

    def cover(self, code: LicenseCode, period: Period) -> Coverage:
        """Return how much of `period` is covered by `code`, which is valid today."""
        period = self._apply_offline_option(code, period, "its license")
        chain = [code]
        while (end_s := self.find_end_s(chain[-1])) < period.until_s:
            renewal = self._choose_renewal(code, chain, period)
            if isinstance(renewal, str):
                name = f"the {'price' if code.price else 'license'} code of {code.feature}"
                period = Period(end_s, f"{name} expires on {chain[-1].expires}, and {renewal}")
            else:
                period = self._apply_offline_option(renewal, period, "the license's renewal")
                chain.append(renewal)
        return Coverage(period, tuple(chain[1:]))

    def find_end_s(self, code: LicenseCode) -> int:
        """Return when the last day of a code ends on the pool clock."""
        return start_of_day_s(self.state, code.expires or date.max) + 86_400

    def _apply_offline_option(self, code: LicenseCode, period: Period, whose: str) -> Period:
        """Limit the whole duration, which is what a client compares with the option."""
        limit_s = _max_offline_s(code)
        return period.limit_to(self.state.time_s + round(limit_s), describe_limit(limit_s, whose))

    def _choose_renewal(
        self, first: LicenseCode, chain: list[LicenseCode], period: Period
    ) -> LicenseCode | str:
        """Return the code that continues `chain`, or the reason why there is none."""
        assert chain[-1].expires
        day = chain[-1].expires + timedelta(days=1)
        from_s = start_of_day_s(self.state, day)
        successors = self._list_successors(first, day)
        if isinstance(successors, str):
            return successors

        def find_reach_s(code: LicenseCode) -> int:
            return self._apply_offline_option(code, period, "").until_s

        def rank(code: LicenseCode) -> tuple[object, ...]:
            version = version_coverage_sort_key(code.version or "")
            return -find_reach_s(code), version, -self.find_end_s(code)

        allowed = sorted((code for code in successors if find_reach_s(code) > from_s), key=rank)
        if not allowed:
            return describe_limit(max(map(_max_offline_s, successors)), "its renewal")
        for code in allowed:
            # The seats are counted against all successors together, but run under this one.
            alike = [
                c for c in allowed if find_reach_s(c) >= find_reach_s(code) and _includes(c, code)
            ]
            if len(alike) == len(successors) or self._has_room(alike, from_s):
                size = sum(len(each.code) for each in (first, *chain, code))  # with its options
                is_full = len(chain) > _MAX_RENEWALS or size > _MAX_CODE_CHARS
                return "the ticket has no room for more renewals" if is_full else code
        return "too few seats of its renewals allow this offline use"

    def _list_successors(self, old: LicenseCode, day: date) -> list[LicenseCode] | str:
        """Return the codes under which the seats can run on `day`, or why there are none."""
        installed = [
            code
            for code in self.state.license.codes
            if code.feature == old.feature and bool(code.price) == bool(old.price)
        ]
        if not (valid := self._keep_valid(installed, day)):
            return f"no installed renewal is valid on {day}"
        if self.signer:
            own = [code for code in installed if vendor_of(code, self.keys) == self.signer]
            if not (valid := self._keep_valid(own, day)):
                return "its renewal is signed with another key"
            if not (valid := [code for code in valid if code.pool_key]):
                return "its renewal is not bound to this pool's key"
        if not (found := [code for code in valid if _can_succeed(code, old)]):
            return "the codes that are valid after that have other options or an older version"
        if old.price:
            return self._list_paid_price(old, valid) or "its renewal has another price"
        return "the other codes' seats are in use" if self._are_in_use(found, day) else found

    def _keep_valid(self, codes: list[LicenseCode], day: date) -> list[LicenseCode]:
        state = self.state
        file = replace(state.license, codes=tuple(codes))
        statuses = license_code_statuses(file, state.pool, day, state.pool_key, state.version)
        return [c for c, its in zip(codes, statuses, strict=True) if its is CodeStatus.VALID]

    def _list_paid_price(self, old: LicenseCode, valid: list[LicenseCode]) -> list[LicenseCode]:
        """Return the price whose cap will count the seats, if the held units pay for it."""
        holding = self.holding
        assert holding.product
        prices = merge_price_codes(valid)
        price = find_current_price(prices, holding.feature, holding.product, self.state.editions)
        if price is None or not _can_succeed(price.code, old):
            return []
        cost = price.price.units_for(holding.product.seats)
        return [price.code] if cost is not None and cost <= holding.count else []

    def _are_in_use(self, codes: list[LicenseCode], day: date) -> bool:
        """Return whether a move to `codes` on `day` would displace their present holders."""
        state = self.state
        stored = state.pool_held.get(self.id)
        if stored and stored.until_s > start_of_day_s(state, day):
            return False  # That day has been granted already.
        keys = {terms_of_code(code).key for code in codes}
        counters = state.quotas.terms.get(self.holding.feature, {})
        claim = state.quotas.claims.get(self.id)
        own = sum(count for key, count in (claim.terms if claim else ()) if key in keys)
        held = sum(counters.get(key, 0) for key in keys) - own
        return held > 0 and held + self.holding.count > _count_seats(codes)

    def _has_room(self, codes: list[LicenseCode], from_s: int) -> bool:
        """Return whether `codes` suffice for all offline seats of their edition after `from_s`."""
        state = self.state
        feature = self.holding.feature
        options = terms_of_code(codes[0]).options
        held = self.holding.count
        for id, other in state.pool_held.items():
            is_lasting = other.purpose is HoldPurpose.OFFLINE and other.until_s > from_s
            if is_lasting and other.feature == feature and id != self.id:
                claim = state.quotas.claims.get(id)
                terms = claim.terms if claim else ()
                held += other.count - sum(
                    count
                    for key, count in terms
                    if not state.editions.are_same(parse_terms(key).options, options)
                )
        return held <= _count_seats(codes)


def describe_limit(limit_s: float, whose: str) -> str:
    """Describe a limit on the duration of offline use, which `whose` has set."""
    extent = f"limited to {format_duration(limit_s)}" if limit_s else "forbidden"
    return f"offline use is {extent} by {whose}"


def _max_offline_s(code: LicenseCode) -> float:
    return parse_duration_option(code.program_options, OFFLINE, DEFAULT_MAX_OFFLINE_S)


def _count_seats(codes: list[LicenseCode]) -> int:
    return sum(code.count + code.overdraft for code in codes)


def _can_succeed(new: LicenseCode, old: LicenseCode) -> bool:
    reach = version_coverage_sort_key
    is_as_new = reach(new.version or "") >= reach(old.version or "")
    return is_as_new and edition_of(new.program_options) == edition_of(old.program_options)


def _includes(code: LicenseCode, shown: LicenseCode) -> bool:
    """Return whether `code` allows the version and the sharing that `shown` allows."""
    own = code.program_options
    other = shown.program_options
    shares_as_much = not share_attributes(other) or (
        share_attributes(own) == share_attributes(other) and share_limit(own) >= share_limit(other)
    )
    return shares_as_much and _can_succeed(code, shown)
