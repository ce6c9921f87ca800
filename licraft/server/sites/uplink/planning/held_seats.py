"""Which seats a site may be using. The parent frees all others, so safety depends on this."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import replace

from licraft.core.counting.lease_admission import awaits_license_recount
from licraft.core.counting.leased_license import count_claimed_seats
from licraft.core.licenses.license_terms import parse_terms
from licraft.core.licenses.running_terms import Holder, RunningTerms
from licraft.core.product_version import count_too_old_versions, find_latest_covered
from licraft.core.seat_distribution import MAX_SEATS
from licraft.server.sites.messages import MAX_HOLDER_KINDS
from licraft.server.sites.uplink.planning.class_mix import ClassMix


def count_held_seats(mix: ClassMix, kept: Mapping[str, int]) -> dict[str, int]:
    """Return every seat that may be in use, under the class that it was leased as."""
    ids = [*dict.fromkeys([*kept, *(each.id for each in mix.feature.classes)])]
    holds = _count_by_class(mix, kept) if len(ids) > 1 else Counter(mix.leased)
    if ids and not mix.seats.is_unlimited:
        holds[ids[0]] += max(0, min(mix.seats.deployed, MAX_SEATS) - holds.total())
    return dict(+holds)


def drop_second_seats(
    mix: ClassMix, holds: Mapping[str, int], kept: Mapping[str, int]
) -> dict[str, int]:
    """Return `holds` with one seat for each holder, for a parent that counts what they run."""
    seats = mix.seats
    if not mix.is_mixed or seats.is_unlimited or awaits_license_recount(seats):
        return dict(holds)
    found = Counter(holds)
    for floor in Counter(kept) | Counter(mix.leased), Counter(mix.leased):
        for id, count in (found - floor).items():
            found[id] -= max(0, min(count, found.total() - seats.deployed))
    return dict(+found)


def list_running_terms(mix: ClassMix) -> list[tuple[Holder, int]] | None:
    """Return `FeatureReport.running`. Holders without a claim run only what all classes have."""
    if awaits_license_recount(mix.seats):
        return None
    versions = mix.seats.versions
    classes = [parse_terms(each.terms) for each in mix.feature.classes]

    def complete(terms: RunningTerms) -> RunningTerms:
        """Fill in what the claim leaves out, because a later license may make it matter."""
        position = 0 if terms.version is None else count_too_old_versions(versions, terms.version)
        is_sold = position < len(versions)
        version = find_latest_covered(versions[position][0]) if is_sold else terms.version
        options = terms.options or (classes[0].options if classes else "")
        return RunningTerms(options, version, terms.signer)

    found = Counter[Holder]()
    for holder, count in mix.state.quotas.holders.get(mix.seats.feature, {}).items():
        found[tuple(dict.fromkeys(map(complete, holder)))] += count
    return list((+found).items()) if len(found) <= MAX_HOLDER_KINDS else None


def _count_by_class(mix: ClassMix, retained: Mapping[str, int]) -> Counter[str]:
    """Return the leased seats, and those of the others in `retained` that holders may be using."""
    seats = mix.seats
    holds = Counter(mix.leased)
    is_settled = not (seats.excess_seats or awaits_license_recount(seats))
    if is_settled and mix.covers_holders(holds):
        return holds
    holds |= Counter({id: min(count, seats.deployed) for id, count in retained.items()})
    # A code that was removed for a while may still have holders here.
    terms = {each.id: each.terms for each in mix.feature.classes if not each.code.is_uncounted}
    if (claimed := count_claimed_seats(mix.state.quotas, seats.feature, terms)) - holds:
        return holds | claimed | Counter(retained)
    if not mix.is_mixed:
        return holds
    # This can last until the holders have finished, so it must not tie up seats that none needs.
    ids = [id for id, count in holds.items() if count > mix.leased.get(id, 0)]
    has_old_terms = mix.state.quotas.terms.get(seats.feature, {}).keys() - terms.values()
    if has_old_terms or replace(mix, leased=holds).count_uncovered():
        ids = [id for id in ids if id in terms]  # The classes that are gone still have holders.
    for id in sorted(ids, key=terms.__contains__):
        count = min(holds.total() - seats.deployed, holds[id] - mix.leased.get(id, 0))
        holds = Counter(replace(mix, leased=holds).shrink(count, [id], {}))
    return holds
