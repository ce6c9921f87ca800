"""The renewal that a license proof shows beside a code, so that applications do not warn."""

from collections.abc import Sequence
from dataclasses import replace
from datetime import date, timedelta

from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.license_expiry import group_codes_by_feature
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.pool.state import PoolState
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey

_MAX_RENEWALS = 24
"""How many consecutive renewals are followed. A feature can have 5,000 codes."""


class RenewalFinder:
    """Finds the renewals in one license on one day."""

    def __init__(self, state: PoolState, keys: Sequence[VendorPublicKey]) -> None:
        self._state = state
        self._keys = keys
        self._fingerprints = frozenset(key.fingerprint for key in keys)
        renewed = {code.feature for code in state.license.codes if self._starts_later(code)}
        codes = (
            c for c in state.license.codes if c.feature in renewed and c.pool_key == state.pool_key
        )
        self._codes = group_codes_by_feature(replace(state.license, codes=tuple(codes)))
        self._renewal_cache: dict[tuple[str, frozenset[str]], LicenseCode | None] = {}

    def is_renewed(self, feature: str) -> bool:
        """Return whether any of the feature's codes starts later."""
        return feature in self._codes

    def find_last_renewal(self, code: LicenseCode, vendors: Sequence[str]) -> LicenseCode | None:
        """Return the last of the vendors' codes that continue `code` without a gap, if any do."""
        key = code.code, self._fingerprints.intersection(vendors)
        if key not in self._renewal_cache:
            own = [
                each
                for each in self._codes.get(code.feature, ())
                if vendor_of(each, self._keys) in key[1] and _paid_with(each) == _paid_with(code)
            ]
            last = None
            for _ in range(_MAX_RENEWALS):
                if (renewal := self._find_renewal(last or code, own)) is None:
                    break
                last = renewal
            self._renewal_cache[key] = last
        return self._renewal_cache[key]

    def _find_renewal(self, code: LicenseCode, codes: list[LicenseCode]) -> LicenseCode | None:
        """Return a code that replaces `code` on the day after its last, or sells its seats again.

        A proof shows one code for all codes with the same terms, so they are renewed together.
        """
        if code.expires is None or code.expires == date.max:
            return None
        terms = terms_of_code(code)
        ending = [c for c in self._list_valid(codes, code.expires) if terms_of_code(c) == terms]
        valid = self._list_valid(codes, code.expires + timedelta(days=1))
        later = [each for each in valid if self._starts_later(each)]
        ids = _find_replacing_ids([code, *ending], codes)
        found = [each for each in later if each.id in ids]
        if not found:
            found = [
                c
                for c in later
                if not c.replaces and self._state.editions.can_succeed(terms_of_code(c), terms)
            ]
            if self._loses_seats(code, ending, found):
                return None
        return max(found, key=lambda each: each.expires or date.max, default=None)

    def _loses_seats(
        self, code: LicenseCode, old: list[LicenseCode], new: list[LicenseCode]
    ) -> bool:
        if (uplink := self._state.uplink) is not None:  # A site's codes have only its leased seats.
            return uplink.catalog.renewed.get(code.feature) == str(code.expires)
        return sum(each.count for each in new) < sum(each.count for each in old)

    def _starts_later(self, code: LicenseCode) -> bool:
        return code.starts is not None and code.starts > self._state.pool_day

    def _list_valid(self, codes: list[LicenseCode], day: date) -> list[LicenseCode]:
        state = self._state
        license = replace(state.license, codes=tuple(codes))
        statuses = license_code_statuses(license, state.pool, day, state.pool_key, state.version)
        return [c for c, its in zip(codes, statuses, strict=True) if its is CodeStatus.VALID]


def _paid_with(code: LicenseCode) -> str | None:
    return code.price.paid_with if code.price else None


def _find_replacing_ids(old: list[LicenseCode], codes: list[LicenseCode]) -> set[str]:
    """Return the IDs of the codes that replace any of `old`, directly or not."""
    replaced_by: dict[str, list[str]] = {}
    for code in codes:
        for id in code.replaces or ():
            replaced_by.setdefault(id, []).append(code.id)
    found: set[str] = set()
    pending = [code.id for code in old]
    while pending:
        ids = replaced_by.pop(pending.pop(), [])
        found.update(ids)
        pending += ids
    return found
