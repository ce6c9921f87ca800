"""Names the remedy for a request that was denied."""

from __future__ import annotations

from licraft.core.outcomes import Code
from licraft.wire import CheckoutRequest, Problem


def remedy(request: CheckoutRequest, problem: Problem) -> str:
    """The change that would have helped, for readers of the denial; empty if none is known."""
    match problem.code:
        case Code.NO_SEATS:
            unused = max(0, (problem.deployed or 0) - (problem.in_use or 0))
            if request.count > (problem.deployed or 0):
                return f"a license for {request.count} seats: the pool has {problem.deployed or 0}"
            if request.count <= unused:
                return "other limits of borrowing: seats are free at other servers"
            lacking = request.count - unused
            if request.wait:
                return "1 more seat" if lacking == 1 else f"{lacking} more seats"
            one = "1 more seat, or waiting for it"
            return one if lacking == 1 else f"{lacking} more seats, or waiting for them"
        case Code.NOT_LICENSED if request.version:
            return f"a license code for version {request.version}, or a new one"
        case Code.NOT_LICENSED:
            return "a license code that counts now"
        case Code.EXCLUDED if problem.opens:
            return "waiting until then, or another rule before it"
        case Code.EXCLUDED:
            return "another rule before this one"
        case Code.LIMIT_REACHED:
            return "a seat that somebody whom the rule counts gives back, or another policy"
        case Code.UNKNOWN_FEATURE:
            return "a license code for this feature, or its right name"
        case Code.NO_QUORUM | Code.RECOVERING | Code.DRAINING | Code.OVERLOADED:
            return "another server that works: this one could not grant"
        case _:
            return ""
