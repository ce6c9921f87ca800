"""Alerts about features whose named-user places are all assigned."""

from collections.abc import Iterator
from typing import NamedTuple

from licraft.alerts.alerts import make_alert, multi_feature_alert_params
from licraft.core.command_outcomes import DenialCode
from licraft.core.licenses.named_users import NamedUserList, is_valid_user_key, user_key
from licraft.schema.events import EventKind
from licraft.schema.pool import Concern
from licraft.server.context import ServerContext
from licraft.server.events.stream import EventStream, StoredEvent
from licraft.server.license.expiry import format_truncated_list
from licraft.util.plurals import format_count

REMEMBER_S = 86_400.0
_MAX_REFUSALS = 1000
_REFUSAL_PHRASE = " named user"
"""Tells these refusals from other `not_licensed` ones, also in events of earlier releases."""


class _Refusal(NamedTuple):
    at_s: float
    own_places: tuple[int, ...] | None
    unsuitable_places: int
    """The places that were free, but for another version or other options."""


class NamedUserAlerts:
    """Remembers who was refused a place anywhere in the pool, for as long as none is free."""

    def __init__(self, context: ServerContext, events: EventStream) -> None:
        self._context = context
        self._refusals: dict[tuple[str, str], _Refusal] = {}
        """The latest refusal by feature and user, oldest first."""
        events.listeners.append(self._record_refusal)

    def alerts(self) -> Iterator[Concern]:
        """Yield a warning if people were turned away in the last day, and still have no place."""
        people = self._count_turned_away()
        if not people:
            return
        items = [f"{format_count(n, 'person', 'people')} from {name}" for name, n in people.items()]
        text = (
            f"named-user limits turned away {format_truncated_list(items)}: remove a user who no "
            "longer needs a place, or buy more places"
        )
        params = multi_feature_alert_params(list(people), people=list(people.values()))
        yield make_alert("named_users_denied", text, next(iter(people)), **params)

    def advice(self) -> Iterator[Concern]:
        """Yield advice about the full features that have not turned anyone away."""
        lists = self._context.state.named_users
        alerted = self._count_turned_away()
        full = {name for name, names in lists.items() if names.limit and not names.has_room}
        if features := sorted(full - alerted.keys()):
            text = (
                f"all named-user places of {format_truncated_list(features)} are assigned, so a "
                "new user would be denied"
            )
            yield make_alert("named_users_full", text, **multi_feature_alert_params(features))

    def _record_refusal(self, stored_event: StoredEvent) -> None:
        event = stored_event.event
        if event.kind is not EventKind.REFUSED or event.reason != DenialCode.NOT_LICENSED:
            return
        names = self._context.state.named_users.get(event.feature)
        user = user_key(event.client.user, self._context.state.version) if event.client else ""
        if names is None or not is_valid_user_key(user) or _REFUSAL_PHRASE not in event.text:
            return
        unsuitable = max(0, names.limit - names.taken) if len(names.classes) > 1 else 0
        self._refusals.pop((event.feature, user), None)
        self._refusals[event.feature, user] = _Refusal(
            self._context.clock.now(), _find_own_places(names, user), unsuitable
        )
        if len(self._refusals) > _MAX_REFUSALS:
            del self._refusals[next(iter(self._refusals))]

    def _count_turned_away(self) -> dict[str, int]:
        people: dict[str, int] = {}
        for (feature, user), refusal in self._refusals.items():
            if self._still_applies(feature, user, refusal):
                people[feature] = people.get(feature, 0) + 1
        return dict(sorted(people.items()))

    def _still_applies(self, feature: str, user: str, refusal: _Refusal) -> bool:
        names = self._context.state.named_users.get(feature)
        if not (names and names.limit) or (user in names.users and names.users[user].is_removed):
            return False
        return (
            self._context.clock.now() - refusal.at_s < REMEMBER_S
            and names.limit - names.taken <= refusal.unsuitable_places
            and _find_own_places(names, user) == refusal.own_places
        )


def _find_own_places(names: NamedUserList, user: str) -> tuple[int, ...] | None:
    """Return the classes of a user's places, or None if the user may not check out seats."""
    listed = names.users.get(user)
    return listed.classes if listed and listed.is_active else None
