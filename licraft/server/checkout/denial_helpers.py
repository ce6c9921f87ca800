"""Helpers for denials: building the HTTP error body, and suggesting a remedy."""

from __future__ import annotations

from typing import Any

from licraft.core.command_outcomes import DenialCode
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import (
    NAMED_USERS,
    PRODUCT_CAP,
    SEATS_MOVING,
    SEATS_WITHHELD,
    SITE_LEASE,
    Problem,
)

_REMEDY_BY_CAUSE: dict[str | None, str] = {
    PRODUCT_CAP: "a price code that allows more seats of the product, or waiting for one",
    SITE_LEASE: "contact with the parent pool, or a checkout there",
    SEATS_MOVING: "trying again when all servers respond",
    SEATS_WITHHELD: "contact with all sites, or writing off the lost ones (`licraft site list`)",
    NAMED_USERS: "a place among the named users (`licraft named-users`)",
}


def suggest_remedy(request: CheckoutRequest, problem: Problem) -> str:
    """Describe what would have prevented a denial, for the denial log.

    Return "" if nothing is known.
    """
    if problem.cause in _REMEDY_BY_CAUSE:
        return _REMEDY_BY_CAUSE[problem.cause]
    match problem.code:
        case DenialCode.NO_SEATS:
            return _suggest_more_seats(request, problem)
        case DenialCode.NOT_LICENSED if request.version:
            return f"a license code for version {request.version}, or a new one"
        case DenialCode.NOT_LICENSED:
            return "a currently valid license code"
        case DenialCode.EXCLUDED if problem.opens:
            return "waiting until then, or an allow rule above this one"
        case DenialCode.EXCLUDED:
            return "an allow rule above this one"
        case DenialCode.LIMIT_REACHED:
            return "a checkin by someone who shares this limit, or a policy change"
        case DenialCode.UNKNOWN_FEATURE:
            return "a license code for this feature, or the correct feature name"
        case (
            DenialCode.NO_QUORUM
            | DenialCode.RECOVERING
            | DenialCode.DRAINING
            | DenialCode.OVERLOADED
        ):
            return "a healthy server: this one could not grant seats"
        case _:
            return ""


def _suggest_more_seats(request: CheckoutRequest, problem: Problem) -> str:
    if problem.entitled is not None:  # Only a site sets this.
        return "more seats in the parent pool, or a higher floor or cap for this site"
    unused = max(0, (problem.deployed or 0) - (problem.in_use or 0))
    if request.count > (problem.deployed or 0):
        return f"a license for {request.count} seats: the pool has {problem.deployed or 0}"
    if request.count <= unused:
        return "looser borrowing limits: seats are free on other servers"
    lacking = request.count - unused
    if request.wait:
        return "1 more seat" if lacking == 1 else f"{lacking} more seats"
    one = "1 more seat, or waiting for it"
    return one if lacking == 1 else f"{lacking} more seats, or waiting for them"


def build_feature_denial(
    status: int, code: DenialCode, feature: str, summary: str, **fields: Any
) -> Problem:
    """Build a denial whose `detail` is `summary` prefixed with the feature name."""
    return Problem(status, code, f"{feature}: {summary}", summary=summary, **fields)
