"""When each edition and price of a feature was on offer, which identifies its renewal.

The codes alone do not say which of them has replaced one that is gone. One that was valid beside
it, and has not grown since, has not replaced it. Time is counted in changes of the valid codes.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf

MAX_PAST = 20_000
"""How many references from earlier licenses are remembered. The oldest are forgotten first."""


@dataclass(frozen=True, slots=True)
class Offer:
    """The valid codes of one feature that have the same options, or make up one price."""

    seats: int | None
    """None for a price without a cap."""
    version: str = ""
    order: int = 0
    """`version` and `order` are recorded only for prices."""
    added: int = 0
    """The change that added it, or last gave it more seats."""
    ended: int = 0
    """The change that ended it, or 0."""


@dataclass(frozen=True, slots=True)
class OfferHistory:
    """Current and earlier offers. Where one is unknown, any other may have replaced it."""

    offers: dict[str, Offer] = field(default_factory=dict)
    """By `offer_key`."""

    def with_current(self, current: Mapping[str, Offer]) -> OfferHistory:
        """Return a copy in which exactly these offers are valid."""
        now = 1 + max((each.ended or each.added for each in self.offers.values()), default=0)
        past = [each for each in self.offers.items() if each[0] not in current][-MAX_PAST:]
        offers = {key: old if old.ended else replace(old, ended=now) for key, old in past}
        for key, new in current.items():
            old = self.offers.get(key)
            if old is None or old.ended or (new.seats or inf) > (old.seats or inf):
                offers[key] = replace(new, added=now)
            else:
                offers[key] = replace(new, added=old.added)
        return OfferHistory(offers)

    def was_sold_beside(self, feature: str, old: str, other: str) -> bool:
        """Return whether `other` already had all its seats before `old` ended."""
        gone = self.offers.get(offer_key(feature, old))
        kept = self.offers.get(offer_key(feature, other))
        return gone is not None and kept is not None and not kept.ended and kept.added < gone.ended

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
