"""Nothing beyond what was sold: whether claims fit into a license.

A response does not always say which code its seats are under. Claims therefore fit if there is any
way to place them under the codes. This module knows nothing of time, policies or the queue, so it
can also judge what concurrent clients rely on at one instant: see `find_excess`.
"""

from collections import Counter, defaultdict
from functools import lru_cache
from itertools import combinations, product

from consistency.vocabulary import Client, Code, Terse, replace, value


@value
class Claim(Terse):
    """What a checkout, an offline seat or a booking uses. A shared seat is one claim.

    `price` is the price code of a product. `proof` is the code that the holder was shown, and
    `prover` the signer whose seats or units it must be using. If only some units are that signer's,
    it `levels_with` no claims but those that ask for the same proof.
    """

    feature: str
    count: int
    client: Client
    version: float = 0
    edition: str = ""
    prover: str = ""
    proof: Code | None = None
    price: Code | None = None
    may_level: bool = True
    levels_with: str = ""
    is_shared: bool = False
    offline_hours: float = 0
    paid: float | None = None
    """The units of a resized booking, which can differ from the price of its seats."""
    support: str = ""

    @property
    def counted(self):
        """The feature whose seats are taken."""
        return self.price.paid_with if self.price else self.feature

    @property
    def units(self):
        """The seats of the counted feature that the claim would take alone."""
        if self.paid is not None:
            return self.paid
        return self.price.cost(self.count) if self.price else self.count

    @property
    def level_group(self):
        group = self.price and self.may_level and self.client.group(self.price.level)
        return (group, self.levels_with) if group else None

    def is_covered_by(self, code):
        """Return whether a code of the claim's own feature has the terms that it needs."""
        return (
            self.version <= code.version
            and self.edition in ("", code.edition)
            and self.support in ("", code.support)
            and self.prover in ("", code.prover)
            and self.offline_hours <= code.offline_hours
            and (bool(code.share) or not self.is_shared)
        )


@lru_cache(maxsize=256)
def valid_codes(codes, day):
    """Return the codes that are in effect on a day."""
    current = [code for code in codes if code.starts <= day <= code.expires]
    replaced = {id for code in current for id in code.replaces}
    for _ in codes:
        replaced |= {id for code in codes if code.id in replaced for id in code.replaces}
    return tuple(code for code in current if code.id not in replaced)


def list_replaced(old_codes, codes):
    """Return those of `old_codes` that one of `codes` names in its `replaces`."""
    return [old for old in old_codes if any(old.id in code.replaces for code in codes)]


def seat_codes(codes, feature):
    return [code for code in codes if code.feature == feature and not code.paid_with]


def count_seats(codes):
    return sum(code.count + code.overdraft for code in codes)


def usable_codes(codes, claim):
    """Return the codes that a claim's seats or units can be under."""
    own = seat_codes(codes, claim.counted)
    if claim.price:
        own = [code for code in own if claim.offline_hours <= code.offline_hours or not claim.units]
        return frozenset(code for code in own if claim.prover in ("", code.prover))
    if claim.proof in own:
        own = [code for code in own if is_as_good(code, claim.proof)]
    return frozenset(code for code in own if claim.is_covered_by(code))


def is_as_good(code, shown):
    """Return whether a seat under `code` may be proved with the code `shown`."""
    is_alike = (code.application_options, code.limits) == (shown.application_options, shown.limits)
    return is_alike and code.version >= shown.version and code.expires >= shown.expires


def can_succeed(new, old):
    """Return whether a program that started under the code `old` can continue under `new`."""
    return new.application_options == old.application_options and new.version >= old.version


def charge(claims):
    """Return the seats that claims on one counted feature take together."""
    total, groups = 0, defaultdict(list)
    for claim in claims:
        if group := claim.level_group:
            groups[group].append(claim)
        else:
            total += claim.units
    return total + sum(max(_cost_in(group, each) for each in group) for group in groups.values())


def _cost_in(group, claim):
    price = claim.price
    if not price.add_up:
        return claim.units
    alike = list_added_up(group, claim)
    if isinstance(price.price, int):
        return sum(each.units for each in alike)
    return min(price.cost(sum(each.count for each in alike)), price.price[-1][1])


def list_added_up(claims, claim):
    """Return the claims whose seats are added up before the price of `claim` is looked up."""
    key = claim.feature, claim.counted, claim.level_group
    return [c for c in claims if (c.feature, c.counted, c.level_group) == key and c.price.add_up]


def subsets(items):
    return (frozenset(s) for size in range(len(items) + 1) for s in combinations(items, size))


def count_unplaced(codes, claims, feature):
    """Return how many claimed seats of a feature are left over in the best placement.

    By Hall's theorem, that is the worst overload of any set of codes by the claims confined to it.
    """
    usable = [(claim, usable_codes(codes, claim)) for claim in claims if claim.counted == feature]
    return max(
        charge(claim for claim, its in usable if its <= some) - count_seats(some)
        for some in subsets(seat_codes(codes, feature))
    )


def find_cap(codes, price, prover=""):
    alike = [code for code in codes if code.paid_with and code.tariff == price.tariff]
    return sum(code.count for code in alike if prover in ("", code.prover))


def exceeds_cap(codes, claims, claim):
    """Return whether too many of the claims have the price of `claim`, in all or with its proof."""
    alike = [each for each in claims if each.price and each.price.tariff == claim.price.tariff]
    return any(
        sum(each.count for each in alike if prover in ("", each.prover))
        > find_cap(codes, claim.price, prover)
        for prover in {"", claim.prover}
    )


def exceeds_cap_with_old_prices(codes, claims, claim):
    """Seats at a price that is no longer sold count against the prices that have replaced it.

    Those are the product's prices for the same edition, or else all of them.
    """
    claims = [each for each in claims if each.price and each.feature == claim.feature]
    prices = {c.tariff: c for c in codes if c.feature == claim.feature and c.paid_with}
    used = Counter()
    for each in claims:
        used[each.price.tariff] += each.count
    room = {tariff: find_cap(codes, price) - used[tariff] for tariff, price in prices.items()}

    def list_heirs(old):
        return {t for t, new in prices.items() if new.edition == old.edition} or set(prices)

    old = [(c.count, list_heirs(c.price)) for c in claims if c.price.tariff not in prices]
    return any(
        sum(count for count, its in old if its == heirs) > sum(max(0, room[t]) for t in heirs)
        for _, heirs in old
        if claim.price.tariff in heirs
    )


def have_places(codes, claims, feature):
    """Return whether a feature has named places for all users, and for those with a proof."""
    unproved = [replace(claim, prover="", proof=None) for claim in claims]
    proved = [claim for claim in claims if claim.prover]
    return _can_place_users(codes, unproved, feature) and _can_place_users(codes, proved, feature)


def _can_place_users(codes, claims, feature):
    named = [code for code in seat_codes(codes, feature) if code.named_users]
    needs = {(c.client.user, usable_codes(codes, c)) for c in claims if c.counted == feature}
    for chosen in product(*([(user, code) for code in its] for user, its in needs if named)):
        taken = Counter(code for _, code in set(chosen))
        if all(users <= code.named_users for code, users in taken.items()):
            return True
    return not named


def find_excess(codes, claims):
    """Return a description of each way in which claims exceed the valid `codes`."""
    found = []
    for feature in sorted({claim.counted for claim in claims}):
        if seats := count_unplaced(codes, claims, feature):
            found.append(f"{seats} seats of {feature} have no code")
        elif not have_places(codes, claims, feature):
            found.append(f"{feature} has too many named users")
    for claim in claims:
        if claim.price and not claim.is_covered_by(claim.price):
            found.append(f"{claim} is not covered by its price")
        elif claim.price and exceeds_cap(codes, claims, claim):
            found.append(f"{claim.feature} exceeds its cap")
    return found
