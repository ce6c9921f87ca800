"""Checks of price codes against the other codes of a license.

A *fault* is a price that cannot work, and prevents a license from being built or installed. Faults
do not arise as time passes, so a license that was installed once can be restored from a backup.
Units that have expired or are too few therefore cause only a warning.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import date

from licraft.core.counting.price_schedules import (
    PriceCodes,
    PriceSchedule,
    price_schedules,
    prices_on_date,
)
from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.licenses.license_expiry import licensed_seat_schedules, seats_on_date
from licraft.core.prices import Price
from licraft.errors import LicenseError
from licraft.licensing.lint import suggest_spelling
from licraft.licensing.quoting import first_of

PriceCheck = Callable[[LicenseFile, str, date, str | None], Iterable[str]]
"""Yields messages about a license, given the pool's name, today's date and the pool's key."""

_MAX_SPELLING_HINTS = 10

COLLISION_REMEDY = "Ask one of them for a feature name with its own prefix, or use a separate pool"


def find_price_faults(
    license: LicenseFile, pool: str, today: date, pool_key: str | None
) -> Iterator[str]:
    """Yield the reason for each price code that cannot work in a pool, today or later."""
    schedules = price_schedules(license, pool, today, pool_key)
    chains = _explain_chains(schedules)
    yield from chains.values()
    features = {code.feature for code in license.codes if code.price is None}
    missing = {
        code.code: (code, price)
        for schedule in schedules.values()
        for _, codes in schedule
        for code, price in codes
        if price.paid_with not in features and code.code not in chains
    }
    for number, (code, price) in enumerate(missing.values()):
        hint = suggest_spelling(price.paid_with, features) if number < _MAX_SPELLING_HINTS else ""
        yield (
            f"{code.feature} (code {code.id}) is paid with {price.paid_with}, but the license has "
            f"no code for {price.paid_with}{hint}: add that code first, or together with the price"
        )


def explain_vendor_collision(one: LicenseCode, other: LicenseCode) -> str:
    """Return the end of an error about two conflicting codes, or "" if one vendor signed both."""
    if one.vendor == other.vendor:
        return ""
    return (
        f". Two vendors use the name {other.feature}: {one.id} is from the vendor key "
        f"{one.vendor}, and {other.id} from {other.vendor}. {COLLISION_REMEDY}"
    )


def find_price_chains(
    license: LicenseFile, pool: str, today: date, pool_key: str | None
) -> Iterator[str]:
    """Yield the reason for each price code whose counted feature has a price on the same day."""
    yield from _explain_chains(price_schedules(license, pool, today, pool_key)).values()


def _explain_chains(schedules: Mapping[str, PriceSchedule]) -> dict[str, str]:
    """Return the reason for each price code that starts a chain, by the code's text."""
    chains: dict[str, str] = {}
    for schedule in schedules.values():
        counted = {price.paid_with for _, codes in schedule for _, price in codes}
        days = {day for name in counted for day, _ in schedules.get(name, ())}
        for day in sorted(days.union(day for day, _ in schedule)) if days else ():
            for code, price in prices_on_date(schedule, day):
                for link, its in prices_on_date(schedules.get(price.paid_with, ()), day)[:1]:
                    chains.setdefault(
                        code.code,
                        f"{code.feature} (code {code.id}) is paid with {link.feature}, which is "
                        f"itself paid with {its.paid_with} (code {link.id}): prices cannot form a "
                        "chain"
                        + (
                            explain_vendor_collision(code, link)
                            or ", so name a feature that has only seats of its own"
                        ),
                    )
    return chains


def find_price_warnings(
    license: LicenseFile, pool: str, today: date, pool_key: str | None
) -> Iterator[str]:
    """Yield a warning for each price that is too high to be paid, or hidden by another price."""
    schedules = price_schedules(license, pool, today, pool_key)
    seats = licensed_seat_schedules(license, pool, today, pool_key) if schedules else {}
    for product, schedule in schedules.items():
        seen: set[str] = set()
        for day, codes in schedule:
            for code, price in codes:
                # A counted feature may start later, so look at its best day from now on.
                plan = seats.get(price.paid_with, ())
                units = max([seats_on_date(plan, day), *(n for since, n in plan if since > day)])
                if code.code not in seen and (minimum := price.units_for(1) or 0) > units:
                    licensed = f"only {units}" if units else "none that are valid"
                    yield (
                        f"{product}: one seat costs {minimum} {price.paid_with} (code {code.id}), "
                        f"but the license has {licensed}{f' from {day} on' if day > today else ''}"
                    )
            yield from _find_competing_prices(codes, seen)
            seen.update(code.code for code, _ in codes)


def _find_competing_prices(codes: PriceCodes, seen: set[str]) -> Iterator[str]:
    """Warn about a new price that was probably meant to replace an earlier one."""
    first: dict[tuple[object, ...], tuple[LicenseCode, Price]] = {}
    for code, price in codes:
        terms = (price.paid_with, price.order, code.version, *code.program_options.items())
        other, its = first.setdefault(terms, (code, price))
        # When a cap is reached, the next price takes over.
        if its.cap is None and its.text != price.text and not {code.code, other.code} <= seen:
            yield (
                f"{code.feature}: the codes {other.id} and {code.id} both set a price in "
                f"{price.paid_with}, and {other.id} is tried first: to change a price, the new "
                "code must replace the old one"
            )


def check_for_any_pool(check: PriceCheck, codes: Sequence[LicenseCode], today: date) -> list[str]:
    """Run a check without a pool or a vendor key: for each pool that the codes are bound to."""
    if not any(code.price or code.named_users for code in codes):
        return []
    license = LicenseFile(None, 1, "", tuple(replace(code, trusted=True) for code in codes))
    bindings = dict.fromkeys((code.pool, code.pool_key) for code in codes)
    # A pool that has both a name and a key accepts the codes that are bound to either.
    names, keys = ([*filter(None, dict.fromkeys(each))] for each in zip(*bindings, strict=True))
    pools = (
        [("".join(names), "".join(keys))]
        if len(names) < 2 and len(keys) < 2
        else [(name or "", key or "") for name, key in bindings if name or key]
    )
    found = (line for name, key in pools for line in check(license, name, today, key))
    return list(dict.fromkeys(found))


def raise_if_faults(problems: Iterable[str]) -> None:
    """Raise a single LicenseError that lists the faults, if there are any."""
    if found := list(problems):
        raise LicenseError("; ".join(first_of(found)))
