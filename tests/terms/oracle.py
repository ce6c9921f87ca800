"""Decides whether a grant raises a count above what is sold. It imports nothing from licraft.

It counts each combination of edition, support year, version, vendor key and price.
"""

from collections import Counter
from dataclasses import dataclass, replace
from functools import cache
from itertools import combinations, pairwise, product
from math import inf

OPTIONS = "edition", "support"


@dataclass(frozen=True)
class Code:
    """Seats of `cad`. With a `price`, it sells `flow` for seats of `cad`, and `count` is a cap.

    Without a `key`, it is not bound to the pool, and gives no proof.
    """

    count: float
    edition: str = ""
    version: int = 1
    key: str = "A"
    price: int = 0
    order: int = 1
    support: str = ""
    offline: str = ""
    days: tuple = (-9, 300)
    replaces: Code | None = None

    def __repr__(self):
        shown = (f"{k}={v}" for k, v in vars(self).items() if v != getattr(Code, k, 0))
        return f"Code({' '.join(shown)})"

    @property
    def feature(self):
        return "flow" if self.price else "cad"

    @property
    def options(self):
        return {(name, getattr(self, name)) for name in OPTIONS if getattr(self, name)}


@dataclass(frozen=True)
class Need:
    """What a program runs. An empty field is satisfied by any code."""

    edition: str = ""
    version: int = 0
    key: str = ""
    price: int = 0
    support: str = ""

    options = Code.options

    def __repr__(self):
        return f"({' '.join(f'{k}={v}' for k, v in vars(self).items() if v)})"

    def is_within(self, other):
        """Return whether `other`, a code or a need, includes all of this."""
        names = *OPTIONS, "key", "price"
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
    trusts: str = ""
    """The names of the keys whose proofs the program accepts."""
    support: str = ""
    """No program asks for this option, but it runs with the value that it was given."""
    since: int = 0
    """The position in the history of the license under which it began."""

    @property
    def runs(self):
        return replace(self.need, support=self.support) if self.support else self.need


def count_held(uses, feature, limit):
    """Count the seats of `cad`, or of the product `flow`, whose holders need all of `limit`."""
    paid = Counter()
    for use in uses:
        is_units = use.feature != feature
        need = Need(key=use.need.key) if is_units else use.runs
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


def count_excused(codes, history, uses, limit):
    """Count the holders of `limit` that fall under the manual's exception for codes sold together.

    "If a renewal changes an option in only some codes, running applications keep the old value, and
    the other codes still grant it. Each holder has a seat that was sold."
    """
    codes = [
        code for code in codes if code.feature == "cad" and Need(key=limit.key).is_within(code)
    ]
    renewals = {use: _list_renewals(codes, history[use.since :], use, limit) for use in uses}
    seats = set().union(*renewals.values())
    renewed = [use for use in uses if renewals[use]]
    taken = [use for use in uses if any(use.runs.options == code.options for code in seats)]
    taken = [use for use in taken if all(use.seat != each.seat for each in renewed)]
    free = sum(code.count for code in seats) - count_held(taken, "cad", Need(key=limit.key))
    return max(0, min(free, count_held(renewed, "cad", limit)))


def has_seat_for_each(codes, history, uses):
    """Return whether all holders fit into the codes at once, each with all that it runs.

    Only a seat of a holder's own renewal may be missing an option. `count_excused` overlooks that
    the holders who fill a renewal may fit elsewhere.
    """
    codes = [code for code in codes if code.feature == "cad"]
    if any(use.feature != "cad" or use.is_booking or use.job for use in uses):
        return False

    def fits(use, code):
        limits = {name: Need(**{name: value}) for name, value in use.runs.options}
        since = history[use.since :]
        excused = (n for n in limits if code in _list_renewals(codes, since, use, limits[n]))
        return replace(use.runs, **dict.fromkeys(excused, "")).is_within(code)

    choices = []
    for seat in {use.seat for use in uses}:
        own = [use for use in uses if use.seat == seat]
        fitting = {code for code in codes if all(fits(use, code) for use in own)}
        choices += [fitting] * max(use.units for use in own)
    groups = (set(group) for size in range(len(codes) + 1) for group in combinations(codes, size))
    # Hall's theorem: no group of codes may have fewer seats than holders who depend on it.
    return all(
        sum(each <= group for each in choices) <= sum(code.count for code in group)
        for group in groups
    )


def _list_renewals(codes, history, use, limit):
    """Return the codes that have renewed a holder's own without one of the options of `limit`."""
    found = set()
    for before, after in pairwise(history) if limit.is_within(use.runs) else ():
        for old in before:
            is_own = old.feature == "cad" and use.runs.options <= old.options
            if not is_own or old in after:
                continue
            had = [code.options for code in before]
            for option in limit.options:
                if all(code.options in had for code in codes if option in code.options):
                    others = (code for code in codes if option not in code.options)
                    found |= {code for code in others if _renews(code, old, history, before)}
    return found


def _names(code, old):
    """Replacement is transitive (license-terms.rst)."""
    named = code.replaces
    return bool(named) and (named.options == old.options or _names(named, old))


def _renews(code, old, history, before):
    """A renewal names the old code, or keeps one of its options and has gained seats since."""
    alike = [[each for each in codes if each.options == code.options] for codes in history]
    if any(_names(each, old) for each in alike[-1]):
        return True
    seats = [sum(each.count for each in codes) for codes in alike[history.index(before) :]]
    return bool(code.options & old.options) and any(a < b for a, b in pairwise(seats))


def find_excess(codes, before, after, new, *, continues=False, history=()):
    """Return what the grant of `new` exceeds, or "". `history` has the valid codes of each license.

    A program that `continues` on reacquired seats keeps running a term that is no longer sold.
    """
    if new.job:  # A step may use idle booked seats, also another job's.
        before, after = ([use for use in uses if not use.is_booking] for uses in (before, after))
    for feature in dict.fromkeys(("cad", new.feature)):
        for limit in list_limits(new.runs if feature == new.feature else Need(key=new.need.key)):
            held, sold = count_held(after, feature, limit), count_sold(codes, feature, limit)
            if (
                limit.version
                and sold == count_sold(codes, feature, replace(limit, version=0)) < inf
            ):
                continue  # Every seat has that version, so only a further seat can exceed it.
            if held <= max(sold, count_held(before, feature, limit)) or (continues and not sold):
                continue
            is_excused = feature == "cad" and (
                held - count_excused(codes, history, after, limit) <= sold
                or has_seat_for_each(codes, history, after)
            )
            if not is_excused:
                return f"{held} {feature} with {limit} are held, and {sold} are sold"
    return ""
