"""A reference model of token and suite licensing, as docs/sell/tokens.rst describes it.

It shares no code with the servers: it only uses licraft to sign its license codes. It knows nothing
of servers or time, and computes every number anew from the list of running programs.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import VendorPrivateKey
from licraft.licensing.license_file import write_license_file

UNAFFORDABLE = 10**9
"""The price of a count beyond the last step of a table."""


@dataclass(frozen=True)
class Code:
    """An ordinary license code, or with `paid_with` a price code, whose `count` is a cap."""

    feature: str
    count: int | None = None
    paid_with: str | None = None
    price: int | str | None = None
    level: str = ""
    add_up: bool = False
    order: int = 1

    @property
    def counted_feature(self) -> str:
        """The feature whose seats a checkout under this code holds."""
        return self.paid_with or self.feature

    def units_for(self, seats: int) -> int:
        """Return what `seats` cost without leveling."""
        if self.price is None:
            return seats
        if ":" not in str(self.price):
            return int(self.price) * seats
        steps = (map(int, step.split(":")) for step in str(self.price).split(","))
        return next((units for most, units in steps if seats <= most), UNAFFORDABLE)


@dataclass(frozen=True)
class Use:
    """A running program, which has `seats` of the feature of `code`."""

    code: Code
    seats: int
    user: str = ""
    host: str = ""

    @cached_property
    def group(self) -> tuple[str, ...] | None:
        """What it has in common with the other members of its group, or None if not leveled."""
        if not self.code.level:
            return None
        names = sorted(self.code.level.split(","))
        return (self.code.counted_feature, *(f"{name}={getattr(self, name)}" for name in names))


def group_charges(uses: Iterable[Use]) -> dict[tuple[str, ...], int]:
    """Return the units that each group holds: the price of its most expensive member."""
    prices: dict[tuple[str, ...], list[int]] = defaultdict(list)
    added: Counter[tuple[tuple[str, ...], Code]] = Counter()
    for use in uses:
        if use.group is not None:
            seats = use.seats
            if use.code.add_up:
                seats = added[use.group, use.code] = added[use.group, use.code] + seats
            prices[use.group].append(use.code.units_for(seats))
    return {group: max(each) for group, each in prices.items()}


def units_in_use(uses: Sequence[Use]) -> Counter[str]:
    """Return the seats of each counted feature that these programs need together."""
    units: Counter[str] = Counter()
    for use in uses:
        if use.group is None:
            units[use.code.counted_feature] += use.code.units_for(use.seats)
    for (feature, *_), charge in group_charges(uses).items():
        units[feature] += charge
    return units


def exceeded_caps(codes: Iterable[Code], uses: Iterable[Use]) -> list[str]:
    """Describe each cap that is exceeded. No two of the codes may have the same terms."""
    seats: Counter[Code] = Counter()
    for use in uses:
        seats[use.code] += use.seats
    return [
        f"{seats[code]} seats of {code.feature} are in use, but its cap is {code.count}"
        for code in codes
        if code.paid_with and code.count is not None and seats[code] > code.count
    ]


def find_code(codes: Iterable[Code], feature: str, paid_with: str | None) -> Code:
    """Return the code that a checkout has used. No two may have the same pair of features."""
    found = [code for code in codes if (code.feature, code.paid_with) == (feature, paid_with)]
    assert paid_with is None or len(found) == 1, f"{feature} was paid with {paid_with}"
    return found[0] if found else Code(feature)


class ReferencePool:
    """Grants and denies checkouts as a pool with the license `codes` must."""

    def __init__(self, codes: Sequence[Code]):
        self.codes = codes
        self.uses: list[Use] = []
        self.licensed: Counter[str] = Counter()
        for code in codes:
            if not code.paid_with:
                self.licensed[code.feature] += code.count

    def checkout(self, user: str, host: str, feature: str, seats: int) -> Use | None:
        """Take the first alternative that fits, in the order of docs/sell/tokens.rst."""
        offers = [code for code in self.codes if code.feature == feature]

        def rank(code):
            after = units_in_use([*self.uses, Use(code, seats, user, host)])
            added = (after - units_in_use(self.uses))[code.counted_feature]
            is_partly_paid = added < code.units_for(seats)
            is_paid = is_partly_paid and not added
            return not is_paid, bool(code.paid_with), not is_partly_paid, code.order

        for code in sorted(offers, key=rank):
            uses = [*self.uses, Use(code, seats, user, host)]
            if units_in_use(uses) <= self.licensed and not exceeded_caps(self.codes, uses):
                self.uses = uses
                return uses[-1]
        return None

    def checkin(self, user: str, host: str, feature: str):
        """End the oldest checkout of a feature by this user on this host."""
        mine = (user, host, feature)
        self.uses.remove(next(u for u in self.uses if (u.user, u.host, u.code.feature) == mine))


def sign_license(
    codes: Iterable[Code], key: VendorPrivateKey, sequence: int, pool: str | None = None
) -> str:
    """Return the text of a license file with these codes."""
    texts = [make_code(key, pool=pool, **asdict(code)) for code in codes]
    return write_license_file(pool, sequence, [read_code(text, [key.public]) for text in texts])
