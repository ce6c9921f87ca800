"""The last day on which a feature has any seats, or a product any price. Grace periods follow."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import date

from licraft.core.licenses.license import CodeStatus, LicenseCode

MAX_GRACE_DAYS = 90
"""The longest `expiry_grace`."""
_USABLE = CodeStatus.VALID, CodeStatus.EXPIRED, CodeStatus.NOT_STARTED


@dataclass(frozen=True, slots=True)
class LicenseEnds:
    """Last days by name. A name's own `seats` and its `prices` end separately."""

    seats: dict[str, date] = field(default_factory=dict)
    prices: dict[str, date] = field(default_factory=dict)

    def keep_within(self, today: date, days: int) -> LicenseEnds:
        """Return the ends that are past, or at most `days` after today."""
        return LicenseEnds(
            {name: day for name, day in self.seats.items() if (day - today).days <= days},
            {name: day for name, day in self.prices.items() if (day - today).days <= days},
        )

    def postpone_to(self, other: LicenseEnds) -> LicenseEnds:
        """Return these ends, each replaced by the one in `other` if that is later."""
        return LicenseEnds(
            {name: max(day, other.seats.get(name, day)) for name, day in self.seats.items()},
            {name: max(day, other.prices.get(name, day)) for name, day in self.prices.items()},
        )


def find_license_ends(
    codes: Iterable[LicenseCode], pool: str, today: date, pool_key: str | None
) -> LicenseEnds:
    """Return the end of each name's current or latest unbroken period: `date.max` if none."""
    ends = LicenseEnds()
    for code in sorted(codes, key=lambda each: each.starts or date.min):
        found = ends.seats if code.price is None else ends.prices
        last = found.get(code.feature, date.min)
        starts = code.starts or date.min
        is_reached = starts <= today or (starts - last).days <= 1
        if is_reached and not code.cancels and code.status(pool, today, pool_key) in _USABLE:
            found[code.feature] = max(last, code.expires or date.max)
    return ends
