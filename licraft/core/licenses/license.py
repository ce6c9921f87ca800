"""License codes and license files as values, and the seats that they grant on a given day.

A license code is one vendor-signed line of a license file. `licraft.licensing` parses files and
verifies signatures; in this module a license code already carries the result of that verification.
`docs/sell/licenses.rst` describes the rules for users.
"""

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import date
from enum import StrEnum
from functools import lru_cache
from operator import attrgetter
from typing import Any

from licraft.core import product_version
from licraft.core.licenses.named_users import DEFAULT_REASSIGN_S
from licraft.core.prices import Price
from licraft.core.product_version import SeatsByVersion
from licraft.core.seat_distribution import split_seats_evenly
from licraft.core.state_version import LATEST_STATE_VERSION, added_in_version

REPLACES = "replaces"
"""The option that lists the codes that a code replaces. Codes that have it are cumulative."""
OVERDRAFT = "overdraft"
"""The option that allows seats beyond a code's count. It applies only along with `REPLACES`."""
CANCELS = "cancels"
"""The option in which a cancellation names the ID of its code."""
LAST_DAY = "last_day"
"""The option with a canceled sale's last day. The cancellation of a moved code has none."""
CANCELLATION_EXPIRES = date(2000, 1, 1)
"""The `expires` of every cancellation, so that earlier releases take it for an expired code."""
CANCELS_SINCE = 9
"""The state version from which a pool applies cancellations (`licensing.cancellations`)."""
UNCOUNTED_SEATS = 10**9
"""The seats that stand for no limit, so that an uncounted feature needs no rules of its own.

Text for people never shows this number, or a server's part of it.
"""
_CODE = re.compile(r"LIC1\.[A-Za-z0-9_-]+\.[A-Za-z0-9_-]+")
_VERSION_ORDER_SINCE = 2
"""The state version from which `version_sort_key` replaces `legacy_version_key`."""
_CODES_ADD_UP_SINCE = 2
"""The state version from which codes with `REPLACES` add up by version, and allow overdraft."""


class CodeStatus(StrEnum):
    """Whether a license code is valid, or why not.

    If several reasons apply, the one that is listed first is used.
    """

    VALID = "valid"
    BAD_SIGNATURE = "bad_signature"
    OTHER_POOL = "other_pool"
    NOT_STARTED = "not_started"
    EXPIRED = "expired"
    SUPERSEDED = "superseded"
    REMOVED = "removed"
    CANCELED = "canceled"


@dataclass(slots=True, unsafe_hash=True)
class LicenseCode:
    """One vendor-signed line that grants `count` seats of `feature`. Treat it as immutable.

    `starts` and `expires` are inclusive UTC dates, and None means unbounded. `trusted` is true if a
    trusted vendor signed the code. `distribution` and `threshold` are not signed: they come from
    the license file. `distribution` is the number of seats for each server, and `threshold` is the
    borrowing threshold.

    `code` is the code itself, without any surrounding text. `id`, `vendor`, `version`, `pool`,
    `pool_key` and `options` (name-value pairs) are its fields. `price` is None except for a price
    code, and has `paid_with`, `text` (such as "25"), `cap`, `level`, `add_up`, `order` and
    `units_for(count)`.

    The class is not frozen because frozen instances take eight times as long to create, and every
    server is blocked while it creates the codes of a license file.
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
    max_ttl: int | None = field(default=None, metadata=added_in_version(4))
    """The longest time to live, in seconds, that a seat with a license proof may get."""
    no_write_off: bool = field(default=False, metadata=added_in_version(4))
    """Whether administrators are forbidden to write off site seats and proved offline seats."""
    grace_days: int | None = field(default=None, metadata=added_in_version(4))
    """For how many days after `expires` a client keeps a seat. None stands for the default."""
    price: Price | None = field(default=None, metadata=added_in_version(4))
    """Set for a price code, whose `count` is 0 because it grants no seats."""
    is_uncounted: bool = field(default=False, metadata=added_in_version(4))
    """Whether the code sets no limit on seats. Its `count` is then `UNCOUNTED_SEATS`."""
    named_users: int = field(default=0, metadata=added_in_version(4))
    """How many different people may use the feature, or 0 if anyone may."""
    reassign_after: int | None = field(default=None, metadata=added_in_version(4))
    """Seconds from a named user's first checkout until someone else may get the place."""
    machine: str | None = field(default=None, metadata=added_in_version(4))
    """The ID of the only machine on which a node-locked code works."""
    trial_days: int | None = field(default=None, metadata=added_in_version(4))
    """For how many days a trial code works on a machine, from its first use there."""
    signer: str = field(default="", repr=False, compare=False, metadata=added_in_version(7))
    """The fingerprint of the trusted key that signed the code, or "" if that is not known."""

    @property
    def is_local(self) -> bool:
        """Whether this is a node-locked or trial code, which applications read and pools refuse."""
        return self.machine is not None or self.trial_days is not None

    @property
    def reassign_s(self) -> int:
        """`reassign_after`, or its default."""
        return DEFAULT_REASSIGN_S if self.reassign_after is None else self.reassign_after

    @property
    def replaces(self) -> tuple[str, ...] | None:
        """The IDs of the license codes that this code explicitly replaces, or None.

        None means that the code instead replaces codes for older versions of the same feature.
        """
        for name, value in self.options:
            if name == REPLACES:
                return tuple(value.split())
        return None if self.price is None else ()

    @property
    def cancels(self) -> str:
        """The ID of the code that this one cancels, or "" if it is not a cancellation."""
        return dict(self.options).get(CANCELS, "") if self.expires == CANCELLATION_EXPIRES else ""

    @property
    def overdraft(self) -> int:
        """How many extra seats the vendor allows beyond the licensed `count`."""
        for name, value in self.options:
            if name == OVERDRAFT:
                counts = self.replaces is not None and re.fullmatch("[0-9]{1,7}", value)
                return int(value) if counts else 0
        return 0

    @property
    def program_options(self) -> dict[str, str]:
        """The license code's options that are meant for the licensed application.

        If the code has the option `replaces`, that and `overdraft` are excluded.
        """
        ours = () if self.replaces is None else (REPLACES, OVERDRAFT)
        return {name: value for name, value in self.options if name not in ours}

    def status(self, pool: str, today: date, pool_key: str | None = None) -> CodeStatus:
        """Return whether this license code is valid in `pool` on `today`, or why it is not.

        Replacement by other codes is not considered. A vendor can bind a code to one pool's public
        key; that binding is checked only if `pool_key` is given.
        """
        if not self.trusted:
            return CodeStatus.BAD_SIGNATURE
        if self.is_local or (self.pool is not None and self.pool != pool):
            return CodeStatus.OTHER_POOL
        if pool_key is not None and self.pool_key not in (None, pool_key):
            return CodeStatus.OTHER_POOL
        if self.starts is not None and today < self.starts:
            return CodeStatus.NOT_STARTED
        if self.expires is not None and today > self.expires:
            return CodeStatus.EXPIRED
        return CodeStatus.VALID


_fields_after_text = attrgetter(*(each.name for each in fields(LicenseCode)[1:]))
"""Returns all fields of a `LicenseCode` except the first, which is the code's text."""


@dataclass(frozen=True, slots=True)
class LicenseFile:
    """A license file. Of a vendor's files for a pool, the one with the highest `sequence` wins.

    It has the attributes `pool`, `sequence`, `text` and `codes`.
    """

    pool: str | None
    sequence: int
    text: str
    codes: tuple[LicenseCode, ...]

    @property
    def sha256(self) -> str:
        """The hex SHA-256 of the file's text, or "" if the text is empty."""
        return license_text_digest(self.text)

    def says_the_same(self, other: LicenseFile) -> bool:
        """Return whether two files are identical apart from layout and comments."""
        if self.text == other.text:
            return True
        mine, theirs = (
            (file.pool, file.sequence, [(c.code, c.distribution, c.threshold) for c in file.codes])
            for file in (self, other)
        )
        return mine == theirs


NO_LICENSE = LicenseFile(pool=None, sequence=0, text="", codes=())


@lru_cache(maxsize=8)
def license_text_digest(text: str) -> str:
    """Return the hex SHA-256 of a license file's text, or "" if the text is empty."""
    return hashlib.sha256(text.encode()).hexdigest() if text else ""


def pack_license(license: LicenseFile) -> LicenseFile:
    """Shrink a license file for the Raft log by storing each license code only once.

    A `LicenseFile` normally holds each code twice: in the file's text and in the list of parsed
    codes. Codes make up most of a large file, so the result keeps only the copy in the text. The
    file is returned unchanged if the text has codes that are not in the list, or codes that are
    wrapped over several lines.
    """
    if _CODE.findall(license.text) != [code.code for code in license.codes]:
        return license
    return replace(license, codes=tuple(replace(code, code="") for code in license.codes))


def unpack_license(license: LicenseFile) -> LicenseFile:
    """Reverse `pack_license`. A file that was not packed is returned unchanged."""
    if not license.codes or any(code.code for code in license.codes):
        return license
    found = _CODE.findall(license.text)
    if len(found) != len(license.codes):
        return license
    # Ten times faster than `dataclasses.replace`, which matters because this blocks every server.
    codes = tuple(
        LicenseCode(text, *_fields_after_text(code))
        for code, text in zip(license.codes, found, strict=True)
    )
    return replace(license, codes=codes)


@dataclass(slots=True)
class Entitlement:
    """The seats that all license codes of one feature grant together on a given day.

    A license code may assign its seats to particular servers. `assigned_seats` gives the total
    assigned to each server, with unassigned seats under an empty name. `distribution` gives the
    final number per server, after the unassigned seats are split evenly. Both are empty if no code
    assigns seats.

    `overdraft` is the number of seats that may be used beyond `count`. `versions` gives the seats
    licensed for each product version, including the overdraft.

    If any valid code is uncounted, the feature `is_unlimited`. Its `count` is then exactly
    `UNCOUNTED_SEATS`, and it has neither an overdraft nor a distribution.

    If no code is valid, `status` is that of the last code in the file. `version` and the dates then
    come from the codes with that status.
    """

    feature: str
    count: int
    status: CodeStatus
    version: str | None
    starts: date | None
    expires: date | None
    threshold: float | None
    assigned_seats: tuple[tuple[str, int], ...]
    distribution: tuple[tuple[str, int], ...]
    versions: SeatsByVersion = ()
    overdraft: int = 0
    is_unlimited: bool = False


def legacy_version_key(version: str) -> tuple[tuple[int, str], ...]:
    """Return a key that sorts product versions as licraft's first release did.

    Pools that still run that release need the same order on every server.
    """
    parts = version.strip().split(".")
    return tuple((int(p), "") if p.isascii() and p.isdigit() else (0, p) for p in parts)


def license_code_statuses(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> list[CodeStatus]:
    """Return the status of each license code in a file, marking replaced codes as superseded.

    A code with the `replaces` option supersedes the codes that it lists. Codes without that option
    follow the rule of licraft's first release: a code for a newer product version supersedes those
    for older versions of the same feature.

    `state_version`, the pool's state format version, selects the rules, so that servers of
    different releases reach the same result.
    """
    order: Callable[[str], Any] = (
        product_version.version_sort_key
        if state_version >= _VERSION_ORDER_SINCE
        else legacy_version_key
    )
    codes = license.codes
    alone = [code.status(pool, today, pool_key) for code in codes]
    if state_version >= CANCELS_SINCE and CodeStatus.EXPIRED in alone:
        alone = [
            CodeStatus.CANCELED if status is CodeStatus.EXPIRED and code.cancels else status
            for code, status in zip(codes, alone, strict=True)
        ]
    by_name = [state_version >= _CODES_ADD_UP_SINCE and code.replaces is not None for code in codes]
    named = _find_replaced_codes(codes, alone) if any(by_name) else set()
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


def _find_replaced_codes(
    codes: Sequence[LicenseCode], alone: Sequence[CodeStatus]
) -> set[tuple[str, str]]:
    """Return (feature, ID) of each license code that a valid license code replaces.

    Replacement is transitive.
    """
    found: set[tuple[str, str]] = set()
    if not any(code.replaces for code in codes):
        return found
    replaces = {(code.feature, code.id): code.replaces or () for code in codes}
    for code, status in zip(codes, alone, strict=True):
        own = (code.feature, code.id)
        # If codes replace each other, the first one stays valid.
        todo = list(replaces[own]) if status is CodeStatus.VALID and own not in found else []
        while todo:
            other = (code.feature, todo.pop())
            if other != own and other not in found:
                found.add(other)
                todo += replaces.get(other, ())
    return found


def licensed_seat_counts(
    license: LicenseFile,
    pool: str,
    today: date,
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> dict[str, int]:
    """Return how many seats a license file grants for each feature, excluding overdrafts.

    An uncounted feature has `UNCOUNTED_SEATS`, plus any counted seats for a newer version or other
    options, so that their loss is noticed.
    """
    found = dict.fromkeys([code.feature for code in license.codes if code.price is None], 0)
    statuses = license_code_statuses(license, pool, today, pool_key, state_version)
    pairs = zip(license.codes, statuses, strict=True)
    valid = [code for code, status in pairs if status is CodeStatus.VALID and code.price is None]
    uncounted: dict[str, list[LicenseCode]] = {}
    for code in valid:
        if code.is_uncounted:
            uncounted.setdefault(code.feature, []).append(code)
            found[code.feature] = UNCOUNTED_SEATS
    for code in valid:
        others = uncounted.get(code.feature)
        if not (others and (code.is_uncounted or any(_covers(o, code) for o in others))):
            found[code.feature] += code.count
    return found


def _covers(code: LicenseCode, other: LicenseCode) -> bool:
    """Return whether the seats of `code` serve every application that those of `other` serve."""
    reach = product_version.version_coverage_sort_key
    is_new_enough = reach(code.version or "") >= reach(other.version or "")
    return is_new_enough and code.program_options == other.program_options


def add_code_seats(seats: int, code: LicenseCode) -> int:
    """Add a code's seats and overdraft to `seats`. Nothing is more than uncounted."""
    if code.is_uncounted or seats == UNCOUNTED_SEATS:
        return UNCOUNTED_SEATS
    return seats + code.count + code.overdraft


def compute_entitlements(
    license: LicenseFile,
    pool: str,
    today: date,
    servers: Sequence[str] = (),
    pool_key: str | None = None,
    state_version: int = LATEST_STATE_VERSION,
) -> dict[str, Entitlement]:
    """Return the seats and terms that a license file grants for each of its features.

    Features without a valid license code are included, but not those with only price codes. If
    a code does not assign its seats to servers, they are split among `servers`. See
    `license_code_statuses` for `state_version`.
    """
    by_feature: dict[str, list[tuple[LicenseCode, CodeStatus]]] = {}
    canceled: dict[str, LicenseCode] = {}
    for code, status in zip(
        license.codes,
        license_code_statuses(license, pool, today, pool_key, state_version),
        strict=True,
    ):
        if status is CodeStatus.CANCELED:
            canceled[code.feature] = replace(code, expires=None)
        elif code.price is None:
            by_feature.setdefault(code.feature, []).append((code, status))
    # A cancellation gives a feature its status only if the feature has no other code.
    sold = {code.feature for code in license.codes if not code.cancels} if canceled else set()
    by_feature |= {f: [(c, CodeStatus.CANCELED)] for f, c in canceled.items() if f not in sold}
    return {
        feature: _feature_entitlement(feature, rows, servers, state_version)
        for feature, rows in sorted(by_feature.items())
    }


def _feature_entitlement(
    feature: str,
    rows: list[tuple[LicenseCode, CodeStatus]],
    servers: Sequence[str],
    state_version: int,
) -> Entitlement:
    if len(rows) == 1 and rows[0][0].distribution is None:
        return _single_code_entitlement(*rows[0], state_version)
    valid = [code for code, status in rows if status is CodeStatus.VALID]
    status = CodeStatus.VALID if valid else rows[-1][1]
    shown = [code for code, its in rows if its is status]
    expires = _latest_date if status is CodeStatus.EXPIRED else _earliest_date
    is_unlimited = any(code.is_uncounted for code in valid)
    counted = [] if is_unlimited else valid
    assigned_seats = _sum_distributions(counted)
    versions = seats_by_version(valid) if state_version >= _CODES_ADD_UP_SINCE else ()
    return Entitlement(
        feature=feature,
        count=UNCOUNTED_SEATS if is_unlimited else sum([code.count for code in valid]),
        status=status,
        version=(versions[-1][0] or None) if versions else shown[-1].version,
        starts=_latest_date([code.starts for code in shown]),
        expires=expires([code.expires for code in shown]),
        threshold=next((c.threshold for c in shown if c.threshold is not None), None),
        assigned_seats=tuple(sorted(assigned_seats.items())),
        distribution=tuple(sorted(_split_unassigned_seats(assigned_seats, servers).items()))
        if assigned_seats
        else (),
        versions=versions,
        overdraft=sum([code.overdraft for code in counted])
        if state_version >= _CODES_ADD_UP_SINCE
        else 0,
        is_unlimited=is_unlimited,
    )


def _single_code_entitlement(
    code: LicenseCode, status: CodeStatus, state_version: int
) -> Entitlement:
    """Return the entitlement of a feature with one license code and no per-server split.

    This is a fast path for the usual case. Speed matters because a license may have 5,000 features,
    and every server is blocked while it computes their entitlements.
    """
    valid = status is CodeStatus.VALID
    counted = valid and state_version >= _CODES_ADD_UP_SINCE
    overdraft = code.overdraft if counted and code.options else 0
    return Entitlement(
        code.feature,
        code.count if valid else 0,
        status,
        (code.version or None) if counted else code.version,
        code.starts,
        code.expires,
        code.threshold,
        assigned_seats=(),
        distribution=(),
        versions=((code.version or "", code.count + overdraft),) if counted else (),
        overdraft=overdraft,
        is_unlimited=valid and code.is_uncounted,
    )


def seats_by_version(codes: list[LicenseCode]) -> SeatsByVersion:
    """Return the number of seats licensed up to each product version, oldest first."""
    found: dict[Any, tuple[str, int]] = {}
    for code in codes:
        reach = product_version.version_coverage_sort_key(code.version or "")
        _, seats = found.get(reach, ("", 0))
        found[reach] = (code.version or "", add_code_seats(seats, code))
    return tuple(found[reach] for reach in sorted(found))


def _sum_distributions(codes: list[LicenseCode]) -> dict[str, int]:
    """Add up the seats that the license codes assign to each server.

    Seats of codes without a distribution are listed under an empty server name.
    """
    if all(code.distribution is None for code in codes):
        return {}
    total: dict[str, int] = {}
    for code in codes:
        evenly = (("", code.count),)
        for server, seats in evenly if code.distribution is None else code.distribution:
            total[server] = total.get(server, 0) + seats
    return total


def _split_unassigned_seats(
    assigned_seats: dict[str, int], servers: Sequence[str]
) -> dict[str, int]:
    """Return the seats per server, splitting unassigned seats evenly among `servers`.

    In the input, unassigned seats are listed under an empty server name.
    """
    even = split_seats_evenly(assigned_seats.get("", 0), servers) if "" in assigned_seats else {}
    named = {server: seats for server, seats in assigned_seats.items() if server}
    return {name: even.get(name, 0) + named.get(name, 0) for name in even | named}


def _latest_date(days: Iterable[date | None]) -> date | None:
    known = [day for day in days if day is not None]
    return max(known) if known else None


def _earliest_date(days: Iterable[date | None]) -> date | None:
    known = [day for day in days if day is not None]
    return min(known) if known else None
