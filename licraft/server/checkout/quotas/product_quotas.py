"""The quotas of products: what a checkout must claim, and the denials if there is no room."""

from dataclasses import replace

from msgspec import structs

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting.admission import Quota, QuotaKind
from licraft.core.counting.supply import derive_product_demand
from licraft.core.pool.state import PoolState
from licraft.core.prices import Product, ProductClaim, ProductDemand
from licraft.core.seat_counts import SEAT
from licraft.core.seats.quota import QuotaClaim
from licraft.schema.checkouts import ClientInfo
from licraft.schema.problems import PRODUCT_CAP, Problem
from licraft.server.checkout.eligibility.policy_evaluator import PolicyEvaluator
from licraft.server.checkout.model.denial_helpers import build_feature_denial, describe_seats
from licraft.server.checkout.model.seat_request import SeatRequest
from licraft.server.license.terms import LicensedTerms
from licraft.util.plurals import format_count


def find_product_demand(
    request: SeatRequest, state: PoolState, terms: LicensedTerms, policy_evaluator: PolicyEvaluator
) -> ProductDemand | None:
    """Return the claim that a request needs for its product, or None if it needs none."""
    product = request.product
    price = request.price
    if product is None or price is None:
        return None
    policy = (
        policy_evaluator.product_demand(product.feature, request.client)
        if state.quotas.policy
        else None
    )
    is_counted = product.feature in state.table.features[request.feature].capped_products
    is_counted |= bool(request.booking)  # A job step's price may not be that of its booking.
    if policy is None and request.member is None and not is_counted:
        return None
    claim = request.member or ProductClaim(product.feature, product.seats, price.key)
    if policy is None and not is_counted:
        return ProductDemand(claim, owner=request.owner)
    prices = terms.licensed_prices(product.feature)
    demand = derive_product_demand(state, claim, price, prices)
    cap = demand.cap
    has_other_signers = any(each.key == price.key and each.price.cap != cap for each in prices)
    if cap and has_other_signers:
        claim = replace(claim, signer_cap=cap)
    if request.enlarges is not None and request.enlarges.terms in demand.other_terms:
        claim = replace(claim, repriced_seats=request.enlarges.seats)
    if policy is not None:
        claim = replace(claim, keys=policy.keys)
        demand = replace(demand, limits=policy.limits, reserved=policy.reserved if cap else ())
    return replace(demand, claim=claim, owner=request.owner)


def find_missing_product_claim(
    id: str,
    feature: str,
    product: Product,
    client: ClientInfo,
    state: PoolState,
    policy_evaluator: PolicyEvaluator,
) -> ProductClaim | None:
    """Return what the claim of an existing checkout is missing for its product, if anything."""
    claims = state.quotas.claims
    seats = state.table.features.get(feature)
    known = claims[id].product if id in claims else None
    if known is not None and known.keys:
        return None
    policy = policy_evaluator.product_demand(product.feature, client)
    keys = policy.keys if policy else ()
    if known is None and product.group:
        # It takes the place of a cached claim, or its seats linger after a checkout of the same
        # kind.
        members = state.quotas.list_members(product.group).values()
        if (alike := next((each for each in members if each.is_like(product)), None)) is not None:
            return replace(alike, keys=keys, is_cached=False, signer_cap=0)
    is_capped = seats is not None and product.feature in seats.capped_products
    if keys or (is_capped and known is None):
        return ProductClaim(product.feature, product.seats, product.terms, keys)
    return None


def satisfies_product_demand(claim: QuotaClaim, demand: ProductDemand | None) -> bool:
    """Return whether a committed claim is for the product, the price and the group in `demand`."""
    has = claim.product
    needs = demand.claim if demand else None
    if has is None or needs is None:
        return has is needs
    is_same = (has.feature, has.seats, has.terms) == (needs.feature, needs.seats, needs.terms)
    return is_same and has.group == needs.group and bool(has.keys or not needs.keys)


def build_cap_denial(product: str, quota: Quota, policy: int) -> Problem:
    """Build the denial for a request that a product's cap or price table has no room for."""
    used = quota.used
    asked = f"{quota.needed} requested" if quota.needed > 1 else "none left"
    match quota.kind:
        case QuotaKind.RESERVED_CAP:
            summary = (
                f"the rest of its {format_count(quota.limit, SEAT)} is reserved for others by "
                f"policy {policy}"
            )
            return build_feature_denial(403, DenialCode.LIMIT_REACHED, product, summary)
        case QuotaKind.TABLE:
            summary = (
                f"{asked}, this group already runs {used} and its price table ends at {quota.limit}"
            )
        case QuotaKind.MEMBERS:
            summary = f"this group already has {quota.limit} programs, which is the most allowed"
        case _:
            allowed = describe_seats(quota.limit, SEAT, "that its license allows")
            summary = f"{asked}, {used} of the {allowed} in use"
    return build_feature_denial(
        409,
        DenialCode.NO_SEATS,
        product,
        summary,
        in_use=used,
        deployed=quota.limit,
        cause=PRODUCT_CAP,
    )


def describe_price(request: SeatRequest) -> str:
    """Return what a request costs, as in `sim needs 25 units`."""
    name = _name_seats(request.client_request.feature, request.client_request.count)
    member = request.member
    if request.includes:
        others = ", ".join(_name_seats(each.feature, each.count) for each in request.includes)
        return f"{others} and {name} need {request.count} {request.feature}"
    is_difference = member is not None and request.count != member.units
    return f"{name} needs {request.count} {'more ' if is_difference else ''}{request.feature}"


def _name_seats(feature: str, seats: int) -> str:
    return feature if seats == 1 else f"{feature} ({seats} seats)"


def restate_for_product(request: SeatRequest, problem: Problem) -> Problem:
    """Add the product and its price to a denial that is about the counted feature."""
    if request.product is None or not problem.detail.startswith(f"{request.feature}: "):
        return problem
    summary = problem.detail.removeprefix(f"{request.feature}: ")
    detail = f"{describe_price(request)}, but {request.feature}: {summary}"
    return structs.replace(problem, detail=detail, summary=detail)
