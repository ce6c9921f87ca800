"""Decides whether a grant raises a count above what is sold. It imports nothing from licraft."""

from collections import Counter
from dataclasses import dataclass, replace
from functools import cache
from itertools import product
from math import inf


@dataclass(frozen=True)
class Code:
    """Seats of `cad`. With a `price`, it sells `flow` for seats of `cad`, and `count` is a cap."""

    count: float
    edition: str = ""
    version: int = 1
    key: str = "A"
    price: int = 0
    order: int = 1
    support: str = ""
    offline: str = ""
    days: tuple = (-9, 300)
    replaces: "Code | None" = None

    def __repr__(self):
        shown = (f"{k}={v}" for k, v in vars(self).items() if v != getattr(Code, k, 0))
        return f"Code({' '.join(shown)})"

    @property
    def feature(self):
        return "flow" if self.price else "cad"


@dataclass(frozen=True)
class Need:
    """What a program runs. An empty field is satisfied by any code."""

    edition: str = ""
    version: int = 0
    key: str = ""
    price: int = 0

    def __repr__(self):
        return f"({' '.join(f'{k}={v}' for k, v in vars(self).items() if v)})"

    def is_within(self, other):
        """Return whether `other`, a code or a need, includes all of this."""
        names = "edition", "key", "price"
        is_same = all(getattr(self, name) in ("", 0, getattr(other, name)) for name in names)
        return is_same and self.version <= other.version


@cache
def list_limits(need):
    """Return each combination of a need's terms, the simplest first. A cap belongs to one price."""
    choices = zip(vars(Need()).values(), vars(need).values(), strict=True)
    parts = dict.fromkeys(Need(*each) for each in product(*choices))
    limits = [each for each in parts if each.edition == need.edition or not each.price]
    return sorted(limits, key=lambda each: sum(map(bool, vars(each).values())))


@dataclass(eq=False)
class Use:
    """A running program, an offline seat or a booking. Uses with one `seat` pay once."""

    seat: str
    feature: str
    seats: int
    units: int
    need: Need
    job: str = ""
    is_booking: bool = False
    token: str = ""
    ticket: object = None
    user: str = ""
    pool: object = None


def count_held(uses, feature, limit):
    """Count the seats of `cad`, or of the product `flow`, whose holders need all of `limit`."""
    paid = Counter()
    for use in uses:
        is_units = use.feature != feature
        need = Need(key=use.need.key) if is_units else use.need
        if limit.is_within(need) and (feature == "cad" or not is_units):
            amount = use.units if feature == "cad" else use.seats
            steps = [each for each in uses if each.job == use.seat] if use.is_booking else []
            amount -= sum(each.units if feature == "cad" else each.seats for each in steps)
            seat = use.seat if feature == "cad" else id(use)
            paid[seat] = max(paid[seat], amount)
    return paid.total()


def count_sold(codes, feature, limit):
    return sum(code.count for code in codes if code.feature == feature and limit.is_within(code))


def count_left(codes, uses, feature, need):
    """Return how many more seats with a need are sold than are held."""
    limits = list_limits(need)
    left = (count_sold(codes, feature, each) - count_held(uses, feature, each) for each in limits)
    return max(0, min(left))


def find_excess(codes, before, after, new, *, continues=False):
    """Return what the grant of `new` exceeds, or "".

    A program that `continues` on reacquired seats keeps running a term that is no longer sold.
    """
    if new.job:  # A step may use idle booked seats, also another job's.
        before, after = ([use for use in uses if not use.is_booking] for uses in (before, after))
    for feature in dict.fromkeys(("cad", new.feature)):
        for limit in list_limits(new.need if feature == new.feature else Need(key=new.need.key)):
            held, sold = count_held(after, feature, limit), count_sold(codes, feature, limit)
            if (
                limit.version
                and sold == count_sold(codes, feature, replace(limit, version=0)) < inf
            ):
                continue  # Every seat has that version, so only a further seat can exceed it.
            if held > max(sold, count_held(before, feature, limit)) and (sold or not continues):
                return f"{held} {feature} with {limit} are held, and {sold} are sold"
    return ""
