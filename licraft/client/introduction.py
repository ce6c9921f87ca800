"""A program's introduction to the servers, as a body of the HTTP API."""

from __future__ import annotations

from uuid import uuid4

from licraft.introduction import introduction
from licraft.wire import ClientInfo


def client_info(
    user: str | None,
    host: str | None,
    app: str | None,
    project: str | None = None,
    display: str | None = None,
    client_id: str | None = None,
) -> ClientInfo:
    """This program as administrators see it; None stands for the system's own answer."""
    fields = introduction(user, host, app, project, display, client_id)
    return ClientInfo(**{"id": str(uuid4()), **fields})
