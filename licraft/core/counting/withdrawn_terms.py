"""Terms that holders still run, although their seats have moved to a code without them.

When an edition, a version or a vendor key is withdrawn, held seats move to the closest code, but
the programs keep running. The pool remembers what they run, and counts it again if a later license
sells it (`core.rules.holder_claims`).
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import SeatTerms, parse_terms, terms_of_code
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.site_records.sites import SeatClass

MAX_REMEMBERED = 16
"""How many withdrawn terms one holding remembers. The oldest are forgotten first."""


@dataclass(frozen=True, slots=True)
class _SoldSeats:
    terms: SeatTerms
    signer: str | None
    """None if the seats are not bound, and "" if an earlier release did not record the key."""


class SoldTerms:
    """What the valid codes of one feature sell."""

    def __init__(self, feature: str, codes: Iterable[LicenseCode], editions: Editions) -> None:
        self._feature = feature
        self._editions = editions
        self._sold = [_SoldSeats(terms_of_code(c), c.signer if c.pool_key else None) for c in codes]

    @property
    def digest(self) -> str:
        """A value that changes when other terms are sold."""
        keys = sorted({f"{each.signer} {each.terms.key}" for each in self._sold})
        return hashlib.sha256(ascii(keys).encode()).hexdigest()[:16]

    def has_successor(self, old: SeatClass) -> bool:
        """Return whether one code certainly allows everything that the holders of `old` run."""
        terms = parse_terms(old.terms)
        return any(
            self._editions.can_succeed(each.terms, terms) and old.signer in ("", each.signer)
            for each in self._sold
        )

    def sells_dropped_option(self, old: str, new: str) -> bool:
        """Return whether an option of the terms `old` is on sale that `new` does not have.

        A code that was sold beside `old` keeps its seats for its own users.
        """
        editions = self._editions
        options = parse_terms(old).options
        dropped = set(editions.of(options)).difference(editions.of(parse_terms(new).options))
        return any(
            not dropped.isdisjoint(editions.of(each.terms.options))
            and not editions.history.was_sold_beside(self._feature, options, each.terms.options)
            for each in self._sold
        )

    def sells_dropped_version(self, old: SeatClass, new: SeatClass) -> bool:
        """Return whether `old` and a code that is on sale both have a newer version than `new`."""
        had, has = (reach(parse_terms(each.terms).version) for each in (old, new))
        return had > has and any(reach(each.terms.version) > has for each in self._sold)

    def sells_dropped_key(self, old: SeatClass, new: SeatClass) -> bool:
        """Return whether the key of `old` may have seats on sale, and `new` is not among them."""
        is_dropped = old.signer not in ("", new.signer)
        return is_dropped and any(each.signer in ("", old.signer) for each in self._sold)

    def sells_dropped_term(self, old: SeatClass, new: SeatClass) -> bool:
        """Return whether any term of `old` is on sale that `new` does not have."""
        return (
            self.sells_dropped_option(old.terms, new.terms)
            or self.sells_dropped_version(old, new)
            or self.sells_dropped_key(old, new)
        )
