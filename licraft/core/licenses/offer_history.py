"""When each edition and price of a feature was on offer, which identifies its renewal.

A code says which ones it renews by its option `replaces`. If none names a code that is gone, one
that was valid beside it, and has not grown since, has not replaced it. Time is counted in changes
of the valid codes.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from math import inf
from typing import NamedTuple

from licraft.core.licenses.running_terms import COMBINATIONS_SINCE
from licraft.core.state_version import added_in_version

REPLACES_SINCE = 7
"""The first state version that records which codes make up an offer, and which they replace."""
CARRIES_SINCE = 9
"""The first state version that follows each code to its renewals (`core.licenses.renewals`)."""
MAX_PAST_CODES = 256
"""How many codes with the same options are remembered after they have ended."""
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
    """The change that added it, or last gave it more seats or places."""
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
    concurrent: int = field(default=0, metadata=added_in_version(CARRIES_SINCE))
    """Its seats, even if it has named users. 0 for prices, at sites and in earlier versions."""
    places_added: int = field(default=0, metadata=added_in_version(CARRIES_SINCE))
    """What `added` was before only `concurrent` grew, or 0 if `seats` has grown since."""

    def find_last_growth(self, *, of_places: bool) -> int:
        """Return `added`. In a count `of_places`, more seats for the same users are no growth."""
        return (of_places and self.places_added) or self.added

    def following(self, old: Offer, now: int) -> Offer:
        """Return a copy that continues the valid offer `old` at the change `now`."""
        if (self.seats or inf) > (old.seats or inf):
            added, places_added = now, 0
        elif 0 < old.concurrent < self.concurrent:
            added, places_added = now, old.places_added or old.added
        else:
            added, places_added = old.added, old.places_added
        return replace(self, added=added, places_added=places_added, since=old.since)


class InstalledCode(NamedTuple):
    """A code of the license file that is valid or has been. `terms` is a `SeatTerms.key`."""

    feature: str
    id: str
    terms: str
    replaces: tuple[str, ...]
    is_valid: bool


@dataclass(frozen=True, slots=True)
class CodeRecord:
    """What has become of one code."""

    terms: str
    ended: int = 0
    """The change that ended it, or 0."""
    heirs: tuple[str, ...] = ()
    """The IDs of its latest renewals. A code that names one of them renews it too."""
    renewals: tuple[str, ...] = ()
    """The terms of those renewals, while they are valid."""


@dataclass(frozen=True, slots=True)
class OfferHistory:
    """Current and earlier offers. Where one is unknown, any other may have replaced it."""

    offers: dict[str, Offer] = field(default_factory=dict)
    """By `offer_key`."""
    codes: dict[str, dict[str, CodeRecord]] = field(
        default_factory=dict, metadata=added_in_version(CARRIES_SINCE)
    )
    """The codes with application options, by `offer_key` and ID."""

    def _find_next_change(self) -> int:
        return 1 + max((each.ended or each.added for each in self.offers.values()), default=0)

    def with_codes(self, installed: Iterable[InstalledCode]) -> OfferHistory:
        """Return a copy that follows each code to its renewals. Call it before `with_current`."""
        now = self._find_next_change()
        known = {key: dict(own) for key, own in self.codes.items() if key in self.offers}
        valid: dict[str, dict[str, CodeRecord]] = {}
        naming: dict[tuple[str, str], list[InstalledCode]] = {}
        for code in sorted(installed, key=lambda each: not each.is_valid):
            key = offer_key(code.feature, options_of_terms(code.terms))
            if code.is_valid:
                valid.setdefault(key, {})[code.id] = CodeRecord(code.terms)
                for id in (code.id, *code.replaces):
                    naming.setdefault((code.feature, id), []).append(code)
            elif renewals := naming.get((code.feature, code.id)):
                # If the pool was upgraded or restored since, the renewal's arrival dates its end.
                # The codes of the first known license count as sold together.
                new = self.offers.get(offer_key(code.feature, options_of_terms(renewals[0].terms)))
                ended = max(2, new.added if new and not new.ended else now)
                known.setdefault(key, {}).setdefault(code.id, CodeRecord(code.terms, ended))

        def follow(feature: str, id: str, old: CodeRecord) -> CodeRecord:
            new = [code for each in (id, *old.heirs) for code in naming.get((feature, each), ())]
            heirs = tuple(sorted({code.id for code in new})) or old.heirs
            terms = tuple(sorted({code.terms for code in new}))
            return CodeRecord(old.terms, old.ended or now, heirs, terms)

        codes = {}
        for key in sorted(known.keys() | valid.keys()):
            own = valid.get(key, {})
            past = [each for each in known.get(key, {}).items() if each[0] not in own]
            codes[key] = {
                id: follow(_feature_of(key), id, old) for id, old in past[-MAX_PAST_CODES:]
            }
            codes[key] |= own
        return replace(self, codes=codes)

    def with_current(self, current: Mapping[str, Offer]) -> OfferHistory:
        """Return a copy in which exactly these offers are valid."""
        now = self._find_next_change()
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
                offer = new.following(old, now)
            if old is not None and new.last_gap is not None:
                offer = replace(offer, last_gap=old.ended or old.last_gap or 0)
            offers[key] = offer
        return replace(self, offers=offers)

    def list_renewing_terms(self, feature: str, old: str) -> list[str]:
        """Return the terms of the valid codes that renew a code with the terms `old`."""
        own = self.codes.get(offer_key(feature, options_of_terms(old)), {}).values()
        return sorted({new for code in own if code.terms == old for new in code.renewals})

    def list_renewing_options(self, feature: str, old: str) -> dict[str, int]:
        """Return the other options that renew codes with the options `old`, and the latest end."""
        found: dict[str, int] = {}
        for code in self.codes.get(offer_key(feature, old), {}).values():
            for new in map(options_of_terms, code.renewals):
                if new != old:
                    found[new] = max(code.ended, found.get(new, 0))
        return dict(sorted(found.items()))

    def _find_end(self, feature: str, old: str) -> int:
        """Return the change that ended an offer, or else its last code that other options renew."""
        offer = self.offers.get(offer_key(feature, old))
        if offer is None:
            return 0
        return offer.ended or max(self.list_renewing_options(feature, old).values(), default=0)

    def was_sold_beside(
        self, feature: str, old: str, other: str, *, of_places: bool = False
    ) -> bool:
        """Return whether `other` was on offer before `old` ended, and has not replaced it."""
        gone = self.offers.get(offer_key(feature, old))
        kept = self.offers.get(offer_key(feature, other))
        if gone is None or kept is None or kept.ended or offer_key(feature, other) in gone.renewals:
            return False
        is_renewed = gone.renewals or not gone.ended
        since = kept.since if is_renewed else kept.find_last_growth(of_places=of_places)
        return since < self._find_end(feature, old)

    def list_offered_beside(self, feature: str, old: str) -> list[str]:
        """Return the references of a feature's offers that were valid on the last day of `old`."""
        gone = self.offers.get(offer_key(feature, old))
        return [
            key.partition(" ")[2]
            for key, each in self.offers.items()
            if gone and _feature_of(key) == feature
            if each.since < gone.ended <= (each.ended or gone.ended)
        ]

    def list_replacements_since(
        self, feature: str, old: str, *, of_places: bool
    ) -> list[tuple[str, str]]:
        """Return each offer that has ended with `old` or later, paired with each replacement.

        A replacement is left out if its own options were already on offer on the last day of `old`.
        """
        if offer_key(feature, old) not in self.offers:
            return []
        end = self._find_end(feature, old)
        return [
            (key.partition(" ")[2], new.partition(" ")[2])
            for key, each in self.offers.items()
            if each.renewals and each.ended >= end and _feature_of(key) == feature
            for new in each.renewals
            if self.offers[new].find_last_growth(of_places=of_places) >= end
            if self.offers[new].last_gap != end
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


def options_of_terms(key: str) -> str:
    """Return `SeatTerms.options`, given `SeatTerms.key`."""
    return key.partition(" ")[0]


def _feature_of(key: str) -> str:
    return key.partition(" ")[0]
