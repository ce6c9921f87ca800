"""Sends an administrator's HTTP requests to a server that runs in virtual time."""

import copy
import json
from dataclasses import dataclass

from licraft.api.access import AccessControl, SharedTokens
from licraft.api.endpoint import Endpoint
from licraft.api.http.request import Request
from licraft.api.http.response import Response
from licraft.api.router import Router
from licraft.api.routes import ROUTES
from licraft.api.web_ui import WebUi


@dataclass
class Reply:
    status: int
    etag: str
    body: dict


class Administrator:
    """A person who sends requests to one server."""

    def __init__(self, pool, server, name):
        self.name = name
        self.token = "admin"
        running = pool.server(server)
        self.access = AccessControl(SharedTokens.from_pair("admin", "client"), running.clock.wall)
        running.admin.administrators.subscribe_to_access_settings(self.access.set_access_settings)
        self.router = Router([Endpoint(r, running, self.access) for r in ROUTES], WebUi())
        self.router.enable_relay(pool.server(server).admin.relay)

    def route(self, call, etag=None):
        """Return the routed request, or the response that refuses it."""
        method, path = call.split()
        headers = {b"licraft-user": self.name.encode()}
        if self.token:
            headers[b"authorization"] = f"Bearer {self.token}".encode()
        if etag is not None:
            headers[b"if-match"] = etag.encode()
        return self.router.route_request(
            Request(method, path.encode(), headers, keep_alive=True), "::1"
        )

    async def send(self, call, body="", etag=None) -> Reply:
        pending = self.route(call, etag)
        if not isinstance(pending, Response):
            pending = pending.handle((body if isinstance(body, str) else json.dumps(body)).encode())
        done = pending if isinstance(pending, Response) else await pending
        tag = dict(done.extra).get(b"etag", b"").decode()
        return Reply(done.status, tag, json.loads(done.body or "{}"))

    def using(self, token):
        """Return the same person with another token."""
        other = copy.copy(self)
        other.token = token
        return other

    async def look(self) -> str:
        return (await self.send("GET /v1/administrators")).etag

    async def set_contact(self, text, etag=None) -> Reply:
        return await self.send("PUT /v1/pool", {"contact": text}, etag)
