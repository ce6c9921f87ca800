"""Helpers that build single- and multi-feature checkout requests and validate their responses."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from licraft.client.checkouts.seats import MAX_TTL_S
from licraft.client.proofs.license_terms import RequiredTerms
from licraft.errors import InvalidRequest, LimitReached, NoSeatsAvailable
from licraft.schema.checkouts import (
    Authorization,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    ClientInfo,
)
from licraft.schema.fields import MAX_ALTERNATIVES, MAX_WAIT_S, describe_invalid_field
from licraft.util.job_environment import find_booking_name

Wish = CheckoutRequest | CheckoutsRequest
"""A checkout request for either one feature or several."""

TEMPORARY_DENIALS = (NoSeatsAvailable, LimitReached)
"""Denials that a server returns when the wait times out. The seats may become available later."""

RequestT = TypeVar("RequestT", CheckoutRequest, CheckoutsRequest)


def build_single_feature_request(
    feature: str,
    count: int,
    wait: float,
    version: str | None,
    id: str | None,
    info: ClientInfo,
    waits: str = "wait",
    options: Sequence[str] = (),
    alternatives: Sequence[str] | None = None,
) -> CheckoutRequest:
    """Build a single-feature checkout request. Raises InvalidRequest, naming the invalid argument.

    `waits` is the name under which the caller received `wait`, for use in error messages.
    `options` are `NAME=VALUE` strings.
    """
    fields: dict[str, Any] = {"feature": feature, "count": count, "version": version, "id": id}
    if alternatives is not None and (others := _distinct_alternatives(feature, alternatives)):
        fields["alternatives"] = others
    return _build_checkout_request(fields, wait, info, waits, options, CheckoutRequest)


def _distinct_alternatives(feature: str, alternatives: object) -> list[str]:
    if (
        isinstance(alternatives, str)
        or not isinstance(alternatives, Sequence)
        or not all(isinstance(name, str) for name in alternatives)
    ):
        expected = 'a list of feature names, such as ["lite"]'
        text = f"alternatives: expected {expected}, found {alternatives!r}"
        raise InvalidRequest(text, "invalid_request")
    others = [name for name in dict.fromkeys(alternatives) if name != feature]
    if len(others) > MAX_ALTERNATIVES:
        text = f"alternatives: expected at most {MAX_ALTERNATIVES}, found {len(others)}"
        raise InvalidRequest(text, "invalid_request")
    return others


def build_multi_feature_request(
    features: Mapping[str, int],
    wait: float,
    version: str | None,
    id: str | None,
    info: ClientInfo,
    options: Sequence[str] = (),
) -> CheckoutsRequest:
    """Build a multi-feature checkout request. Raises InvalidRequest, naming the invalid
    argument.
    """
    if not isinstance(features, Mapping) or not features:
        text = f'checkout_all: expected features, as {{"cad": 1, "sim": 2}}, found {features!r}'
        raise InvalidRequest(text, "invalid_request")
    fields = {"features": dict(features), "version": version, "id": id}
    return _build_checkout_request(fields, wait, info, "wait", options, CheckoutsRequest)


def _build_checkout_request(
    fields: dict[str, Any],
    wait: float,
    info: ClientInfo,
    wait_argument: str,
    options: Sequence[str],
    kind: type[RequestT],
) -> RequestT:
    if not isinstance(wait, (int, float)) or not 0 <= wait < math.inf:
        raise InvalidRequest(
            f"{wait_argument}: expected seconds, found {wait!r}", "invalid_request"
        )
    # The client splits a long wait across requests, so the per-request limit does not apply to it.
    body = {**fields, "wait": float(min(wait, MAX_WAIT_S)), "client": msgspec.to_builtins(info)}
    if options:
        body["options"] = list(options)
    if job := find_booking_name():
        body["booking"] = job
    try:
        request = msgspec.convert(body, kind)
    except msgspec.ValidationError as error:
        raise InvalidRequest(
            "checkout: {}: {}".format(*describe_invalid_field(error)), "invalid_request"
        ) from None
    request.wait = float(wait)
    return request


def requested_seat_counts(request: Wish) -> dict[str, int]:
    """Return the number of seats that a request asks for, keyed by feature."""
    if isinstance(request, CheckoutRequest):
        return {request.feature: request.count}
    return request.features


def list_choices(client_request: CheckoutRequest) -> list[str]:
    """Return the features of which a request asks for one, in order of preference."""
    return [client_request.feature, *(client_request.alternatives or ())]


def acceptable_seat_counts(request: Wish) -> dict[str, int]:
    """Return the number of seats for each feature that may be granted, including alternatives."""
    if isinstance(request, CheckoutRequest):
        return dict.fromkeys(list_choices(request), request.count)
    return request.features


def required_terms(request: Wish) -> RequiredTerms:
    """Return the version and options that a request asks for."""
    return RequiredTerms(request.version, request.options or ())


def is_retry_refused(response: object) -> bool:
    """Return whether a `retry` was refused, because the checkout with its ID has already ended.

    The application may have reused the ID, so the request is then repeated without the mark.
    """
    return isinstance(response, InvalidRequest) and response.field == "retry"


def response_type_for(request: Wish) -> type[Authorization] | type[CheckoutsAnswer]:
    """Return the body type of a successful response to a checkout request."""
    return Authorization if isinstance(request, CheckoutRequest) else CheckoutsAnswer


def extract_checkouts(response: Authorization | CheckoutsAnswer) -> list[Authorization]:
    """Return the checkouts in a response, one for each feature."""
    return [response] if isinstance(response, Authorization) else response.authorizations


def is_valid_grant(granted: list[Authorization], request: Wish) -> bool:
    """Return whether a server's successful checkout response is usable.

    It must match the request, and have plausible TTLs, heartbeat intervals and checkout tokens.
    """
    wanted = requested_seat_counts(request)
    if (
        isinstance(request, CheckoutRequest)
        and granted
        and granted[0].feature in list_choices(request)
    ):
        wanted = {granted[0].feature: request.count}
    return (
        len(granted) == len(wanted)
        and {each.feature: each.count for each in granted} == wanted
        and all(
            0 < each.ttl <= MAX_TTL_S and each.heartbeat > 0 and each.token != ""
            for each in granted
        )
    )
