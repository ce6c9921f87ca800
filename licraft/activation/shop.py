"""The HTTP routes with which a shop sells, changes, replaces and reads keys."""

import hmac
import re
import secrets
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from typing import Annotated, Any

from msgspec import Meta, Struct

from licraft.activation.history import NEVER, PAST_DUE
from licraft.activation.sales import MAX_MACHINES, OrderConflict, OrderTerms, SalesDesk
from licraft.activation.service import ActivationService, Refusal
from licraft.activation.store import Store
from licraft.errors import LicenseError
from licraft.util.value_parsing import parse_date

_TOKEN_SETTING = "shop_token_sha256"
_FIRST_MILLISECONDS = 1e11
"""As seconds, this is in the year 5138, and as milliseconds, in 1973."""
_Text = Annotated[str, Meta(min_length=1, max_length=128)]
_Machines = Annotated[int, Meta(ge=1, le=MAX_MACHINES)]


class ShopRequest(Struct, forbid_unknown_fields=True):
    """A misspelled field is an error, as it could give away a lifetime key."""

    order: _Text | int


class RefundRequest(ShopRequest):
    """`POST /v1/refunds`."""

    time: _Text | float | None = None


class ReversalRequest(RefundRequest):
    """`POST /v1/refund-reversals`."""


class CancellationRequest(ShopRequest):
    """`POST /v1/cancellations`."""

    time: _Text | float | None = None


class OrderRequest(ShopRequest):
    """`POST /v1/orders`."""

    time: _Text | float | None = None
    renews: _Text | int | None = None
    product: _Text | None = None
    machines: _Machines | None = None
    expires: _Text | float | None = None


class TermsRequest(ShopRequest):
    """`POST /v1/terms`."""

    time: _Text | float
    product: _Text | None = None
    machines: _Machines | None = None
    expires: _Text | float | None = None
    past_due: bool | None = None


class ReplacementRequest(ShopRequest):
    """`POST /v1/replacements`."""

    replacement: _Text | int


ROUTES: dict[str, type[ShopRequest]] = {
    "/v1/terms": TermsRequest,
    "/v1/refund-reversals": ReversalRequest,
    "/v1/replacements": ReplacementRequest,
    "/v1/orders": OrderRequest,
    "/v1/cancellations": CancellationRequest,
    "/v1/refunds": RefundRequest,
}


def create_token(store: Store) -> str:
    """Return a new token, which replaces the earlier one. Only its hash is stored."""
    token = secrets.token_hex(32)
    store.save_setting(_TOKEN_SETTING, sha256(token.encode()).hexdigest())
    return token


def has_token(store: Store) -> bool:
    """Return whether the shop's routes are on."""
    return bool(store.read_setting(_TOKEN_SETTING))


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


def read_sale(service: ActivationService, order: str) -> dict[str, Any]:
    """Describe the key of an order, for an authorized request. Raises Refusal."""
    desk = SalesDesk(service.directory, service.store, int(service.wall()), is_shop=True)
    try:
        return desk.describe_fully(desk.find_sale(order))
    except OrderConflict:
        raise Refusal(404, "not_found", "there is no such order") from None


def handle(service: ActivationService, request: ShopRequest) -> dict[str, Any]:
    """Carry out an authorized request, and describe its key. Raises Refusal."""
    desk = SalesDesk(service.directory, service.store, int(service.wall()), is_shop=True)
    order = str(request.order)
    try:
        if isinstance(request, OrderRequest):
            renews = None if request.renews is None else str(request.renews)
            expires = None if request.expires is None else _parse_expires(request.expires)
            terms = OrderTerms(request.product, request.machines, expires, renews)
            sale = desk.sell(order, terms, _parse_time_ms(request.time))
        elif isinstance(request, TermsRequest):
            expires = None if request.expires is None else _parse_last_day(request.expires)
            if request.past_due:
                if not expires:
                    raise LicenseError("past_due needs expires: the day when the payment was due")
                expires += PAST_DUE
            time_ms = _parse_time_ms(request.time)
            assert time_ms is not None
            terms = OrderTerms(request.product, request.machines, expires)
            sale = desk.state_terms(order, terms, time_ms)
        elif isinstance(request, ReplacementRequest):
            sale = desk.replace_key(order, str(request.replacement))
        elif isinstance(request, CancellationRequest):
            sale = desk.cancel(order, _parse_time_ms(request.time))
        else:
            assert isinstance(request, RefundRequest)
            is_reversal = isinstance(request, ReversalRequest)
            sale = desk.refund(order, _parse_time_ms(request.time), is_reversal=is_reversal)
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


def _parse_last_day(value: str | float) -> str:
    """Return an ISO date or `never`. A fact has no day from which a length could count."""
    if str(value).strip().lower() == NEVER:
        return NEVER
    with suppress(ValueError, LicenseError):
        if (day := parse_date(_parse_expires(value))).year >= 2000:
            return str(day)
    raise LicenseError(f"expires {value}: expected a date or a timestamp after 1999, or never")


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
