"""What a pool remembers of the license files that it had before the installed one."""

import hashlib
from dataclasses import dataclass, field
from datetime import date

from licraft.core.licenses.license import LicenseCode, LicenseFile
from licraft.core.licenses.license_ends import MAX_GRACE_DAYS, LicenseEnds, find_license_ends

SINCE = 6
"""The first state version that remembers past licenses."""
_MAX_FILES = 10
_MAX_REMOVED_CODES = 5_000
_MAX_TOTAL_CHARS = 256 * 1024
"""Every snapshot contains the files. The latest one is kept whatever its size."""


@dataclass(frozen=True, slots=True)
class PastLicenses:
    """The replaced license files, and the licensed periods that replacing them has cut short."""

    texts: dict[int, str] = field(default_factory=dict)
    """The files to which the pool can roll back, by sequence number, newest first."""
    ends: LicenseEnds = field(default_factory=LicenseEnds)
    """The last day on which a name was licensed, if the installed file has an earlier day or none.

    Grace periods count from this day. Some file really licensed it, so no series of installations
    extends the grace period of a license that has expired.
    """
    removed: dict[str, date] = field(default_factory=dict)
    """The digest and the last day of each unexpired, bound code that a new file has removed.

    A license update does not install such a code again by itself.
    """

    def was_removed(self, code: LicenseCode) -> bool:
        """Return whether the pool once had an unexpired code, and a later file removed it."""
        return bool(self.removed) and _digest(code) in self.removed

    def record_replacement(
        self, old: LicenseFile, new: LicenseFile, pool: str, today: date, pool_key: str
    ) -> PastLicenses:
        """Return the record as it is after `new` has replaced `old`."""
        if not old.sequence:
            return self
        texts = {old.sequence: old.text, **self.texts}
        while len(texts) > _MAX_FILES or (
            len(texts) > 1 and sum(map(len, texts.values())) > _MAX_TOTAL_CHARS
        ):
            texts.popitem()
        before = find_license_ends(old.codes, pool, today, pool_key)
        after = find_license_ends(new.codes, pool, today, pool_key)
        ends = LicenseEnds(
            _find_shortened(self.ends.seats, before.seats, after.seats, today),
            _find_shortened(self.ends.prices, before.prices, after.prices, today),
        )
        return PastLicenses(texts, ends, self._list_removed(old, new, today))

    def _list_removed(self, old: LicenseFile, new: LicenseFile, today: date) -> dict[str, date]:
        kept = {code.code for code in new.codes}
        removed = self.removed | {
            _digest(code): code.expires or date.max
            for code in old.codes
            if code.pool_key and code.code not in kept
        }
        for code in new.codes if self.removed else ():
            removed.pop(_digest(code), None)
        current = [(digest, day) for digest, day in removed.items() if day >= today]
        return dict(current[-_MAX_REMOVED_CODES:])


def _digest(code: LicenseCode) -> str:
    return hashlib.sha256(code.code.encode()).hexdigest()[:16]


def _find_shortened(
    known: dict[str, date], before: dict[str, date], after: dict[str, date], today: date
) -> dict[str, date]:
    found = {}
    for name, day in (before | known).items():
        last_day = min(today, max(day, before.get(name, day)))
        if after.get(name, date.min) < last_day and (today - last_day).days <= MAX_GRACE_DAYS:
            found[name] = last_day
    return found
