"""Finds the terms in which a license code grants more than the codes that it replaces.

A customer can keep any code, so vendors should see every widened term before they send it.
"""

import math
from collections.abc import Iterator, Sequence
from datetime import date

from licraft.core.licenses.license import LicenseCode
from licraft.core.prices import Price
from licraft.core.product_version import version_coverage_sort_key
from licraft.licensing.license_models import shown_count
from licraft.licensing.prices import format_price, is_ever_cheaper, levels_more
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS
from licraft.util.value_parsing import format_duration, parse_duration

_DEFAULT_OFFLINE = "30d"


def find_wider_terms(new: LicenseCode, old: Sequence[LicenseCode], today: date) -> dict[str, str]:
    """Describe each term of `new` that is wider than in the `old` codes, by the term's name.

    Only the application knows what its options mean, so any change to them is included.
    """
    found: dict[str, list[str]] = {}
    for term, change in _compare_codes(new, old, today):
        found.setdefault(term, []).append(change)
    return {term: "; ".join(dict.fromkeys(changes)) for term, changes in found.items()}


def describe_return(new: LicenseCode, old: LicenseCode) -> str:
    """Return the warning that a replaced code outlasts its replacement."""
    until = f"until {old.expires}" if old.expires else "with no expiry"
    return (
        f"{old.id} becomes valid again after {new.expires}, {until}: to end a sale, use "
        "`licraft vendor cancel`"
    )


def outlasts(old: LicenseCode, new: LicenseCode) -> bool:
    """Return whether a replaced code is unexpired after the last day of its replacement."""
    return (old.expires or date.max) > (new.expires or date.max)


def _compare_codes(
    new: LicenseCode, old: Sequence[LicenseCode], today: date
) -> Iterator[tuple[str, str]]:
    if new.count > (seats := sum(code.count for code in old)):
        term = "uncounted" if new.is_uncounted else "count"
        yield term, f"seats {seats} -> {shown_count(new)}"
    users = sum(code.named_users for code in old)
    if all(code.named_users for code in old) and (new.named_users or math.inf) > users:
        yield "named_users", f"named users {users} -> {new.named_users or 'anyone'}"
    if new.overdraft > (seats := sum(code.overdraft for code in old)):
        yield "options", f"overdraft {seats} -> {new.overdraft}"
    if new.price:
        yield from _compare_prices(new, new.price, old)
    for code in old:
        if code.starts and max(new.starts or today, today) < code.starts:
            yield "starts", f"starts {code.starts} -> {new.starts or 'immediately'}"
        if (new.expires or date.max) > (code.expires or date.max):
            yield "expires", f"expires {code.expires} -> {new.expires or 'never'}"
        before, after = (version_coverage_sort_key(each.version or "") for each in (code, new))
        if after > before:
            yield "version", f"version {code.version} -> {new.version or 'every version'}"
        yield from _compare_pools(new, code)
        yield from _compare_limits(new, code)
        yield from _compare_models(new, code)
        yield from (("options", change) for change in _compare_options(new, code))


def _compare_prices(
    new: LicenseCode, price: Price, old: Sequence[LicenseCode]
) -> Iterator[tuple[str, str]]:
    caps = [code.price.cap or math.inf for code in old if code.price]
    if caps and (price.cap or math.inf) > sum(caps):
        yield "count", f"cap {sum(caps)} -> {price.cap or 'none'}"
    for code in old:
        if (before := code.price) is None:
            yield "price", f"seats {shown_count(code)} -> {format_price(new)}"
            continue
        if price.paid_with != before.paid_with:
            yield "paid_with", f"paid with {before.paid_with} -> {price.paid_with}"
        if is_ever_cheaper(price, before):
            yield "price", f"price {before.text} -> {price.text}"
        if levels_more(price, before):
            yield "level", f"level {','.join(before.level) or 'none'} -> {','.join(price.level)}"
        if before.add_up and price.level and not price.add_up:
            yield "add_up", "seats are no longer added up"


def _compare_pools(new: LicenseCode, old: LicenseCode) -> Iterator[tuple[str, str]]:
    if old.pool not in (None, new.pool):
        yield "pool", f"pool {old.pool} -> {new.pool or 'any pool'}"
    if old.pool_key and old.pool_key != new.pool_key:
        key = f"{new.pool_key[:8]}..." if new.pool_key else "any pool"
        yield "pool_key", f"pool key {old.pool_key[:8]}... -> {key}"


def _compare_limits(new: LicenseCode, old: LicenseCode) -> Iterator[tuple[str, str]]:
    if old.max_ttl and (new.max_ttl or math.inf) > old.max_ttl:
        ttl = format_duration(new.max_ttl) if new.max_ttl else "unlimited"
        yield "max_ttl", f"max_ttl {format_duration(old.max_ttl)} -> {ttl}"
    if old.no_write_off and not new.no_write_off:
        yield "no_write_off", "write-offs forbidden -> allowed"
    before, after = (
        DEFAULT_GRACE_DAYS if code.grace_days is None else code.grace_days for code in (old, new)
    )
    if after > before:
        yield "grace_days", f"grace_days {before} -> {after}"


def _compare_models(new: LicenseCode, old: LicenseCode) -> Iterator[tuple[str, str]]:
    if old.machine not in (None, new.machine):
        other = new.machine or ("any machine" if new.is_local else "a pool")
        yield "machine", f"machine {old.machine} -> {other} (the old code keeps working)"
    if new.is_local and not old.is_local:
        yield "machine", "a pool -> no server (the pool keeps the old code's seats)"
    if old.trial_days and (new.trial_days or math.inf) > old.trial_days:
        days = f"{new.trial_days}d" if new.trial_days else "no trial"
        yield "trial_days", f"trial {old.trial_days}d -> {days}"
    if old.trial_days and new.trial_days:
        yield "id", "a new ID starts the trial again on every machine"
    if old.named_users and new.named_users and new.reassign_s < old.reassign_s:
        before, after = (format_duration(code.reassign_s) for code in (old, new))
        yield "reassign_after", f"reassign_after {before} -> {after}"


def _compare_options(new: LicenseCode, old: LicenseCode) -> Iterator[str]:
    before = old.program_options
    after = new.program_options
    for name in sorted(before.keys() | after.keys()):
        was = before.get(name)
        now = after.get(name)
        if name == "offline":
            was, now = (_DEFAULT_OFFLINE if value is None else value for value in (was, now))
            if _parse_offline_s(now) <= _parse_offline_s(was):
                continue
        if was != now:
            values = ("not set" if value is None else repr(value) for value in (was, now))
            yield f"option {name} {' -> '.join(values)}"


def _parse_offline_s(value: str) -> float:
    try:
        return parse_duration(value)
    except ValueError:
        return 0.0  # Servers and clients read a malformed duration as 0.
