"""The meaning of a server's answer: a result, a final error, or a reason to ask another server."""

from __future__ import annotations

from typing import TypeVar

import msgspec
from msgspec import Struct

from licraft.client.transport import Answer, NoAnswer
from licraft.errors import (
    ClientError,
    Denied,
    InvalidRequest,
    LicenseError,
    LicraftError,
    LimitReached,
    NoSeatsAvailable,
    NotAuthorized,
    NotLicensed,
    PoolUnavailable,
    UnknownFeature,
)
from licraft.wire import PROBLEM_TYPE, Problem, ServerList

T = TypeVar("T")

MAX_RETRY_AFTER_S = 30.0


class Elsewhere(Struct, frozen=True):
    """A server that cannot help now, and why; another one may.

    `code` is empty if no license server answered.
    """

    url: str
    detail: str
    code: str = ""
    retry_after_s: float = 0.0
    servers: ServerList | None = None
    cause: str = ""

    @property
    def did_nothing(self) -> bool:
        """Whether a license server itself said that it has not executed the request.

        A proxy that answers for a server cannot know: the server may have done it.
        """
        return self.code in _DID_NOTHING


_ERRORS: dict[str, type[ClientError]] = {
    "no_seats": NoSeatsAvailable,
    "unknown_feature": UnknownFeature,
    "not_licensed": NotLicensed,
    "limit_reached": LimitReached,
    "excluded": LimitReached,
    "not_authorized": NotAuthorized,
    "invalid_request": InvalidRequest,
    "too_large": InvalidRequest,
    "method_not_allowed": InvalidRequest,
    "outcome_unknown": PoolUnavailable,
}
_LICENSE_CODES = ("invalid_license", "stale_sequence")
_DID_NOTHING = frozenset({"overloaded", "no_quorum", "recovering", "draining"})
_ELSEWHERE_STATUSES = frozenset({408, 421, 425, 429, 500, 501, 502, 503, 504})
_CODES = frozenset(
    {*_ERRORS, *_LICENSE_CODES, *_DID_NOTHING}
    | {"not_found", "removed", "idle", "time_limit", "released", "exceeds_entitlement", "internal"}
)
_UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""Raised for an answer that is no JSON, is another one, or is nested too deeply."""


def understand(answer: Answer | NoAnswer, body_type: type[T]) -> T | LicraftError | Elsewhere:
    """Read an answer as `body_type`, as a final error, or as a reason to ask another server."""
    if isinstance(answer, NoAnswer):
        return Elsewhere(answer.url, answer.detail)
    if 200 <= answer.status < 300:
        try:
            return msgspec.json.decode(answer.body or b"null", type=body_type)
        except _UNREADABLE as error:
            return Elsewhere(answer.url, f"answered what no license server says ({error})")
    problem = _problem(answer)
    if problem is None and answer.status == 413:
        detail = f"{answer.url}: a proxy in front of the license server refuses a request this long"
        return InvalidRequest(
            f"{detail}: raise its limit (nginx: client_max_body_size)", "too_large"
        )
    if problem is None:
        return Elsewhere(answer.url, f"answered {answer.status}, and not as a license server does")
    if problem.code not in _CODES and not problem.type.startswith(PROBLEM_TYPE):
        # Another product's server. A license server of a later release may have other codes.
        detail = f"answered {answer.status}, and is no license server: {_line(problem.detail)}"
        return Elsewhere(answer.url, detail)
    if answer.status in _ELSEWHERE_STATUSES and problem.code != "outcome_unknown":
        after = problem.retry_after or 0.0
        return Elsewhere(
            answer.url,
            f"{problem.code}: {_line(problem.detail)}",
            problem.code,
            min(max(after, 0.0), MAX_RETRY_AFTER_S),
            problem.servers,
            problem.cause or "",
        )
    final = error_of(problem)
    if isinstance(final, ClientError):
        final.server = answer.url
    return final


def error_of(problem: Problem) -> LicraftError:
    """The exception for a problem that every server would answer alike."""
    detail = _line(problem.detail) or problem.code
    if problem.field and problem.status == 400:  # The request is malformed: say where.
        detail = f"{_line(problem.field)}: {detail}"
    if problem.code in _LICENSE_CODES:
        return LicenseError(detail, problem.code, problem.cause or "")
    error = _ERRORS.get(problem.code, Denied)(detail, problem.code, problem.cause or "")
    error.field = problem.field
    if isinstance(error, Denied):
        error.in_use, error.deployed = problem.in_use, problem.deployed
        error.waiting, error.opens = problem.waiting, problem.opens
    return error


def unavailable(refusals: list[Elsewhere]) -> PoolUnavailable:
    """The error when no server could help, with the reason of each."""
    said = "; ".join(f"{refusal.url}: {refusal.detail}" for refusal in refusals)
    code = next((refusal.code for refusal in refusals if refusal.code), "unreachable")
    causes = [refusal.cause or refusal.code for refusal in refusals if refusal.code]
    # A lost quorum explains the other refusals too.
    cause = "no_quorum" if "no_quorum" in causes else next(iter(causes), "")
    return PoolUnavailable(f"no license server could answer ({said})", code, cause)


def _problem(answer: Answer) -> Problem | None:
    try:
        return msgspec.json.decode(answer.body, type=Problem)
    except _UNREADABLE:
        return None


def _line(text: str) -> str:
    """A server's text as one printable line of bounded length."""
    return "".join(c if c.isprintable() else " " for c in text[:500]).strip()
