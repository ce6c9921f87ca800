"""The rule that no grant exceeds a combination of terms, such as pro at version 2 with one key.

The counters of `core.licenses.license_terms` choose a code for each seat. That is enough while
every holder has a seat of a code with all that it runs. After a license change, a holder can be
*displaced*: one code has its edition and another its version, or its own code is full.

This rule assigns no holder to a code. For each combination of a new seat's options and version,
fewer holders may run it than the valid codes sell. For a proof, the same goes for the holders and
the codes of one vendor key. It applies to checkouts, offline seats, the leases of sites and named
places. `docs/internals/claims.rst` has examples, and `tests/terms/oracle.py` checks it.

There is one exception. If a renewal has dropped an option that only older codes still sell, those
codes keep their seats, provided that the old holder has a seat of the renewal
(`core.licenses.renewals`).

A new seat must also leave each holder a seat of some code with its version and those of its options
that are on sale, and with its key if both have a proof. Otherwise they could not all be restarted.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from itertools import accumulate, product
from typing import NamedTuple

from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.counting.seat_matching import Choices, SeatMatching
from licraft.core.licenses.editions import Editions, EditionsKey
from licraft.core.licenses.license import UNCOUNTED_SEATS
from licraft.core.licenses.license_terms import SeatsByTerms, parse_terms
from licraft.core.licenses.renewals import Renewals, count_carried, find_renewals
from licraft.core.licenses.running_terms import ANY_OPTIONS, Holder, RunningTerms, SeatsByHolder
from licraft.core.product_version import SeatsByVersion, count_too_old_versions
from licraft.core.product_version import version_coverage_sort_key as reach
from licraft.core.seats.quota import QuotaClaim, QuotaState

MATCHES_HOLDERS_SINCE = 9
"""The first state version in which a new seat must leave a code for each holder."""
_MAX_OPTION_SETS = 256
"""Beyond this many sets of options for one seat, each displaced holder counts toward all."""

_Options = frozenset[str]


class Combinations(NamedTuple):
    """A set of options, together with each sold version in a range of positions or a newer one."""

    options: _Options
    oldest: int
    newest: int
    counts_all: bool
    """Whether every displaced holder is taken to have the options (see `_MAX_OPTION_SETS`)."""


class _SoldSeats(NamedTuple):
    """Seats by the digest of their options, and then by their position in `versions`."""

    by_options: dict[str, Counter[int]]
    versions: SeatsByVersion

    def find_position(self, version: str | None) -> int:
        """Return the position of the oldest sold version that serves a holder, or the newest's."""
        if version is None:
            return 0
        return min(count_too_old_versions(self.versions, version), len(self.versions) - 1)


@lru_cache(maxsize=64)
def _index_seats(sold: SeatsByTerms) -> _SoldSeats:
    terms = [(parse_terms(key), count) for key, count in sold]
    versions = {reach(each.version): each.version for each, _ in terms} or {reach(""): ""}
    positions = {key: position for position, key in enumerate(sorted(versions))}
    by_options: dict[str, Counter[int]] = {}
    for each, count in terms:
        by_options.setdefault(each.options, Counter())[positions[reach(each.version)]] += count
    return _SoldSeats(by_options, tuple((versions[key], 0) for key in positions))


def list_displaced(sold: SeatsByTerms, holders: Mapping[Holder, int]) -> list[Holder]:
    """Return the holders that may have no seat among the `sold` ones with all that they run."""
    seats = _index_seats(sold)
    left: dict[str, dict[int, int]] = {}
    for holder, count in holders.items():
        options, version, _ = holder[0]
        if options and len(holder) == 1:  # Without options, the version has its own counter.
            own = left.get(options) or left.setdefault(
                options, dict(seats.by_options.get(options, {}))
            )
            position = seats.find_position(version)
            own[position] = own.get(position, 0) - count
    full = {
        options
        for options, own in left.items()
        if min(accumulate([own[position] for position in sorted(own, reverse=True)])) < 0
    }
    return [holder for holder in holders if len(holder) > 1 or holder[0].options in full]


class CombinationRoom:
    """The room that `holders` leave in each combination of the terms that are `sold`.

    `held` has their seats by terms, which tell a renewed code's holders from others with the same
    options. Without it, only those are carried for whom the other codes have no seat. In a room
    `of_places`, named places are sold and users hold them.
    """

    def __init__(
        self,
        feature: str,
        sold: SeatsByTerms,
        holders: Mapping[Holder, int],
        editions: Editions,
        held: Mapping[str, int] | None = None,
        *,
        of_places: bool = False,
    ) -> None:
        self._feature = feature
        self._of_places = of_places
        self._terms = sold
        self._held = held
        self._sold = _index_seats(sold)
        self._editions = editions
        self._holders = holders
        self._displaced = set(list_displaced(sold, holders))
        self._on_sale = frozenset[str]().union(*map(editions.of, self._sold.by_options))
        self._added: list[tuple[_Options, int, int]] = []
        self._rooms: dict[tuple[_Options, bool], list[int]] = {}
        self._options: dict[str, _Options] = {ANY_OPTIONS: self._on_sale}
        self._renewals: dict[str, Renewals] = {}
        self._combinations: dict[tuple[Holder, ...], set[Combinations]] = {}

    def count(self, wanted: Holder, own: Iterable[Holder] = ()) -> int:
        """Return how many more seats may be held by `wanted`. See `list_combinations`."""
        key = wanted, *own
        if key not in self._combinations:
            self._combinations[key] = self.list_combinations(wanted, key[1:])
        rooms = map(min, map(self.list_rooms, self._combinations[key]))
        return max(0, min(rooms, default=UNCOUNTED_SEATS))

    def list_combinations(self, wanted: Holder, own: Iterable[Holder] = ()) -> set[Combinations]:
        """Return those combinations of a new holder's terms that can have the least room.

        A holder that moves needs no room for the combinations that it runs as `own` already.
        """
        seat, *earlier = self._list_runs(wanted)
        runs = {seat}
        for options, version in earlier:  # Nothing limits a combination that no code sells.
            for digest, seats in self._sold.by_options.items():
                runs.add((options & self._options_of(digest), min(version, max(seats))))
        has = [run for holder in own for run in self._list_runs(holder)]
        found = set()
        for options, newest in runs:
            subsets = self._list_subsets(options)
            for each in subsets or [options]:
                oldest = max((position + 1 for its, position in has if each <= its), default=0)
                if oldest <= newest:
                    found.add(Combinations(each, oldest, newest, counts_all=not subsets))
        return found

    def list_rooms(self, combinations: Combinations) -> list[int]:
        """Return the room in each of these combinations. It is negative if one is exceeded."""
        options, oldest, newest, counts_all = combinations
        if (options, counts_all) not in self._rooms:
            self._rooms[options, counts_all] = self._count_rooms(options, counts_all=counts_all)
        return self._rooms[options, counts_all][oldest : newest + 1]

    def is_scarce(self, options: _Options) -> bool:
        """Return whether some code does not have all of these options."""
        return not all(options <= self._options_of(digest) for digest in self._sold.by_options)

    def add(self, terms: RunningTerms, count: int) -> None:
        """Count more seats, which a valid code has room for."""
        options, newest = self._options_of(terms.options), self._sold.find_position(terms.version)
        self._added.append((options, newest, count))
        for (subset, _), rooms in self._rooms.items():
            if subset <= options:
                rooms[: newest + 1] = [room - count for room in rooms[: newest + 1]]

    def count_missing_terms(self, holder: Holder, seat: RunningTerms) -> int:
        """Return for how many options and versions a holder still counts if it has this seat."""
        (has, newest), *runs = self._list_runs((seat, *holder))
        if any(each.options != seat.options for each in holder):
            # The exception may apply to the seat, but not to this holder.
            has = has.difference(*self._find_renewals(seat.options).values())
        missing = frozenset[str]().union(*(options for options, _ in runs)) - has
        return len(missing) + max([newest, *(position for _, position in runs)]) - newest

    def list_choices(
        self, holder: Holder, new: RunningTerms, provable: SeatsByTerms
    ) -> tuple[Choices, Choices]:
        """Return the terms of which a `new` seat must leave a holder one, and its second choices.

        Its proof matters only if that seat has one too, from the same `provable` codes.
        """
        runs = self._list_runs(holder)
        options = frozenset[str]().union(*(options for options, _ in runs))
        oldest = max(position for _, position in runs)
        has_second_choice = holder in self._displaced and (
            self.is_scarce(options)
            or any(self._editions.are_same(holder[0].options, its) for its in self._sold.by_options)
        )
        options = options.difference(*self._find_renewals(holder[0].options).values())
        is_rival = new.signer is not None and any(each.signer == new.signer for each in holder)
        keys = dict(provable if is_rival else self._terms)
        sold = [each for each in self._sold_terms if each[0] in keys]
        second: Choices = ()
        if has_second_choice:
            # It blocks a code with its options. Only a rival must leave it another one's version.
            contested = min(oldest, self._sold.find_position(new.version))
            oldest = min(oldest, max([contested, *(at for _, its, at in sold if its == options)]))
            second = tuple(key for key, _, at in sold if at >= contested)
        return tuple(key for key, its, at in sold if options <= its and at >= oldest), second

    def seat_holders(self, new: RunningTerms, provable: SeatsByTerms) -> SeatMatching:
        """Return the seats that a `new` one must leave to the holders. See `list_choices`."""
        matching, left = SeatMatching(self._terms), Counter[Choices]()
        choices = {each: self.list_choices(each, new, provable) for each in self._holders}
        counts = Counter(self._holders)
        for holder, (first, _) in choices.items():
            # A site's possible holders can outnumber its seats, which leaves their count negative.
            if counts[seat := holder[:1]] < 0 < counts[holder] and choices[seat][0] == first:
                surplus = min(-counts[seat], counts[holder])
                counts.update({seat: surplus, holder: -surplus})
        wishes = ((choices[each], n) for each, n in counts.items())
        # All servers must leave the same holders over, and those without a second choice last.
        for (first, second), count in sorted(wishes, key=lambda each: each[0][::-1]):
            if len(first) < len(self._terms):  # The feature's total counts the others.
                left[second] += count - matching.take(first, count)
        for second, count in left.items():
            if len(second) < len(self._terms):
                matching.take(second, count)
        return matching

    @cached_property
    def _sold_terms(self) -> list[tuple[str, _Options, int]]:
        terms = {key: parse_terms(key) for key, _ in self._terms}
        position = self._sold.find_position
        return [(key, self._options_of(t.options), position(t.version)) for key, t in terms.items()]

    def _options_of(self, digest: str) -> _Options:
        if digest not in self._options:
            self._options[digest] = self._on_sale.intersection(self._editions.of(digest))
        return self._options[digest]

    def _list_subsets(self, options: _Options) -> set[_Options]:
        """Return the subsets of `options` that can have the least room, or none if too many.

        Adding an option to a set leaves out codes, and with them only holders that fit into those
        codes. The set thus loses room, for as long as it leaves out no displaced holder.
        """
        found = {options}
        for its in {options & each for each in self._displaced_options}:
            found |= {its & each for each in found}
            if len(found) > _MAX_OPTION_SETS:
                return set()
        return found

    def _count_rooms(self, options: _Options, *, counts_all: bool) -> list[int]:
        """Return the room for `options` together with each sold version or a newer one."""
        balance = [0] * len(self._sold.versions)
        for digest, seats in self._sold.by_options.items():
            for position, count in seats.items() if options <= self._options_of(digest) else ():
                balance[position] += count
        for runs, count, is_displaced in self._counted:
            matches = [at for its, at in runs if options <= its or (counts_all and is_displaced)]
            if matches:
                balance[max(matches)] -= count
        for its, position, count in self._added:
            balance[position] -= count if options <= its else 0
        return list(accumulate(reversed(balance)))[::-1]

    # What the holders count toward

    @cached_property
    def _displaced_options(self) -> set[_Options]:
        return {its for runs, _, is_displaced in self._counted if is_displaced for its, _ in runs}

    @cached_property
    def _counted(self) -> list[tuple[list[tuple[_Options, int]], int, bool]]:
        """For each kind of holder: what it counts toward, its seats, and if it is displaced."""
        free = Counter({digest: seats.total() for digest, seats in self._sold.by_options.items()})
        for holder, count in self._holders.items():
            free.subtract({each.options: count for each in holder})
        carried = self._carry_holders(free)
        found = []
        for holder, count in self._holders.items():
            runs, is_displaced = self._list_runs(holder), holder in self._displaced
            seat = holder[0].options
            if (unseated := min(count, -free[seat])) > 0:  # A renewal can have shrunk since a move.
                whole = self._list_runs(holder, has_seat=False)
                if whole != runs:
                    free[seat] += unseated
                    count -= unseated
                    found.append((whole, unseated, True))
            is_gone = seat not in self._sold.by_options
            for renewal, dropped in self._find_renewals(seat).items():  # It has not moved yet.
                if (
                    seated := min(count, free[renewal] if is_gone else carried[holder, renewal])
                ) > 0:
                    free[renewal] -= seated if is_gone else 0
                    count -= seated
                    found.append(([(runs[0][0] - dropped, runs[0][1]), *runs[1:]], seated, True))
            found.append((runs, count, is_displaced))
        return found

    def _list_runs(self, holder: Holder, *, has_seat: bool = True) -> list[tuple[_Options, int]]:
        """Return the options on sale and the version of each of a holder's terms.

        The exception applies only if the holder `has_seat` under its first terms.
        """
        runs = []
        for terms in holder:
            options = self._options_of(terms.options)
            if has_seat:
                options -= self._find_renewals(terms.options).get(holder[0].options, frozenset())
            runs.append((options, self._sold.find_position(terms.version)))
        return runs

    def _find_renewals(self, old: str) -> Renewals:
        if old not in self._renewals:
            self._renewals[old] = find_renewals(
                self._feature, old, self._sold.by_options, self._editions, of_places=self._of_places
            )
        return self._renewals[old]

    def _carry_holders(self, free: Counter[str]) -> Counter[tuple[Holder, str]]:
        """Give seats of their renewals to the holders whose options other codes still have.

        Return those seats by the holder and the options of its renewal, and update `free`.
        """
        carried = Counter[tuple[Holder, str]]()
        seats = dict.fromkeys(holder[0].options for holder in self._holders)
        renewed = [
            old for old in seats if old in self._sold.by_options and self._find_renewals(old)
        ]
        if not renewed:
            return carried
        sold = dict(self._terms)
        held = sold if self._held is None else self._held
        most = Counter[tuple[str, str]]()
        for (old, new), count in count_carried(self._feature, sold, held, self._editions).items():
            most[parse_terms(old).options, parse_terms(new).options] += count
        kept = _index_seats(tuple((key, min(n, held.get(key, 0))) for key, n in self._terms))
        left = {h: n for old in renewed for h, n in self._list_surplus(old, kept.by_options[old])}
        for _, holder in product(renewed, reversed(left)):  # One can make room for another.
            old = holder[0].options
            for new in self._find_renewals(old):
                allowed = left[holder] if self._held is None else most[old, new]
                if (count := min(left[holder], allowed, free[new])) > 0:
                    carried[holder, new] += count
                    free.update({old: count, new: -count})
                    most[old, new] -= count
                    left[holder] -= count
        return carried

    def _list_surplus(self, options: str, kept: Counter[int]) -> Iterator[tuple[Holder, int]]:
        """Yield the holders of some options that cannot be on the `kept` seats, newest first."""
        own = (each for each in self._holders if each[0].options == options)
        positions = {holder: self._sold.find_position(holder[0].version) for holder in own}
        taken = 0
        for holder in sorted(positions, key=positions.__getitem__, reverse=True):
            room = sum(count for at, count in kept.items() if at >= positions[holder]) - taken
            staying = min(room, self._holders[holder])
            taken += staying
            yield holder, self._holders[holder] - staying


# The rule for claims


def select_proved(
    holders: Mapping[Holder, int], signer: str, foreign: SeatsByTerms
) -> Counter[Holder]:
    """Return the holders that count against a vendor key. See `TermsDemand` for the arguments."""
    others = {key.partition(" ")[0] for key, _ in foreign}

    def is_rival(terms: RunningTerms) -> bool:
        if terms.signer in (None, "", signer):
            return terms.signer is not None
        return not signer and terms.signer not in others

    found = Counter[Holder]()
    for holder, count in holders.items():
        if proved := tuple(filter(is_rival, holder)):
            found[proved] += count
    return found


def has_room_for_proof(
    claim: ProposedClaim, old: QuotaClaim, other_claims: QuotaState, editions: Editions
) -> bool:
    """Return whether the holders of `old`, who had no proof here, fit into a vendor key's codes.

    A program that has reacquired its seat verifies the code that it had, if no other succeeds it.
    """
    holders = other_claims.holders.get(claim.feature, {})
    rivals = select_proved(holders, claim.signer, claim.foreign)
    proved = other_claims.count_proved_terms(claim.feature, claim.foreign)
    room = CombinationRoom(claim.feature, claim.provable, rivals, editions, proved)
    return all(room.count((RunningTerms(""), *holder)) >= n for holder, n in old.list_holders())


class _Demand(NamedTuple):
    """All that the rule reads of a `ProposedClaim`, and the other claims' seats by terms."""

    feature: str
    seats: int
    version: str | None
    is_proved: bool
    signer: str
    succeeds: str
    licensed: SeatsByTerms
    provable: SeatsByTerms
    foreign: SeatsByTerms
    held: SeatsByTerms
    proved: SeatsByTerms


def limit_combinations(
    free: list[tuple[str, int]],
    claim: ProposedClaim,
    other_claims: QuotaState,
    editions: Editions,
    old: QuotaClaim | None = None,
    *,
    is_matched: bool,
) -> list[tuple[str, int]]:
    """Lower the `free` seats under each terms, so that a claim may take any or all of them.

    `old` is the claim that its holders have now, if they move to other terms. If it
    `is_matched`, the other holders keep seats under which they could be started again.
    """
    demand = _Demand(
        claim.feature,
        claim.count,
        claim.version,
        claim.proofs is not None,
        claim.signer,
        claim.succeeds,
        claim.licensed,
        claim.provable,
        claim.foreign,
        tuple(other_claims.terms.get(claim.feature, {}).items()),
        tuple(other_claims.count_proved_terms(claim.feature, claim.foreign).items()),
    )
    holders = tuple(other_claims.holders.get(claim.feature, {}).items())
    own = old.list_holders() if old else ()
    key = EditionsKey(editions)
    return list(_limit_combinations(tuple(free), demand, holders, own, key, is_matched=is_matched))


@lru_cache(maxsize=16)  # All requests of a burst see the same holders, several times each.
def _limit_combinations(
    free: SeatsByTerms,
    claim: _Demand,
    other_seats: SeatsByHolder,
    own_seats: SeatsByHolder,
    editions_key: EditionsKey,
    *,
    is_matched: bool,
) -> list[tuple[str, int]]:
    holders, own, editions = dict(other_seats), dict(own_seats), editions_key.editions
    licensed = CombinationRoom(claim.feature, claim.licensed, holders, editions, dict(claim.held))
    rooms = [(licensed, own)]
    needs = RunningTerms("", claim.version, claim.signer if claim.is_proved else None)
    matching = licensed.seat_holders(needs, claim.provable) if is_matched else None
    if claim.is_proved:
        rivals, proved = (select_proved(its, claim.signer, claim.foreign) for its in (holders, own))
        room = CombinationRoom(claim.feature, claim.provable, rivals, editions, dict(claim.proved))
        rooms.append((room, proved))

    earlier = []
    if claim.succeeds and not own:  # A program that reacquires a seat still runs its old options.
        earlier = [RunningTerms(parse_terms(claim.succeeds).options, claim.version)]

    def find_wanted(key: str) -> Holder:
        terms = parse_terms(key)  # A proof shows the version of its code.
        version = terms.version if claim.is_proved else claim.version
        return RunningTerms(terms.options, version), *earlier

    wanted = {key: find_wanted(key) for key, _ in free}

    def count_room(key: str, count: int) -> int:
        return min([count, *(room.count(wanted[key], has) for room, has in rooms if count > 0)])

    # Terms share their room. One that suffices by itself goes first, because a proof may need that.
    whole = next(([each] for each in free if count_room(*each) >= claim.seats), [])
    found = {}
    for key, count in dict([*whole, *free]).items():
        found[key] = count_room(key, count)
        if matching and found[key] > 0:
            new = wanted[key][0]._replace(signer=needs.signer)
            choices, _ = licensed.list_choices((new,), new, claim.provable)
            found[key] = matching.take(choices, found[key])
        for room, _ in rooms if found[key] > 0 else ():
            room.add(wanted[key][0], found[key])
    return [(key, found[key]) for key, _ in free]
