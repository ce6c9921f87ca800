"""Preview of what installing a license file would change, shown before it is installed."""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import date, timedelta
from itertools import islice, pairwise
from operator import attrgetter
from typing import NamedTuple

from licraft.core.counting.license_replacement import plan_own_targets
from licraft.core.counting.price_schedules import (
    PriceCodes,
    PriceSchedule,
    add_product_seats,
    group_products,
    price_schedules,
    prices_on_date,
    total_cap,
)
from licraft.core.counting.seat_counting import count_seats, list_reported_use, sum_pool_held_seats
from licraft.core.licenses.license import (
    UNCOUNTED_SEATS,
    CodeStatus,
    LicenseCode,
    LicenseFile,
    licensed_seat_counts,
)
from licraft.core.licenses.license_expiry import (
    SeatSchedule,
    group_codes_by_feature,
    licensed_seat_schedules,
    seats_on_date,
)
from licraft.core.pool.state import PoolState
from licraft.core.seat_counts import SEAT, UNIT
from licraft.core.seat_distribution import format_distribution
from licraft.errors import TextError
from licraft.licensing.cancellations import explain_foreign_key
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.lint import lint_pool_license_codes
from licraft.licensing.price_checks import find_price_warnings
from licraft.licensing.prices import format_prices, is_ever_cheaper, levels_more
from licraft.licensing.quoting import one_line
from licraft.policies.lint import lint_policy
from licraft.policies.policy import read_policy
from licraft.schema.licenses import LicensePreview
from licraft.server.license.expiry import GraceEnds
from licraft.server.license.merge import count_seats_by_options
from licraft.server.license.narrower_terms import describe_narrower_terms
from licraft.server.license.shared_names import find_shared_names
from licraft.util.plurals import format_count

_MAX_LISTED = 20
"""The maximum number of items that are listed individually."""
_MAX_LOSSES = 200
_MAX_SCHEDULE_STEPS = 4
_MAX_OPTION_SETS = 5


class _Licensed(NamedTuple):
    """The seats of each feature and product, and the products of each counted feature."""

    seats: Mapping[str, int]
    products: Mapping[str, list[str]]


@dataclass(frozen=True, slots=True)
class PlannedLicense:
    """The pool's license file as it would be after a change."""

    file: LicenseFile
    description: str = "file"
    """The word for the change in messages: "file" or "code"."""
    unusable: str = ""
    """Why the change must be forced, if it must."""
    grace_ends: GraceEnds = field(default_factory=lambda: GraceEnds({}, {}))
    summary: str = "Codes to add"
    vendor_sequence: int = 0
    """The number of the vendor's file, if that replaces the vendor's earlier codes."""
    canceled: Sequence[LicenseCode] = ()
    """The codes that cancellations have removed from `file`."""


def preview_license_change(
    state: PoolState, plan: PlannedLicense, used: Mapping[str, int], keys: Sequence[VendorPublicKey]
) -> LicensePreview:
    """Compare the installed license with a planned one, for today and all later days.

    The result lists features that would have fewer seats, narrower terms or a worse price on any
    day, or a second vendor. It also lists settings that would be replaced, features for which only
    some seats expire, likely mistakes in the new codes, and new policy warnings. `used` gives the
    seats in use by feature.
    """
    new = plan.file
    description = plan.description
    pool = state.pool
    today = state.pool_day
    key = state.pool_key
    rules = state.version
    before = licensed_seat_schedules(state.license, pool, today, key, rules)
    after = licensed_seat_schedules(new, pool, today, key, rules)
    old_prices, prices = (price_schedules(file, pool, today, key) for file in (state.license, new))
    had = _licensed_today(before, old_prices, today)
    has = _licensed_today(after, prices, today)
    newly_counted = find_newly_counted_at_sites(state, new)
    less = []
    later = []
    for feature in sorted(before.keys() | after.keys()):
        old, its = (_cap_schedule(each.get(feature, ((today, 0),))) for each in (before, after))
        if _reduces_seats(old, its):
            unit = UNIT if feature in had.products else SEAT
            is_ending = feature in plan.grace_ends.seats or feature in newly_counted
            staying = 0 if is_ending else used.get(feature, 0)
            line = _describe_reduction(feature, old, its, staying, description, unit)
            paid = format_prices(prices_on_date(prices.get(feature, ()), today))
            less.append(f"{line}; it can be paid for instead: {paid}" if paid else line)
        elif old != its and any(0 < then < now for (_, now), (_, then) in pairwise(its)):
            later.append(f"{feature}: {_format_seat_schedule(its)}")
    less += _describe_fewer_named_users(state, new, description)
    less += _describe_worse_prices(old_prices, prices, description)
    less += describe_narrower_terms(state, new, keys, description)
    less += _describe_replaced_targets(state, new, description)
    shared = {each.feature for each in find_shared_names(state, state.license, keys)}
    less += (s.describe() for s in find_shared_names(state, new, keys) if s.feature not in shared)
    known = frozenset(code.code for code in state.license.codes)
    less += (
        explain_foreign_key(code, state.license.codes, keys)
        or f"{code.feature}: the vendor has canceled code {code.cancels}. Once this is installed, "
        "neither a rollback nor an old file brings that code back"
        for code in new.codes
        if code.cancels and code.code not in known
    )
    lines = _truncate(less, _MAX_LOSSES, "more reduction") + _truncate(
        later, _MAX_LISTED, "more feature"
    )
    left_out = [code for code in plan.canceled if code.code not in known][:_MAX_LISTED]
    lines += (f"{c.feature}: code {c.id} is left out: the vendor has canceled it" for c in left_out)
    lines += islice(_describe_dropped_settings(state, new), _MAX_LISTED)
    mine = [
        code for code in new.codes if code.status(pool, today, key) is not CodeStatus.OTHER_POOL
    ]
    lines += islice(_warn_about_other_pools(state, new, known), _MAX_LISTED)
    lines += islice(lint_pool_license_codes(mine, today, known), _MAX_LISTED)
    lines += islice(_describe_differing_options(state, new), _MAX_LISTED)
    warned = set(find_price_warnings(state.license, pool, today, key))
    warnings = find_price_warnings(new, pool, today, key)
    lines += islice((line for line in warnings if line not in warned), _MAX_LISTED)
    lines += islice(_warn_about_similar_names(had.seats, has.seats), _MAX_LISTED)
    return LicensePreview(
        [*lines, *_new_policy_warnings(state, had, has)], bool(less), plan.unusable
    )


def _truncate(lines: list[str], limit: int, noun: str) -> list[str]:
    if len(lines) <= limit:
        return lines
    return [
        *lines[:limit],
        f"{format_count(len(lines) - limit, noun)}: `licraft license diff FILE`",
    ]


def find_newly_counted_at_sites(state: PoolState, new: LicenseFile) -> set[str]:
    """Return the uncounted features that become counted, so that a site may end checkouts."""
    if not state.sites:
        return set()
    which = (state.pool, state.pool_day, state.pool_key, state.version)
    before = licensed_seat_counts(state.license, *which)
    after = licensed_seat_counts(new, *which)
    return {name for name, n in after.items() if 0 < n < UNCOUNTED_SEATS <= before.get(name, 0)}


def _describe_replaced_targets(
    state: PoolState, new: LicenseFile, description: str
) -> Iterator[str]:
    """Yield a line for each distribution that an administrator has set, and `new` overrides."""
    for feature, plan in plan_own_targets(state, new).items():
        if plan.before and not plan.is_kept and plan.target != plan.before:
            was = format_distribution(plan.before.items())
            now = format_distribution((plan.target or {}).items()) or "none"
            yield (
                f"{feature}: the distribution is {now} with this {description}, instead of the "
                f"administrator's; to set it again, run `licraft seats distribute {feature} {was}`"
            )


def _describe_dropped_settings(state: PoolState, new: LicenseFile) -> Iterator[str]:
    """Yield a line for each unsigned setting of the installed file that `new` leaves out."""
    after = group_codes_by_feature(new)
    for feature, codes in group_codes_by_feature(state.license).items():
        for name, label in (("distribution", "distribution"), ("threshold", "borrowing threshold")):
            read = attrgetter(name)
            if feature in after and any(map(read, codes)) and not any(map(read, after[feature])):
                yield f"{feature}: the installed file sets a {label}, and this file does not"


def seats_in_use(
    state: PoolState, current: Mapping[str, Mapping[str, int]] | None = None
) -> Counter[str]:
    """Return the seats in use or booked by feature. `current` replaces servers' last reports."""
    pool_held = sum_pool_held_seats(state)
    found = Counter[str]()
    for name, seats in state.table.features.items():
        use = list_reported_use(state, seats)
        for server, own in (current or {}).items():
            use[server] = own.get(name, 0)
        if used := count_seats(state, seats, use, pool_held).in_use_or_booked:
            found[name] = used
    return found


def _licensed_today(
    seats: Mapping[str, SeatSchedule], prices: Mapping[str, PriceSchedule], today: date
) -> _Licensed:
    own = {feature: seats_on_date(plan, today) for feature, plan in seats.items()}
    valid = {product: prices_on_date(plan, today) for product, plan in prices.items()}
    return _Licensed(add_product_seats(own, valid), group_products(valid))


def _cap_schedule(plan: SeatSchedule) -> SeatSchedule:
    """Return a schedule in which more codes add nothing to an uncounted one."""
    steps = [(day, min(seats, UNCOUNTED_SEATS)) for day, seats in plan]
    return (steps[0], *(step for before, step in pairwise(steps) if step[1] != before[1]))


def _describe_fewer_named_users(
    state: PoolState, new: LicenseFile, description: str
) -> Iterator[str]:
    """Yield a line for each feature that fewer people could use on some day."""
    named = {code.feature for code in new.codes if code.named_users}

    def schedule_users(file: LicenseFile) -> dict[str, SeatSchedule]:
        codes = tuple(
            replace(code, count=code.named_users or UNCOUNTED_SEATS, is_uncounted=False)
            for code in file.codes
            if code.feature in named
        )
        part = replace(file, codes=codes)
        return licensed_seat_schedules(part, state.pool, state.pool_day, state.pool_key)

    before = schedule_users(state.license)
    after = schedule_users(new)
    for feature, old in sorted(before.items()):
        for day in sorted({day for day, _ in (*old, *after[feature])}):
            had = seats_on_date(old, day)
            has = seats_on_date(after[feature], day)
            if 0 < has < min(had, UNCOUNTED_SEATS):
                since = f" from {day} on" if day > state.pool_day else ""
                yield (
                    f"{feature}: {format_count(has, 'named user')}{since} with this {description}, "
                    f"instead of {'any number of users' if had >= UNCOUNTED_SEATS else had}"
                )
                break


def _describe_worse_prices(
    before: Mapping[str, PriceSchedule], after: Mapping[str, PriceSchedule], description: str
) -> Iterator[str]:
    """Yield a line for each product that would cost more, or lose a price code, on some day."""
    for product, old in before.items():
        new = after.get(product, ())
        today = old[0][0]
        for day in sorted({day for day, _ in (*old, *new)}):
            had = prices_on_date(old, day)
            has = prices_on_date(new, day)
            if _is_worse(has, had):
                was, now = (format_prices(each) or "no price" for each in (had, has))
                if day == today:
                    yield f"{product}: {was} now; {now} with this {description}"
                else:
                    yield f"{product}: from {day} on, {now}; without this {description} {was}"
                break


def _is_worse(new: PriceCodes, old: PriceCodes) -> bool:
    """Return whether a product's cap falls, or one of its `old` prices has no match in `new`."""
    offered = {price for _, price in new}
    return total_cap(new) < total_cap(old) or not all(
        any(
            price.paid_with == had.paid_with
            and not (is_ever_cheaper(had, price) or levels_more(had, price))
            and not (had.level and price.add_up > had.add_up)
            for price in offered
        )
        for had in {price for _, price in old} - offered
    )


def _warn_about_other_pools(
    state: PoolState, new: LicenseFile, known_names: Container[str]
) -> Iterator[str]:
    """Yield a warning for each new license code that is bound to a different pool.

    Such a code may explain why installing the license would reduce the seats.
    """
    for code in new.codes:
        status = code.status(state.pool, state.pool_day, state.pool_key)
        if status is CodeStatus.OTHER_POOL and code.code not in known_names:
            by_key = code.pool in (None, state.pool)
            whose = "the key of another pool" if by_key else f"the pool `{code.pool}`"
            yield f"{code.feature}: code {code.id} is bound to {whose}, and grants no seats here"


def _describe_differing_options(state: PoolState, new: LicenseFile) -> Iterator[str]:
    """Yield a line for each changed feature whose license codes differ in their options."""
    before = count_seats_by_options(state, state.license)
    for feature, seats in count_seats_by_options(state, new).items():
        if len(seats) > 1 and seats != before.get(feature):
            parts = [f"{_format_count(n)} with {one_line(options)}" for options, n in seats.items()]
            if len(parts) > _MAX_OPTION_SETS:
                parts[_MAX_OPTION_SETS:] = ["and so on"]
            yield (
                f"{feature}: the codes differ in their options, so their seats are counted "
                f"separately: {'; '.join(parts)}"
            )


def _warn_about_similar_names(before: Iterable[str], after: Iterable[str]) -> Iterator[str]:
    """Yield a warning for each new feature whose name differs from another only in case."""
    known = {feature.lower(): feature for feature in before}
    for feature in sorted({*after} - {*before}):
        if (other := known.setdefault(feature.lower(), feature)) != feature:
            yield (
                f"{feature}: differs from {other} only in capitalization, but is a separate "
                "feature with its own seats"
            )


def _reduces_seats(old: SeatSchedule, new: SeatSchedule) -> bool:
    """Return whether the `new` license has fewer seats than the `old` one on any day."""
    return any(seats_on_date(new, day) < seats_on_date(old, day) for day, _ in (*old, *new))


def _describe_reduction(
    feature: str, old: SeatSchedule, new: SeatSchedule, used: int, description: str, unit: str
) -> str:
    """Describe how a feature loses seats, now or later."""
    had = old[0][1]
    has = new[0][1]
    if has >= had:
        return (
            f"{feature}: {_format_seat_schedule(new)}; without this {description} "
            f"{_format_seat_schedule(old)}"
        )
    stay = format_count(used, "stays in use until it is", "stay in use until they are")
    retained = f"; {stay} checked in" if used > has else ""
    now = f"{f'uncounted {unit}s' if had >= UNCOUNTED_SEATS else format_count(had, unit)} now"
    return f"{feature}: {now}, {_format_seat_schedule(new, f' with this {description}')}{retained}"


def _format_count(seats: int) -> str:
    return "uncounted" if seats >= UNCOUNTED_SEATS else str(seats or "none")


def _format_seat_schedule(plan: SeatSchedule, note: str = "") -> str:
    """Format a seat schedule as `40 seats until 2027-01-07, then 20`.

    `note` is inserted after the first number.
    """
    numbers = [_format_count(seats) for _, seats in plan]
    if not note and plan[0][1]:
        numbers[0] += " seat" if plan[0][1] == 1 else " seats"
    numbers[0] += note
    days = [
        f" until {since - timedelta(days=1)}, then " for since, _ in plan[1:_MAX_SCHEDULE_STEPS]
    ]
    more = ", and so on" if len(plan) > _MAX_SCHEDULE_STEPS else ""
    return "".join(map("".join, zip(numbers, [*days, ""], strict=False))) + more


def _new_policy_warnings(state: PoolState, before: _Licensed, after: _Licensed) -> Iterator[str]:
    """Yield the policy warnings that arise only under the new license."""
    if not state.policy.number:
        return
    try:
        policy = read_policy(state.policy.text)
    except TextError:
        return  # A newer release wrote it.
    old, new = ([str(doubt) for doubt in lint_policy(policy, *each)] for each in (before, after))
    for warning in new[:_MAX_LISTED]:
        if warning not in old:
            yield f"policy {state.policy.number}, {warning}"
