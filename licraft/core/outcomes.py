"""The outcome of a command, and the codes by which requests are denied."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Code(StrEnum):
    """Why a request is denied.

    Each is the `code` of a problem document of the HTTP API: members are added, never renamed.
    """

    INVALID_REQUEST = "invalid_request"
    NOT_AUTHORIZED = "not_authorized"
    TOO_LARGE = "too_large"
    NOT_FOUND = "not_found"
    METHOD_NOT_ALLOWED = "method_not_allowed"
    OVERLOADED = "overloaded"
    NO_QUORUM = "no_quorum"
    RECOVERING = "recovering"
    DRAINING = "draining"
    UNKNOWN_FEATURE = "unknown_feature"
    NOT_LICENSED = "not_licensed"
    EXCLUDED = "excluded"
    LIMIT_REACHED = "limit_reached"
    NO_SEATS = "no_seats"
    REMOVED = "removed"
    IDLE = "idle"
    TIME_LIMIT = "time_limit"
    RELEASED = "released"
    EXCEEDS_ENTITLEMENT = "exceeds_entitlement"
    STALE_SEQUENCE = "stale_sequence"
    INVALID_LICENSE = "invalid_license"
    OUTCOME_UNKNOWN = "outcome_unknown"
    INTERNAL = "internal"


class Effect(StrEnum):
    """The effect of a committed command."""

    DONE = "done"
    NONE = "none"
    """It changed nothing: the state on which it was based is no longer there."""
    STALE = "stale"
    """It changed nothing: the server that proposed it is down, or has started anew since."""
    REFUSED = "refused"
    """It is against a rule, which the outcome's `code` names."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of one command; `count` is the number of seats that moved, or that are left."""

    effect: Effect
    count: int = 0
    code: str = ""


DONE = Outcome(Effect.DONE)
NO_EFFECT = Outcome(Effect.NONE)
STALE = Outcome(Effect.STALE)


def refused(code: Code, count: int = 0) -> Outcome:
    """The outcome of a command that is against a rule."""
    return Outcome(Effect.REFUSED, count, code)
