"""Commands that assign and free the places of named users."""

from dataclasses import dataclass
from typing import ClassVar

from licraft.core.licenses.named_users import PlaceRequest
from licraft.core.log.commands.base import Command


@dataclass(frozen=True, slots=True)
class AssignUser(Command):
    """Give a user a place at an administrator's request, or undo the user's removal.

    It is refused with `not_licensed` if the feature has no named users, and with `limit_reached` if
    no place is free. `user` is a `named_users.user_key`, as in the other commands.
    """

    SINCE: ClassVar[int] = 4

    feature: str
    user: str


@dataclass(frozen=True, slots=True)
class RecordFirstUse(Command):
    """Record that a user is about to get a first seat, and assign a free place if necessary."""

    SINCE: ClassVar[int] = 4

    feature: str
    user: str


@dataclass(frozen=True, slots=True)
class RemoveUser(Command):
    """Remove a user from a list. It is refused with `not_found` if the user is not on it."""

    SINCE: ClassVar[int] = 4

    feature: str
    user: str


@dataclass(frozen=True, slots=True)
class TakePlaces(Command):
    """Take all the places that a request needs, or none. It succeeds `RecordFirstUse`.

    It has no effect if it would add a place to one that the user took after it was planned.
    """

    SINCE: ClassVar[int] = 5

    requests: tuple[PlaceRequest, ...]
    """At most one for each feature."""
