"""Counting the places of named users separately for each class of license codes.

Codes with the same options and version form a class. Versions count as they do for seats: a place
for a newer version also serves a user of an older one. A user of two sets of options has two
places. One who has not used a class yet has a single place, of whichever class is left.
"""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from dataclasses import replace
from functools import partial

from licraft.core.licenses.editions import Editions
from licraft.core.licenses.license import LicenseCode
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.licenses.named_users import (
    MAX_NAMED_USERS,
    NamedUser,
    NamedUserList,
    Place,
    PlaceClass,
    PlaceRequest,
)
from licraft.core.licenses.renewals import find_renewals
from licraft.core.product_version import version_coverage_sort_key as reach

_NEW_USER = NamedUser(0)


def list_classes(codes: Iterable[LicenseCode]) -> tuple[PlaceClass, ...]:
    """Return the classes of a feature's valid codes, by options and then oldest version first."""
    places = Counter[tuple[str, str]]()
    spelling = dict[object, str]()
    for code in codes:
        if code.named_users:
            terms = terms_of_code(code)
            version = spelling.setdefault(reach(terms.version), terms.version)
            places[terms.options, version] += code.named_users
    order = sorted(places, key=lambda each: (each[0], reach(each[1])))
    return tuple(PlaceClass(*each, places[each]) for each in order)


def count_places(classes: Iterable[PlaceClass]) -> int:
    """Return the length that a list with these classes may have."""
    return min(sum(each.places for each in classes), MAX_NAMED_USERS)


def is_recorded(names: NamedUserList, request: PlaceRequest) -> bool:
    """Return whether the user already has the requested places, so that no commit is needed."""
    user = names.users.get(request.user, _NEW_USER)
    return (
        bool(user.first_used_s)
        and all(any(old.covers(new) for old in user.used) for new in request.places)
        and has_classes(names, request)
    )


def has_classes(names: NamedUserList, request: PlaceRequest) -> bool:
    """Return whether the user already has a place in each class that the request needs."""
    user = names.users.get(request.user, _NEW_USER)
    return _classes_after(names, user, request) == user.classes


def list_held_classes(names: NamedUserList, user: str) -> tuple[int, ...]:
    """Return the positions of the classes in which a user has places."""
    return names.users.get(user, _NEW_USER).classes


def list_held_versions(names: NamedUserList, user: str) -> tuple[str, ...]:
    """Return the versions of the classes in which a user has places."""
    return tuple(names.classes[each].version for each in list_held_classes(names, user))


def is_outdated(names: NamedUserList, request: PlaceRequest) -> bool:
    """Return whether the classes have changed, or another request has taken a place that may do."""
    if request.chosen_from not in ((), names.classes):
        return True
    held = list_held_classes(names, request.user)
    if not held or request.planned_classes in (None, held):
        return False
    return len(_classes_after(names, names.users[request.user], request)) > len(held)


def has_room(names: NamedUserList, request: PlaceRequest, *, keeps_proofs: bool = False) -> bool:
    """Return whether the user has the requested places, or can take them.

    If it `keeps_proofs`, a proved place counts against its signer even if only others sell it.
    """
    user = names.users.get(request.user, _NEW_USER)
    after = _classes_after(names, user, request)
    more = max(1, len(after)) - (0 if user is _NEW_USER else max(1, len(user.classes)))
    if not user.is_active or (more and more > names.limit - names.taken):
        return False
    if len(names.classes) > 1 and not all(_can_enter(names, each, user.classes) for each in after):
        return False
    return all(
        _has_proved_room(names, request, place, keeps_proofs=keeps_proofs)
        if place.is_proved and request.provable != names.classes
        else request.is_proved or _find_class(names.classes, place) is not None
        for place in request.places
    )


def take_places(names: NamedUserList, request: PlaceRequest) -> None:
    """Give the requested places to a user who is on the list."""
    user = names.users[request.user]
    used = user.used
    for new in request.places:
        if not any(old.covers(new) for old in used):
            used = (*(old for old in used if not new.covers(old)), new)
    after = _classes_after(names, user, request)
    _count_user(names, user.classes, -1)
    _count_user(names, after, 1)
    names.users[request.user] = replace(user, used=used, classes=after)
    if names.downgraded.pop(request.user, None) is not None:
        names.downgraded |= _find_downgraded(names, [request.user])


def set_classes(
    names: NamedUserList, classes: tuple[PlaceClass, ...], editions: Editions, feature: str = ""
) -> None:
    """Give a list the classes of a license. Users keep their editions as far as it allows.

    With a `feature`, the history of its codes identifies the renewal of a class that is gone.
    """
    sold = dict.fromkeys(each.options for each in classes)
    _remember_moves(names, sold, editions)
    used = {place.options for user in names.users.values() for place in user.used}
    find_heirs = partial(editions.list_heirs, feature) if feature else editions.list_closest
    closest = {old: find_heirs(old, sold) for old in sorted(used.difference(sold))}
    for old in sorted(used.intersection(sold)) if feature else ():
        # One code with these options may have been renewed with others.
        closest[old] = list(find_renewals(feature, old, sold, editions))
    before = {(each.options, each.version) for each in names.classes}
    names.classes = classes
    names.successors = {old: tuple(new) for old, new in closest.items() if new}
    if feature:
        added = [each.options for each in classes if (each.options, each.version) not in before]
        places = dict.fromkeys(p.unproved for user in names.users.values() for p in user.used)
        heirs = ((place, _find_version_heir(names, place, added, editions)) for place in places)
        names.version_heirs = {place.key: new for place, new in heirs if new != place.options}
    redistribute_places(names)


def _find_version_heir(
    names: NamedUserList, place: Place, added: list[str], editions: Editions
) -> str:
    """Return the options under which a place keeps its version: its own, or an `added` class's.

    A place never gives up an edition that is still sold.
    """

    def has_version(options: str) -> bool:
        return _find_class(names.classes, Place(options, place.version)) is not None

    current = names.list_current_options(place.options)
    sold = [options for options in current if _list_versions(names.classes, options)]
    if sold and has_version(sold[0]):
        return place.options
    own = set(editions.of(place.options))
    is_gone = not any(editions.are_same(place.options, options) for options in sold)
    others = (names.version_heirs.get(place.key, place.options), *added)
    fitting = (each for each in others if is_gone or own.issubset(editions.of(each)))
    return next(filter(has_version, (*sold, *fitting)), place.options)


def merge_used_places(names: NamedUserList, editions: Editions) -> None:
    """Merge a used place that is gone into its successor, if the user has used that one too.

    Both have the same edition, so the next license must not give them a place each.
    """
    gone = names.successors.keys() - {each.options for each in names.classes}
    for name, user in names.users.items() if gone else ():
        used = {each.options for each in user.used}
        held = [names.classes[each].options for each in user.classes]
        _move_places(names, name, gone & used, [new for new in held if new in used], editions)


def _remember_moves(names: NamedUserList, sold: Container[str], editions: Editions) -> None:
    """Keep users in the class that has succeeded their own, if their old options are sold again."""
    before = {each.options for each in names.classes}
    revived = {old for old in names.successors if old in sold and old not in before}
    for name, user in names.users.items() if revived else ():
        held = [names.classes[each].options for each in user.classes]
        _move_places(names, name, revived, [new for new in held if new in sold], editions)


def _move_places(
    names: NamedUserList, name: str, gone: Iterable[str], held: list[str], editions: Editions
) -> None:
    """Replace the options `gone` in a user's places by those `held` that have the same edition."""
    user = names.users[name]
    moves = {old: new for old in gone for new in held if editions.are_same(old, new)}
    used = (replace(each, options=moves.get(each.options, each.options)) for each in user.used)
    names.users[name] = replace(user, used=tuple(dict.fromkeys(used)))


def list_double_places(names: NamedUserList) -> dict[str, tuple[Place, ...]]:
    """Return the places of the users who have more than one, or had when there were classes."""
    places = {i: Place(each.options, each.version) for i, each in enumerate(names.classes)}
    return {
        name: user.double_places or tuple(places[i] for i in user.classes if i in places)
        for name, user in names.users.items()
        if user.double_places or len(user.classes) > 1
    }


def restore_double_places(names: NamedUserList, before: Mapping[str, tuple[Place, ...]]) -> None:
    """Give back the places that users had beside one of a renewal, which has stood in for both.

    Such a place belongs to another order with the renewed code's options, and may be in use.
    """
    for name, places in before.items():
        waiting = () if names.classes else places
        names.users[name] = replace(names.users[name], double_places=waiting)
        for place in places:
            user = names.users[name]
            held = {names.classes[each].options for each in user.classes}
            kept = held.intersection(each.options for each in places)
            if names.has_room and not kept.isdisjoint(names.successors.get(place.options, ())):
                classes = _reenter(names, user.classes, place, must_fit=True, is_exact=True)
                names.users[name] = replace(user, classes=classes)


def redistribute_places(names: NamedUserList) -> None:
    """Give all users the places that they have used, as far as the license now allows.

    The order of the list decides. Users whose classes have no room for them get the places that
    remain, and the rest are suspended. Removed users keep their places, but displace nobody.
    """
    names.holders = {}
    names.second_places = 0
    current = {name: user for name, user in names.users.items() if not user.is_removed}
    placed: dict[str, tuple[int, ...]] = {}

    def is_full() -> bool:
        return 0 < names.limit <= len(placed) + names.second_places

    for maximum in (1, len(names.classes)):  # Everyone's first place comes before any second one.
        for name, user in current.items():
            if not (user.used or is_full()):
                placed[name] = ()
            for place in _list_used(names, user):
                before = placed.get(name, ())
                may_add = len(before) < maximum and not is_full()
                if may_add and (after := _reenter(names, before, place, must_fit=True)):
                    placed[name] = after
    for name in current:
        if not is_full():
            placed.setdefault(name, ())
    for name, user in names.users.items():
        classes = placed.get(name, ())
        is_suspended = name in current and name not in placed
        for place in _list_used(names, user) if user.is_removed else ():
            classes = _reenter(names, classes, place, must_fit=False)
        if (user.classes, user.is_suspended) != (classes, is_suspended):
            names.users[name] = replace(user, classes=classes, is_suspended=is_suspended)
    _record_downgrades(names)


def _record_downgrades(names: NamedUserList) -> None:
    if names.keeps_proofs:  # Only from state version 7 on.
        downgraded = _find_downgraded(names, names.users)
        if downgraded.items() - names.downgraded.items():
            names.downgrades += 1
        names.downgraded = downgraded


def _find_downgraded(names: NamedUserList, users: Iterable[str]) -> dict[str, tuple[str, ...]]:
    found = {}
    for name in users:
        held = list_held_versions(names, name)
        used = (reach(place.version) for place in names.users[name].used)
        if any(all(version > reach(its) for its in held) for version in used):
            found[name] = held
    return found


def _list_used(names: NamedUserList, user: NamedUser) -> list[Place]:
    """Put the places whose codes are gone last, because one of the others may stand in for them."""
    used = sorted(user.used, key=lambda place: place.options in names.successors)
    heirs = names.version_heirs
    return [replace(each, options=heirs[each.key]) if each.key in heirs else each for each in used]


def _reenter(
    names: NamedUserList,
    held: tuple[int, ...],
    place: Place,
    *,
    must_fit: bool,
    is_exact: bool = False,
) -> tuple[int, ...]:
    """Count a user in the class of a used place, or an older version's. Return the classes."""
    current = (place.options,) if is_exact else names.list_current_options(place.options)
    if place.is_proved or any(names.classes[each].options in current for each in held):
        return held
    is_too_old: dict[int, bool] = {}
    for options in current:
        best = _find_class(names.classes, Place(options, place.version))
        own = reversed(_list_versions(names.classes, options))
        is_too_old |= {each: each != best for each in own if best is None or each <= best}
    choices = list(is_too_old)
    if len(current) > 1 and _list_versions(names.classes, place.options):
        # Another order still has its options. The renewal comes before their older versions.
        choices.sort(key=is_too_old.__getitem__)
    for each in choices:
        if not must_fit or _can_enter(names, each, ()):
            _count_user(names, held, -1)
            _count_user(names, (*held, each), 1)
            return (*held, each)
    return held


def _classes_after(names: NamedUserList, user: NamedUser, request: PlaceRequest) -> tuple[int, ...]:
    """Return the classes in which a user would have places after a request."""
    found = {names.classes[each].options: each for each in user.classes}
    for place in request.places:
        if (wanted := _find_class(names.classes, place)) is not None:
            found[place.options] = max(wanted, found.get(place.options, wanted))
    return tuple(found.values())


def _can_enter(names: NamedUserList, wanted: int, held: tuple[int, ...]) -> bool:
    """Return whether the class `wanted` has room for a user who has places in `held`."""
    free = 0
    for each in reversed(_list_versions(names.classes, names.classes[wanted].options)):
        if each in held:
            break
        free += names.classes[each].places - names.holders.get(each, 0)
        if each <= wanted and free <= 0:
            return False
    return True


def _has_proved_room(
    names: NamedUserList, request: PlaceRequest, place: Place, *, keeps_proofs: bool
) -> bool:
    """Return whether the trusted signer's own codes have room beside the others with a proof."""
    own = NamedUserList(classes=request.provable, successors=names.successors)
    sold = {each.options for each in request.provable}
    for name, user in names.users.items():
        if name == request.user:
            if any(old.covers(place) for old in user.used):
                break  # If the codes have shrunk, only those earlier on the list come first.
        elif not user.is_suspended:
            proved = [old for old in user.used if old.is_proved and old.shares_signer_with(place)]
            current = [(old, names.list_current_options(old.options)) for old in proved]
            rivals = [old.unproved for old, options in current if place.options in options]
            if keeps_proofs and all(sold.isdisjoint(options) for _, options in current):
                rivals = [Place(place.options, old.version) for old in proved]
            if rivals:
                _reenter(own, (), max(rivals, key=lambda old: reach(old.version)), must_fit=True)
    wanted = _find_class(own.classes, place.unproved)
    return wanted is not None and _can_enter(own, wanted, ())


def _count_user(names: NamedUserList, classes: tuple[int, ...], sign: int) -> None:
    names.second_places += sign * max(0, len(classes) - 1)
    for each in classes:
        names.holders[each] = names.holders.get(each, 0) + sign


def _list_versions(classes: tuple[PlaceClass, ...], options: str) -> list[int]:
    return [index for index, each in enumerate(classes) if each.options == options]


def _find_class(classes: tuple[PlaceClass, ...], place: Place) -> int | None:
    """Return the class with the oldest version that serves a place."""
    alike = _list_versions(classes, place.options)
    return next((i for i in alike if reach(classes[i].version) >= reach(place.version)), None)
