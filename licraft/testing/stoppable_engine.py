"""The base class for replication engines that a test can pause and crash."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from licraft.errors import Overloaded, PeerUnreachable
from licraft.replication.engine import (
    MAX_COMMAND_BYTES,
    MAX_PROPOSALS,
    MAX_PROPOSED_BYTES,
    MAX_RPC_BYTES,
    Engine,
    RpcHandler,
)


class StoppableEngine(Engine):
    """A test engine whose callers block while its server is paused, and forever after a crash.

    It enforces the real engine's limits on the size and number of commands and peer RPCs. `handler`
    handles RPCs from other servers.
    """

    def __init__(self) -> None:
        self.handler: RpcHandler | None = None
        self.paused = False
        self._awake = asyncio.Event()
        self._awake.set()
        self._never = asyncio.Event()
        self._crashed = False
        self._closed = False
        self._proposals = self._proposed_bytes = 0

    @contextmanager
    def _track_proposal(self, command: bytes) -> Iterator[None]:
        """Count a proposal against the limits while it is pending. Raise ValueError or
        Overloaded.
        """
        size = len(command)
        waiting = self._proposed_bytes
        if size > MAX_COMMAND_BYTES:
            raise ValueError(f"a command of {size} bytes: at most {MAX_COMMAND_BYTES}")
        if self._proposals >= MAX_PROPOSALS:
            raise Overloaded(f"not proposed: {MAX_PROPOSALS} commands wait already")
        if waiting and waiting + size > MAX_PROPOSED_BYTES:
            raise Overloaded(f"not proposed: {waiting} bytes wait already")
        self._proposals += 1
        self._proposed_bytes += size
        try:
            yield
        finally:
            self._proposals -= 1
            self._proposed_bytes -= size

    async def ask(self, server: str, body: bytes, timeout_s: float) -> bytes:
        """Send an RPC to another server and return its response. Raise PeerUnreachable on
        failure.
        """
        if len(body) > MAX_RPC_BYTES:
            raise ValueError(f"a question of {len(body)} bytes: at most {MAX_RPC_BYTES}")
        await self._wait_until_running()
        try:
            async with asyncio.timeout(timeout_s):
                answer = await self._send_rpc(server, body)
        except TimeoutError:
            await self._wait_until_running()
            raise PeerUnreachable(f"{server} did not answer within {timeout_s:g} s") from None
        await self._wait_until_running()
        if len(answer) > MAX_RPC_BYTES:
            raise PeerUnreachable(f"the answer of {server} has {len(answer)} bytes")
        return answer

    async def _send_rpc(self, server: str, body: bytes) -> bytes:
        """Send an RPC to another server, without a timeout."""
        raise NotImplementedError

    async def awake(self) -> None:
        """Wait until this server is not paused."""
        await self._awake.wait()

    async def _wait_until_running(self) -> None:
        """Block while the server is paused, or forever if it has crashed."""
        if not self._crashed:
            await self._awake.wait()
        if self._crashed:
            await self._never.wait()

    @property
    def _is_terminated(self) -> bool:
        """Whether the server has crashed or stopped."""
        return self._crashed or self._closed
