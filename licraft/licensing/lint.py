"""Detection of likely mistakes in license codes.

An invalid option value (`check_option_value`) prevents a code from being signed. All other mistakes
are warnings. `lint_license_code` checks a single code when its vendor creates it.
`lint_pool_license_codes` checks all codes of a pool together, when a vendor creates a license file
and before a server installs codes.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from datetime import date
from difflib import get_close_matches

from licraft.core.licenses.editions import SERVER_OPTIONS
from licraft.core.licenses.license import OVERDRAFT, REPLACES, LicenseCode
from licraft.licensing.quoting import shown
from licraft.offline.machine_id import find_weakness
from licraft.util.plurals import format_count
from licraft.util.value_parsing import parse_duration

SHARE_ATTRIBUTES = ("id", "user", "host", "display", "project", "app")
"""The client attributes by which the `share` option lets several applications use one seat."""

_MIN_OFFLINE_S = 3600
_WILDCARD_VERSIONS = ("*", "all", "any", "every", "latest", "none")
_DURATION_OPTIONS = ("linger", "min_idle", "offline")
_SERVER_OPTIONS = (*sorted(SERVER_OPTIONS), OVERDRAFT, REPLACES)
_ID = re.compile(r"[A-Za-z0-9._:-]{1,64}")


class LicenseWarning(UserWarning):
    """A warning about a likely mistake in a license code or in a sales register."""


def lint_license_code(code: LicenseCode, today: date) -> Iterator[str]:
    """Yield a warning for each likely mistake in a license code being signed `today`."""
    if code.expires is not None and code.expires < today:
        who = "application" if code.is_local else "pool"
        yield f"the code expired on {code.expires}, so no {who} will accept it"
    if code.is_local:
        yield from _lint_local_code(code, today)
    for id in code.replaces or ():
        if id == code.id:
            yield f"the code replaces {id}, which is its own id"
        elif not _ID.fullmatch(id):
            yield f"the code replaces {shown(id)}, which is not a valid code id"
    if re.search(r"[,;=]|^\s|\s$", code.feature):
        yield (
            f"the feature name {shown(code.feature)} looks like a list: each feature needs "
            "its own code"
        )
    if code.version is not None and code.version.lower() in _WILDCARD_VERSIONS:
        yield (
            f"{shown(code.version)} is not a version number: omit the version to cover all versions"
        )
    for name, value in code.options:
        if name in _DURATION_OPTIONS and value.strip(" 0.") and not value.strip()[-1].isalpha():
            yield (
                f"the option `{name}` is {shown(value)}, which is in seconds: write {value}s, or"
                f" {value}d for days"
            )
        elif name == "offline" and 0 < parse_duration(value) < _MIN_OFFLINE_S:
            yield f"the option `offline` is {shown(value)}, less than an hour: a month is 30d"
        elif name not in _SERVER_OPTIONS and (hint := suggest_spelling(name, _SERVER_OPTIONS)):
            yield f"license servers ignore the option {shown(name)}{hint}"
    if "share_limit" in (options := dict(code.options)) and "share" not in options:
        yield "the option `share_limit` has no effect without `share`"


def _lint_local_code(code: LicenseCode, today: date) -> Iterator[str]:
    if code.replaces and code.starts and code.starts > today:
        yield f"the code starts on {code.starts}: the customer needs the current code until then"
    if code.machine and (weakness := find_weakness(code.machine)):
        yield weakness
    for name in code.program_options:
        if name in _SERVER_OPTIONS:
            yield f"the option `{name}` has no effect without a license server"
    if code.grace_days is not None and code.expires is None:
        yield "`grace_days` has no effect without `expires`"


def check_option_value(name: str, value: str) -> str:
    """Return an error message if a license code option has an invalid value, or else "".

    Only the options that license servers interpret, such as `share`, are checked.
    """
    expected = ""
    if name == "share" and value.strip():  # An empty value turns sharing off.
        kinds = value.lower().replace(" ", "").split(",")
        if unknown := [kind for kind in kinds if kind not in SHARE_ATTRIBUTES]:
            hint = suggest_spelling(unknown[0], SHARE_ATTRIBUTES)
            expected = f"some of {', '.join(SHARE_ATTRIBUTES)}{hint}"
    elif name == "share_limit" and not re.fullmatch("[1-9][0-9]{0,5}", value):
        expected = "the maximum number of applications that share one seat, from 1 to 999999"
    elif name == OVERDRAFT and not re.fullmatch("[1-9][0-9]{0,5}", value):
        expected = (
            "the number of seats that may be used beyond the licensed count, from 1 to 999999"
        )
    elif name in _DURATION_OPTIONS:
        try:
            parse_duration(value)
        except ValueError as error:
            expected = str(error)
    return expected and f"the option `{name}` is {shown(value)}: expected {expected}"


def lint_pool_license_codes(
    codes: Sequence[LicenseCode], today: date, known_names: frozenset[str] = frozenset()
) -> Iterator[str]:
    """Yield a warning for each likely mistake in a pool's set of license codes.

    One mistake is seats that add up unintentionally, as when an order was sent twice. Another is an
    invalid option value, which earlier licraft releases did not reject when signing.

    `known_names` holds the text of codes that were checked before, so that their warnings are not
    repeated.
    """
    ids = {(code.feature, code.id) for code in codes}
    replaced = {(code.feature, id) for code in codes for id in code.replaces or ()}
    counting: dict[str, list[LicenseCode]] = {}
    for code in codes:
        if (code.feature, code.id) not in replaced and (code.expires or today) >= today:
            counting.setdefault(code.feature, []).append(code)
    for feature, rows in counting.items():
        alike: dict[tuple[object, ...], LicenseCode] = {}
        for code in rows:
            if code.code not in known_names:
                faults = (check_option_value(name, value) for name, value in code.options)
                yield from (f"{feature}: code {code.id}: {fault}" for fault in faults if fault)
            missing = _list_missing_predecessors(code, ids)
            if missing and len(rows) > 1 and code.code not in known_names:
                hint = suggest_spelling(
                    missing[0], [other.id for other in rows if other is not code]
                )
                effect = (
                    f"its {format_count(code.count, 'seat is', 'seats are')} added to those of the "
                    "others"
                    if code.price is None and not code.is_uncounted
                    else "the other codes stay valid"
                )
                yield (
                    f"{feature}: code {code.id} replaces {missing[0]}, and no code here has that"
                    f" id{hint}: {effect}"
                )
            terms = (code.vendor, code.count, code.price, code.version, code.starts, code.expires)
            binding = (code.pool, code.pool_key, code.named_users)
            twin = alike.setdefault((*terms, *binding, code.options), code)
            what, count = ("caps", code.price.cap) if code.price else ("seats", code.count)
            if code.is_uncounted:
                what = "named users"
                count = code.named_users
            if count and twin is not code and not {code.code, twin.code} <= known_names:
                yield (
                    f"{feature}: the codes {twin.id} and {code.id} differ only in their id, and "
                    f"their {what} add up ({count} + {count}): was the same order sent twice?"
                )


def suggest_spelling(word: str, known_names: Collection[str]) -> str:
    """Return a suffix that suggests the closest of `known_names`, or "" if none is close."""
    near = get_close_matches(word.lower().replace("-", "_"), known_names, 1, 0.75)
    near = near or get_close_matches(word, known_names, 1, 0.75)
    return f" (did you mean {near[0]}?)" if near else ""


def _list_missing_predecessors(code: LicenseCode, ids: Collection[tuple[str, str]]) -> list[str]:
    """Return the IDs that `code` replaces and that are not among the features and `ids` of a pool.

    An upgrade also replaces an order's renewals, such as `order-2:2031-12-31`. A pool that has
    any code of that order need not have the others.
    """
    replaced = code.replaces or ()
    orders = {id.partition(":")[0] for id in replaced if (code.feature, id) in ids}
    return [id for id in replaced if id.partition(":")[0] not in orders]
