"""Command outcomes, and the error codes with which requests are denied."""

from dataclasses import dataclass
from enum import StrEnum


class DenialCode(StrEnum):
    """Why a request was denied.

    Each value is the `code` of an HTTP API problem document, so values may be added but never
    renamed.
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
    SUPERSEDED = "superseded"
    REMOVED = "removed"
    IDLE = "idle"
    TIME_LIMIT = "time_limit"
    RELEASED = "released"
    EXCEEDS_ENTITLEMENT = "exceeds_entitlement"
    STALE_SEQUENCE = "stale_sequence"
    INVALID_LICENSE = "invalid_license"
    PRECONDITION_FAILED = "precondition_failed"
    OUTCOME_UNKNOWN = "outcome_unknown"
    INTERNAL = "internal"


class CommandEffect(StrEnum):
    """Whether a committed command changed the state and, if not, why."""

    DONE = "done"
    NONE = "none"
    """Nothing changed, because the state that the command was based on has changed."""
    STALE = "stale"
    """Nothing changed, because the proposing server is down or has a newer incarnation."""
    REFUSED = "refused"
    """The command violates a rule, which the outcome's `code` identifies."""


@dataclass(frozen=True, slots=True)
class CommandOutcome:
    """The result of one command. `count` is the number of seats that moved or that remain."""

    effect: CommandEffect
    count: int = 0
    code: str = ""


DONE = CommandOutcome(CommandEffect.DONE)
NO_EFFECT = CommandOutcome(CommandEffect.NONE)
STALE = CommandOutcome(CommandEffect.STALE)


def refused_outcome(code: DenialCode, count: int = 0) -> CommandOutcome:
    """Return the outcome of a Raft log command that was refused with the error code `code`."""
    return CommandOutcome(CommandEffect.REFUSED, count, code)
