"""The versions and options of each feature's license codes, and the terms of its checkouts."""

from collections.abc import Iterable
from copy import copy
from dataclasses import dataclass, replace
from datetime import date
from math import inf
from typing import Any

from licraft.core.licenses.editions import (
    LINGER,
    MIN_IDLE,
    OFFLINE,
    SHARE,
    SHARE_LIMIT,
    Edition,
    edition_of,
)
from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    add_code_seats,
    license_code_statuses,
)
from licraft.core.licenses.license_terms import SeatTerms, parse_terms, terms_of_code
from licraft.core.licenses.licensed_prices import (
    LicensedPrice,
    find_current_price,
    merge_price_codes,
)
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product
from licraft.core.product_version import count_too_old_versions, version_coverage_sort_key
from licraft.core.seat_counts import SEAT, UNIT
from licraft.core.seats.pool_held_seats import is_step_checkout
from licraft.util.value_parsing import parse_duration

DEFAULT_OFFLINE_S = 7 * 86_400.0
"""The duration of an offline checkout if the request gives none."""
DEFAULT_MAX_OFFLINE_S = 30 * 86_400.0

type VersionAndOptions = tuple[str | None, dict[str, str]]


@dataclass(frozen=True, slots=True)
class CodeGroup:
    """The license codes of one feature that have the same terms. `code` stands for them all."""

    key: str
    terms: SeatTerms
    seats: int
    code: LicenseCode
    code_signature: str
    """The vendor's signature on `code`, by which a license proof identifies it."""

    @property
    def max_offline_s(self) -> float:
        """For how long its seats may be checked out for offline use; 0 if that is forbidden."""
        return parse_duration_option(self.code.program_options, OFFLINE, DEFAULT_MAX_OFFLINE_S)


def group_codes(
    codes: Iterable[LicenseCode], others: Iterable[LicenseCode] = ()
) -> dict[str, CodeGroup]:
    """Group codes by the key of their terms, in the order in which their seats are handed out.

    Scarce seats are left for the applications that need them. So the most common edition goes
    first, and within it the seats that cannot get a license proof, and then those for older
    versions. After that, longer and larger licenses come before trials and add-ons.

    `others` are the feature's remaining codes. They only count toward how common an edition is.
    """
    codes = list(codes)
    editions: dict[Edition, tuple[int, int, int]] = {}
    groups: dict[str, CodeGroup] = {}
    for code in codes:
        terms = terms_of_code(code)
        before = groups[terms.key].seats if terms.key in groups else 0
        seats = add_code_seats(before, code)
        signature = code.code.rpartition(".")[2]
        groups[terms.key] = CodeGroup(terms.key, terms, seats, code, signature)
    for code in (*codes, *others):
        edition = edition_of(code.program_options)
        total, users, position = editions.get(edition, (0, 0, len(editions)))
        editions[edition] = add_code_seats(total, code), users + code.named_users, position

    def rank(group: CodeGroup) -> tuple[object, ...]:
        is_bound = group.code.pool_key is not None
        last = group.code.expires or date.max
        version = version_coverage_sort_key(group.terms.version)
        total, users, position = editions[edition := edition_of(group.code.program_options)]
        scarcity = bool(edition), -total, -users
        return scarcity, is_bound, version, position, -last.toordinal(), -group.seats

    return {group.key: group for group in sorted(groups.values(), key=rank)}


class LicensedTerms:
    """The terms of the installed license file on one day. A change of either makes a new object."""

    def __init__(self, state: PoolState) -> None:
        statuses = license_code_statuses(
            state.license, state.pool, state.pool_day, state.pool_key, state.version
        )
        self._editions = state.editions
        self._valid: dict[str, list[LicenseCode]] = {}
        self._options: dict[tuple[str, str], dict[str, str]] = {}
        self._in_force: dict[str, list[LicenseCode]] = {}
        """The valid and the superseded codes of each feature."""
        with_options: dict[str, list[tuple[LicenseCode, CodeStatus]]] = {}
        self.price_statuses: dict[str, tuple[LicenseCode, CodeStatus]] = {}
        """The last price code of each product, whether valid or not."""
        priced: dict[str, list[LicenseCode]] = {}
        for code, status in zip(state.license.codes, statuses, strict=True):
            if code.price is not None:
                self.price_statuses[code.feature] = code, status
                if status is CodeStatus.VALID:
                    priced.setdefault(code.feature, []).append(code)
                continue
            if status is CodeStatus.VALID:
                self._valid.setdefault(code.feature, []).append(code)
            if status in (CodeStatus.VALID, CodeStatus.SUPERSEDED):
                self._in_force.setdefault(code.feature, []).append(code)
                if code.program_options:
                    with_options.setdefault(code.feature, []).append((code, status))
        self._groups: dict[str, dict[str, CodeGroup]] = {}
        self.by_version = {
            feature: _list_versions(codes)
            for feature, codes in self._valid.items()
            if feature in with_options or any(code.version for code in codes)
        }
        """The licensed versions of each feature that has versions or options, oldest first."""
        self.modes = {feature: _merge_modes(found) for feature, found in with_options.items()}
        """For each feature with options: those that turn on sharing, lingering or an idle limit."""
        self.different_options = frozenset(
            feature
            for feature in with_options
            if len({tuple(code.program_options.items()) for code in self._valid.get(feature, ())})
            > 1
        )
        """The features whose seats have different options, depending on their code."""
        self.prices = {
            product: tuple(sorted(codes, key=lambda code: code.price.order if code.price else 0))
            for product, codes in priced.items()
        }
        """The valid price codes of each product, by their `order`."""
        self._licensed_prices: dict[str, tuple[LicensedPrice, ...]] = {}
        self.products: dict[str, list[str]] = {}
        """The products that each counted feature pays for."""
        self.paid_modes: set[str] = set()
        """The counted features that pay for a product whose seats linger."""
        self.leveled_choices: set[str] = set()
        """The products for which the best way to pay depends on what the user's group pays."""
        self._index_products()

    def _index_products(self) -> None:
        """Fill in `products`, `paid_modes` and `leveled_choices` from the valid prices."""
        for product, codes in self.prices.items():
            has_choice = len(codes) > 1 or product in self._valid
            if has_choice and any(code.price and code.price.level for code in codes):
                self.leveled_choices.add(product)
            for feature in {code.price.paid_with for code in codes if code.price}:
                self.products.setdefault(feature, []).append(product)
                if any(LINGER in code.program_options for code in codes):
                    self.paid_modes.add(feature)

    def copy_with_new_counts(self, state: PoolState, features: frozenset[str]) -> LicensedTerms:
        """Return the terms of a license that differs only in the seat counts of `features`."""
        codes = tuple(code for code in state.license.codes if code.feature in features)
        part = LicensedTerms(replace(state, license=replace(state.license, codes=codes)))
        terms = copy(self)
        terms._valid = self._valid | part._valid
        terms._in_force = self._in_force | part._in_force
        terms._groups = {}
        return terms

    def unit_of(self, feature: str) -> str:
        """Return what messages call a seat of a feature: a unit, if it pays for products."""
        return UNIT if feature in self.products else SEAT

    def licensed_prices(self, product: str) -> tuple[LicensedPrice, ...]:
        """Return the ways to pay for a product, in the order in which they are tried."""
        found = self._licensed_prices.get(product)
        if found is None and product in self.prices:
            found = self._licensed_prices[product] = merge_price_codes(self.prices[product])
        return found or ()

    def price_of(self, feature: str, product: Product) -> LicensedPrice | None:
        """Return the price of a checkout that pays with `feature`, or the one that succeeds it."""
        return find_current_price(
            self.licensed_prices(product.feature), feature, product, self._editions
        )

    def options_of(self, feature: str, key: str, product: Product | None) -> dict[str, str]:
        """Return the options of a checkout: those of its price code, if it is for a product."""
        if product is None:
            return self.options_under(feature, key)
        price = self.price_of(feature, product)
        return {} if price is None else price.options

    def valid_codes(self, feature: str) -> list[LicenseCode]:
        """Return the feature's valid codes, without price codes."""
        return self._valid.get(feature, [])

    def groups(self, feature: str) -> dict[str, CodeGroup]:
        """Return the feature's valid codes, grouped by their terms."""
        if feature not in self._groups:
            self._groups[feature] = group_codes(self._valid.get(feature, ()))
        return self._groups[feature]

    def options_under(self, feature: str, key: str) -> dict[str, str]:
        """Return the options of a seat with the given terms.

        A superseded code still applies, because a code that the customer signed can supersede it.
        """
        digest = parse_terms(key).options
        if (feature, digest) not in self._options:
            codes = self._in_force.get(feature, ())
            alike = [c.program_options for c in codes if terms_of_code(c).options == digest]
            self._options[feature, digest] = (
                alike[0] if alike else self._find_successor_options(feature, digest)
            )
        return self._options[feature, digest]

    def _find_successor_options(self, feature: str, digest: str) -> dict[str, str]:
        """Return what the closest codes have in common, and the strictest of their modes."""
        sold = {group.terms.options: group.code for group in self.groups(feature).values()}
        closest = sold if len(sold) == 1 else self._editions.list_closest(digest, sold)
        if not closest:
            return self.modes.get(feature, {})
        modes = _merge_modes([(sold[each], CodeStatus.VALID) for each in closest])
        return modes | _keep_common([sold[each].program_options for each in closest])

    def of_checkout(self, state: PoolState, id: str, feature: str) -> VersionAndOptions:
        """Return the version and options of a checkout's seats.

        If it combines seats with different terms, it gets what they have in common.
        """
        versions = self.by_version.get(feature)
        claim = state.quotas.claims.get(id)
        if versions is None:
            return None, {}
        has_own = claim and (claim.terms or claim.version)
        if feature in self.different_options and is_step_checkout(id) and not has_own:
            claim = state.quotas.claims.get(state.find_lending_entry(id), claim)
        if claim is not None and claim.terms:
            common = _keep_common([self.options_under(feature, key) for key, _ in claim.terms])
            named = (parse_terms(key).version for key, _ in claim.terms)
            return min(named, key=version_coverage_sort_key) or None, common
        if claim is None or claim.version is None or len(versions) == 1:
            return versions[0]
        too_old = count_too_old_versions(state.table.features[feature].versions, claim.version)
        return versions[min(too_old, len(versions) - 1)]


def _keep_common(options: list[dict[str, str]]) -> dict[str, str]:
    return dict(item for item in options[0].items() if all(item in o.items() for o in options))


def _list_versions(codes: list[LicenseCode]) -> list[VersionAndOptions]:
    """Return one entry per licensed version, oldest first. Later codes override options."""
    found: dict[Any, VersionAndOptions] = {}
    for code in codes:
        place = version_coverage_sort_key(code.version or "")
        found[place] = code.version, {**found.get(place, (None, {}))[1], **code.program_options}
    return [found[place] for place in sorted(found)]


def _merge_modes(codes: list[tuple[LicenseCode, CodeStatus]]) -> dict[str, str]:
    """Return the strictest of the sharing, lingering and idle options of a feature's codes."""
    merged: dict[str, str] = {}
    for code, status in codes:
        options = code.program_options
        for name in (LINGER, MIN_IDLE):
            if parse_duration_option(options, name) > parse_duration_option(merged, name):
                merged[name] = options[name]
        if status is CodeStatus.VALID and options.get(SHARE):
            merged[SHARE] = ",".join(
                dict.fromkeys(share_attributes(merged) + share_attributes(options))
            )
            if share_limit(options) < share_limit(merged):
                merged[SHARE_LIMIT] = options[SHARE_LIMIT]
    return merged


def share_attributes(options: dict[str, str]) -> list[str]:
    """Return the client attributes that must match for clients to share a seat, if they may."""
    text = options.get(SHARE, "").lower().replace(" ", "")
    return text.split(",") if text else []


def share_limit(options: dict[str, str]) -> float:
    """Return how many clients may share one seat."""
    text = options.get(SHARE_LIMIT, "")
    return int(text) if text.isdecimal() else inf


def parse_duration_option(options: dict[str, str], name: str, default: float = 0.0) -> float:
    """Return a license option in seconds: `default` if it is missing, 0 if malformed."""
    if name not in options:
        return default
    try:
        return parse_duration(options[name])
    except ValueError:
        return 0.0
