"""Finds likely mistakes in license codes.

A code with an option that is `unread` is not signed. All other mistakes are told: `doubts` looks at
one code, when its vendor makes it; `adding_up` looks at all codes of a pool, when a vendor makes a
license file and before a license server installs codes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from datetime import date
from difflib import get_close_matches

from licraft.core.license import OVERDRAFT, REPLACES, LicenseCode
from licraft.licensing.wording import shown
from licraft.values import duration

SHARED_BY = ("id", "user", "host", "display", "project", "app")
"""The values that programs on one seat may have in common, by the option `share`."""

_LEAST_OFFLINE_S = 3600
_EVERY = ("*", "all", "any", "every", "latest", "none")
_TIMES = ("linger", "min_idle", "offline")
_READ_BY_SERVERS = ("share", "share_limit", *_TIMES, OVERDRAFT, REPLACES)
_ID = re.compile(r"[A-Za-z0-9._:-]{1,64}")


class LicenseWarning(UserWarning):
    """A license code, or a register of sales, has a likely mistake."""


def doubts(code: LicenseCode, today: date) -> Iterator[str]:
    """Find likely mistakes in a code that is signed on this day."""
    if code.expires is not None and code.expires < today:
        yield f"the code expired on {code.expires}, so no pool takes it"
    for id in code.replaces or ():
        if id == code.id:
            yield f"the code replaces {id}, which is its own id"
        elif not _ID.fullmatch(id):
            yield f"no code can have the id {shown(id)} that this one replaces"
    if re.search(r"[,;=]|^\s|\s$", code.feature):
        yield f"the feature is called {shown(code.feature)}: several features need a code each"
    if code.version is not None and code.version.lower() in _EVERY:
        yield f"no program has the version {shown(code.version)}: leave it out for every version"
    for name, value in code.options:
        if name in _TIMES and value.strip(" 0.") and not value.strip()[-1].isalpha():
            yield (
                f"the option `{name}` is {shown(value)}, which is in seconds: write {value}s, or"
                f" {value}d for days"
            )
        elif name == "offline" and 0 < duration(value) < _LEAST_OFFLINE_S:
            yield f"the option `offline` is {shown(value)}, less than an hour: a month is 30d"
        elif name not in _READ_BY_SERVERS and (hint := meant(name, _READ_BY_SERVERS)):
            yield f"license servers ignore the option {shown(name)}{hint}"
    if "share_limit" in (options := dict(code.options)) and "share" not in options:
        yield "the option `share_limit` has no effect without `share`"


def unread(name: str, value: str) -> str:
    """Why license servers cannot read the value of an option that is for them; "" if they can."""
    expected = ""
    if name == "share":
        kinds = value.lower().replace(" ", "").split(",")
        if unknown := next((kind for kind in kinds if kind not in SHARED_BY), None):
            hint = meant(unknown, SHARED_BY)
            expected = f"some of {', '.join(SHARED_BY)}{hint}"
    elif name == "share_limit" and not re.fullmatch("[1-9][0-9]{0,5}", value):
        expected = "the most programs on one seat"
    elif name == OVERDRAFT and not re.fullmatch("[1-9][0-9]{0,5}", value):
        expected = "the number of seats that may be used above the licensed ones"
    elif name in _TIMES:
        try:
            duration(value)
        except ValueError as fault:
            expected = str(fault)
    return expected and f"the option `{name}` is {shown(value)}: expected {expected}"


def adding_up(
    codes: Sequence[LicenseCode], today: date, known: frozenset[str] = frozenset()
) -> Iterator[str]:
    """Find codes of one pool whose seats probably add up by mistake, or with unread options.

    Earlier releases have signed such options. Codes whose text is in `known` were told before.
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
            if code.code not in known:
                faults = (unread(name, value) for name, value in code.options)
                yield from (f"{feature}: code {code.id}: {fault}" for fault in faults if fault)
            lacking = [id for id in code.replaces or () if (feature, id) not in ids]
            if lacking and len(rows) > 1 and code.code not in known:
                hint = meant(lacking[0], [other.id for other in rows if other is not code])
                yield (
                    f"{feature}: code {code.id} replaces {lacking[0]}, and no code here has that"
                    f" id{hint}: its {code.count} seats are added to those of the others"
                )
            terms = (code.vendor, code.count, code.version, code.starts, code.expires)
            twin = alike.setdefault((*terms, code.pool, code.pool_key, code.options), code)
            if twin is not code and not {code.code, twin.code} <= known:
                yield (
                    f"{feature}: the codes {twin.id} and {code.id} differ in their id alone, and"
                    f" their seats add up, {code.count} and {code.count}: is it one order, sent"
                    " twice?"
                )


def meant(word: str, known: Collection[str]) -> str:
    """The known word that a mistyped one is like, as the end of a message; empty if none is."""
    near = get_close_matches(word.lower().replace("-", "_"), known, 1, 0.75)
    near = near or get_close_matches(word, known, 1, 0.75)
    return f" (is it {near[0]}?)" if near else ""
