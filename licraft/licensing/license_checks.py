"""The faults that prevent a pool's license from being built or installed."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import date, timedelta

from licraft.core.licenses.license import (
    CodeStatus,
    LicenseCode,
    LicenseFile,
    license_code_statuses,
)
from licraft.errors import LicenseError
from licraft.licensing.price_checks import explain_vendor_collision, find_price_faults


def find_license_faults(
    license: LicenseFile, pool: str, today: date, pool_key: str | None
) -> Iterator[str]:
    """Yield each reason why the codes of a license cannot work together, today or later."""
    yield from find_price_faults(license, pool, today, pool_key)
    yield from find_mixed_named_users(license, pool, today, pool_key)


def find_mixed_named_users(
    license: LicenseFile, pool: str, today: date, pool_key: str | None
) -> Iterator[str]:
    """Yield the reason for each feature that has codes with and without named users on one day."""
    features: dict[str, list[LicenseCode]] = {c.feature: [] for c in license.codes if c.named_users}
    for code in license.codes:
        features.get(code.feature, []).append(code)
    for feature, codes in features.items():
        if all(code.named_users for code in codes):
            continue
        own = replace(license, codes=tuple(codes))
        # When a code expires, the one that it replaced may become valid again.
        ends = [c.expires + timedelta(days=1) for c in codes if c.expires and c.expires < date.max]
        changes = {*ends, *(code.starts for code in codes if code.starts)}
        for day in sorted({today, *(day for day in changes if day > today)}):
            statuses = license_code_statuses(own, pool, day, pool_key)
            valid = {
                bool(code.named_users): code
                for code, status in zip(codes, statuses, strict=True)
                if status is CodeStatus.VALID
            }
            if len(valid) == 2:
                named = valid[True]
                other = valid[False]
                remedy = explain_vendor_collision(named, other) or (
                    ", so the vendor must replace one of the codes (--replaces), or use two "
                    "features"
                )
                yield (
                    f"{feature}: the code {named.id} is for named users and the code {other.id} is "
                    f"not, but both are valid{f' on {day}' * (day > today)}: a feature cannot have "
                    f"both kinds{remedy}"
                )
                break


def unusable_file_error(reason: str) -> LicenseError:
    """Build the error that refuses a license file without a usable code."""
    return LicenseError(
        f"{reason}: check that it is the right file. To install it anyway, run "
        "`licraft license install FILE --force`",
        cause="unusable",
    )
