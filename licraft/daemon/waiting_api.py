"""The HTTP API of a server that is waiting for its data: alive, but not ready.

Every request gets `no_quorum`, after which clients of all releases keep their seats and try
another server. The response needs no access token, so it names no path.
"""

import asyncio
import re
import ssl
import sys
from contextlib import ExitStack, closing, suppress
from functools import partial

import msgspec

from licraft.config.settings import Settings
from licraft.core.command_outcomes import DenialCode
from licraft.errors import SettingsError
from licraft.schema.problems import DATA_MISSING, PROBLEM_TYPE, Problem
from licraft.schema.servers import Readiness, ServerEntry, ServerList
from licraft.system.certificates import load_certificate_and_key
from licraft.system.listeners import open_listening_sockets
from licraft.system.startup_retry import RETRY_S
from licraft.util.outgoing_tls import create_private_context
from licraft.util.portable.accepting import ProtocolServer

_BACKLOG = 1024
_TIMEOUT_S = 3.0
_CHUNK_BYTES = 64 * 1024


async def respond_while_waiting(settings: Settings) -> None:
    """Serve on `api.listen` until canceled."""
    respond = partial(_respond, _build_problem(settings))

    def create_protocol() -> asyncio.Protocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), respond)

    while True:
        # The certificate may be on the missing disk. The real start reports a lasting error.
        with suppress(SettingsError), ExitStack() as stack:
            context = None
            if tls := settings.api.tls:
                # uvloop accepts only `ssl.SSLContext`, even if `truststore` has replaced it.
                create = create_private_context if sys.platform == "win32" else ssl.SSLContext
                context = create(ssl.PROTOCOL_TLS_SERVER)
                load_certificate_and_key(context, "api.tls", tls.cert, tls.key)
            for sock in await open_listening_sockets("api.listen", *settings.api.listen, _BACKLOG):
                if sys.platform == "win32":
                    stack.enter_context(sock)
                    stack.callback(ProtocolServer(sock, create_protocol, context).close)
                else:
                    server = await asyncio.get_running_loop().create_server(
                        create_protocol, sock=sock, ssl=context, backlog=_BACKLOG
                    )
                    stack.callback(server.close)
            await asyncio.Event().wait()
        await asyncio.sleep(RETRY_S)


def _build_problem(settings: Settings) -> Problem:
    code = DenialCode.NO_QUORUM.value
    detail = f"{settings.server} is waiting for its data: mount its disk, or correct `data_dir`"
    problem = Problem(
        503, code, detail, type=PROBLEM_TYPE + code, retry_after=RETRY_S, cause=DATA_MISSING
    )
    if not settings.effective_public_url:
        # This shows a client that no load balancer can have sent its request to another server
        # too. Any list from the pool has a higher version.
        own = ServerEntry(settings.server, settings.own_server_entry.api, "follower", "down")
        problem.servers = ServerList(1, [own])
    return problem


async def _respond(
    problem: Problem, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError):
        async with asyncio.timeout(_TIMEOUT_S):
            head = await reader.readuntil(b"\r\n\r\n")
            # With a body left unread, closing the connection would reset it and lose the response.
            length = re.search(rb"(?im)^content-length: *(\d{1,9})", head)
            for left in range(int(length[1]) if length else 0, 0, -_CHUNK_BYTES):
                await reader.readexactly(min(left, _CHUNK_BYTES))
            writer.write(_build_response(head, problem))
            await writer.drain()


def _build_response(request_head: bytes, problem: Problem) -> bytes:
    status = "503 Service Unavailable"
    media_type = "application/json"
    body: object
    if re.match(rb"\w+ \S*/healthz[ ?]", request_head):
        status = "200 OK"
        body = {"alive": True}
    elif re.match(rb"\w+ \S*/readyz[ ?]", request_head):
        body = Readiness(ready=False, state=DATA_MISSING, detail=problem.detail)
    else:
        media_type = "application/problem+json"
        body = problem
    content = msgspec.json.encode(body)
    head = (
        f"HTTP/1.1 {status}\r\ncontent-type: {media_type}\r\ncontent-length: {len(content)}\r\n"
        "connection: close\r\n\r\n"
    )
    return head.encode() + (b"" if request_head.startswith(b"HEAD ") else content)
