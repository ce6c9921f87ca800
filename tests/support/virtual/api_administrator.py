"""Sends an administrator's HTTP requests to a server that runs in virtual time."""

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
        access = AccessControl(SharedTokens.from_pair("admin", "client"))
        self.router = Router([Endpoint(r, pool.server(server), access) for r in ROUTES], WebUi())
        self.router.enable_relay(pool.server(server).admin.relay)

    async def send(self, call, body="", etag=None) -> Reply:
        method, path = call.split()
        headers = {b"authorization": b"Bearer admin", b"licraft-user": self.name.encode()}
        if etag is not None:
            headers[b"if-match"] = etag.encode()
        routed = self.router.route_request(
            Request(method, path.encode(), headers, keep_alive=True), "::1"
        )
        pending = routed.handle((body if isinstance(body, str) else json.dumps(body)).encode())
        done = pending if isinstance(pending, Response) else await pending
        tag = dict(done.extra).get(b"etag", b"").decode()
        return Reply(done.status, tag, json.loads(done.body or "{}"))

    async def look(self) -> str:
        return (await self.send("GET /v1/administrators")).etag

    async def set_contact(self, text, etag=None) -> Reply:
        return await self.send("PUT /v1/pool", {"contact": text}, etag)
