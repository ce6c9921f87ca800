"""Named users at checkout: who may get seats, and who takes a place first
(`core.licenses.named_users`).
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import islice

from licraft.core.command_outcomes import DenialCode
from licraft.core.counting import named_versions
from licraft.core.licenses import named_places
from licraft.core.licenses.license_terms import (
    SeatsByTerms,
    TermsDemand,
    count_choosable_seats,
    parse_terms,
)
from licraft.core.licenses.named_users import (
    NamedUserList,
    Place,
    PlaceRequest,
    is_valid_user_key,
    user_key,
)
from licraft.core.log.commands import Command, TakePlaces
from licraft.core.pool.state import PoolState
from licraft.core.product_version import version_coverage_sort_key
from licraft.schema.problems import NAMED_USERS, Problem
from licraft.server.checkout.model.denial_helpers import build_feature_denial
from licraft.server.license.code_selection import CodeSelection


def find_place(
    state: PoolState,
    feature: str,
    user: str,
    selection: CodeSelection | None,
    id: str = "",
    terms: SeatsByTerms = (),
) -> PlaceRequest | Problem | None:
    """Return the places that a user needs for a grant, a denial, or None if nobody needs any.

    The grant is from the codes in `selection`, or from those that the claim `id` already has.
    A dry run has no claim, and passes the `terms` that it would get.
    Without a selection, as for a booking, a place of any class will do.
    """
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return None
    if (denial := check_named_user(state, feature, user)) is not None:
        return denial
    if selection is None or not (names.classes and selection.groups):
        return PlaceRequest(feature, user_key(user, state.version))
    claim = state.quotas.claims.get(id)
    held = claim.terms if claim else terms
    keys = [current for key, _ in held if (current := _find_current_terms(names, selection, key))]
    keys = keys or _list_usable_terms(state, feature, user, selection)[:1]
    request = _build_request(feature, user, selection, keys)
    if keys and named_versions.has_room(state, request):
        return replace(request, chosen_from=names.classes)
    code = selection.groups[0].code
    needs = [f"version {code.version}"] if code.version else []
    needs += [f"{name}={text}" for name, text in code.program_options.items()]
    if selection.provable is not None and selection.provable.places != names.classes:
        needs.append("a license proof")
    summary = f"licensed to named users, and no place with {' and '.join(needs) or 'these terms'}"
    summary += f" is free for {request.user}"
    return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary, cause=NAMED_USERS)


def restrict_terms(
    state: PoolState, feature: str, user: str, selection: CodeSelection, count: int
) -> TermsDemand | None:
    """Return the terms of a selection, without those for which the user can have no place."""
    names = state.named_users.get(feature)
    demand = selection.demand
    if demand is None or names is None or len(names.classes) < 2:
        return demand
    usable = tuple(_list_usable_terms(state, feature, user, selection))
    sold = [(key, selection.by_key[key].seats) for key in usable]
    if count > count_choosable_seats(sold, proved=selection.provable is not None):
        usable = tuple(_list_usable_terms(state, feature, user, selection, any_edition=True))
    if usable == demand.eligible:
        return demand
    positions = ",".join(map(str, sorted(map(demand.eligible.index, usable))))
    return replace(demand, eligible=usable, name=f"{demand.name}:{positions}")


def may_share_seat(
    state: PoolState, feature: str, user: str, selection: CodeSelection, id: str
) -> bool:
    """Return whether a user has the places for the seat `id`, or would take those anyway."""
    needed = find_place(state, feature, user, selection, id)
    if not isinstance(needed, PlaceRequest):
        return needed is None
    if named_places.has_classes(state.named_users[feature], needed):
        return True
    return needed == find_place(state, feature, user, selection)


def list_own_classes(state: PoolState, features: Iterable[str], user: str) -> list[tuple[int, ...]]:
    """Return the classes of a user's places, for each of the features that has named users."""
    lists = [state.named_users[each] for each in features if each in state.named_users]
    return [named_places.list_held_classes(names, user_key(user)) for names in lists]


def build_place_commands(
    state: PoolState, requests: Sequence[PlaceRequest]
) -> list[Command] | Problem:
    """Return the commands that take the places for all parts of a request, or a denial."""
    merged: dict[str, PlaceRequest] = {}
    for each in requests:  # Several parts may be paid with one feature.
        known = merged.get(each.feature, each)
        places = dict.fromkeys(known.places + each.places)
        provable = known.provable or each.provable
        names = state.named_users[each.feature]
        held = named_places.list_held_classes(names, each.user)
        whole = replace(each, places=tuple(places), provable=provable, planned_classes=held)
        merged[each.feature] = whole
        if not named_versions.has_room(state, whole):
            summary = f"licensed to named users, and too few places are free for {each.user}"
            return build_feature_denial(
                403, DenialCode.NOT_LICENSED, each.feature, summary, cause=NAMED_USERS
            )
    return [TakePlaces(tuple(merged.values()))] if merged else []


def _find_current_terms(names: NamedUserList, selection: CodeSelection, key: str) -> str:
    """Return the selected terms under which a seat with the terms `key` needs its place, or "".

    A seat keeps its edition even if its own code has been replaced.
    """
    if key in selection.by_key:
        return key
    current = names.list_current_options(parse_terms(key).options)
    alike = [each for each in selection.groups if each.terms.options in current]
    alike.sort(key=lambda each: version_coverage_sort_key(each.terms.version))
    return alike[0].key if alike else ""


def _list_usable_terms(
    state: PoolState,
    feature: str,
    user: str,
    selection: CodeSelection,
    *,
    any_edition: bool = False,
) -> list[str]:
    """Return the terms for which a user has or can take a place, in the order to try them.

    Places are scarce, so the options of the user's own places come first, and within the same
    options the oldest version. A user who has a place that fits the request stays within its
    edition, unless `any_edition`.

    For example, basic 2026, pro 2026 and pro 2027 all have free places, and Ann has one of pro.
    The result is pro 2026 and pro 2027. With `any_edition`, basic 2026 follows.
    """
    names = state.named_users[feature]
    usable = [
        group
        for group in selection.groups
        if named_versions.has_room(state, _build_request(feature, user, selection, [group.key]))
    ]
    listed = names.users.get(user_key(user))
    own = {names.classes[each].options for each in listed.classes} if listed else set()
    usable.sort(key=lambda group: group.terms.options not in own)
    editions = {state.editions.of(g.terms.options) for g in usable if g.terms.options in own}
    if editions and not any_edition:
        usable = [group for group in usable if state.editions.of(group.terms.options) in editions]
    order = list(dict.fromkeys(group.terms.options for group in usable))
    usable.sort(
        key=lambda g: (order.index(g.terms.options), version_coverage_sort_key(g.terms.version))
    )
    return [group.key for group in usable]


def _build_request(
    feature: str, user: str, selection: CodeSelection, keys: Sequence[str]
) -> PlaceRequest:
    provable = selection.provable.places if selection.provable else ()
    places = [Place(terms.options, terms.version) for terms in map(parse_terms, keys)]
    if selection.provable and provable:
        places += [place.proved_by(selection.provable.signers) for place in places]
    return PlaceRequest(feature, user_key(user), tuple(dict.fromkeys(places)), provable)


def check_named_user(state: PoolState, feature: str, user: str) -> Problem | None:
    """Return a denial if a user has no place on the feature's list and cannot get one."""
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return None
    reason = _find_obstacle(names, user_key(user, state.version))
    if reason is None:
        return None
    people = "1 named user" if names.limit == 1 else f"{names.limit} named users"
    summary = f"licensed for {people}, and {reason}"
    return build_feature_denial(403, DenialCode.NOT_LICENSED, feature, summary, cause=NAMED_USERS)


def _find_obstacle(names: NamedUserList, name: str) -> str | None:
    if not is_valid_user_key(name):
        return "the request has no user name"
    user = names.users.get(name)
    if user is None:
        return None if names.has_room else f"no place is free for {name}"
    if user.is_removed:
        return f"an administrator has removed {name}"
    return f"{name} is suspended because the list is longer" if user.is_suspended else None


def is_first_use(state: PoolState, request: PlaceRequest) -> bool:
    """Return whether the places must be committed before seats are granted."""
    return not named_places.is_recorded(state.named_users[request.feature], request)


def is_removed(state: PoolState, feature: str, user: str) -> bool:
    """Return whether the user was removed from the feature's list, and must give up all seats."""
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return False
    place = names.users.get(user_key(user, state.version))
    return place is not None and place.is_removed


def has_proved_place(
    state: PoolState, feature: str, user: str, selection: CodeSelection, id: str
) -> bool:
    """Return whether the codes that a client trusts have a place for the holder of the seat `id`.

    The list may be longer, or not be enforced at all, because of codes that another key signed.
    """
    names = state.named_users.get(feature)
    provable = selection.provable
    if provable is None or not provable.places:
        return True
    if names is None or not names.limit:
        return False
    if not names.classes:  # Before state version 5, the first users on the list have them.
        places = named_places.count_places(provable.places)
        return names.limit <= places or user_key(user, state.version) in islice(names.users, places)
    if provable.places == names.classes:
        return True
    needed = find_place(state, feature, user, selection, id)
    return isinstance(needed, PlaceRequest) and not is_first_use(state, needed)
