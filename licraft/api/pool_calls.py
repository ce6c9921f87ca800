"""The calls about a pool as a whole: its settings, its clock, its changes, its saved state."""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import Meta

from licraft.api.access import Access
from licraft.api.call import Call, Parameter
from licraft.core.outcomes import Code
from licraft.monitoring.feature_changes import FeatureChanges
from licraft.pool_bodies import PoolSettings, SavedUsage, SettingChanges
from licraft.wire import ClockAnswer, PoolView, SavedPool, ShortText

_NOT_COMMITTED = {
    429: (Code.OVERLOADED,),
    503: (Code.NO_QUORUM, Code.DRAINING, Code.OUTCOME_UNKNOWN),
}

_Index = Annotated[str, Meta(pattern=r"^[0-9]{1,15}$(?!\n)")]

POOL_CALLS = (
    Call(
        name="feature_changes",
        method="GET",
        path="/v1/feature-changes",
        access=Access.ANY,
        summary="The features that have changed since an earlier answer",
        ask=lambda server, _, parameters: server.followed_features.since(
            parameters.get("since", ""), int(parameters.get("index", "0"))
        ),
        answers={200: FeatureChanges},
        problems={503: (Code.NO_QUORUM,)},
        parameters=(
            Parameter("since", "query", ShortText, "The last `cursor`", "alpha.1797854400.125.17"),
            Parameter("index", "query", _Index, "Know the log up to this `index` first", "812"),
        ),
    ),
    Call(
        name="set_pool",
        method="PUT",
        path="/v1/pool",
        access=Access.ADMIN,
        summary="Change the pool's ttl, name, contacts, public view or notices; safe to repeat",
        ask=lambda server, body, _: server.set_pool(body),
        request=PoolSettings,
        answers={200: PoolView},
        problems={404: (Code.UNKNOWN_FEATURE,), 409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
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
        summary="The state for a backup; it includes the secret ids of offline and booked seats",
        ask=lambda server, *_: server.saved(),
        answers={200: SavedPool},
        problems={},
    ),
    Call(
        name="restore",
        method="PUT",
        path="/v1/saved",
        access=Access.ADMIN,
        summary="Restore the saved state of a lost pool, before its license; idempotent",
        ask=lambda server, body, _: server.restore(body),
        request=SavedPool,
        answers={204: None},
        problems={409: (Code.INVALID_REQUEST,), **_NOT_COMMITTED},
    ),
    Call(
        name="preview_settings",
        method="POST",
        path="/v1/saved/preview",
        access=Access.ADMIN,
        summary="The settings in which a saved pool differs from this one",
        ask=lambda server, body, _: server.saved_settings.preview(body),
        request=SavedPool,
        answers={200: SettingChanges},
        problems={},
    ),
    Call(
        name="import_settings",
        method="PUT",
        path="/v1/saved/settings",
        access=Access.ADMIN,
        summary="Give this pool and its features the settings of a saved one; safe to repeat",
        ask=lambda server, body, _: server.saved_settings.take(body),
        request=SavedPool,
        answers={200: SettingChanges},
        problems=_NOT_COMMITTED,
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
    "FeatureChanges": {
        "cursor": "alpha.1797854400.125.17",
        "whole": False,
        "features": [],
        "gone": ["mesh"],
        "index": 812,
    },
    "SettingChanges": {"changes": ["whom to ask: Erika (was: none)"], "left_out": []},
    "SavedUsage": {"part": 0, "lines": ""},
    "SavedPool": {"pool": "acme", "time": "2026-11-21T12:00:00Z", "state": "..."},
}
