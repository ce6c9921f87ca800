"""Named users at checkout: who may get seats, and who takes a place first (`core.named_users`)."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice

from licraft.core.command_outcomes import DenialCode
from licraft.core.named_users import NamedUserList, is_valid_user_key, user_key
from licraft.core.state import PoolState
from licraft.schema.problems import NAMED_USERS, Problem
from licraft.server.checkout.denial_helpers import build_feature_denial
from licraft.server.checkout.grant_plan import GrantPlan


def restrict_plan(
    state: PoolState, feature: str, user: str, plan: GrantPlan
) -> GrantPlan | Problem:
    """Apply a feature's list of named users, if it has one, to an admitted request."""
    denial = check_named_user(state, feature, user)
    if denial is not None:
        return denial
    return replace(plan, new_user=user_key(user)) if is_first_use(state, feature, user) else plan


def check_named_user(state: PoolState, feature: str, user: str) -> Problem | None:
    """Return a denial if a user has no place on the feature's list and cannot get one."""
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return None
    reason = _find_obstacle(names, user_key(user))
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


def is_first_use(state: PoolState, feature: str, user: str) -> bool:
    """Return whether the user's first use must be committed before seats are granted."""
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return False
    place = names.users.get(user_key(user))
    return place is None or not place.first_used_s


def is_removed(state: PoolState, feature: str, user: str) -> bool:
    """Return whether the user was removed from the feature's list, and must give up all seats."""
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return False
    place = names.users.get(user_key(user))
    return place is not None and place.is_removed


def is_among_first(state: PoolState, feature: str, user: str, places: int) -> bool:
    """Return whether a user has one of the first `places` places, which one vendor has licensed.

    The list may be longer, or not be enforced at all, because of codes that another key signed.
    """
    names = state.named_users.get(feature)
    if names is None or not names.limit:
        return False
    if names.limit <= places:
        return True
    return user_key(user) in islice(names.users, places)
