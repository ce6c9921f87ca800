"""Handlers that list, assign and remove the named users of a feature (see
`core.licenses.named_users`).
"""

import shlex
from collections import Counter

from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.licenses.license_terms import terms_of_code
from licraft.core.licenses.named_users import (
    NamedUser,
    NamedUserList,
    is_valid_user_key,
    upgrade_key,
    user_key,
)
from licraft.core.log.commands import AssignUser, RemoveUser
from licraft.core.pool.state import PoolState
from licraft.core.rules.named_users import free_time_after_removal_s
from licraft.core.seats.pool_held_seats import HoldPurpose
from licraft.errors import TextError
from licraft.schema.events import LINGERING
from licraft.schema.named_users import (
    NamedUserChange,
    NamedUserRequest,
    NamedUsersView,
    NamedUserView,
)
from licraft.schema.problems import NAMED_USERS, Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.admin.views.pool_views import PoolViews
from licraft.server.context import ServerContext
from licraft.util.clock import format_known_time, format_timestamp
from licraft.util.user_lists import parse_user_name, strip_name


class NamedUserHandlers:
    """The administrator's endpoints for the lists of named users."""

    def __init__(
        self, context: ServerContext, views: PoolViews, change_handlers: AdminChangeHandlers
    ) -> None:
        self._context = context
        self._views = views
        self._change_handlers = change_handlers

    async def list_users(self, feature: str) -> NamedUsersView | Problem:
        """Return a feature's named users, with the seats that each of them holds."""
        if feature not in self._context.state.named_users:
            view = self._views.get_feature(feature)
            if isinstance(view, Problem):
                return view
            return NamedUsersView(feature, 0, 0, 0, [], view.index)
        checkouts = await self._views.list_checkouts(feature, None, None)
        if isinstance(checkouts, Problem):
            return checkouts
        state = self._context.state
        in_use = Counter[str]()
        for each in checkouts.authorizations:
            if each.feature == feature and not each.id.startswith(LINGERING):
                # A product may cost no units, and its user is active nonetheless.
                in_use[user_key(each.client.user, state.version)] += (each.product or each).count
        for holding in state.pool_held.values():
            if holding.feature == feature and holding.purpose is HoldPurpose.OFFLINE:
                in_use[user_key(holding.client.user, state.version)] += holding.requested_count
        # The checkouts of a down server have all expired once its seats are reclaimed.
        silent = {name for name, time in checkouts.as_of.items() if time is None}
        idle = None if checkouts.truncated or silent.difference(state.reclaimable_servers()) else 0
        names = state.named_users.get(feature, NamedUserList())
        free_times = _find_free_times(state, feature)
        users = [
            _build_user_view(name, user, free_times.get(name, 0), in_use[name] or idle)
            for name, user in names.users.items()
        ]
        if len(names.classes) > 1:
            labels = _describe_classes(state, feature)
            for row, user in zip(users, names.users.values(), strict=True):
                row.places = [labels[each] for each in user.classes]
        return NamedUsersView(
            feature, names.limit, names.taken, names.reassign_s, users, state.index
        )

    async def assign(self, feature: str, request: NamedUserRequest) -> NamedUserChange | Problem:
        """Give a user a place, or undo the user's removal. The request is idempotent."""
        name = self._resolve_name(feature, request.user, is_removal=False)
        if isinstance(name, Problem):
            return name
        if not is_valid_user_key(name):
            detail = "the user name is blank or too long"
            return Problem(400, DenialCode.INVALID_REQUEST, detail, field="user")
        outcome = await self._change_handlers.commit(AssignUser(feature, name))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is CommandEffect.DONE:
            return self._describe_change(feature, name)
        if outcome.code == DenialCode.LIMIT_REACHED:
            return self._no_place_error(feature, name)
        return self._no_list_error(feature)

    async def remove(self, feature: str, request: NamedUserRequest) -> NamedUserChange | Problem:
        """Remove a user, whose checkouts end at their next heartbeat."""
        name = self._resolve_name(feature, request.user, is_removal=True)
        if isinstance(name, Problem):
            return name
        outcome = await self._change_handlers.commit(RemoveUser(feature, name))
        if isinstance(outcome, Problem):
            return outcome
        if outcome.effect is not CommandEffect.DONE:
            return self._not_listed_error(feature, name)
        change = self._describe_change(feature, name)
        free = f"becomes free at {change.free_at}" if change.free_at else "is free"
        change.message = f"Removed {change.user} from {feature}. The place {free}."
        return change

    def find_listed(self, feature: str, given_name: str) -> str | Problem:
        """Return the name under which a user who is to be removed is listed."""
        name = self._resolve_name(feature, given_name, is_removal=True)
        listed = self._context.state.named_users.get(feature, NamedUserList()).users
        return (
            name
            if isinstance(name, Problem) or name in listed
            else self._not_listed_error(feature, name)
        )

    def predict_free_time_s(self, feature: str, name: str) -> int:
        """Return when a listed user's place would be free after a removal now; 0 for at once."""
        state = self._context.state
        user = state.named_users[feature].users[name]
        times = {name: free_time_after_removal_s(state, user)}
        return _extend_by_held_seats(state, feature, times)[name] if user.first_used_s else 0

    def _not_listed_error(self, feature: str, name: str) -> Problem:
        if feature not in self._context.state.named_users:
            return self._no_list_error(feature)
        detail = (
            f"{name!r} is not a named user of {feature}: see `licraft named-users list "
            f"{shlex.quote(feature)}`"
        )
        return Problem(404, DenialCode.NOT_FOUND, detail, field="user")

    def _resolve_name(self, feature: str, given_name: str, *, is_removal: bool) -> str | Problem:
        """Return the key for a name. A malformed name is accepted only if it is on the list."""
        state = self._context.state
        listed = state.named_users.get(feature, NamedUserList()).users
        known = listed.get(given_name.lower())
        if known and (is_removal or known.first_used_s):
            return given_name.lower()
        try:
            name = user_key(parse_user_name(given_name), state.version)
        except TextError as error:
            return Problem(400, DenialCode.INVALID_REQUEST, str(error), field="user")
        if is_removal and name not in listed:
            alike = (each for each in listed if user_key(strip_name(each)) == user_key(name))
            return next(alike, name)
        return name

    def _describe_change(self, feature: str, name: str) -> NamedUserChange:
        state = self._context.state
        names = state.named_users.get(feature, NamedUserList())
        name = upgrade_key(name, state.version)
        status = names.users[name].status if name in names.users else "removed"
        free_at = format_known_time(_find_free_times(state, feature).get(name, 0))
        return NamedUserChange(
            feature, name, status, free_at, names.limit, names.taken, state.index
        )

    def _no_place_error(self, feature: str, name: str) -> Problem:
        state = self._context.state
        names = state.named_users.get(feature, NamedUserList())
        free_times = sorted(_find_free_times(state, feature).values())
        excess = max(0, names.taken - names.limit)
        remedy = (
            f"a removed user's place becomes free at {format_timestamp(free_times[excess])}"
            if excess < len(free_times)
            else "remove a user, or ask the vendor for more named users"
        )
        detail = (
            f"{feature} has no free place for {name} ({names.taken} of {names.limit} "
            f"assigned): {remedy}"
        )
        return Problem(403, DenialCode.LIMIT_REACHED, detail, cause=NAMED_USERS)

    def _no_list_error(self, feature: str) -> Problem:
        view = self._views.get_feature(feature)
        if isinstance(view, Problem):
            return view
        detail = f"{feature} has no valid license code for named users"
        lists = self._context.state.named_users
        if units := [price.paid_with for price in view.prices or () if price.paid_with in lists]:
            detail += f": it is paid with {units[0]}, so change the named users of {units[0]}"
        return Problem(409, DenialCode.INVALID_REQUEST, detail)


def _describe_classes(state: PoolState, feature: str) -> list[str]:
    """Return the version and options of each class of a feature's places."""
    codes = (code for code in state.license.codes if code.feature == feature)
    options = {terms_of_code(code).options: code.program_options for code in codes}
    labels = []
    for each in state.named_users[feature].classes:
        words = [f"version {each.version}"] if each.version else []
        words += [f"{name}={text}" for name, text in options[each.options].items()]
        labels.append(", ".join(words) or "every version, no options")
    return labels


def _find_free_times(state: PoolState, feature: str) -> dict[str, int]:
    """Return when each removed user's place becomes free, unless seats are returned early."""
    users = state.named_users.get(feature, NamedUserList()).users
    times = {name: user.free_at_s for name, user in users.items() if user.is_removed}
    return _extend_by_held_seats(state, feature, times)


def _extend_by_held_seats(state: PoolState, feature: str, times: dict[str, int]) -> dict[str, int]:
    for holding in state.pool_held.values() if times else ():
        if (
            holding.feature == feature
            and (name := user_key(holding.client.user, state.version)) in times
        ):
            times[name] = max(times[name], holding.free_s)
    return times


def _build_user_view(name: str, user: NamedUser, free_s: int, in_use: int | None) -> NamedUserView:
    return NamedUserView(
        user=name,
        status=user.status,
        assigned_by="administrator" if user.by_administrator else "first_use",
        assigned_at=format_timestamp(user.assigned_s),
        first_used_at=format_known_time(user.first_used_s),
        reassignable_at=format_known_time(user.reassign_at_s),
        free_at=format_known_time(free_s),
        in_use=in_use,
    )
