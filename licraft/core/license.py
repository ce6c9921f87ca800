"""License codes and license files as values, and the seats that they grant on a day.

`docs/licenses.rst` has the rules for people. `licraft.licensing` reads files and checks signatures:
here a code comes with the verdict on its signature.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, fields, replace
from datetime import date
from enum import StrEnum
from functools import lru_cache
from operator import attrgetter
from typing import Any

from licraft.core import product_version
from licraft.core.distribution import even_split
from licraft.core.product_version import Versions
from licraft.core.versions import KNOWN

REPLACES = "replaces"
"""The option of a code that names others whose place it takes. It marks codes that add up."""
OVERDRAFT = "overdraft"
"""The option of such a code that allows seats above its number."""
_CODE = re.compile(r"LIC1\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+")


class CodeStatus(StrEnum):
    """Why a license code counts or does not; of several reasons the first is reported."""

    VALID = "valid"
    BAD_SIGNATURE = "bad_signature"
    OTHER_POOL = "other_pool"
    NOT_STARTED = "not_started"
    EXPIRED = "expired"
    SUPERSEDED = "superseded"
    REMOVED = "removed"


@dataclass(slots=True, unsafe_hash=True)
class LicenseCode:
    """One line that a vendor has signed: `count` seats of `feature`. Nothing changes it.

    Python takes eight times as long to make a frozen one, and every server stands still while it
    makes those of a license file.

    `starts` and `expires` are UTC days, and the code counts on both; None sets no bound. `trusted`
    says whether a trusted vendor signed it. `distribution` and `threshold` are not signed: the
    license file adds them to the code.
    """

    code: str
    id: str
    vendor: str
    feature: str
    count: int
    version: str | None = None
    starts: date | None = None
    expires: date | None = None
    pool: str | None = None
    pool_key: str | None = None
    options: tuple[tuple[str, str], ...] = ()
    trusted: bool = True
    distribution: tuple[tuple[str, int], ...] | None = None
    threshold: float | None = None

    @property
    def replaces(self) -> tuple[str, ...] | None:
        """The ids of the codes whose place it takes; None if it takes that of older versions."""
        for name, value in self.options:
            if name == REPLACES:
                return tuple(value.split())
        return None

    @property
    def overdraft(self) -> int:
        """How many seats may be used above `count`."""
        for name, value in self.options:
            if name == OVERDRAFT:
                counts = self.replaces is not None and re.fullmatch("[0-9]{1,7}", value)
                return int(value) if counts else 0
        return 0

    @property
    def program_options(self) -> dict[str, str]:
        """The options that are for programs, and do not say which seats there are."""
        ours = () if self.replaces is None else (REPLACES, OVERDRAFT)
        return {name: value for name, value in self.options if name not in ours}

    def status(self, pool: str, today: date, pool_key: str | None = None) -> CodeStatus:
        """The code's status on a day in a pool, without regard to other codes.

        Without `pool_key` a code that is bound to a pool's key is taken for one of this pool.
        """
        if not self.trusted:
            return CodeStatus.BAD_SIGNATURE
        if self.pool is not None and self.pool != pool:
            return CodeStatus.OTHER_POOL
        if pool_key is not None and self.pool_key not in (None, pool_key):
            return CodeStatus.OTHER_POOL
        if self.starts is not None and today < self.starts:
            return CodeStatus.NOT_STARTED
        if self.expires is not None and today > self.expires:
            return CodeStatus.EXPIRED
        return CodeStatus.VALID


_but_text = attrgetter(*(field.name for field in fields(LicenseCode)[1:]))
"""All of a code after its first field, which is its text."""


@dataclass(frozen=True, slots=True)
class LicenseFile:
    """A license file. Of the pool's files the one with the greater `sequence` wins."""

    pool: str | None
    sequence: int
    text: str
    codes: tuple[LicenseCode, ...]

    @property
    def sha256(self) -> str:
        """SHA-256 of the text, in hexadecimal; empty for no text."""
        return text_digest(self.text)

    def says_the_same(self, other: LicenseFile) -> bool:
        """Whether two files differ at most in layout and comments."""
        if self.text == other.text:
            return True
        mine, theirs = (
            (file.pool, file.sequence, [(c.code, c.distribution, c.threshold) for c in file.codes])
            for file in (self, other)
        )
        return mine == theirs


NO_LICENSE = LicenseFile(pool=None, sequence=0, text="", codes=())


@lru_cache(maxsize=8)
def text_digest(text: str) -> str:
    """SHA-256 of a license file's text, in hexadecimal; empty for no text."""
    return hashlib.sha256(text.encode()).hexdigest() if text else ""


def packed(license: LicenseFile) -> LicenseFile:
    """The file for the log, in which each code stands only once, in the text of the file.

    Codes are most of a large file. A file whose text has other codes too, or has them wrapped over
    several lines, stays as it is.
    """
    if _CODE.findall(license.text) != [code.code for code in license.codes]:
        return license
    return replace(license, codes=tuple(replace(code, code="") for code in license.codes))


def unpacked(license: LicenseFile) -> LicenseFile:
    """The whole file of one that was `packed`; any other stays as it is."""
    if not license.codes or any(code.code for code in license.codes):
        return license
    found = _CODE.findall(license.text)
    if len(found) != len(license.codes):
        return license
    # A tenth of the time that `dataclasses.replace` takes, for which every server stands still.
    codes = tuple(
        LicenseCode(text, *_but_text(code)) for code, text in zip(license.codes, found, strict=True)
    )
    return replace(license, codes=codes)


@dataclass(slots=True)
class Entitlement:
    """The seats that the codes of one feature grant together on one day.

    `shares` are the distributions of the codes, added up. An empty name has the seats of codes
    without one. `distribution` is the same with those seats split evenly over today's servers. Both
    are empty if no code has a distribution.

    `versions` says how many of the seats there are up to each version. `overdraft` seats may be
    used above `count`, and are in `versions` too.

    If no code is valid, `status`, `version` and the dates are those of the last code in the file,
    and of others with its status.
    """

    feature: str
    count: int
    status: CodeStatus
    version: str | None
    starts: date | None
    expires: date | None
    threshold: float | None
    shares: tuple[tuple[str, int], ...]
    distribution: tuple[tuple[str, int], ...]
    versions: Versions = ()
    overdraft: int = 0


def first_order(version: str) -> tuple[tuple[int, str], ...]:
    """The order of versions in a pool with a server of the first release."""
    parts = version.strip().split(".")
    return tuple((int(p), "") if p.isascii() and p.isdigit() else (0, p) for p in parts)


def code_statuses(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> list[CodeStatus]:
    """The status of each code of a file; a valid code is superseded where another takes its place.

    A code takes the place of the codes that it names. One that names none, not even nobody, is of
    the first release: it takes that of all others of that kind for an older version.

    By `state_version`, that of the pool's state, all its servers decide alike.
    """
    order: Callable[[str], Any] = product_version.order if state_version >= 2 else first_order
    codes = license.codes
    alone = [code.status(pool, today, pool_key) for code in codes]
    by_name = [state_version >= 2 and code.replaces is not None for code in codes]
    named = _named(codes, alone) if any(by_name) else set()
    if all(by_name) and not named:
        return alone
    keys = [order(code.version) if code.version else () for code in codes]
    newest: dict[str, Any] = {}
    for code, status, key, marked in zip(codes, alone, keys, by_name, strict=True):
        if status is CodeStatus.VALID and not marked:
            newest[code.feature] = max(newest.get(code.feature, key), key)
    return [
        CodeStatus.SUPERSEDED
        if status is CodeStatus.VALID
        and ((code.feature, code.id) in named or (not marked and key < newest[code.feature]))
        else status
        for code, status, key, marked in zip(codes, alone, keys, by_name, strict=True)
    ]


def _named(codes: Sequence[LicenseCode], alone: Sequence[CodeStatus]) -> set[tuple[str, str]]:
    """The feature and id of each code whose place a valid one takes, or one that this replaces."""
    found: set[tuple[str, str]] = set()
    if not any(code.replaces for code in codes):
        return found
    replaces = {(code.feature, code.id): code.replaces or () for code in codes}
    for code, status in zip(codes, alone, strict=True):
        own = (code.feature, code.id)
        # Of codes that name each other, the first stays.
        todo = list(replaces[own]) if status is CodeStatus.VALID and own not in found else []
        while todo:
            other = (code.feature, todo.pop())
            if other != own and other not in found:
                found.add(other)
                todo += replaces.get(other, ())
    return found


def counts(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> dict[str, int]:
    """How many seats a license file grants of each of its features, without overdrafts."""
    found = dict.fromkeys([code.feature for code in license.codes], 0)
    statuses = code_statuses(license, pool, today, pool_key, state_version)
    for code, status in zip(license.codes, statuses, strict=True):
        if status is CodeStatus.VALID:
            found[code.feature] += code.count
    return found


def entitlements(
    license: LicenseFile,
    pool: str,
    today: date,
    servers: Sequence[str] = (),
    pool_key: str | None = None,
    state_version: int = KNOWN,
) -> dict[str, Entitlement]:
    """The entitlement of each feature in a license file, also of one without a valid code.

    Seats of codes without a distribution are split over `servers`. `state_version` is as for
    `code_statuses`.
    """
    by_feature: dict[str, list[tuple[LicenseCode, CodeStatus]]] = {}
    for code, status in zip(
        license.codes, code_statuses(license, pool, today, pool_key, state_version), strict=True
    ):
        by_feature.setdefault(code.feature, []).append((code, status))
    return {
        feature: _entitlement(feature, rows, servers, state_version)
        for feature, rows in sorted(by_feature.items())
    }


def _entitlement(
    feature: str,
    rows: list[tuple[LicenseCode, CodeStatus]],
    servers: Sequence[str],
    state_version: int,
) -> Entitlement:
    if len(rows) == 1 and rows[0][0].distribution is None:
        return _of_one_code(*rows[0], state_version)
    valid = [code for code, status in rows if status is CodeStatus.VALID]
    status = CodeStatus.VALID if valid else rows[-1][1]
    shown = [code for code, its in rows if its is status]
    expires = _latest if status is CodeStatus.EXPIRED else _earliest
    shares = _shares(valid)
    versions = _versions(valid) if state_version >= 2 else ()
    return Entitlement(
        feature=feature,
        count=sum([code.count for code in valid]),
        status=status,
        version=(versions[-1][0] or None) if versions else shown[-1].version,
        starts=_latest([code.starts for code in shown]),
        expires=expires([code.expires for code in shown]),
        threshold=next((c.threshold for c in shown if c.threshold is not None), None),
        shares=tuple(sorted(shares.items())),
        distribution=tuple(sorted(_distribution(shares, servers).items())) if shares else (),
        versions=versions,
        overdraft=sum([code.overdraft for code in valid]) if state_version >= 2 else 0,
    )


def _of_one_code(code: LicenseCode, status: CodeStatus, state_version: int) -> Entitlement:
    """The same for a feature that has one code, without a distribution.

    Nearly all have, and there may be 5,000 features, for which every server stands still.
    """
    valid = status is CodeStatus.VALID
    counted = valid and state_version >= 2
    overdraft = code.overdraft if counted and code.options else 0
    return Entitlement(
        code.feature,
        code.count if valid else 0,
        status,
        (code.version or None) if counted else code.version,
        code.starts,
        code.expires,
        code.threshold,
        shares=(),
        distribution=(),
        versions=((code.version or "", code.count + overdraft),) if counted else (),
        overdraft=overdraft,
    )


def _versions(codes: list[LicenseCode]) -> Versions:
    """How many seats there are up to each version, the oldest first."""
    found: dict[Any, tuple[str, int]] = {}
    for code in codes:
        reach = product_version.reach(code.version or "")
        _, seats = found.get(reach, ("", 0))
        found[reach] = (code.version or "", seats + code.count + code.overdraft)
    return tuple(found[reach] for reach in sorted(found))


def _shares(codes: list[LicenseCode]) -> dict[str, int]:
    """Add up the distributions of codes; an empty name has the seats of codes without one."""
    if all(code.distribution is None for code in codes):
        return {}
    total: dict[str, int] = {}
    for code in codes:
        evenly = (("", code.count),)
        for server, seats in evenly if code.distribution is None else code.distribution:
            total[server] = total.get(server, 0) + seats
    return total


def _distribution(shares: dict[str, int], servers: Sequence[str]) -> dict[str, int]:
    """The seats for each server, when those under the empty name are split over `servers`."""
    even = even_split(shares.get("", 0), servers) if "" in shares else {}
    named = {server: seats for server, seats in shares.items() if server}
    return {name: even.get(name, 0) + named.get(name, 0) for name in even | named}


def _latest(days: Iterable[date | None]) -> date | None:
    known = [day for day in days if day is not None]
    return max(known) if known else None


def _earliest(days: Iterable[date | None]) -> date | None:
    known = [day for day in days if day is not None]
    return min(known) if known else None
