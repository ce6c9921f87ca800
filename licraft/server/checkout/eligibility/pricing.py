"""Pricing: converts a request for a product into requests for units, one for each price.

Admission, the queue and the ledger then deal with seats of one counted feature, as they do for any
checkout. `alternatives` tries the requests in turn if there are several.
"""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from msgspec import UNSET, structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting import admission
from licraft.core.counting.supply import derive_product_demand
from licraft.core.leveling import PROVED_BY, make_member
from licraft.core.licenses.license import CodeStatus
from licraft.core.licenses.licensed_prices import LicensedPrice, find_current_price
from licraft.core.pool.state import PoolState
from licraft.core.prices import Price, Product, ProductClaim, rank_payment
from licraft.core.product_version import covers_version
from licraft.core.seats.pool_held_seats import PoolHeldSeats, booked_seats_id
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.license_proofs import parse_vendor_fingerprints
from licraft.schema.problems import OVER_PRICE_TABLE, Problem
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.checkout.model.responses import explain_code_status
from licraft.server.checkout.model.seat_request import SeatRequest, request_own_seats
from licraft.server.consensus.replicated_state import ReplicatedState
from licraft.server.license.code_selection import (
    CodeFilter,
    CodeSelector,
    filter_for_request,
    has_options,
)
from licraft.server.license.manager import LicenseManager
from licraft.server.license.proof_signer import ProofSigner
from licraft.server.seats.reusable_seat_offers import make_group_name
from licraft.util.user_host_matching import is_same_host, is_same_user, user_host_key

_MAX_CACHE_ENTRIES = 10_000
_MAX_GAPS = 4
"""How many unused names the search for a client's group looks past."""


class Pricing:
    """Finds the ways to pay for a request, and what each costs now. It has no side effects."""

    def __init__(
        self,
        replicated: ReplicatedState,
        license_manager: LicenseManager,
        proof_signer: ProofSigner,
        code_selector: CodeSelector,
    ) -> None:
        self._replicated = replicated
        self._license_manager = license_manager
        self._proof_signer = proof_signer
        self._code_selector = code_selector
        self._terms = license_manager.terms
        self._fixed_prices: dict[tuple[str, int], tuple[int, LicensedPrice, Product]] = {}
        """The units, price and product for each feature and count with one unleveled price."""

    @property
    def _state(self) -> PoolState:
        return self._replicated.state

    def generation(self) -> object:
        """Return a value that changes whenever the license's prices may have changed."""
        return self._license_manager.terms

    def has_alternatives(self, request: CheckoutRequest) -> bool:
        """Return whether a request might be served from more than its feature's own seats."""
        if request.booking and self.is_product(request.feature):
            return True  # It may have been booked at a price that has expired.
        return request.feature in self._license_manager.terms.prices or bool(request.alternatives)

    def list_alternatives(
        self,
        request: CheckoutRequest,
        *,
        may_level: bool = True,
        code_filter: CodeFilter | None = None,
    ) -> list[SeatRequest]:
        """Return a request for each way to serve `request`, best first. There is at least one.

        `code_filter` is what it requires of a license code, if that is more than its body says.
        """
        if request.alternatives is UNSET:
            if (
                code_filter
                or request.nonce
                or request.version
                or request.options
                or request.booking
            ):
                return self._list_payments(request, may_level, code_filter)
            return self._list_with_cache(request, may_level)
        return [
            each
            for feature in dict.fromkeys((request.feature, *request.alternatives))
            for each in self._list_payments(
                structs.replace(request, feature=feature, alternatives=UNSET),
                may_level,
                code_filter,
            )
        ]

    def _list_with_cache(
        self, client_request: CheckoutRequest, may_level: bool
    ) -> list[SeatRequest]:
        """Do the same as `_list_payments` for the most frequent kind of request, but faster."""
        if (
            self._terms is not self._license_manager.terms
            or len(self._fixed_prices) > _MAX_CACHE_ENTRIES
        ):
            self._terms = self._license_manager.terms
            self._fixed_prices = {}
        key = client_request.feature, client_request.count
        if (known := self._fixed_prices.get(key)) is not None:
            return [_make_request(client_request, known[0], known[1], known[2])]
        found = self._list_payments(client_request, may_level, None)
        only = found[0]
        if len(found) == 1 and only.product and only.price and not only.price.price.level:
            self._fixed_prices[key] = only.count, only.price, only.product
        return found

    def _list_payments(
        self, client_request: CheckoutRequest, may_level: bool, code_filter: CodeFilter | None
    ) -> list[SeatRequest]:
        """Return a request for each way to pay: booked seats, own seats and each price."""
        if client_request.booking and (steps := self._list_job_steps(client_request)):
            return steps
        steps = self._list_steps_on_units(client_request) if client_request.booking else []
        seats = self._state.table.features.get(client_request.feature)
        has_own = seats is not None and seats.status is CodeStatus.VALID
        prices, is_proved = self._select_prices(client_request, code_filter)
        code_filter = code_filter or (
            filter_for_request(client_request) if client_request.nonce else None
        )
        if has_own and code_filter is not None and client_request.nonce:
            # The client would reject seats without a proof.
            has_proof = (
                self._code_selector.select(client_request.feature, code_filter).provable is not None
            )
            has_own = has_proof or not is_proved
            if has_proof and not is_proved:
                prices = []
                steps = []
        found: list[SeatRequest] = (
            [request_own_seats(client_request)] if has_own or not prices else []
        )
        for price in prices:
            found.append(self._build_request(client_request, price, may_level))
        if client_request.booking and self._is_booked(client_request):
            found[0].booking = UNSET  # Its booking cannot pay for it.
        return sorted(steps + found, key=_rank_by_cost)

    def list_choices(self, parts: Sequence[CheckoutRequest]) -> list[list[SeatRequest]]:
        """Return the ways for each of several features. A suite that serves more comes first."""
        choices = [self.list_alternatives(part) for part in parts]
        users = Counter(
            seat_request.member.group
            for alternatives in choices
            for seat_request in alternatives
            if seat_request.member
        )

        def rank(seat_request: SeatRequest) -> tuple[int, int]:
            return _rank_by_cost(seat_request), -users[
                seat_request.member.group
            ] if seat_request.member else -1

        return [sorted(alternatives, key=rank) for alternatives in choices]

    def _select_prices(
        self, client_request: CheckoutRequest, code_filter: CodeFilter | None = None
    ) -> tuple[list[LicensedPrice], bool]:
        """Return the prices that fit a request, and whether they come with a license proof."""
        if code_filter is None and (
            client_request.nonce or client_request.version or client_request.options
        ):
            code_filter = filter_for_request(client_request)
        if code_filter is not None and code_filter.vendors is not None:
            provable = self._proof_signer.provable_prices(
                client_request.feature, code_filter.vendors
            )
            if prices := _keep_fitting(provable, client_request.count, code_filter):
                return prices, True
        licensed = self._license_manager.terms.licensed_prices(client_request.feature)
        return _keep_fitting(licensed, client_request.count, code_filter), False

    def _build_request(
        self, client_request: CheckoutRequest, licensed: LicensedPrice, may_level: bool
    ) -> SeatRequest:
        price = licensed.price
        group, owner = (
            self._find_group(client_request, price) if may_level and price.level else ("", ())
        )
        member = None
        units = price.units_for(client_request.count) or 0
        if group:
            member = make_member(
                client_request.feature, client_request.count, price, group, licensed.key
            )
            units = self._state.quotas.cost_of_joining(member)
        product = Product(
            client_request.feature,
            client_request.count,
            group,
            licensed.key,
            client_request.version or None,
        )
        request = _make_request(client_request, units, licensed, product)
        request.member = member
        request.owner = owner
        return request

    def _find_group(
        self, client_request: CheckoutRequest, price: Price
    ) -> tuple[str, tuple[str, ...]]:
        """Return the name and the owner of a client's group, or "" if it lacks an attribute."""
        names = {kind: getattr(client_request.client, kind, "") or "" for kind in price.level}
        if not all(names.values()):
            return "", ()
        user = names.pop("user", "")
        host = names.pop("host", "")
        others = [(kind, name.lower()) for kind, name in names.items()]
        group = make_group_name(price.paid_with, *user_host_key(user, host), others)
        if client_request.nonce:
            group += self._find_group_suffix(
                price.paid_with, parse_vendor_fingerprints(client_request.nonce)
            )
        # Users of different domains, and hosts too, can have the same key. Their groups are told
        # apart by plus signs, and one that has ended leaves a gap.
        groups = self._state.quotas.groups
        unused = list[str]()
        while len(unused) <= _MAX_GAPS:
            if (known := groups.get(group)) is None:
                unused.append(group)
            elif is_same_user(known.owner[0], user) and is_same_host(known.owner[1], host):
                return group, known.owner
            group += "+"
        return unused[0], (user, host)

    # -- license proofs -----------------------------------------------------------------------

    def can_prove(self, client_request: CheckoutRequest) -> bool:
        """Return whether a price, or the feature's own seats, would give a request its proof."""
        code_filter = filter_for_request(client_request)
        _, is_proved = self._select_prices(client_request, code_filter)
        return (
            is_proved
            or self._code_selector.select(client_request.feature, code_filter).provable is not None
        )

    def _find_group_suffix(self, feature: str, vendors: tuple[str, ...]) -> str:
        """Return what sets apart the groups whose members get a proof from these vendors.

        That is "" unless other groups might hold units that the vendors have not licensed.
        """
        provable = self._proof_signer.provable_seats(feature, vendors)
        seats = self._state.table.features.get(feature)
        has_others = provable.is_partial or (provable.seats and seats and seats.excess_seats)
        return PROVED_BY + ",".join(provable.signers) if has_others else ""

    def find_successor(
        self, feature: str, product: Product, vendors: tuple[str, ...]
    ) -> LicensedPrice | None:
        """Return the vendors' price that a holder has paid, or else the one that succeeds it."""
        prices = self._proof_signer.provable_prices(product.feature, vendors)
        paid = self._license_manager.terms.price_of(feature, product)
        if paid is not None and paid.key == product.terms:  # Its options are still known.
            prices = tuple([each for each in prices if each.options == paid.options])
        return find_current_price(prices, feature, product, self._state.editions)

    def find_proving_price(
        self,
        feature: str,
        units: int,
        product: Product,
        vendors: tuple[str, ...],
        *,
        is_held: bool,
        id: str = "",
    ) -> LicensedPrice | None:
        """Return the vendors' price under which seats can get their first proof, or None.

        The seats may have been granted without regard to these vendors, so this checks what they
        have paid. `is_held` is for booked and offline seats, which may have another price.
        `id` names the claim of a checkout.
        """
        found = self.find_successor(feature, product, vendors)
        if found is None or not (is_held or found.key == product.terms):
            return None
        if product.is_leveled:
            suffix = self._find_group_suffix(feature, vendors)
            is_paid = product.group.rstrip("+").endswith(suffix)
        else:
            cost = found.price.units_for(product.seats)
            is_paid = cost is not None and units >= cost
        return found if is_paid and self._is_within_cap(found, product, is_held, id) else None

    def _is_within_cap(
        self, provable: LicensedPrice, product: Product, is_held: bool, id: str
    ) -> bool:
        """Return whether the claimed seats, which include `product`, fit the vendors' own cap."""
        price = provable.price
        prices = self._license_manager.terms.licensed_prices(product.feature)
        caps = {each.key: each.price.cap for each in prices}
        if price.cap is None or (caps.get(product.terms) == price.cap and not is_held):
            return True  # Its claim has been checked against this cap.
        claim = self._state.quotas.claims.get(id)
        own = claim.product if claim else None
        if own is not None and own.terms == provable.key and 0 < own.signer_cap <= price.cap:
            return True  # Later claims can only have filled the caps of other signers.
        whole = ProductClaim(product.feature, product.seats)
        demand = derive_product_demand(self._state, whole, provable, prices)
        others = tuple(key for key in demand.other_terms if key != product.terms)
        demand = replace(demand, other_terms=others)
        used = self._state.quotas.count_capped_seats(price.paid_with, demand)
        # A step is admitted in place of its booking's idle seats, so those do not count against it.
        entry = self._state.find_lending_entry(id) if id else ""
        idle = admission.find_replaced_claim(self._state, entry) if entry else None
        if idle is not None and idle.product is not None and idle.product.terms not in others:
            used -= idle.product.seats
        return used <= price.cap

    # -- requests in progress -----------------------------------------------------------------

    def update(self, request: SeatRequest, *, may_level: bool) -> SeatRequest | Problem:
        """Return a waiting request at the current price, or a denial if that price is gone."""
        client_request = request.client_request
        steps = self._list_job_steps(client_request) if client_request.booking else []
        if request.booking and request.price and not steps:
            steps = self._list_steps_on_units(client_request)
        if steps:
            alike = [step for step in steps if step.price == request.price] or steps
            return structs.replace(alike[0], id=request.id)
        if request.price is None or request.enlarges is not None:
            return request
        if request.booking and len(self._list_payments(client_request, may_level, None)) > 1:
            # A step waited only for the ways that its booking could pay.
            detail = f"the booking of {client_request.feature} has just changed: try again"
            return Problem(503, DenialCode.NO_QUORUM, detail, retry_after=0.1)
        new = self.find_request(
            client_request, request.feature, request.price.key, may_level=may_level
        )
        if new is not None:
            new.id = request.id
            return new
        if self._select_prices(client_request)[0]:
            detail = f"the price of {client_request.feature} has just changed: try again"
            return Problem(503, DenialCode.NO_QUORUM, detail, retry_after=0.1)
        return self.explain_denial(client_request)

    def keep_provable_cap(self, old: SeatRequest, new: SeatRequest) -> None:
        """Keep an updated offline request under its vendor's cap, if other keys add to that cap.

        It has no nonce, so `update` has given it the caps of all keys together.
        """
        own, merged = old.price, new.price
        if own and merged and own.key == merged.key and own.price.cap:
            is_current = own in self._proof_signer.provable_prices(old.product_name, ())
            if is_current and own.price.cap < (merged.price.cap or math.inf):
                new.price = own

    def find_request(
        self, client_request: CheckoutRequest, feature: str, key: str, *, may_level: bool
    ) -> SeatRequest | None:
        """Return the request that pays with `feature`, at the price `key` if that still exists."""
        prices = self._select_prices(client_request)[0]
        alike = [each for each in prices if each.price.paid_with == feature]
        price = next((each for each in alike if each.key == key), alike[0] if alike else None)
        return None if price is None else self._build_request(client_request, price, may_level)

    def find_request_to_continue(
        self, client_request: CheckoutRequest, feature: str, key: str
    ) -> SeatRequest | None:
        """Return a request that keeps a running program in the edition of its price `key`."""
        prices = self._select_prices(client_request)[0]
        keys = [each.key for each in prices if each.price.paid_with == feature]
        editions = self._state.editions
        if key not in keys and key in editions.known:
            if not (heirs := editions.list_heirs(client_request.feature, key, keys)):
                return None
            key = heirs[0]
        return self.find_request(client_request, feature, key, may_level=True)

    def with_group_cost(
        self, request: SeatRequest, old_id: str, earlier_claims: Sequence[ProductClaim]
    ) -> SeatRequest:
        """Return a leveled request that replaces `old_id` and joins after `earlier_claims`."""
        if request.member is None or not (old_id or earlier_claims):
            return request
        cost = self._state.quotas.cost_of_joining(request.member, old_id, earlier_claims)
        return structs.replace(request, count=cost)

    # -- bookings -----------------------------------------------------------------------------

    def _is_booked(self, client_request: CheckoutRequest) -> bool:
        """Return whether the request's job has booked the feature by its own name."""
        booking = self._state.bookings.get(client_request.booking or "")
        return booking is not None and client_request.feature in booking.features

    def _list_job_steps(self, client_request: CheckoutRequest) -> list[SeatRequest]:
        """Return the ways to serve a request from seats that were booked by its feature's name."""
        if not self._is_booked(client_request):
            return []
        booked = self._state.pool_held.get(
            booked_seats_id(client_request.booking or "", client_request.feature)
        )
        prices, is_proved = self._select_prices(client_request)
        steps = [self._build_step(client_request, each) for each in prices]
        if booked is None:  # It has not begun, and the step waits in some feature's queue.
            has_own = client_request.feature in self._state.table.features or not steps
            return [request_own_seats(client_request)] if has_own else steps[:1]
        own = self._code_selector.select(client_request.feature, filter_for_request(client_request))
        if booked.product is None:
            needs_price = prices and (not own.groups or (is_proved and own.provable is None))
            return [] if needs_price else [request_own_seats(client_request)]
        if own.provable is not None and not is_proved:
            return []  # Only the feature's own seats have a proof.
        units = self._state.table.features.get(booked.feature)
        if units is not None and units.status is not CodeStatus.VALID:
            return []  # Another way to pay may still be licensed.
        return self._select_booked_prices(client_request, steps, booked, booked.product)

    def _list_steps_on_units(self, client_request: CheckoutRequest) -> list[SeatRequest]:
        """Return the ways to pay for a product with units that its job has booked."""
        steps = (
            self._build_step(client_request, each)
            for each in self._select_prices(client_request)[0]
        )
        job = client_request.booking or ""
        return [
            structs.replace(step, uses_booked_units=True)
            for step in steps
            if self._has_booked_units(step, job)
        ]

    def _build_step(self, client_request: CheckoutRequest, price: LicensedPrice) -> SeatRequest:
        return structs.replace(
            self._build_request(client_request, price, False), booking=client_request.booking
        )

    def _select_booked_prices(
        self,
        client_request: CheckoutRequest,
        steps: list[SeatRequest],
        booked: PoolHeldSeats,
        product: Product,
    ) -> list[SeatRequest]:
        """Return the `steps` that a booked product can pay for, with the booked price first."""
        paid = self._license_manager.terms.price_of(booked.feature, product)
        steps = [step for step in steps if step.feature == booked.feature]
        if client_request.count <= product.seats:  # Otherwise, the booking denies it.
            steps = [step for step in steps if step.count <= booked.count]
        same = [step for step in steps if paid and step.price and step.price.key == paid.key]
        others = [step for step in steps if step not in same]
        return same + others

    def _has_booked_units(self, step: SeatRequest, job: str) -> bool:
        booked = self._state.pool_held.get(booked_seats_id(job, step.feature))
        if booked is None:
            return False
        user = step.client.user if step.client else ""
        return 0 < step.count <= booked.count and is_same_user(booked.client.user, user)

    def price_booking(self, holding: PoolHeldSeats, seats: int) -> int | None:
        """Return the units that booked seats of a product would cost if there were `seats`."""
        found = self._find_booked_price(holding, CheckoutRequest(holding.requested_feature, seats))
        return None if found is None else found.count

    def enlarge_booking(
        self, holding: PoolHeldSeats, added: CheckoutRequest
    ) -> SeatRequest | Problem:
        """Return the request for the units that add `added` to the booked seats `holding`."""
        if holding.product is None:
            return request_own_seats(added)
        total = structs.replace(added, count=holding.product.seats + added.count)
        whole = self._find_booked_price(holding, total)
        if whole is None or whole.price is None:
            return self.explain_denial(total)
        request = self._build_request(added, whole.price, False)
        request.count = max(0, whole.count - holding.count)
        request.enlarges = holding.product
        return request

    def _find_booked_price(
        self, holding: PoolHeldSeats, client_request: CheckoutRequest
    ) -> SeatRequest | None:
        key = holding.product.terms if holding.product else ""
        return self.find_request(client_request, holding.feature, key, may_level=False)

    # -- denials ------------------------------------------------------------------------------

    def is_product(self, feature: str) -> bool:
        """Return whether the license has a price code for a feature, whether valid or not."""
        return feature in self._license_manager.terms.price_statuses

    def explain_denial(self, client_request: CheckoutRequest) -> Problem:
        """Explain why none of a product's price codes fits a request."""
        feature = client_request.feature
        terms = self._license_manager.terms
        prices = terms.licensed_prices(feature)
        code_filter = filter_for_request(client_request)
        current = [
            each for each in prices if covers_version(each.code.version, code_filter.version)
        ]
        fitting = [each for each in current if has_options(each.options, code_filter.options)]
        if not prices:
            summary = explain_code_status(CodeStatus.REMOVED, None, None)
            if feature in terms.price_statuses:
                code, status = terms.price_statuses[feature]
                summary = explain_code_status(status, code.starts, code.expires)
        elif not current:
            summary = (
                f"it is licensed up to version {prices[-1].code.version}, not "
                f"{client_request.version}"
            )
        elif not fitting:
            summary = f"no price code has {' and '.join(code_filter.options)}"
        elif all(each.price.units_for(client_request.count) is None for each in fitting):
            maximum = max(each.price.steps[-1][0] for each in fitting)
            summary = f"{client_request.count} requested, but its price table ends at {maximum}"
            return build_feature_denial(
                403, DenialCode.NOT_LICENSED, feature, summary, cause=OVER_PRICE_TABLE
            )
        else:
            summary = "no price code covers the seats that were booked"
        return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary)


def _rank_by_cost(seat_request: SeatRequest) -> int:
    is_price = seat_request.product is not None
    return rank_payment(
        seat_request.count,
        seat_request.member,
        is_price=is_price,
        is_booked=bool(seat_request.booking),
    )


def _make_request(
    client_request: CheckoutRequest, units: int, price: LicensedPrice, product: Product
) -> SeatRequest:
    # The version and the options are required of the price code, not of the units.
    return SeatRequest(
        client_request,
        price.price.paid_with,
        units,
        client_request.id or "",
        client_request.client,
        client_request.nonce,
        UNSET,
        None,
        UNSET,
        product,
        price,
    )


def _keep_fitting(
    prices: Sequence[LicensedPrice], count: int, code_filter: CodeFilter | None
) -> list[LicensedPrice]:
    return [
        each
        for each in prices
        if each.price.units_for(count) is not None
        and (
            code_filter is None
            or (
                covers_version(each.code.version, code_filter.version)
                and has_options(each.options, code_filter.options)
            )
        )
    ]
