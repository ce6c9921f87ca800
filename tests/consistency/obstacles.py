"""A way to serve a request, and what can stand in its way. See `admission`."""

from consistency.sold import Claim
from consistency.state import Holding
from consistency.vocabulary import (
    Terse,
    value,
)

DENIAL_CODES = {
    "license": {"not_licensed"},
    "named_users": {"not_licensed"},
    "access": {"excluded"},
    "hours": {"excluded"},
    "limit": {"limit_reached"},
    "offline": {"not_licensed", "excluded", "limit_reached"},
    "reservation": {"limit_reached", "no_seats"},
    **{cause: {"no_seats"} for cause in ("seats", "terms", "cap", "booking", "queue")},
    "reserved_cap": {"limit_reached", "no_seats"},
    "reuse": set(),
    "parent": {"not_licensed", "excluded"},
    "lease_time": {"limit_reached"},
    **{cause: {"no_seats"} for cause in ("site_cap", "other_site")},
}
"""The causes of obstacles, each with the codes of the denials that it justifies."""


@value
class Obstacle(Terse):
    cause: str
    feature: str
    is_certain: bool = True


@value
class Route(Terse):
    """One way to serve one part of a request. Without a holding to draw on, it takes free seats."""

    claim: Claim
    joins: Holding | None = None
    replaces: tuple[Holding, ...] = ()
    booking: Holding | None = None


def obstacle_if(cause, feature, certain=False, possible=False):
    return [Obstacle(cause, feature, bool(certain))] if certain or possible else []


def is_blocked(obstacles):
    return any(each.is_certain for each in obstacles)
