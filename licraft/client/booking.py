"""Book seats for a job, and change its booking."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Mapping
from datetime import datetime
from typing import Any, Protocol, TypeVar

import msgspec

from licraft.bookings import BookingChange, BookingRequest, BookingView
from licraft.client.checkout import MAY_END
from licraft.client.paths import path_of
from licraft.clock import iso
from licraft.errors import InvalidRequest, PoolUnavailable
from licraft.wire import ClientInfo

_SLICE_S = 5.0
_NEARLY = 0.9
"""A denial after this part of a slice only ends the slice: clocks may differ a little."""
_TRIES = 3
_Request = TypeVar("_Request", BookingRequest, BookingChange)


class Change(Protocol):
    """Sends a request that changes the pool."""

    def __call__(
        self, method: str, path: str, body_type: type[BookingView], request: msgspec.Struct
    ) -> Awaitable[BookingView]:
        """Return the answer."""


async def book(
    change: Change,
    job: str,
    features: Mapping[str, int],
    seconds: float,
    begins: datetime | None,
    wait_s: float,
    client: ClientInfo,
) -> BookingView:
    """Book seats for a job, or wait for them."""
    fields: dict[str, Any] = {"id": job, "features": dict(features), "seconds": seconds}
    if begins is not None:
        fields["from"] = _moment(begins)
    return await _ask(change, "/v1/bookings", _request(fields, BookingRequest, client), wait_s)


async def change_booking(
    change: Change,
    job: str,
    features: Mapping[str, int],
    until: datetime | None,
    wait_s: float,
    client: ClientInfo,
) -> BookingView:
    """Have a job book other seats, or until another time."""
    fields: dict[str, Any] = {"features": dict(features)}
    if until is not None:
        fields["until"] = _moment(until)
    request = _request(fields, BookingChange, client)
    return await _ask(change, path_of("bookings", job, "change"), request, wait_s)


def _moment(time: datetime) -> str:
    return iso(time.timestamp())


def _request(fields: dict[str, Any], kind: type[_Request], client: ClientInfo) -> _Request:
    try:
        request = msgspec.convert(fields, kind)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"booking: {error}", "invalid_request") from None
    request.client = client
    return request


async def _ask(
    change: Change, path: str, request: BookingRequest | BookingChange, wait_s: float
) -> BookingView:
    """Ask until the seats are booked or the time is over.

    A server may have booked them although its answer was lost: then the next server knows of it.
    Each request waits at its server for a slice of the time. A denial before the end of the slice
    is final: the request is for more seats than the pool has.
    """
    loop = asyncio.get_running_loop()
    began_s, unheard = loop.time(), 0
    while True:
        asked_s = loop.time()
        request.waited = asked_s - began_s
        left_s = max(0.0, wait_s - request.waited)
        request.wait = min(left_s, _SLICE_S)
        try:
            return await change("POST", path, BookingView, request)
        except MAY_END:
            if left_s <= _SLICE_S or loop.time() < asked_s + _NEARLY * _SLICE_S:
                raise
        except PoolUnavailable as error:
            unheard += 1
            if error.code != "outcome_unknown" or unheard == _TRIES:
                raise
