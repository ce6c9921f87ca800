"""The terms that a vendor signed in a license code, and the terms that an application asked for."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, timedelta
from typing import Self

from msgspec import UNSET, Struct, UnsetType, structs

from licraft.core.product_version import covers_version
from licraft.errors import InvalidRequest, NotLicensed
from licraft.schema.checkouts import Authorization
from licraft.schema.fields import MAX_REQUIRED_OPTIONS
from licraft.schema.license_proofs import DEFAULT_GRACE_DAYS
from licraft.schema.refusal_list import hash_code, hash_pool_key
from licraft.util.value_parsing import parse_duration

TOLERANCE = timedelta(days=1)
"""The allowance for time zones and inaccurate clocks."""
_DEFAULT_OFFLINE_LIMIT = "30d"


def utc_now() -> datetime:
    """Return the time against which the dates of license codes are checked."""
    return datetime.now(UTC)


def count_days_left(last_day: date, today: date) -> int:
    """Return the days until the end of a license: 0 on its last day, and while it is tolerated."""
    return max(0, (last_day - today).days)


def encode_options(options: Mapping[str, str] | None) -> tuple[str, ...]:
    """Convert an `options` argument to sorted `NAME=VALUE` strings. Raises InvalidRequest."""
    if options is None:
        return ()
    if not isinstance(options, Mapping) or not all(
        isinstance(name, str) and isinstance(value, str) and name and "=" not in name
        for name, value in options.items()
    ):
        expected = 'names and values as text, such as {"edition": "pro"}'
        raise InvalidRequest(f"options: expected {expected}, found {options!r}", "invalid_request")
    if len(options) > MAX_REQUIRED_OPTIONS:
        text = f"options: expected at most {MAX_REQUIRED_OPTIONS}, found {len(options)}"
        raise InvalidRequest(text, "invalid_request")
    return tuple(sorted(f"{name}={value}" for name, value in options.items()))


class RequiredTerms(Struct, frozen=True):
    """The version and the options (`NAME=VALUE`) that an application asked for."""

    version: str | None = None
    options: Sequence[str] = ()

    def missing_options(self, granted: Mapping[str, str]) -> str:
        """Return the required options that are not in `granted`, or "" if it has them all."""
        present = {f"{name}={value}" for name, value in granted.items()}
        return ", ".join(option for option in self.options if option not in present)

    def check_options(self, feature: str, granted: Mapping[str, str]) -> None:
        """Raise NotLicensed unless `granted` has all the required options."""
        if missing := self.missing_options(granted):
            raise NotLicensed(f"{feature} is not licensed with {missing}", "not_licensed")


ANY_TERMS = RequiredTerms()


class LicenseTerms(Struct):
    """The fields of a license code that a client enforces."""

    feature: str
    pool_key: str | None = None
    starts: date | None = None
    expires: date | None = None
    version: str | None = None
    options: dict[str, str] = {}
    max_ttl: float | None = None
    grace_days: int | None = None
    machine: str | None = None
    trial_days: int | None = None
    paid_with: str | None = None
    renewed_until: date | UnsetType | None = UNSET
    """Not part of the code: the last day of its renewal or activation key. It is only shown."""
    refusal: str = ""
    """Not part of the code: why the vendor's list has brought `expires` forward."""

    @property
    def last_day(self) -> date | None:
        """The last day that applications see, which includes installed renewals."""
        return self.expires if self.renewed_until is UNSET else self.renewed_until

    def with_last_day(self, day: date | None) -> LicenseTerms:
        """Return the same terms with another `last_day`."""
        return structs.replace(self, renewed_until=UNSET if day == self.expires else day)

    @property
    def is_local(self) -> bool:
        """Whether this is a node-locked or trial code, which never licenses a pool."""
        return self.machine is not None or self.trial_days is not None

    @property
    def application_options(self) -> dict[str, str]:
        """The options that applications see."""
        # These two options control seat counts on the server and are not meant for applications.
        ours = ("replaces", "overdraft") if "replaces" in self.options else ()
        return {name: text for name, text in self.options.items() if name not in ours}

    @property
    def max_offline_s(self) -> int:
        """The longest offline checkout in seconds; 0 if offline use is forbidden."""
        try:
            return math.ceil(parse_duration(self.options.get("offline", _DEFAULT_OFFLINE_LIMIT)))
        except (ValueError, OverflowError):
            return 0

    @property
    def _last_day_of_grace(self) -> int:
        """The ordinal of the last day of the grace period, which may be beyond `date.max`."""
        grace_days = DEFAULT_GRACE_DAYS if self.grace_days is None else self.grace_days
        return (self.expires or date.max).toordinal() + grace_days

    def limited_by(self, units: LicenseTerms) -> LicenseTerms:
        """Return the terms of a price code, with the stricter limits of the code of its units."""
        expires = min(filter(None, (self.expires, units.expires)), default=None)
        last_day = min(self._last_day_of_grace, units._last_day_of_grace)
        return structs.replace(
            self,
            expires=expires,
            grace_days=last_day - (expires or date.max).toordinal(),
            max_ttl=min(filter(None, (self.max_ttl, units.max_ttl)), default=None),
        ).with_last_day(min(filter(None, (self.last_day, units.last_day)), default=None))

    def apply_refusals(self, code: str, refusals: Mapping[str, date]) -> Self:
        """Return the terms of `code`, which expire early if the vendor's list has an entry."""
        terms = self
        entries = {hash_code(code): "was canceled by the vendor"} if refusals else {}
        if refusals and self.pool_key:
            reason = "is for a pool key that the vendor has withdrawn"
            entries[hash_pool_key(self.pool_key)] = reason
        for name, reason in entries.items():
            if refusals.get(name, date.max) < (terms.expires or date.max):
                terms = structs.replace(terms, expires=refusals[name], refusal=reason)
        return terms

    def clamp_ttl(self, ttl_s: float) -> float:
        """Return `ttl_s`, or the vendor's limit if that is lower."""
        return ttl_s if self.max_ttl is None else min(ttl_s, self.max_ttl)

    def has_expired(self, day: date) -> bool:
        """Return whether `day` is after the last day of the license."""
        return self.expires is not None and day > self.expires

    def is_grace_over(self, day: date) -> bool:
        """Return whether a running application must give up its seat on `day`."""
        return day.toordinal() - TOLERANCE.days > self._last_day_of_grace

    def find_violation(self, required: RequiredTerms, day: date) -> str | None:
        """Return why the code does not permit a checkout on `day`, or None if it does."""
        # Subtract the dates, because adding a day to `date.max` would raise OverflowError.
        if self.expires is not None and day - self.expires > TOLERANCE:
            return self.refusal or f"expired on {self.expires}"
        if self.starts is not None and self.starts - day > TOLERANCE:
            return f"starts on {self.starts}"
        if not covers_version(self.version or None, required.version or None):
            return f"is for version {self.version}, not {required.version}"
        if missing := required.missing_options(self.application_options):
            return f"does not have {missing}"
        return None

    def apply_to(self, granted: Authorization, day: date) -> None:
        """Replace the license terms in a server's response with those that the vendor signed."""
        granted.version = self.version
        granted.options = self.application_options
        granted.expires = str(self.last_day) if self.last_day else UNSET
        granted.expires_in_days = count_days_left(self.last_day, day) if self.last_day else UNSET
