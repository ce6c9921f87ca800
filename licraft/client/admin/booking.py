"""Client-side logic for creating and changing bookings, including waiting and retries."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime
from typing import Any, Protocol, TypeVar

import msgspec

from licraft.client.admin.base import build_path
from licraft.client.checkouts.checkout_requests import TEMPORARY_DENIALS
from licraft.errors import InvalidRequest, PoolUnavailable
from licraft.schema.bookings import BookingChange, BookingRequest, BookingView
from licraft.schema.checkouts import ClientInfo
from licraft.schema.fields import describe_invalid_field
from licraft.util.clock import format_timestamp

_SLICE_S = 5.0
_SLICE_TOLERANCE = 0.9
"""A denial after this fraction of a wait slice counts as a timeout, to allow for clock drift."""
_MAX_ATTEMPTS = 3
_Result = TypeVar("_Result")
_Request = TypeVar("_Request", BookingRequest, BookingChange)


class BookingRequestSender(Protocol):
    """A function that sends a request to create or change a booking."""

    def __call__(
        self, method: str, path: str, body_type: type[BookingView], request: msgspec.Struct
    ) -> Awaitable[BookingView]:
        """Send the request and return the resulting booking."""


async def book(
    change: BookingRequestSender,
    job: str,
    features: Mapping[str, int],
    seconds: float,
    begins: datetime | None,
    wait_s: float,
    client: ClientInfo,
) -> BookingView:
    """Book seats for a job, waiting up to `wait_s` seconds for them to become available."""
    fields: dict[str, Any] = {"id": job, "features": dict(features), "seconds": seconds}
    if begins is not None:
        fields["from"] = _format_iso_timestamp(begins)
    return await _send_until_booked(
        change, "/v1/bookings", _build_booking_request(fields, BookingRequest, client), wait_s
    )


async def change_booking(
    change: BookingRequestSender,
    job: str,
    features: Mapping[str, int],
    until: datetime | None,
    wait_s: float,
    client: ClientInfo,
) -> BookingView:
    """Change the seat counts or the end time of a job's booking."""
    fields: dict[str, Any] = {"features": dict(features)}
    if until is not None:
        fields["until"] = _format_iso_timestamp(until)
    request = _build_booking_request(fields, BookingChange, client)
    return await _send_until_booked(change, build_path("bookings", job, "change"), request, wait_s)


async def retry_if_outcome_unknown(send: Callable[[], Awaitable[_Result]]) -> _Result:
    """Send an idempotent request, and repeat it a few times while its outcome is unknown.

    If a retry finds the pool unavailable, the outcome of the earlier attempt is still unknown.
    """
    unknown: PoolUnavailable | None = None
    for _ in range(_MAX_ATTEMPTS):
        try:
            return await send()
        except PoolUnavailable as error:
            if error.code != "outcome_unknown":
                raise unknown or error from None
            unknown = error
    assert unknown is not None
    raise unknown


def _format_iso_timestamp(time: datetime) -> str:
    return format_timestamp(time.timestamp())


def _build_booking_request(
    fields: dict[str, Any], kind: type[_Request], client: ClientInfo
) -> _Request:
    try:
        request = msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        raise InvalidRequest(
            "booking: {}: {}".format(*describe_invalid_field(error)), "invalid_request"
        ) from None
    request.client = client
    return request


async def _send_until_booked(
    change: BookingRequestSender, path: str, request: BookingRequest | BookingChange, wait_s: float
) -> BookingView:
    """Repeat a booking request until the seats are booked or `wait_s` has passed.

    Each request waits on the server for a limited time. Normally a denial comes only when that time
    is up, and the request is then sent again. An earlier denial is final, because it means that the
    pool has too few seats for waiting to help.

    A request whose response was lost is also retried. This cannot book the seats twice, because all
    servers know about a successful booking.
    """
    loop = asyncio.get_running_loop()
    began_s = loop.time()

    def send() -> Awaitable[BookingView]:
        request.waited = loop.time() - began_s
        request.wait = min(max(0.0, wait_s - request.waited), _SLICE_S)
        return change("POST", path, BookingView, request)

    while True:
        try:
            return await retry_if_outcome_unknown(send)
        except TEMPORARY_DENIALS:
            is_early = loop.time() < began_s + request.waited + _SLICE_TOLERANCE * _SLICE_S
            if is_early or wait_s - request.waited <= _SLICE_S:
                raise
