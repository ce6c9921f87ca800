"""Which price codes of a license are valid today, and on each later date when that changes."""

import math
from collections.abc import Mapping
from datetime import date, timedelta
from itertools import pairwise

from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.core.licenses.license_expiry import (
    EXPIRY_WARNING_DAYS,
    UpcomingExpiry,
    group_codes_by_feature,
    schedule_dates,
)
from licraft.core.prices import Price
from licraft.core.seats.allocation_table import FeatureSeats

type PriceCodes = tuple[tuple[LicenseCode, Price], ...]
"""Price codes with their prices, in file order."""
type PriceSchedule = tuple[tuple[date, PriceCodes], ...]
"""A product's valid price codes today and from each later date on which they change."""


def current_prices(
    license: LicenseFile, pool: str, today: date, pool_key: str | None = None
) -> dict[str, PriceCodes]:
    """Return the valid price codes of each product. They are empty if it has only invalid ones."""
    return {
        product: _valid_price_codes(own, pool, today, pool_key)
        for product, own in _group_product_codes(license).items()
    }


def price_schedules(
    license: LicenseFile, pool: str, today: date, pool_key: str | None = None
) -> dict[str, PriceSchedule]:
    """Return the schedule of each feature that has a price code."""
    found = {}
    for product, own in _group_product_codes(license).items():
        steps: list[tuple[date, PriceCodes]] = []
        for day in schedule_dates(own, today):
            valid = _valid_price_codes(own, pool, day, pool_key)
            if not steps or valid != steps[-1][1]:
                steps.append((day, valid))
        found[product] = tuple(steps)
    return found


def prices_on_date(schedule: PriceSchedule, day: date) -> PriceCodes:
    """Return a product's valid price codes on `day`."""
    return next((codes for since, codes in reversed(schedule) if since <= day), ())


def total_cap(codes: PriceCodes) -> float:
    """Return the most seats that a product's price codes allow together, which may be infinite."""
    return sum(price.cap or math.inf for _, price in codes)


def find_expiring_prices(
    schedules: Mapping[str, PriceSchedule], today: date
) -> dict[str, UpcomingExpiry]:
    """Return each product's next loss of a price code, if it is within 30 days.

    A code that another one succeeds without a gap is no loss, even if the price changes.
    """
    found = {}
    for product, schedule in schedules.items():
        for (_, before), (since, after) in pairwise(schedule):
            day = since - timedelta(days=1)
            if (days := (day - today).days) > EXPIRY_WARNING_DAYS[0]:
                break
            had, has = (len({price.paid_with for _, price in each}) for each in (before, after))
            is_loss = has < had or total_cap(after) < total_cap(before)
            if is_loss and any(code.expires == day for code, _ in before):
                notice = min(n for n in EXPIRY_WARNING_DAYS if days <= n)
                found[product] = UpcomingExpiry(product, day, days, 0, notice)
                break
    return found


def find_invalid_products(
    license: LicenseFile, pool: str, today: date, pool_key: str | None = None
) -> list[FeatureSeats]:
    """Describe each feature that has only invalid price codes, as a feature without seats.

    As for other features, the status and the dates are those of the last code in the file.
    """
    found = []
    for product, own in _group_product_codes(license).items():
        statuses = _compute_statuses(own, pool, today, pool_key)
        if CodeStatus.VALID not in statuses and all(code.price for code in own):
            last = own[-1]
            found.append(
                FeatureSeats(product, status=statuses[-1], starts=last.starts, expires=last.expires)
            )
    return found


def add_product_seats(seats: Mapping[str, int], prices: Mapping[str, PriceCodes]) -> dict[str, int]:
    """Extend the licensed `seats` of each feature by the products that have no seats of their own.

    Such a product gets the most seats that all licensed units could pay for.
    """
    affordable = {
        product: sum(price.count_affordable(seats.get(price.paid_with, 0)) for _, price in codes)
        for product, codes in prices.items()
        if not seats.get(product)
    }
    return {**seats, **affordable}


def group_products(prices: Mapping[str, PriceCodes]) -> dict[str, list[str]]:
    """Return the products that each counted feature pays for."""
    found: dict[str, list[str]] = {}
    for product, codes in prices.items():
        for feature in dict.fromkeys(price.paid_with for _, price in codes):
            found.setdefault(feature, []).append(product)
    return found


def _group_product_codes(license: LicenseFile) -> dict[str, tuple[LicenseCode, ...]]:
    """Return the codes of each product, with its ordinary ones, which may replace its prices."""
    products = {code.feature for code in license.codes if code.price}
    groups = group_codes_by_feature(license) if products else {}
    return {product: groups[product] for product in sorted(products)}


def _compute_statuses(
    own_codes: tuple[LicenseCode, ...], pool: str, day: date, pool_key: str | None
) -> list[CodeStatus]:
    # The usual case. Every server is blocked while it checks 5,000 products.
    if len(own_codes) == 1:
        return [own_codes[0].status(pool, day, pool_key)]
    return license_code_statuses(LicenseFile(None, 0, "", own_codes), pool, day, pool_key)


def _valid_price_codes(
    own_codes: tuple[LicenseCode, ...], pool: str, day: date, pool_key: str | None
) -> PriceCodes:
    statuses = zip(own_codes, _compute_statuses(own_codes, pool, day, pool_key), strict=True)
    return tuple(
        (code, code.price) for code, status in statuses if code.price and status is CodeStatus.VALID
    )
