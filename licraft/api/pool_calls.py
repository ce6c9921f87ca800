"""The calls about a pool as a whole: its settings, its clock, and its saved state."""

from __future__ import annotations

from typing import Any

from licraft.api.access import Access
from licraft.api.call import Call
from licraft.core.outcomes import Code
from licraft.pool_bodies import PoolSettings, SavedUsage
from licraft.wire import ClockAnswer, PoolView, SavedPool

_NOT_COMMITTED = {
    429: (Code.OVERLOADED,),
    503: (Code.NO_QUORUM, Code.DRAINING, Code.OUTCOME_UNKNOWN),
}

POOL_CALLS = (
    Call(
        name="set_pool",
        method="PUT",
        path="/v1/pool",
        access=Access.ADMIN,
        summary="Change the pool's ttl, or the name that people see; safe to repeat",
        ask=lambda server, body, _: server.set_pool(body),
        request=PoolSettings,
        answers={200: PoolView},
        problems={409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="set_clock",
        method="POST",
        path="/v1/clock",
        access=Access.ADMIN,
        summary="Set the pool's clock back to that of this server",
        ask=lambda server, body, _: server.set_clock(),
        answers={200: ClockAnswer},
        problems=_NOT_COMMITTED,
    ),
    Call(
        name="saved",
        method="GET",
        path="/v1/saved",
        access=Access.ADMIN,
        summary="The state from which a new pool goes on if this one is lost",
        ask=lambda server, *_: server.saved(),
        answers={200: SavedPool},
        problems={},
    ),
    Call(
        name="restore",
        method="PUT",
        path="/v1/saved",
        access=Access.ADMIN,
        summary="Go on from the saved state of a lost pool, before the license; safe to repeat",
        ask=lambda server, body, _: server.restore(body),
        request=SavedPool,
        answers={204: None},
        problems={409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="restore_usage",
        method="PUT",
        path="/v1/saved/usage",
        access=Access.ADMIN,
        summary="Give this server of a restored pool the usage log of the lost one, part by part",
        ask=lambda server, body, _: server.restore_usage(body),
        request=SavedUsage,
        answers={204: None},
        problems={409: (Code.INVALID_REQUEST,)},
    ),
)

EXAMPLES: dict[str, Any] = {
    "PoolSettings": {"ttl": 600.0, "shown_as": "Acme Robotics"},
    "SavedUsage": {"part": 0, "lines": ""},
    "SavedPool": {"pool": "acme", "time": "2026-11-21T12:00:00Z", "state": "..."},
}
