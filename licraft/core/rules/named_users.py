"""Rules for the lists of named users (see `core.licenses.named_users`).

A command may be proposed before an upgrade and applied after it, so each rule upgrades its key.
"""

from dataclasses import replace
from math import ceil

from licraft.core.command_outcomes import (
    DONE,
    NO_EFFECT,
    CommandOutcome,
    DenialCode,
    refused_outcome,
)
from licraft.core.counting import named_combinations, named_versions
from licraft.core.licenses import named_places
from licraft.core.licenses.license import CodeStatus, LicenseCode, license_code_statuses
from licraft.core.licenses.named_users import (
    RUNNING_USERS_SINCE,
    NamedUser,
    NamedUserList,
    is_valid_user_key,
    upgrade_key,
    upgrade_keys,
    user_key,
)
from licraft.core.licenses.offer_history import REPLACES_SINCE
from licraft.core.log.commands import AssignUser, RecordFirstUse, RemoveUser, TakePlaces
from licraft.core.log.events import Event
from licraft.core.pool.state import PoolState
from licraft.core.rules.registry import rule_for
from licraft.core.seats.quota import COVERS_HOLDERS_SINCE


@rule_for(AssignUser)
def assign_user(state: PoolState, command: AssignUser, events: list[Event]) -> CommandOutcome:
    """Give a user a free place, or the one that the user had before a removal."""
    name = upgrade_key(command.user, state.version)
    outcome = _take_place(state, command.feature, name, by_administrator=True)
    if outcome is DONE:
        names = state.named_users[command.feature]
        if (user := names.users[name]).is_removed:
            # The user goes to the end of the list, so that nobody else is suspended instead.
            del names.users[name]
            names.users[name] = replace(user, free_at_s=0)
            _redistribute_places(state, command.feature)
    return outcome


@rule_for(RecordFirstUse)
def record_first_use(
    state: PoolState, command: RecordFirstUse, events: list[Event]
) -> CommandOutcome:
    """Start the vendor's waiting time for a user's place, which is assigned first if necessary."""
    name = upgrade_key(command.user, state.version)
    outcome = _take_place(state, command.feature, name)
    if outcome is not DONE:
        return outcome
    names = state.named_users[command.feature]
    now_s = max(1, state.time_s)
    user = names.users[name]
    if not user.is_active:
        return refused_outcome(DenialCode.LIMIT_REACHED, len(names.users))
    if not user.first_used_s:
        names.users[name] = replace(
            user, first_used_s=now_s, reassign_at_s=now_s + names.reassign_s
        )
    return DONE


@rule_for(TakePlaces)
def take_places(state: PoolState, command: TakePlaces, events: list[Event]) -> CommandOutcome:
    """Take the places for every feature of a request, if all of them have room."""
    requests = {
        each.feature: replace(each, user=upgrade_key(each.user, state.version))
        for each in command.requests
    }.values()
    for request in requests:
        names = state.named_users.get(request.feature)
        if names is None or not names.limit or not is_valid_user_key(request.user):
            return refused_outcome(DenialCode.NOT_LICENSED)
        if named_places.is_outdated(names, request):
            return NO_EFFECT
        if not named_versions.has_room(state, request):
            return refused_outcome(DenialCode.NOT_LICENSED, names.taken)
    for request in requests:
        record_first_use(state, RecordFirstUse(request.feature, request.user), events)
        named_places.take_places(state.named_users[request.feature], request)
    return DONE


def _take_place(
    state: PoolState, feature: str, name: str, *, by_administrator: bool = False
) -> CommandOutcome:
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return refused_outcome(DenialCode.NOT_LICENSED)
    if not is_valid_user_key(name):
        return refused_outcome(DenialCode.INVALID_REQUEST)
    if name not in names.users:
        if not names.has_room:
            return refused_outcome(DenialCode.LIMIT_REACHED, len(names.users))
        names.users[name] = NamedUser(state.time_s, by_administrator=by_administrator)
    return DONE


@rule_for(RemoveUser)
def remove_user(state: PoolState, command: RemoveUser, events: list[Event]) -> CommandOutcome:
    """Remove a user. A place that was never used is free at once."""
    name = upgrade_key(command.user, state.version)
    names = state.named_users.get(command.feature)
    user = None if names is None else names.users.get(name)
    if names is None or user is None:
        return refused_outcome(DenialCode.NOT_FOUND)
    if not user.first_used_s:
        del names.users[name]
    elif not user.is_removed:
        free_at_s = free_time_after_removal_s(state, user)
        names.users[name] = replace(user, free_at_s=free_at_s, is_suspended=False)
        state.named_users_due_s = min(state.named_users_due_s or free_at_s, free_at_s)
    _redistribute_places(state, command.feature)
    return DONE


def free_time_after_removal_s(state: PoolState, user: NamedUser) -> int:
    """Return when the place of a user who has used it would be free after a removal now."""
    return user.free_at_s or max(user.reassign_at_s, state.time_s + _longest_hold_s(state))


def _redistribute_places(state: PoolState, feature: str) -> None:
    names = state.named_users[feature]
    before = named_places.list_double_places(names) if state.version >= RUNNING_USERS_SINCE else {}
    named_places.redistribute_places(names)
    named_places.restore_double_places(names, before)
    named_combinations.record_unplaced(state, feature)


def _longest_hold_s(state: PoolState) -> int:
    """Return for how long, on the pool clock, a user can rely on a seat after being removed.

    A server that has not applied the removal renews seats for at most one lease. A second lease
    allows for the pool clock, which only advances when leases are renewed.
    """
    return ceil((state.longest_ttl_s + 2 * state.lease_s) * (1 + state.drift)) + 1


def free_due_places(state: PoolState) -> None:
    """Free the places of removed users whose time is over, and who hold no pool-held seats."""
    now_s = state.time_s
    if not 0 < state.named_users_due_s <= now_s:
        return
    holding: dict[tuple[str, str], int] = {}
    for held_seats in state.pool_held.values():
        if held_seats.feature in state.named_users:
            holder = held_seats.feature, user_key(held_seats.client.user, state.version)
            holding[holder] = max(holding.get(holder, 0), held_seats.free_s)
    due = []
    for feature, names in state.named_users.items():
        listed = len(names.users)
        for name, user in [each for each in names.users.items() if each[1].is_removed]:
            if user.free_at_s > now_s:
                due.append(user.free_at_s)
            elif (feature, name) in holding:
                due.append(now_s + _longest_hold_s(state))  # The seats may be returned early.
            else:
                del names.users[name]
        if names.classes and len(names.users) < listed:
            _redistribute_places(state, feature)
    state.named_users_due_s = min(due, default=0)


def sync_lists_with_license(state: PoolState) -> None:
    """Update the number of places and the waiting time of each list from today's valid codes."""
    lists = state.named_users
    codes = state.license.codes
    valid: dict[str, list[LicenseCode]] = {}
    if any(code.named_users for code in codes):
        which = (state.pool, state.pool_day, state.pool_key, state.version)
        for code, status in zip(codes, license_code_statuses(state.license, *which), strict=True):
            if code.named_users and status is CodeStatus.VALID:
                lists.setdefault(code.feature, NamedUserList())
                valid.setdefault(code.feature, []).append(code)
    for feature, names in list(lists.items()):
        upgrade_keys(names, state.version)
        classes = named_places.list_classes(valid.get(feature, ()))
        names.limit = named_places.count_places(classes)
        reassign_s = max([0, *(code.reassign_s for code in valid.get(feature, ()))])
        if reassign_s > names.reassign_s and state.version >= TakePlaces.SINCE:
            _extend_waiting_times(names, reassign_s)
        names.reassign_s = reassign_s
        has_classes = state.version >= TakePlaces.SINCE
        names.keeps_proofs = state.version >= COVERS_HOLDERS_SINCE
        history = feature if state.version >= REPLACES_SINCE else ""
        before = {}
        if state.version >= RUNNING_USERS_SINCE:
            before = named_places.list_double_places(names)
            named_places.merge_used_places(names, state.editions)
        named_places.set_classes(names, classes if has_classes else (), state.editions, history)
        named_places.restore_double_places(names, before)
        named_combinations.record_unplaced(state, feature)
        if not (names.limit or names.users):
            del lists[feature]


def _extend_waiting_times(names: NamedUserList, reassign_s: int) -> None:
    """Apply a longer waiting time to the users who have used their place and are not removed."""
    for name, user in names.users.items():
        until_s = user.first_used_s + reassign_s
        if user.first_used_s and not user.is_removed and until_s > user.reassign_at_s:
            names.users[name] = replace(user, reassign_at_s=until_s)
