"""Classification of a server's response: a result, a final error, or a reason to fail over."""

from __future__ import annotations

from typing import TypeVar

import msgspec
from msgspec import Struct

from licraft.client.network.transport import NoResponse, ReceivedResponse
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
from licraft.offline.connection_file import GET_NEW_COPY
from licraft.schema.problems import PROBLEM_TYPE, RELAY_FAILED, Problem
from licraft.schema.servers import ServerList

T = TypeVar("T")

MAX_RETRY_AFTER_S = 30.0
SUPERSEDED = "superseded"
"""The code for a waiting checkout request whose queue position a retry has taken over."""


class RetryableFailure(Struct, frozen=True):
    """A retryable failure: this server cannot handle the request now, but another server may.

    `code` is the API error code, or empty if no license server responded. `is_repeatable` means
    that the same URL may succeed right away if it is a load balancer.
    """

    url: str
    detail: str
    code: str = ""
    retry_after_s: float = 0.0
    servers: ServerList | None = None
    cause: str = ""
    is_repeatable: bool = False
    may_have_arrived: bool = True

    @property
    def was_not_executed(self) -> bool:
        """Whether the request did not arrive, or the license server says it did not execute it.

        An error from a proxy does not count, because the server behind the proxy may have executed
        the request.
        """
        return self.code in _NOT_EXECUTED_CODES or not self.may_have_arrived


_ERROR_CLASS_BY_CODE: dict[str, type[ClientError]] = {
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
_NOT_EXECUTED_CODES = frozenset({"overloaded", "no_quorum", "recovering", "draining"})
_RETRYABLE_STATUSES = frozenset({408, 421, 425, 429, 500, 501, 502, 503, 504})
_REPEATABLE_STATUSES = (502, 503, 504)
_KNOWN_CODES = frozenset(
    {*_ERROR_CLASS_BY_CODE, *_LICENSE_CODES, *_NOT_EXECUTED_CODES, SUPERSEDED}
    | {"precondition_failed"}
    | {"not_found", "removed", "idle", "time_limit", "released", "exceeds_entitlement", "internal"}
)
_DECODE_ERRORS = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
"""Exceptions raised for a body that is not JSON, has the wrong shape, or is nested too deeply."""


def classify_response(
    response: ReceivedResponse | NoResponse, body_type: type[T]
) -> T | LicraftError | RetryableFailure:
    """Decode a license server's HTTP response, and classify it for the caller.

    The result is a `body_type` on success, a `RetryableFailure` if another server should be tried,
    and otherwise an error that no retry would fix.
    """
    if isinstance(response, NoResponse):
        return RetryableFailure(
            response.url,
            response.detail,
            is_repeatable=is_repeatable(response),
            may_have_arrived=response.may_have_arrived,
        )
    if 200 <= response.status < 300:
        try:
            return msgspec.json.decode(response.body or b"null", type=body_type)
        except _DECODE_ERRORS as error:
            return RetryableFailure(
                response.url, f"sent a response that is not from a license server ({error})"
            )
    problem = _decode_problem(response)
    if problem is None and response.status == 413:
        detail = (
            f"{response.url}: a proxy in front of the license server rejects requests of this size"
        )
        return InvalidRequest(
            f"{detail}: raise its limit (nginx: client_max_body_size)", "too_large"
        )
    if problem is None:
        return RetryableFailure(
            response.url,
            f"responded with status {response.status}, but not in the format of a license server",
            is_repeatable=is_repeatable(response),
        )
    if problem.code not in _KNOWN_CODES and not problem.type.startswith(PROBLEM_TYPE):
        # This is some other product's server. The type is checked too, because a later release of
        # the license server may add codes.
        detail = (
            f"responded with status {response.status}, but is not a license server: "
            f"{_sanitize_text(problem.detail)}"
        )
        return RetryableFailure(response.url, detail, is_repeatable=is_repeatable(response))
    if problem.code == SUPERSEDED:
        detail = f"{problem.code}: {_sanitize_text(problem.detail)}"
        return RetryableFailure(response.url, detail, problem.code, is_repeatable=True)
    if problem.cause == RELAY_FAILED:
        return RetryableFailure(response.url, _sanitize_text(problem.detail))
    if response.status in _RETRYABLE_STATUSES and problem.code != "outcome_unknown":
        after = problem.retry_after or 0.0
        return RetryableFailure(
            response.url,
            f"{problem.code}: {_sanitize_text(problem.detail)}",
            problem.code,
            min(max(after, 0.0), MAX_RETRY_AFTER_S),
            problem.servers,
            problem.cause or "",
            is_repeatable(response),
        )
    final = exception_for_problem(problem)
    if source := response.token_source:
        final.args = (f"the pool rejects the access token in {source}: {GET_NEW_COPY}",)
    if isinstance(final, ClientError):
        final.server = response.url
    return final


def is_repeatable(outcome: ReceivedResponse | NoResponse) -> bool:
    """Return whether a failure may concern only one of the servers behind a load balancer.

    A timeout does not count: silent requests are repeated earlier, while they are still open.
    """
    if isinstance(outcome, NoResponse):
        return outcome.may_have_arrived and not outcome.late
    return outcome.status in _REPEATABLE_STATUSES


def exception_for_problem(problem: Problem) -> LicraftError:
    """Convert a server's JSON error body (a `Problem`) to an exception.

    This is for errors that trying another server would not fix.
    """
    detail = _sanitize_text(problem.detail) or problem.code
    if problem.code in _LICENSE_CODES:
        return LicenseError(detail, problem.code, problem.cause or "")
    error = _ERROR_CLASS_BY_CODE.get(problem.code, Denied)(
        detail, problem.code, problem.cause or ""
    )
    error.field = problem.field
    if isinstance(error, Denied):
        error.in_use = problem.in_use
        error.deployed = problem.deployed
        error.waiting = problem.waiting
        error.opens = problem.opens
        error.use_parent = problem.use_parent
    return error


def build_unavailable_error(refusals: list[RetryableFailure]) -> PoolUnavailable:
    """Build the error for a request that failed on every server, listing each server's reason."""
    said = "; ".join(dict.fromkeys(f"{refusal.url}: {refusal.detail}" for refusal in refusals))
    code = next((refusal.code for refusal in refusals if refusal.code), "unreachable")
    causes = [refusal.cause or refusal.code for refusal in refusals if refusal.code]
    # Loss of quorum also explains the other failures.
    cause = "no_quorum" if "no_quorum" in causes else next(iter(causes), "")
    return PoolUnavailable(f"no license server could answer ({said})", code, cause)


def extract_server_list(outcome: ReceivedResponse | NoResponse) -> ServerList | None:
    """Return the server list in an error response, if it has one."""
    problem = _decode_problem(outcome) if isinstance(outcome, ReceivedResponse) else None
    return problem.servers if problem else None


def _decode_problem(response: ReceivedResponse) -> Problem | None:
    try:
        return msgspec.json.decode(response.body, type=Problem)
    except _DECODE_ERRORS:
        return None


def _sanitize_text(text: str) -> str:
    """Reduce text from a server to one printable line of bounded length."""
    return "".join(c if c.isprintable() else " " for c in text[:500]).strip()
