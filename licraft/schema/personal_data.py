"""Response body of `GET /v1/usage/personal-data`."""

from typing import Any

from msgspec import Struct


class PersonalRecord(Struct):
    """One thing that a server stores about a user, without what it stores there about others."""

    store: str
    """Where it is kept, such as events, audit log or named users."""
    id: str
    """Identifies the record in its store, and is the same on every server."""
    text: str
    """A description for people."""
    time: str = ""
    """When it happened or began, in UTC, if that is known."""
    data: dict[str, Any] = {}
    """The stored fields."""
