"""The license of a `FakeClient`: its seats and prices, and what is checked out under them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from licraft.client.checkouts.checkout_requests import TEMPORARY_DENIALS
from licraft.client.proofs.license_terms import RequiredTerms, utc_now
from licraft.core.leveling import group_charge, make_member, seats_left_in_table
from licraft.core.prices import Price, ProductClaim, rank_payment
from licraft.core.product_version import covers_version, version_coverage_sort_key
from licraft.errors import (
    Denied,
    InvalidRequest,
    LicraftError,
    NoSeatsAvailable,
    NotLicensed,
    UnknownFeature,
)
from licraft.schema.checkouts import ClientInfo, FeatureCount
from licraft.schema.problems import PRODUCT_CAP
from licraft.testing.price_codes import PriceCode, parse_price
from licraft.util.plurals import format_count
from licraft.util.user_host_matching import is_same_host, is_same_user

_ErrorT = TypeVar("_ErrorT", bound=LicraftError)


def choose_denial(denials: Sequence[_ErrorT]) -> _ErrorT:
    """Return the denial to report for features that were all denied, in order of preference."""
    return min(
        denials,
        key=lambda each: (
            not isinstance(each, InvalidRequest),
            not isinstance(each, TEMPORARY_DENIALS),
            isinstance(each, UnknownFeature),
        ),
    )


@dataclass(frozen=True)
class _Offer:
    """A price with its terms. The caps of the codes that agree in everything else are added up."""

    product: str
    price: Price
    version: str | None
    options: Mapping[str, str]


@dataclass(eq=False)
class FakeGrant:
    """Seats of `feature`. If they were `paid` with units, `offer` says at which price."""

    feature: str
    count: int
    version: str | None
    options: Mapping[str, str]
    paid: FeatureCount | None = None
    offer: _Offer | None = field(default=None, repr=False)
    member: ProductClaim | None = None
    """Its place in a group, if it is leveled."""


def make_no_seats_error(
    text: str, in_use: int | None, deployed: int | None, cause: str = ""
) -> NoSeatsAvailable:
    """Return a NoSeatsAvailable error with the seat counts that a real server would report."""
    denial = NoSeatsAvailable(text, "no_seats", cause)
    denial.in_use = in_use
    denial.deployed = deployed
    return denial


class FakeLicense:
    """Decides which requests are granted. Without `seats`, every feature is unlimited."""

    def __init__(
        self,
        seats: Mapping[str, int | None] | None,
        versions: Mapping[str, str],
        options: Mapping[str, Mapping[str, str]],
        prices: Sequence[PriceCode],
    ) -> None:
        self.seats = None if seats is None else dict(seats)
        self._versions = dict(versions)
        self._options = dict(options)
        self._products = {code.feature for code in prices}
        for code in prices:
            if code.paid_with in self._products:
                fault = "which is itself paid with another feature"
            elif seats is not None and code.paid_with not in seats:
                fault = "which is not in `seats`"
            else:
                continue
            raise InvalidRequest(f"prices: {code.feature} is paid with {code.paid_with}, {fault}")
        self._offers = _merge_codes(prices)
        self._owners: list[tuple[str, str]] = []
        self.grants: dict[str, FakeGrant] = {}
        """The seats that are checked out, by the token of their checkout."""

    def count_in_use(self, feature: str) -> int:
        """Return a feature's own seats in use, including those that have paid for products."""
        used = 0
        groups = set()
        for grant in self.grants.values():
            if grant.paid is None:
                used += grant.count if grant.feature == feature else 0
            elif grant.paid.feature != feature:
                continue
            elif grant.member is None:
                used += grant.paid.count
            else:
                groups.add(grant.member.group)
        return used + sum(group_charge(self._list_members(group)) for group in groups)

    def decide(
        self, feature: str, count: int, required: RequiredTerms, client: ClientInfo
    ) -> FakeGrant | Denied:
        """Return the first way to serve a request, or its denial. The caller records a grant."""
        answers = list(self._try_each_payment(feature, count, required, client))
        if grants := [each for each in answers if isinstance(each, FakeGrant)]:
            return min(grants, key=_rank_grant)
        if denials := [each for each in answers if not isinstance(each, FakeGrant)]:
            return choose_denial(denials)
        if feature in self._products:
            return NotLicensed(f"{feature}: the license has expired", "not_licensed")
        return UnknownFeature(f"no feature {feature!r} in this pool", "unknown_feature")

    def _try_each_payment(
        self, feature: str, count: int, required: RequiredTerms, client: ClientInfo
    ) -> Iterator[FakeGrant | Denied]:
        if feature not in self._products if self.seats is None else feature in self.seats:
            yield self._try_own_seats(feature, count, required)
        for offer in self._offers:
            if offer.product == feature:
                yield _check_terms(offer, count, required) or self._try_price(offer, count, client)

    def _try_own_seats(
        self, feature: str, count: int, required: RequiredTerms
    ) -> FakeGrant | Denied:
        options = self._options.get(feature, {})
        used = self.count_in_use(feature)
        try:
            required.check_options(feature, options)
        except NotLicensed as denial:
            return denial
        total = (self.seats or {}).get(feature)
        if total is not None and used + count > total:
            text = f"{feature}: {used} of {format_count(total, 'seat is', 'seats are')} in use"
            return make_no_seats_error(text, used, total)
        return FakeGrant(feature, count, self._versions.get(feature), options)

    def _try_price(self, offer: _Offer, count: int, client: ClientInfo) -> FakeGrant | Denied:
        product = offer.product
        price = offer.price
        running = sum(grant.count for grant in self.grants.values() if grant.offer is offer)
        if price.cap is not None and running + count > price.cap:
            text = (
                f"{product}: {running} of the {price.cap} seats that its license allows are in use"
            )
            return make_no_seats_error(text, running, price.cap, PRODUCT_CAP)
        units = price.units_for(count) or 0
        member = None
        if group := self._name_group(price, client):
            member = make_member(product, count, price, group)
            others = self._list_members(group)
            left = seats_left_in_table(member, others)
            if left is not None and count > left:
                maximum = price.steps[-1][0]
                text = (
                    f"this group already runs {maximum - left} and its price table ends at "
                    f"{maximum}"
                )
                return make_no_seats_error(
                    f"{product}: {text}", maximum - left, maximum, PRODUCT_CAP
                )
            units = group_charge([*others, member]) - group_charge(others)
        if (total := (self.seats or {}).get(price.paid_with)) is not None:
            used = self.count_in_use(price.paid_with)
            if used + units > total:
                free = f"{total - used} {'is' if total - used == 1 else 'are'} free"
                text = f"{product} needs {units} {price.paid_with} and {free}"
                return make_no_seats_error(text, used, total)
        paid = FeatureCount(price.paid_with, units)
        return FakeGrant(product, count, offer.version, offer.options, paid, offer, member)

    def _name_group(self, price: Price, client: ClientInfo) -> str:
        """Return the name of a client's group, or "" if it is not leveled at this price."""
        names = {kind: (getattr(client, kind) or "").lower() for kind in price.level}
        if not names or not all(names.values()):
            return ""
        user = names.pop("user", "")
        host = names.pop("host", "")
        for owner in self._owners:  # They can be spelled in several ways.
            if is_same_user(owner[0], user) and is_same_host(owner[1], host):
                break
        else:
            self._owners.append(owner := (user, host))
        return repr((price.paid_with, owner, names))

    def _list_members(self, group: str) -> list[ProductClaim]:
        members = (grant.member for grant in self.grants.values())
        return [member for member in members if member is not None and member.group == group]


def _rank_grant(grant: FakeGrant) -> int:
    return rank_payment((grant.paid or grant).count, grant.member, is_price=grant.paid is not None)


def _merge_codes(codes: Sequence[PriceCode]) -> list[_Offer]:
    """Return the prices of the codes that have not expired, in the order of use."""
    offers: list[_Offer] = []
    uncapped: list[_Offer] = []
    for code in sorted(codes, key=lambda c: (c.order, version_coverage_sort_key(c.version or ""))):
        offer = _Offer(code.feature, parse_price(code), code.version, dict(code.options or {}))
        if code.expires is not None and code.expires < utc_now().date():
            continue
        terms = replace(offer, price=replace(offer.price, cap=None, order=1))
        if terms not in uncapped:
            uncapped.append(terms)
            offers.append(offer)
            continue
        at = uncapped.index(terms)
        first = offers[at].price
        cap = first.cap + code.count if first.cap and code.count else None
        offers[at] = replace(offer, price=replace(first, cap=cap))
    return offers


def _check_terms(offer: _Offer, count: int, required: RequiredTerms) -> NotLicensed | None:
    """Return a denial unless a price covers the version, options and count of a request."""
    if not covers_version(offer.version, required.version):
        fault = f"it is licensed up to version {offer.version}, not {required.version}"
    elif missing := required.missing_options(offer.options):
        fault = f"no price code has {missing}"
    elif offer.price.units_for(count) is None:
        fault = f"{count} requested, but its price table ends at {offer.price.steps[-1][0]}"
    else:
        return None
    return NotLicensed(f"{offer.product}: {fault}", "not_licensed")
