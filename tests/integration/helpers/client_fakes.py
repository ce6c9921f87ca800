"""Scripted license servers on loopback, for tests of the client module and the commands."""

import asyncio
import json
import socket
import ssl
import sys
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import pytest
from support.polling import wait_for

Body = dict[str, Any]


@dataclass(frozen=True)
class Reply:
    """Script step: send this response. A callable `body` is called with the request body."""

    status: int = 200
    body: Body | Callable[[Body], Body] | bytes | None = None
    after_s: float = 0.0
    headers: str = ""


@dataclass(frozen=True)
class Lose:
    """Script step: process the request, then close the connection without responding."""


@dataclass(frozen=True)
class Hang:
    """Script step: never respond."""


Step = Reply | Lose | Hang | None  # None: handle the request normally


@dataclass
class FakeServer:
    """A license server that follows a test's script, and otherwise grants and renews."""

    name: str
    pool: FakePool
    port: int = 0
    script: dict[str, deque[Step]] = field(default_factory=dict)
    always: dict[str, Step] = field(default_factory=dict)
    requests: list[tuple[str, Body]] = field(default_factory=list)
    reports: list[Body] = field(default_factory=list)
    report_reply: Reply = field(default_factory=lambda: Reply(200, {"released": [], "unknown": []}))
    granted: dict[str, Body] = field(default_factory=dict)
    listener: asyncio.Server | None = None
    writers: set[asyncio.StreamWriter] = field(default_factory=set)
    host: str = "127.0.0.1"
    resumed: list[bool] = field(default_factory=list)
    """For each TLS connection so far, whether it resumed a session."""

    @property
    def url(self) -> str:
        return f"{'http' if self.pool.tls is None else 'https'}://{self.host}:{self.port}"

    def plan(self, path: str, *steps: Step):
        self.script.setdefault(path, deque()).extend(steps)

    def calls(self, path: str) -> list[Body]:
        return [body for asked, body in self.requests if asked == path]

    async def start(self):
        self.listener = await asyncio.start_server(
            self._serve, "127.0.0.1", self.port, ssl=self.pool.tls
        )
        self.port = self.listener.sockets[0].getsockname()[1]

    def stop(self):
        async def stop():
            assert self.listener is not None
            # asyncio leaks a connection that it is still accepting when its server closes.
            for listening in self.listener.sockets:
                self.pool.loop.remove_reader(listening.fileno())
            await asyncio.sleep(0.01)
            self.listener.close()
            for writer in list(self.writers):
                writer.transport.abort()

        self.pool.run(stop())

    def disconnect(self):
        """Close the open connections abruptly, and wait until that is done."""
        for writer in list(self.writers):
            self.pool.loop.call_soon_threadsafe(writer.transport.abort)
        wait_for(lambda: not self.writers)

    def vanish(self):
        """Simulate a power failure: stop responding, and stop acknowledging TCP packets."""

        async def vanish():
            assert self.listener is not None
            drop_all(self.listener.sockets[0].fileno())
            for writer in self.writers:
                drop_all(writer.get_extra_info("socket").fileno())

        self.pool.run(vanish())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self.writers.add(writer)
        if tls := writer.get_extra_info("ssl_object"):
            self.resumed.append(tls.session_reused)
        try:
            while await self._one(reader, writer):
                pass
        except asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError:
            pass
        finally:
            self.writers.discard(writer)
            writer.close()

    async def _one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = next(
            (int(h.split(":")[1]) for h in head.split("\r\n") if h.lower().startswith("content-l")),
            0,
        )
        method, target, _ = head.split(" ", 2)
        raw = await reader.readexactly(length)
        body = json.loads(raw) if raw[:1] == b"{" else {"text": raw.decode()}
        path = target.split("?")[0]
        if path == "/v1/heartbeats" and not body.get("tokens", True):
            # A slow checkout makes the client ask for the server list, so this is not scripted.
            self._write(writer, 200, {"results": [], "servers": self.pool.servers()}, "")
            return True
        if path == "/v1/checkins" and "keep" in body:
            # A report of duplicates checks nothing in, so it is not among the scripted calls.
            self.reports.append(body)
            self._write(writer, self.report_reply.status, self.report_reply.body, "")
            return True
        self.requests.append((path, {**body, "_method": method, "_target": target, "_head": head}))
        steps = self.script.get(path)
        step = steps.popleft() if steps else self.always.get(path)
        if isinstance(step, Hang):
            await asyncio.sleep(3600)
        if isinstance(step, Reply):
            await asyncio.sleep(step.after_s)
            answer = step.body(body) if callable(step.body) else step.body
            self._write(writer, step.status, answer, step.headers)
            return True
        status, answer = self._do(path, body)
        if isinstance(step, Lose):
            return False
        self._write(writer, status, answer, "")
        return True

    def _write(
        self, writer: asyncio.StreamWriter, status: int, body: Body | bytes | None, headers: str
    ):
        data = (
            body if isinstance(body, bytes) else b"" if body is None else json.dumps(body).encode()
        )
        writer.write(
            f"HTTP/1.1 {status} X\r\ncontent-length: {len(data)}\r\n{headers}\r\n".encode() + data
        )

    def _do(self, path: str, body: Body) -> tuple[int, Body]:
        if path == "/v1/authorizations":
            for peer in self.pool.members if body.get("retry") and self.pool.finds_retries else ():
                if body["id"] in peer.granted:
                    return 200, peer.granted[body["id"]]
            known = body["id"] in self.granted
            if not known:
                self.granted[body["id"]] = self.authorization(body)
            return (200 if known else 201), self.granted[body["id"]]
        if path == "/v1/heartbeats":
            return 200, {
                "results": [
                    {"id": token.split("|")[0], "status": "renewed", "ttl": self.pool.ttl}
                    for token in body["tokens"]
                ]
            }
        if path == "/v1/checkins":
            ids = [token.split("|")[0] for token in body["tokens"]]
            for token, id in zip(body["tokens"], ids, strict=True):
                self.granted.pop(id, None)
                for owner in self.pool.members:  # A checkin is forwarded to the issuing server.
                    if owner.granted.get(id, {}).get("token") == token:
                        del owner.granted[id]
            return 200, {"released": ids, "unknown": []}
        return 404, {"status": 404, "code": "not_found", "detail": f"no {path}"}

    def authorization(self, body: Body) -> Body:
        return {
            "id": body["id"],
            "token": f"{body['id']}|{self.name}|1",
            "feature": body["feature"],
            "count": body.get("count", 1),
            "server": self.name,
            "ttl": self.pool.ttl,
            "heartbeat": self.pool.ttl / 3,
            "granted_at": "2026-11-21T12:00:00Z",
            "servers": self.pool.servers(),
        }


class FakePool:
    """Several scripted servers that share one background event loop."""

    def __init__(self, count: int = 3, tls: ssl.SSLContext | None = None):
        self.tls = tls
        self.ttl = 60.0
        self.version = 1
        self.finds_retries = False
        """Whether a retry gets a peer's grant. Otherwise, the peers count as silent."""
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()
        self.members = [FakeServer(name, self) for name in ("alpha", "beta", "gamma")[:count]]
        for server in self.members:
            self.run(server.start())

    def run(self, work: Awaitable[Any]) -> Any:
        async def wrapped() -> Any:
            return await work

        return asyncio.run_coroutine_threadsafe(wrapped(), self.loop).result(20)

    def servers(self) -> Body:
        return {
            "version": self.version,
            "list": [
                {"name": s.name, "url": s.url, "role": "follower", "state": "up"}
                for s in self.members
            ],
        }

    @property
    def urls(self) -> list[str]:
        return [server.url for server in self.members]

    def close(self):
        async def cancel():
            tasks = asyncio.all_tasks() - {asyncio.current_task()}
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

        for server in self.members:
            server.stop()
        self.run(cancel())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join(20)
        self.loop.close()


IP_MINTTL = 21  # linux/in.h


def drop_all(descriptor: int):
    """Make the kernel drop all packets for a socket without acknowledging them.

    Packets are sent with a TTL of 64, and the socket demands more (RFC 5082).
    """
    if sys.platform != "linux":
        pytest.skip("needs Linux")
    with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as own:
        own.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)


class ManualClock:
    """A clock that moves only when the test advances it."""

    def __init__(self):
        self.now = 1000.0

    def __call__(self) -> float:
        return self.now

    def advance(self, seconds: float):
        self.now += seconds
