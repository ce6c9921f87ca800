"""Applies `core.counting.combinations` to named places, where the holders are users.

A user counts toward the classes of its places. One who has lost a place in a license change also
counts toward what it used there, but only while it may still be running that. There are two
upper bounds. One counts all such users. The other counts those that such claims name, and each seat
of the claims that name nobody.
"""

from collections import Counter
from collections.abc import Iterable

from licraft.core.counting.combinations import CombinationRoom
from licraft.core.licenses.license_terms import SeatsByTerms, SeatTerms
from licraft.core.licenses.named_users import (
    ANY_USER,
    RUNNING_USERS_SINCE,
    NamedUserList,
    Place,
    PlaceClass,
    PlaceRequest,
)
from licraft.core.licenses.running_terms import COMBINATIONS_SINCE, Holder, RunningTerms
from licraft.core.pool.state import PoolState
from licraft.core.product_version import find_latest_covered
from licraft.core.product_version import version_coverage_sort_key as reach


def record_unplaced(state: PoolState, feature: str) -> None:
    """Set `NamedUserList.unplaced`, after the places have been redistributed."""
    names = state.named_users[feature]
    if state.version < COMBINATIONS_SINCE:
        return
    room = CombinationRoom(feature, _list_sold(names.classes), {}, state.editions, of_places=True)
    found = {}
    users = dict.fromkeys((user.classes, user.used) for user in names.users.values())
    for classes, used in users:
        own = _describe(names.classes[each] for each in classes) or (RunningTerms(""),)
        for place in used:
            if all(room.count_missing_terms(_describe([place]), seat) for seat in own):
                found[place.unproved] = True
    # A renewal's place is not enough if a user who ran that renewal has lost its own.
    contested = {place.options for place in found}
    for classes, used in users:
        held = {names.classes[each].options for each in classes}
        if not held.isdisjoint(contested):
            found |= {place.unproved: True for place in used if place.options not in held}
    names.unplaced = tuple(found)


def has_room(state: PoolState, request: PlaceRequest) -> bool:
    """Return whether the requested places exceed no combination of terms."""
    names = state.named_users[request.feature]
    return state.version < COMBINATIONS_SINCE or all(
        _fits(state, request, place)
        for place in request.places
        if not place.is_proved or request.provable != names.classes
    )


def _fits(state: PoolState, request: PlaceRequest, place: Place) -> bool:
    names = state.named_users[request.feature]
    provable = request.provable if place.is_proved and state.version >= RUNNING_USERS_SINCE else ()
    if len(names.classes) < 2 and not provable:
        return True  # The length of the list is the only limit.
    holders = state.quotas.holders.get(request.feature, {})
    if not (place.is_proved or _select_holders(state, holders, names.unplaced)):
        return True
    unnamed, running = _split_claims(state, request.feature)
    by_claims, by_users = Counter[Holder](), Counter[Holder]()
    lost = set[Place]()
    others = Counter(
        (user.classes, user.used, running.get(name, ()) + running.get(ANY_USER, ()))
        for name, user in names.users.items()
        if name != request.user
    )
    for (classes, used, runs), count in others.items():
        placed, unplaced = _split_places(names, classes, used, place, provable)
        own_lost = [each for each in unplaced if each.is_proved or each in names.unplaced]
        lost.update(own_lost)
        in_use = [each for each in own_lost if _select_holders(state, runs, [each])]
        for counter, more in (by_claims, in_use), (by_users, unplaced):
            holder = placed + _describe(more)
            counter.update({holder: count} if holder else {})
    by_claims.update({holder: unnamed[holder] for holder in _select_holders(state, unnamed, lost)})
    user = names.users.get(request.user)
    own = [_split_places(names, user.classes, user.used, place, provable)[0]] if user else []
    sold = _list_sold(request.provable if place.is_proved else names.classes)
    first, second = (
        CombinationRoom(request.feature, sold, bound, state.editions, of_places=True)
        for bound in (by_claims, by_users)
    )
    wanted = _describe([place])
    return all(
        min(map(max, first.list_rooms(each), second.list_rooms(each))) > 0
        for each in first.list_combinations(wanted, own) | second.list_combinations(wanted, own)
        if place.is_proved or first.is_scarce(each.options)  # See `core.counting.named_versions`.
    )


def _split_places(
    names: NamedUserList,
    classes: tuple[int, ...],
    used: tuple[Place, ...],
    wanted: Place,
    provable: tuple[PlaceClass, ...],
) -> tuple[Holder, list[Place]]:
    """Return what a user's places count toward, and the used ones that it has lost.

    If the `wanted` place has a proof, only those with a proof of the same key matter. They are
    also lost if only other keys than that of the `provable` classes still sell them.
    """
    held = [names.classes[each] for each in classes]
    rivals = [p for p in used if p.is_proved == wanted.is_proved and p.shares_signer_with(wanted)]
    served = [
        place for place in rivals if _serves(held, place) and _serves(provable or held, place)
    ]
    lost = [place for place in rivals if place not in served]
    return _describe(served) if wanted.is_proved else _describe(held), lost


def _split_claims(
    state: PoolState, feature: str
) -> tuple[dict[Holder, int], dict[str, tuple[Holder, ...]]]:
    """Return the seats of the claims that name no user, and what each named user runs."""
    unnamed = Counter(state.quotas.holders.get(feature, {}))
    running: dict[str, tuple[Holder, ...]] = {}
    for claim in state.quotas.claims.values():
        if claim.users and claim.feature == feature:
            for holder, count in claim.list_holders():
                unnamed[holder] -= count
                running |= {name: (*running.get(name, ()), holder) for name in claim.users}
    return {holder: count for holder, count in unnamed.items() if count}, running


def _select_holders(
    state: PoolState, holders: Iterable[Holder], places: Iterable[Place]
) -> list[Holder]:
    """Return the holders whose programs may have been started with one of these places."""
    editions = state.editions
    wanted = {(frozenset(editions.of(place.options)), place.is_proved) for place in places}

    def may_run(terms: RunningTerms) -> bool:  # A claim can move to a code with further options.
        own, has_proof = editions.of(terms.options), terms.signer is not None
        return any(options.issubset(own) and has_proof >= proved for options, proved in wanted)

    return [holder for holder in holders if any(map(may_run, holder))] if wanted else []


def _serves(classes: Iterable[PlaceClass], place: Place) -> bool:
    versions = (each.version for each in classes if each.options == place.options)
    return any(reach(version) >= reach(place.version) for version in versions)


def _describe(places: Iterable[Place | PlaceClass]) -> Holder:
    return tuple(RunningTerms(each.options, find_latest_covered(each.version)) for each in places)


def _list_sold(classes: Iterable[PlaceClass]) -> SeatsByTerms:
    return tuple((SeatTerms(c.options, 0, False, -1, "", c.version).key, c.places) for c in classes)
