"""Routes that list notifications and send a test notification."""

from typing import Any

from licraft.api.access import AccessLevel
from licraft.api.route_declaration import Route
from licraft.core.command_outcomes import DenialCode
from licraft.schema.notifications import NoticeList

ROUTES: tuple[Route, ...] = (
    Route(
        name="notices",
        method="GET",
        path="/v1/notices",
        access=AccessLevel.ADMIN,
        summary="List this server's notification channels and the pool's notifications",
        handler=lambda server, *_: server.admin.notifier.list_notifications(),
        responses={200: NoticeList},
        problems={},
        has_etag=True,
    ),
    Route(
        name="test_notices",
        method="POST",
        path="/v1/notices/test",
        access=AccessLevel.ADMIN,
        summary="Send a test notification through each of this server's channels",
        details="Responds within 50 s. Returns 409 if there is no channel, or if the last test "
        "was less than 10 s ago.",
        handler=lambda server, *_: server.admin.notifier.send_test(),
        responses={200: NoticeList},
        problems={409: (DenialCode.INVALID_REQUEST,)},
    ),
)

EXAMPLES: dict[str, Any] = {
    "NoticeList": {
        "server": "alpha",
        "leader": "alpha",
        "channels": [{"kind": "mail", "to": "it@example.com", "fault": ""}],
        "notices": [
            {
                "text": "server gamma is down",
                "since": "2026-11-21T12:00:00Z",
                "over": False,
                "advice": False,
                "told": True,
            }
        ],
    },
}
