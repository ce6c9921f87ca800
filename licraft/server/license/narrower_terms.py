"""Finds the terms in which a license allows less than the installed one, on any day.

Every field of `LicenseCode` and every option is a term, unless `_COMPARED_ELSEWHERE` lists it. Any
change of a term counts as narrower, unless `_COVERS` knows which values are at least as good. A new
field is therefore reported without a change to this module.
"""

import math
import operator
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import fields
from datetime import date
from itertools import islice
from typing import Any

from licraft.core.counting.leased_license import list_statuses
from licraft.core.licenses import editions
from licraft.core.licenses.license import UNCOUNTED_SEATS, CodeStatus, LicenseCode, LicenseFile
from licraft.core.licenses.license_expiry import group_codes_by_feature, schedule_dates
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key
from licraft.licensing.codes import vendor_of
from licraft.licensing.keys import VendorPublicKey
from licraft.licensing.quoting import one_line
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS
from licraft.server.license import terms
from licraft.util.value_parsing import format_duration

_COMPARED_ELSEWHERE = {
    *("code", "id", "feature"),  # These only identify a code.
    *("starts", "expires", "pool", "trusted"),  # These determine the valid codes of each day.
    *("count", "is_uncounted", "named_users", "price", "distribution", "threshold"),  # `preview`
    *("options", "vendor", "signer"),  # Each option is a term, and so is each signer.
}
_FIELDS = [each.name for each in fields(LicenseCode) if each.name not in _COMPARED_ELSEWHERE]
_MAX_VALUES = 16
"""How many lost values of one term are examined. A feature can have 5,000 different codes."""

type _Covers = Callable[[Any, Any], bool]
"""Returns whether a term's new value (the first argument) allows all that its old value does."""
type _Amounts = list[tuple[dict[str, Any], int]]
"""The terms of each code, with the seats or named users that it has."""


def _ranked_by(rank: Callable[[Any], Any]) -> _Covers:
    return lambda new, old: bool(rank(new) >= rank(old))


def _parse_seconds(value: str | None, default_s: float = 0.0) -> float:
    return default_s if value is None else terms.parse_duration_option({"": value}, "")


def _shares_as_much(new: str | None, old: str | None) -> bool:
    now, before = (set(terms.share_attributes({editions.SHARE: each or ""})) for each in (new, old))
    return not before or (bool(now) and now <= before)


_COVERS: dict[str, _Covers] = {
    "version": _ranked_by(lambda version: version_coverage_sort_key(version or "")),
    "pool_key": _ranked_by(bool),
    "max_ttl": _ranked_by(lambda ttl_s: ttl_s or math.inf),
    "no_write_off": operator.le,
    "grace_days": operator.ge,
    "reassign_after": lambda new, old: new is None or old is None or new <= old,
    "option offline": _ranked_by(lambda text: _parse_seconds(text, terms.DEFAULT_MAX_OFFLINE_S)),
    "option linger": _ranked_by(lambda text: -_parse_seconds(text)),
    "option min_idle": _ranked_by(lambda text: -_parse_seconds(text)),
    "option share": _shares_as_much,
    "option share_limit": _ranked_by(lambda n: terms.share_limit({editions.SHARE_LIMIT: n or ""})),
}


def describe_narrower_terms(
    state: PoolState, new: LicenseFile, keys: Sequence[VendorPublicKey], description: str
) -> Iterator[str]:
    """Yield a line for each feature and term, for the first day on which the term is narrower."""
    new_codes = group_codes_by_feature(new)
    for feature, before in sorted(group_codes_by_feature(state.license).items()):
        after = new_codes.get(feature, ())
        if before == after or not after:
            continue
        signers = {c.code: vendor_of(c, keys) for c in (*before, *after) if c.pool_key}
        lines: dict[str, str] = {}
        for day in schedule_dates(before + after, state.pool_day):
            since = f" from {day} on" if day > state.pool_day else ""
            found = _compare_codes(_keep_valid(state, before, day), _keep_valid(state, after, day))
            if len(set(signers.values())) > 1:
                found |= _compare_signers(
                    *(_count_provable(state, codes, day, signers) for codes in (before, after))
                )
            for term, change in found.items():
                lines.setdefault(term, f"{feature}: with this {description}{since}, {change}")
        yield from lines.values()


def _keep_valid(state: PoolState, codes: Sequence[LicenseCode], day: date) -> list[LicenseCode]:
    pairs = zip(codes, list_statuses(state, codes, day), strict=True)
    return [code for code, status in pairs if status is CodeStatus.VALID]


def _compare_codes(before: list[LicenseCode], after: list[LicenseCode]) -> dict[str, str]:
    """Describe the narrower terms among one feature's valid codes, by term."""
    found: dict[str, str] = {}
    if set(before) <= set(after):
        return found
    for way in dict.fromkeys(map(_paid_with, before)):
        old = [code for code in before if _paid_with(code) == way]
        new = [code for code in after if _paid_with(code) == way]
        measures: dict[str, Callable[[LicenseCode], int]] = {"seats": _count_seats}
        if all(code.named_users for code in (*old, *new)):
            measures["named users"] = operator.attrgetter("named_users")
        for unit, measure in measures.items():
            had = [(_read_terms(code), measure(code)) for code in old]
            has = [(_read_terms(code), measure(code)) for code in new]
            found |= _compare_amounts(had, has, unit)
    was, now = (sum(code.overdraft for code in codes) for codes in (before, after))
    if now < was and after and not any(code.is_uncounted for code in after):
        found["overdraft"] = f"the overdraft is {now} instead of {was}"
    return found


def _paid_with(code: LicenseCode) -> str:
    return code.price.paid_with if code.price else ""


def _count_seats(code: LicenseCode) -> int:
    return (code.price.cap or UNCOUNTED_SEATS) if code.price else code.count


def _read_terms(code: LicenseCode) -> dict[str, Any]:
    found = {name: getattr(code, name) for name in _FIELDS}
    found["grace_days"] = DEFAULT_GRACE_DAYS if code.grace_days is None else code.grace_days
    found["reassign_after"] = code.reassign_s if code.named_users else None
    return found | {f"option {name}": value for name, value in code.program_options.items()}


def _compare_amounts(had: _Amounts, has: _Amounts, unit: str) -> dict[str, str]:
    names = dict.fromkeys(name for values, _ in (*had, *has) for name in values)
    varying = [name for name in names if len(_sum_by_values([*had, *has], [name])) > 1]
    found = {name: text for name in varying if (text := _describe_loss(had, has, [name], unit))}
    # Codes may also exchange terms, so that only a combination is lost.
    if not found and (text := _describe_loss(had, has, varying, unit)):
        found["combination"] = text
    return found


def _sum_by_values(amounts: _Amounts, names: list[str]) -> Counter[tuple[Any, ...]]:
    sums = Counter[tuple[Any, ...]]()
    for values, amount in amounts:
        sums[tuple(map(values.get, names))] += amount
    return sums


def _describe_loss(had: _Amounts, has: _Amounts, names: list[str], unit: str) -> str:
    """Describe the values of some terms that fewer seats have, beyond a fall of the total."""
    old = _sum_by_values(had, names)
    new = _sum_by_values(has, names)
    checks = [_COVERS.get(name, operator.eq) for name in names]

    def count_covering(sums: Counter[tuple[Any, ...]], wanted: tuple[Any, ...]) -> int:
        return _add(n for own, n in sums.items() if all(map(operator.call, checks, own, wanted)))

    losses = []
    for values in islice(old - new, _MAX_VALUES):
        was = count_covering(old, values)
        now = count_covering(new, values)
        if now < min(was, _add(new.values())):
            lost = _format_values(names, values)
            if not now and len(new) == 1:
                losses.append(f"{_format_values(names, next(iter(new)))} instead of {lost}")
            else:
                losses.append(f"the {unit} with {lost} {_format_fall(was, now)}")
    return "; ".join(losses)


def _count_provable(
    state: PoolState, codes: Sequence[LicenseCode], day: date, signers: dict[str, str]
) -> dict[str, int]:
    """Count the seats that each vendor key proves. Other keys' codes do not supersede them."""
    by_signer: dict[str, list[LicenseCode]] = {}
    for code in codes:
        if code.code in signers:
            by_signer.setdefault(signers[code.code], []).append(code)
    return {
        signer: _add(map(_count_seats, _keep_valid(state, own, day)))
        for signer, own in by_signer.items()
    }


def _compare_signers(had: dict[str, int], has: dict[str, int]) -> dict[str, str]:
    return {
        f"signer {signer}": f"the seats proved by vendor key {signer} {_format_fall(was, now)}"
        for signer, was in had.items()
        if (now := has.get(signer, 0)) < min(was, _add(has.values()))
    }


def _add(amounts: Iterable[int]) -> int:
    return min(UNCOUNTED_SEATS, sum(amounts))


def _format_fall(was: int, now: int) -> str:
    return f"fall from {'any number' if was == UNCOUNTED_SEATS else was} to {now or 'none'}"


def _format_values(names: list[str], values: tuple[Any, ...]) -> str:
    return " and ".join(map(_format_value, names, values))


def _format_value(name: str, value: Any) -> str:
    if name == "pool_key":
        return "license proofs" if value else "no license proofs (not bound to the pool key)"
    if name == "no_write_off":
        return "write-offs forbidden" if value else "write-offs allowed"
    if value is None:
        return "any version" if name == "version" else f"no {one_line(name)}"
    if name in ("max_ttl", "reassign_after"):
        return f"{name} {format_duration(value)}"
    return one_line(f"{name}={value}" if name.startswith("option ") else f"{name} {value}")
