"""The HTTP routes with which a shop sells, renews, cancels and refunds keys."""

from __future__ import annotations

import hmac
import re
import secrets
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from typing import Annotated, Any

from msgspec import Meta, Struct

from licraft.activation.sales import MAX_MACHINES, OrderConflict, OrderTerms, SalesDesk
from licraft.activation.service import ActivationService, Refusal
from licraft.activation.store import Store
from licraft.errors import LicenseError

_TOKEN_SETTING = "shop_token_sha256"
_FIRST_MILLISECONDS = 1e11
"""As seconds, this is in the year 5138, and as milliseconds, in 1973."""
_Text = Annotated[str, Meta(min_length=1, max_length=128)]


class RefundRequest(Struct, forbid_unknown_fields=True):
    """`POST /v1/refunds`. A misspelled field is an error, as it could give away a lifetime key."""

    order: _Text | int


class CancellationRequest(RefundRequest):
    """`POST /v1/cancellations`."""

    time: _Text | float | None = None


class OrderRequest(CancellationRequest):
    """`POST /v1/orders`."""

    renews: _Text | int | None = None
    product: _Text | None = None
    machines: Annotated[int, Meta(ge=1, le=MAX_MACHINES)] | None = None
    expires: _Text | float | None = None


ROUTES: dict[str, type[RefundRequest]] = {
    "/v1/orders": OrderRequest,
    "/v1/cancellations": CancellationRequest,
    "/v1/refunds": RefundRequest,
}


def create_token(store: Store) -> str:
    """Return a new token, which replaces the earlier one. Only its hash is stored."""
    token = secrets.token_hex(32)
    store.save_setting(_TOKEN_SETTING, sha256(token.encode()).hexdigest())
    return token


def revoke_token(store: Store) -> None:
    """Turn the shop's routes off."""
    store.save_setting(_TOKEN_SETTING, "")


def authorize(store: Store, authorization: str) -> None:
    """Raise Refusal unless this `Authorization` header has the shop's token."""
    if not (expected := store.read_setting(_TOKEN_SETTING)):
        detail = "the shop API is off: turn it on with `licraft vendor activation token`"
        raise Refusal(404, "not_found", detail)
    scheme, _, token = authorization.partition(" ")
    given = sha256(token.strip().encode()).hexdigest()
    if scheme.lower() != "bearer" or not hmac.compare_digest(given, expected):
        detail = "the shop token is missing or wrong: send `Authorization: Bearer TOKEN`"
        raise Refusal(401, "not_authorized", detail)


def handle(service: ActivationService, request: RefundRequest) -> dict[str, Any]:
    """Carry out an authorized request, and describe its key. Raises Refusal."""
    desk = SalesDesk(service.directory, service.store, int(service.wall()), is_shop=True)
    order = str(request.order)
    try:
        if isinstance(request, OrderRequest):
            renews = None if request.renews is None else str(request.renews)
            expires = None if request.expires is None else _parse_expires(request.expires)
            terms = OrderTerms(request.product, request.machines, expires, renews)
            sale = desk.sell(order, terms, _parse_time_ms(request.time))
        elif isinstance(request, CancellationRequest):
            sale = desk.cancel(order, _parse_time_ms(request.time))
        else:
            sale = desk.refund(order)
    except LicenseError as error:
        detail = re.sub(r"(?<= )--(?=[a-z])|^--", "", str(error))  # Fields have no dashes.
        status = 409 if isinstance(error, OrderConflict) else 400
        raise Refusal(status, "invalid_request", detail) from None
    return desk.describe_fully(sale)


def _parse_expires(value: str | float) -> str:
    """Convert a timestamp to its UTC day, and leave other forms to the sales desk."""
    if isinstance(value, str) and not re.match(r"[\d.]+$|[\d-]{8,10}[Tt ]\d", value):
        return value
    moment = _parse_timestamp("expires", value)
    if moment.year < 2000:  # A shop may mean a number of days, or 0 for none.
        raise LicenseError(
            f"expires is in {moment.year}: give a date, a length such as 30d, or never"
        )
    return str(moment.date())


def _parse_time_ms(value: str | float | None) -> int | None:
    return None if value is None else round(_parse_timestamp("time", value).timestamp() * 1000)


def _parse_timestamp(field: str, value: str | float) -> datetime:
    with suppress(ValueError, OverflowError, OSError):
        if isinstance(value, str) and not re.fullmatch(r"[\d.]+", value):
            moment = datetime.fromisoformat(value.upper())
            moment = moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)
        else:
            number = float(value)
            seconds = number / 1000 if number >= _FIRST_MILLISECONDS else number
            moment = datetime.fromtimestamp(seconds, UTC)
        if moment.timestamp() >= 0:
            return moment
    raise LicenseError(f"{field} {value}: expected an ISO 8601 timestamp, or Unix time")
