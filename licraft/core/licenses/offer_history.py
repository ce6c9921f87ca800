"""When each edition and price of a feature was on offer, which identifies its renewal.

A code says which ones it renews by its option `replaces`. If none names a code that is gone, one
that was valid beside it, and has not grown since, has not replaced it. Time is counted in changes
of the valid codes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf

from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.state_version import added_in_version

REPLACES_SINCE = 7
"""The first state version that records which codes make up an offer, and which they replace."""
MAX_PAST = 20_000
"""How many references from earlier licenses are remembered. The oldest are forgotten first."""


@dataclass(frozen=True, slots=True)
class Offer:
    """The valid codes of one feature that have the same options, or make up one price."""

    seats: int | None
    """None for a price without a cap. For named users, their places (from state version 8)."""
    version: str = ""
    order: int = 0
    """`version` and `order` are recorded only for prices."""
    added: int = 0
    """The change that added it, or last gave it more seats."""
    ended: int = 0
    """The change that ended it, or 0."""
    ids: tuple[str, ...] = field(default=(), metadata=added_in_version(REPLACES_SINCE))
    replaces: tuple[str, ...] = field(default=(), metadata=added_in_version(REPLACES_SINCE))
    """The IDs of its codes, and of those that they replace."""
    since: int = field(default=0, metadata=added_in_version(REPLACES_SINCE))
    """The change that first added it, or an offer that it replaces."""
    renewals: tuple[str, ...] = field(default=(), metadata=added_in_version(REPLACES_SINCE))
    """Once it has ended: the keys of the valid offers that replace its codes."""
    last_gap: int | None = field(default=None, metadata=added_in_version(COMBINATIONS_SINCE))
    """The change that ended it before it was offered again, or 0. None in earlier versions."""


@dataclass(frozen=True, slots=True)
class OfferHistory:
    """Current and earlier offers. Where one is unknown, any other may have replaced it."""

    offers: dict[str, Offer] = field(default_factory=dict)
    """By `offer_key`."""

    def with_current(self, current: Mapping[str, Offer]) -> OfferHistory:
        """Return a copy in which exactly these offers are valid."""
        now = 1 + max((each.ended or each.added for each in self.offers.values()), default=0)
        replacing: dict[tuple[str, str], list[str]] = {}
        for key, new in current.items():
            for id in new.replaces:
                replacing.setdefault((_feature_of(key), id), []).append(key)
        past = [each for each in self.offers.items() if each[0] not in current][-MAX_PAST:]
        offers = {}
        since = {key: now for key, new in current.items() if new.ids}
        for key, gone in past:
            renewals = {new for id in gone.ids for new in replacing.get((_feature_of(key), id), ())}
            offers[key] = replace(gone, ended=gone.ended or now, renewals=tuple(sorted(renewals)))
            since |= {new: min(since[new], gone.since) for new in renewals}
        for key, new in current.items():
            old = self.offers.get(key)
            if old is None or old.ended:
                offer = replace(new, added=now, since=since.get(key, 0))
            else:
                has_grown = (new.seats or inf) > (old.seats or inf)
                offer = replace(new, added=now if has_grown else old.added, since=old.since)
            if old is not None and new.last_gap is not None:
                offer = replace(offer, last_gap=old.ended or old.last_gap or 0)
            offers[key] = offer
        return OfferHistory(offers)

    def was_sold_beside(self, feature: str, old: str, other: str) -> bool:
        """Return whether `other` was on offer before `old` ended, and has not replaced it."""
        gone = self.offers.get(offer_key(feature, old))
        kept = self.offers.get(offer_key(feature, other))
        if gone is None or kept is None or kept.ended or offer_key(feature, other) in gone.renewals:
            return False
        return (kept.since if gone.renewals else kept.added) < gone.ended

    def list_offered_beside(self, feature: str, old: str) -> list[str]:
        """Return the references of a feature's offers that were valid on the last day of `old`."""
        gone = self.offers.get(offer_key(feature, old))
        return [
            key.partition(" ")[2]
            for key, each in self.offers.items()
            if gone and _feature_of(key) == feature
            if each.since < gone.ended <= (each.ended or gone.ended)
        ]

    def list_replacements_since(self, feature: str, old: str) -> list[tuple[str, str]]:
        """Return each offer that has ended with `old` or later, paired with each replacement.

        A replacement is left out if its own options were already on offer on the last day of `old`.
        """
        gone = self.offers.get(offer_key(feature, old))
        return [
            (key.partition(" ")[2], new.partition(" ")[2])
            for key, each in self.offers.items()
            if gone and each.renewals and each.ended >= gone.ended and _feature_of(key) == feature
            for new in each.renewals
            if self.offers[new].added >= gone.ended and self.offers[new].last_gap != gone.ended
        ]

    def list_named_renewals(self, feature: str, old: str, sold: Iterable[str]) -> list[str]:
        """Return those of `sold` whose codes say that they replace one of `old`."""
        gone = self.offers.get(offer_key(feature, old))
        return [each for each in sold if gone and offer_key(feature, each) in gone.renewals]

    def list_renewed_prices(self, product: str, old: str, sold: Iterable[str]) -> list[str]:
        """Return those of the `sold` prices that have most likely replaced `old`."""
        gone = self.offers.get(offer_key(product, old))
        ranks = {}
        for key in sold:
            new = self.offers.get(offer_key(product, key))
            if gone is None or new is None:
                ranks[key] = (True, True, True)
            else:
                is_new = not self.was_sold_beside(product, old, key)
                ranks[key] = (is_new, new.version == gone.version, new.order == gone.order)
        best = max(ranks.values(), default=None)
        return [key for key, rank in ranks.items() if rank == best]


def offer_key(feature: str, reference: str) -> str:
    """Return the name of an offer, given its `SeatTerms.options` or `LicensedPrice.key`."""
    return f"{feature} {reference}"


def _feature_of(key: str) -> str:
    return key.partition(" ")[0]
