"""Whether a checkout would be granted now."""

from __future__ import annotations

from msgspec import Struct

from licraft.wire import AuthorizationView


class Check(Struct):
    """`GET /v1/features/F/check`: whether seats would be granted now, and if not, why.

    `unused` is the most that one checkout would get now. `reason` is the code of the problem that a
    checkout would get, `help` its remedy for now. `holders` have the seats, the longest first, at
    most 100. `place` is the place in the queue that a new request would get, and `usual` for how
    many seconds people have waited of late. If a rule refuses the checkout, `say` is that rule's
    message, and `opens` when its hours end. `summary` and `cause` are those of the problem.
    `reuses` is "shared" or "lingering" if the checkout would use such a seat instead of a free one.
    `ahead` counts the requests before `place` that compete for seats.
    """

    feature: str
    count: int
    granted: bool
    unused: int
    waiting: int
    reason: str = ""
    detail: str = ""
    help: str = ""
    holders: list[AuthorizationView] = []
    in_use: int = 0
    in_service: int = 0
    place: int = 0
    usual: float | None = None
    contact: str = ""
    say: str = ""
    opens: str = ""
    summary: str = ""
    cause: str = ""
    reuses: str = ""
    ahead: int | None = None
