"""What a seat lets an application run, even after its license code is gone.

A code's *edition* is its options without those that only the server interprets. Tokens, claims,
leases and named places refer to a code by a digest of all its options, and holders of a product by
the key of its price. The pool remembers the edition behind each of these references, so that a
held seat still counts toward its edition after any number of license changes.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from licraft.core.licenses.offer_history import MAX_PAST, Offer, OfferHistory
from licraft.core.product_version import version_coverage_sort_key as reach

SINCE = 6
"""The first state version that remembers editions."""

SHARE = "share"
SHARE_LIMIT = "share_limit"
LINGER = "linger"
MIN_IDLE = "min_idle"
OFFLINE = "offline"
SERVER_OPTIONS = frozenset((SHARE, SHARE_LIMIT, LINGER, MIN_IDLE, OFFLINE))

Edition = tuple[str, ...]
"""A digest of each application option with its value, sorted."""


def edition_of(options: Mapping[str, str]) -> Edition:
    """Return the edition of a code with these options."""
    own = (ascii(each) for each in options.items() if each[0] not in SERVER_OPTIONS)
    return tuple(sorted(hashlib.sha256(text.encode()).hexdigest()[:16] for text in own))


class _Terms(Protocol):
    @property
    def options(self) -> str: ...

    @property
    def version(self) -> str: ...


@dataclass(frozen=True, slots=True)
class Editions:
    """The editions of current and earlier codes. An unknown reference is an edition of its own."""

    known: dict[str, Edition] = field(default_factory=dict)
    """By `SeatTerms.options` or `LicensedPrice.key`, the most recently licensed last."""
    history: OfferHistory = field(default_factory=OfferHistory)

    def of(self, reference: str) -> Edition:
        """Return the edition behind a reference."""
        return self.known.get(reference, (reference,))

    def are_same(self, reference: str, other: str) -> bool:
        """Return whether two codes differ at most in their server options."""
        return reference == other or self.of(reference) == self.of(other)

    def can_succeed(self, new: _Terms, old: _Terms) -> bool:
        """Return whether an application that started under `old` can continue under `new`."""
        return self.are_same(new.options, old.options) and reach(new.version) >= reach(old.version)

    def list_closest(self, old: str, sold: Iterable[str]) -> list[str]:
        """Return those of `sold` with the edition of `old`, or else with most of its options.

        The result is empty if none has that edition, and none is closer than the others.
        """
        wanted = self.of(old)
        offered = {each: self.of(each) for each in sold}
        if same := [each for each, edition in offered.items() if edition == wanted]:
            return same
        shared = {each: len(set(wanted).intersection(its)) for each, its in offered.items()}
        most = max(shared.values(), default=0)
        closest = [each for each, count in shared.items() if count == most]
        return closest if len(closest) < len(shared) else []

    def list_heirs(self, feature: str, old: str, sold: Iterable[str]) -> list[str]:
        """Like `list_closest`, but prefer the renewal of `old` if its edition is gone.

        That is a code which says so, or else one whose edition was not on offer beside `old`.
        """
        sold = list(sold)
        closest = self.list_closest(old, sold)
        if any(self.are_same(old, each) for each in closest):
            return closest
        if named := self.history.list_named_renewals(feature, old, sold):
            return named
        beside = {self.of(each) for each in self.history.list_offered_beside(feature, old)}
        return [each for each in closest or sold if self.of(each) not in beside] or closest

    def with_current(self, current: Mapping[str, Edition], offers: Mapping[str, Offer]) -> Editions:
        """Return a copy that also has the editions and valid offers of the installed license."""
        past = [each for each in self.known.items() if each[0] not in current]
        return Editions({**dict(past[-MAX_PAST:]), **current}, self.history.with_current(offers))

    def select(self, references: Iterable[str]) -> Editions:
        """Return a copy with only these references."""
        return Editions({each: self.known[each] for each in references if each in self.known})


class EditionsKey:
    """Lets `Editions` be part of a cache key. They never change, so their identity is enough."""

    __slots__ = ("editions",)

    def __init__(self, editions: Editions) -> None:
        self.editions = editions

    def __eq__(self, other: object) -> bool:
        """Return whether both are for the same object."""
        return isinstance(other, EditionsKey) and other.editions is self.editions

    def __hash__(self) -> int:
        """Return a hash that does not read all editions."""
        return len(self.editions.known)
