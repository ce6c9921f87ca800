"""The rule that a renewal carries the holders of the code that it renews, up to its own seats.

A carried holder still runs its old options, but has a seat of the renewal. It no longer counts
toward the options that the renewal has dropped, so the codes that were sold beside its own keep
their seats. From state version 9 on, that includes codes with the same options as its own, if the
renewal names the old code.

The counters of `core.licenses.license_terms` choose a code by this rule, and
`core.counting.combinations` enforces it.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from functools import partial

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.offer_history import options_of_terms

type Renewals = dict[str, frozenset[str]]
"""The digests of the options that renew a code, each with the options that it has dropped."""


def find_renewals(
    feature: str, old: str, sold: Collection[str], editions: Editions, *, of_places: bool = False
) -> Renewals:
    """Return those of the options `sold` that renew `old` without one that only older codes sell.

    A renewal says which code it replaces. If no code has the old options anymore, it can also be a
    newer code with one of them. More seats for the same named users do not make it one. They count
    as a new sale of its options, except in a count `of_places`.
    """
    history = editions.history
    renewing = history.list_renewing_options(feature, old)
    if old in sold and not renewing:
        return {}
    options = frozenset(editions.of(old)) & frozenset[str]().union(*map(editions.of, sold))
    is_beside = partial(history.was_sold_beside, feature, old)
    grown = [each for each in sold if not is_beside(each, of_places=of_places)]
    changed = options.difference(*map(editions.of, grown))
    if not changed:
        return {}
    for before, after in history.list_replacements_since(feature, old, of_places=of_places):
        # The options that an upgrade adds count as newly sold.
        changed -= set(editions.of(after)).difference(editions.of(before))
    new = [each for each in grown if not is_beside(each, of_places=True)]
    # A code that differs from an older one only in its server options continues that one.
    older = {editions.of(each) for each in sold if each not in new}
    alike = [
        each
        for each in (() if old in sold else new)
        if (its := editions.of(each)) not in older and not options.isdisjoint(its)
    ]
    found = history.list_named_renewals(feature, old, sold) or alike
    found += [each for each in renewing if each in sold]
    return {each: dropped for each in found if (dropped := changed.difference(editions.of(each)))}


def list_carriers(feature: str, old: str, sold: Collection[str], editions: Editions) -> list[str]:
    """Return the `sold` terms that carry the holders of the terms `old`, best first.

    There are none unless a renewal names their code and has another edition, while codes that were
    sold beside it still have the old one. Other holders need no choice between the two.
    """
    options = options_of_terms(old)

    def is_alike(key: str) -> bool:
        return editions.are_same(options, options_of_terms(key))

    named = [key for key in editions.history.list_renewing_terms(feature, old) if key in sold]
    if all(map(is_alike, named)):
        return []
    alike = {options_of_terms(key) for key in sold if is_alike(key)}
    if not alike or not all(editions.history.was_sold_beside(feature, options, a) for a in alike):
        return []
    return sorted(named, key=is_alike, reverse=True)


def count_carried(
    feature: str, sold: Mapping[str, int], held: Mapping[str, int], editions: Editions
) -> Counter[tuple[str, str]]:
    """Return how many `held` seats each carrier has room for, by the old terms and its own.

    Codes with equal terms are interchangeable, so only the seats beyond those `sold` are carried.
    """
    carried = Counter[tuple[str, str]]()
    taken = Counter(held)
    for old, count in held.items():
        excess = count - sold.get(old, 0)
        for new in list_carriers(feature, old, sold, editions) if excess > 0 else ():
            carried[old, new] = seats = max(0, min(excess, sold[new] - taken[new]))
            taken[new] += seats
            excess -= seats
    return carried
