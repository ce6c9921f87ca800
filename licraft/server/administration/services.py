"""Reads the log of any server for an administrator, and has a server reload, restart or stop.

An order is written into the audit first. The server then gets the signal that an administrator
would send on its machine, so it stops in the same orderly way.
"""

from __future__ import annotations

import asyncio
import logging

import msgspec

from licraft.core.outcomes import Code
from licraft.core.site_commands import SignalServer
from licraft.errors import PeerUnreachable
from licraft.pool_bodies import LogLine, ServerLog
from licraft.server.administration.changes import Changes
from licraft.server.administration.own_process import OwnProcess
from licraft.server.log.here import Here
from licraft.server.log.server_lease import ServerLease
from licraft.wire import Problem

log = logging.getLogger(__name__)

QUESTION = b"service:"
"""The beginning of a question to a server; `log`, an order or nothing follows."""
_ASK_S = 3.0
_ANSWERED_S = 0.2
"""An order is carried out so much later, when its answer has left."""


class _Service(msgspec.Struct, array_like=True):
    """The answer of a server: whether the pool can count on it, and the orders that it obeys."""

    stays: bool
    orders: list[str]
    lines: list[LogLine] = []


_decode = msgspec.msgpack.Decoder(_Service).decode


class Services:
    """The processes of the pool's servers, as one of them reaches them."""

    def __init__(self, here: Here, lease: ServerLease, changes: Changes) -> None:
        self._here = here
        self._lease = lease
        self._changes = changes
        self._turn = asyncio.Lock()
        self._ends = False
        self.process: OwnProcess | None = None
        """None for a server that has no process of its own."""

    async def log(self, server: str) -> ServerLog | Problem:
        """The last lines of a server's log."""
        told = await self._ask(server, "log")
        return told if isinstance(told, Problem) else ServerLog(told.lines)

    async def order(self, server: str, order: str, *, anyway: bool = False) -> Problem | None:
        """Have a server `reload`, `restart` or `stop`; None when it has the order.

        Without `anyway` a server does not end if the others are no majority.
        """
        if self._here.state.version < SignalServer.SINCE:
            detail = "some servers have an older release: upgrade them first"
            return Problem(409, Code.INVALID_REQUEST, detail)
        async with self._turn:
            told = await self._ask(server)
            if isinstance(told, Problem):
                return told
            if order not in told.orders:
                detail = (
                    f"{server} cannot {order} by this call: it is starting, or it is one of several"
                    " processes of its machine; use its service there"
                )
                return Problem(409, Code.INVALID_REQUEST, detail, field="server")
            if order != "reload" and not anyway and (refusal := await self._needed(server, order)):
                return refusal
            outcome = await self._changes.commit(SignalServer(server, order))
            if isinstance(outcome, Problem):
                return outcome
            if isinstance(await self._ask(server, order), Problem):
                detail = f"perhaps done: {server} did not answer; look before you repeat it"
                return Problem(503, Code.OUTCOME_UNKNOWN, detail)
        return None

    def answer(self, body: bytes) -> bytes:
        """Answer the question of another server."""
        asked = body.removeprefix(QUESTION).decode(errors="replace")
        return msgspec.msgpack.encode(self._answer(asked))

    def _answer(self, asked: str) -> _Service:
        process = self.process
        orders = process.orders() if process else []
        if process and asked in orders:
            log.warning("an administrator has told %s to %s", self._here.name, asked)
            self._ends |= asked != "reload"
            asyncio.get_running_loop().call_later(_ANSWERED_S, process.obey, asked)
        stays = self._lease.acts() and not (self._ends or self._lease.stopping)
        return _Service(stays, orders, process.lines() if process and asked == "log" else [])

    async def _needed(self, server: str, order: str) -> Problem | None:
        """A refusal if the pool has no majority without a server.

        The others are asked: the replicated state does not know of one that is about to stop.
        """
        state = self._here.state
        others = [name for name in state.voters if name != server]
        left = sum(await asyncio.gather(*map(self._stays, others)))
        if 2 * left > len(state.voters):
            return None
        detail = (
            f"without {server} only {left} of {len(state.voters)} servers work, which is no"
            f" majority: no seats would be granted; `anyway` has it {order} all the same"
        )
        return Problem(409, Code.INVALID_REQUEST, detail, field="anyway")

    async def _stays(self, server: str) -> bool:
        told = await self._ask(server)
        return not isinstance(told, Problem) and told.stays

    async def _ask(self, server: str, asked: str = "") -> _Service | Problem:
        here = self._here
        if server == here.name:
            return self._answer(asked)
        member = here.state.servers.get(server)
        if member is None:
            detail = f"no server {server} in this pool; it has {', '.join(here.state.servers)}"
            return Problem(404, Code.NOT_FOUND, detail, field="server")
        if member.acts and member.knows < SignalServer.SINCE:
            detail = f"{server} has an older release, without this call"
            return Problem(409, Code.INVALID_REQUEST, detail, field="server")
        try:
            return _decode(await here.engine.ask(server, QUESTION + asked.encode(), _ASK_S))
        except (PeerUnreachable, msgspec.MsgspecError):
            return Problem(409, Code.INVALID_REQUEST, f"{server} does not answer", field="server")
