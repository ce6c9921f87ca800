"""The roles that may use a route without the pool's shared admin or client token.

These are named administrators, who have personal tokens, and guests, who have no token.
"""

from contextvars import ContextVar
from enum import Enum

from licraft.schema.administrators import Me
from licraft.schema.problems import Problem


class ExtraAllowedRoles(Enum):
    """The roles that may use a route without the pool's shared admin or client token.

    Administrators whose personal token gives full access are not listed, because they may use every
    route.
    """

    NOBODY = "nobody"
    READERS = "readers"
    """People whose personal token has the read-only role."""
    GUESTS = "guests"
    """Callers without a token, if the pool is public."""
    GUESTS_WITH_NAMES = "guests with names"
    """Callers without a token, if the pool is public and shows user and host names publicly."""


CURRENT_CALLER: ContextVar[Me | Problem | None] = ContextVar("licraft_me", default=None)
"""The caller of a GET that needs no admin token, or the problem with the caller's token."""
