"""Terms that holders still run, although their seats have moved to a code without them.

When an edition, a version or a vendor key is withdrawn, held seats move to the closest code, but
the programs keep running. The pool remembers what they run, and counts it again if a later license
sells it (`core.rules.holder_claims`).
"""

import hashlib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import SeatTerms, parse_terms, terms_of_code
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.site_records.sites import SeatClass, make_class_id

MAX_REMEMBERED = 16
"""How many withdrawn terms one holding remembers exactly. Older ones go into a summary."""
SUMMARY = "summary:"
"""Starts the key of terms that summarize others (see `summarize_terms`)."""
_FILTER_BITS = 2048


def summarize_terms(editions: Editions, keys: Sequence[str], signers: Iterable[str] = ()) -> str:
    """Return one key of bounded length for any number of terms and earlier summaries.

    It has their newest version, and a Bloom filter of their options and `signers`. A false
    positive can only keep a seat from being granted.
    """
    terms = [parse_terms(key) for key in keys]
    bits = 0
    for each in terms:
        bits |= _read_filter(each.key) or _make_filter(editions.of(each.options))
    bits |= _make_filter(filter(None, signers))
    newest = max(terms, key=lambda each: reach(each.version))
    return replace(newest, options=f"{SUMMARY}{bits:x}").key


def _make_filter(items: Iterable[str]) -> int:
    bits = 0
    for item in items:
        digest = hashlib.sha256(item.encode()).digest()
        for part in digest[:2], digest[2:4]:
            bits |= 1 << int.from_bytes(part, "big") % _FILTER_BITS
    return bits


def _may_contain(summary: str, item: str) -> bool:
    return not _make_filter([item]) & ~_read_filter(summary)


def _read_filter(key: str) -> int:
    found = re.match(f"{SUMMARY}([0-9a-f]+) ", key)
    return int(found[1], 16) if found else 0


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

    def list_classes(self) -> list[SeatClass]:
        """Return the classes that are on sale."""
        found = []
        for each in dict.fromkeys(self._sold):
            key = each.terms.key
            signer = each.signer or ""
            id = make_class_id(self._feature, signer, key)
            found.append(SeatClass(id, self._feature, key, each.signer is not None, signer))
        return found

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

    def may_resell_option(self, summary: str, sold: str, new: str) -> bool:
        """Return whether the terms `sold` may have an option of `summary` that `new` has not."""
        offered, kept = (self._editions.of(parse_terms(key).options) for key in (sold, new))
        return any(_may_contain(summary, option) for option in offered if option not in kept)

    def may_resell_term(self, summary: str, sold: SeatClass, new: SeatClass) -> bool:
        """Return whether the class `sold` may have any term of `summary` that `new` has not."""
        had, sells, has = (reach(parse_terms(k).version) for k in (summary, sold.terms, new.terms))
        has_other_key = sold.is_bound and sold.signer != new.signer
        return (
            self.may_resell_option(summary, sold.terms, new.terms)
            or min(had, sells) > has
            or (has_other_key and (not sold.signer or _may_contain(summary, sold.signer)))
        )
