"""Helpers for denials: building the HTTP error body, and suggesting a remedy."""

from typing import Any

from licraft.core.command_outcomes import DenialCode
from licraft.core.pool.state import PoolState
from licraft.core.seat_counts import SEAT
from licraft.core.seats.pool_held_seats import Booking
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.problems import (
    NAMED_USERS,
    OVER_LICENSE,
    OVER_LIMIT,
    OVER_PRICE_TABLE,
    PRODUCT_CAP,
    QUEUED,
    RESERVED,
    SEATS_MOVING,
    SEATS_WITHHELD,
    SERVER_DOWN,
    SITE_EXCESS,
    SITE_LEASE,
    Problem,
)
from licraft.util.plurals import format_count
from licraft.util.text_input import sanitize_name

_REMEDY_BY_CAUSE: dict[str | None, str] = {
    PRODUCT_CAP: "a price code that allows more seats of the product, or waiting for one",
    SITE_LEASE: "contact with the parent pool, or a checkout there",
    SITE_EXCESS: "more seats in the parent pool, or waiting until the excess has ended",
    SEATS_MOVING: "trying again when all servers respond",
    SEATS_WITHHELD: "contact with all sites, or writing off the lost ones (`licraft site list`)",
    SERVER_DOWN: "starting the down server, or waiting until its allocation is reclaimed",
    QUEUED: "waiting in the queue",
    RESERVED: "a checkin, or a smaller reservation in the policy",
    OVER_LIMIT: "a smaller request, or a higher limit in the policy",
    OVER_PRICE_TABLE: "a smaller request, or a price code for more seats",
    OVER_LICENSE: "more seats in service, or waiting until the excess is checked in",
    NAMED_USERS: "a place among the named users (`licraft named-users`)",
}


def is_worth_waiting(denial: Problem) -> bool:
    """Return whether a request that is not admitted now may wait in the queue until it is."""
    return bool(denial.opens) or denial.cause == SITE_EXCESS


def suggest_remedy(request: CheckoutRequest, problem: Problem) -> str:
    """Describe what would have prevented a denial, for the denial log.

    Return "" if nothing is known.
    """
    if problem.cause == SERVER_DOWN and problem.is_recovery:
        return "waiting for up to one ttl, until the server has recovered"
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
    unit = problem.unit or SEAT
    total = problem.deployed or 0
    if problem.entitled is not None:  # Only a site sets this.
        return f"more {unit}s in the parent pool, or a higher floor or cap for this site"
    if request.count > total:
        needed = f"a license for {format_count(request.count, unit)}"
        return f"{'a smaller request, or ' if total else ''}{needed}: the pool has {total}"
    missing = request.count - max(0, total - (problem.in_use or 0)) + (problem.reserved or 0)
    if missing <= 0:
        return f"looser borrowing limits: {unit}s are free on other servers"
    more = format_count(missing, f"more {unit}")
    if problem.held_for_down:  # New seats cannot replace these, as the down server gets its share.
        server = "a recovering server" if problem.is_recovery else "a down server"
        return f"{more}, once the {unit}s that are held for {server} are available again"
    return more if request.wait else f"{more}, or waiting for {'it' if missing == 1 else 'them'}"


def describe_use(count: int, used: int, total: int, unit: str, which: str = "") -> str:
    """Return `2 requested, 9 of 10 seats are in use`. `which` follows the noun."""
    asked = f"{count} requested" if count > 1 else "none left"
    if not (used or total):
        return f"{asked}, no {unit}s{which and ' '}{which} are in service here"
    return f"{asked}, {used} of {describe_seats(total, unit, which)} in use"


def describe_seats(count: int, unit: str, which: str = "") -> str:
    """Return `2 seats are`, or with `which` a text such as `1 seat for 2026 is`."""
    which = which and f" {which}"
    return format_count(count, f"{unit}{which} is", f"{unit}s{which} are")


def describe_owner(state: PoolState, booking: Booking) -> str:
    """Name a booking's user in an error for someone else, if the pool shows names to clients."""
    user = sanitize_name(booking.client.user)
    return (user or "nobody") if state.clients_see_names else "another user"


def build_feature_denial(
    status: int, code: DenialCode, feature: str, summary: str, **fields: Any
) -> Problem:
    """Build a denial whose `detail` is `summary` prefixed with the feature name."""
    return Problem(status, code, f"{feature}: {summary}", summary=summary, **fields)
