"""Routes that back up a pool and restore its state, settings and usage log."""

from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import IF_MATCH, Route, RouteWithBody
from licraft.api.routes.common import NOT_COMMITTED
from licraft.core.command_outcomes import DenialCode
from licraft.schema.pool import SavedPool, SavedUsage, SettingChanges

ROUTES: tuple[Route, ...] = (
    Route(
        name="saved",
        method="GET",
        path="/v1/saved",
        access=AccessLevel.ADMIN,
        summary="Export a backup; it includes the secret ids of offline and booked seats",
        handler=lambda server, *_: server.admin.backups.create_backup(),
        responses={200: SavedPool},
        problems={503: (DenialCode.NO_QUORUM,)},
    ),
    Route(
        name="record_backup",
        method="POST",
        path="/v1/saved/completed",
        access=AccessLevel.ADMIN,
        summary="Record that a complete backup has just been written",
        details="`licraft pool save` sends this. It sets the pool's `last_backup`.",
        handler=lambda server, *_: server.admin.backups.record_backup(),
        responses={204: None},
        problems={409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED},
    ),
    RouteWithBody(
        name="restore",
        method="PUT",
        path="/v1/saved",
        access=AccessLevel.ADMIN,
        summary="Restore a backup into a new pool, before installing its license; idempotent",
        details="If the request fails partway, the pool accepts no license until you repeat it.",
        handler=lambda server, body, _: server.admin.backups.restore(body),
        request=SavedPool,
        responses={204: None},
        problems={409: (DenialCode.INVALID_REQUEST,), **NOT_COMMITTED},
        parameters=(IF_MATCH,),
    ),
    RouteWithBody(
        name="preview_settings",
        method="POST",
        path="/v1/saved/preview",
        access=AccessLevel.ADMIN,
        summary="List the settings in which a backup differs from this pool",
        details="If-Match also fails if the license or the policy has changed.",
        handler=lambda server, body, _: server.admin.settings_restorer.preview(body),
        request=SavedPool,
        responses={200: SettingChanges},
        problems={503: (DenialCode.NO_QUORUM,)},
        parameters=(IF_MATCH,),
    ),
    RouteWithBody(
        name="import_settings",
        method="PUT",
        path="/v1/saved/settings",
        access=AccessLevel.ADMIN,
        summary="Apply a backup's pool and feature settings to this pool; idempotent",
        handler=lambda server, body, _: server.admin.settings_restorer.apply_settings(body),
        request=SavedPool,
        responses={200: SettingChanges},
        problems=NOT_COMMITTED,
        parameters=(IF_MATCH,),
    ),
    RouteWithBody(
        name="restore_usage",
        method="PUT",
        path="/v1/saved/usage",
        access=AccessLevel.ADMIN,
        summary="Upload one part of a lost pool's usage log to this server after a restore",
        handler=lambda server, body, _: server.activity.usage_backfill.restore_part(body),
        request=SavedUsage,
        responses={204: None},
        problems={409: (DenialCode.INVALID_REQUEST,)},
    ),
)

EXAMPLES: dict[str, Any] = {
    "SettingChanges": {"changes": ["contact: Erika (was: none)"], "left_out": []},
    "SavedUsage": {"part": 0, "lines": ""},
    "SavedPool": {"pool": "acme", "time": "2026-11-21T12:00:00Z", "state": "..."},
}
