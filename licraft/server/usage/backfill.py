"""Fetches usage history that predates this server's own log, from a peer or a backup.

This preserves the history when servers are replaced one by one, and when all of them are lost. Each
server fetches the history once, from the peer with the oldest log. It is written to a temporary
directory, which is renamed when it is complete.
"""

import asyncio
import logging
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from licraft.core.command_outcomes import DenialCode
from licraft.errors import PeerUnreachable
from licraft.replication.engine import EngineStatus
from licraft.schema.pool import SavedUsage
from licraft.schema.problems import Problem
from licraft.server.consensus.rpc import RAW, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.usage.log_files import EARLIER, first_event_time, read_time_range
from licraft.util.clock import format_timestamp

log = logging.getLogger(__name__)

_BEGIN_S = 10.0
_RETRY_S = 60.0
_RPC_TIMEOUT_S = 10.0
_FETCHED = f"{EARLIER}.fetched"
_RESTORED = f"{EARLIER}.restored"
_PAUSE_S = 0.05
"""The pause between chunks, which share a connection with Raft traffic."""


class _ChunkRequest(msgspec.Struct, array_like=True):
    """A request to a peer for one chunk of its usage log.

    It asks for chunk `number` of the events before the time `before`. Chunks must be requested in
    order. The response consists of complete lines, and is empty after the last chunk.

    An empty `before` asks for the time of the peer's oldest event instead.
    """

    before: str = ""
    number: int = 0


type AppendLines = Callable[[list[bytes]], None]

USAGE_RPC = Rpc(b"usage:", msgpack_codec(_ChunkRequest), RAW)
"""Requests a part of a peer's usage log."""


class UsageBackfill:
    """Fetches older usage history for this server, and serves its usage log to peers."""

    def __init__(
        self, context: ServerContext, directory: Path, writer: Callable[[Path], AppendLines]
    ) -> None:
        """Create a backfill that stores the fetched history through `writer`.

        `writer` takes a directory and returns a function that appends lines to a usage log there.
        """
        self._context = context
        self._directory = directory
        self._writer = writer
        self._due_s = context.now() + _BEGIN_S
        self._outgoing: dict[str, tuple[_ChunkRequest, Iterator[bytes]]] = {}
        """For each peer: the chunk that it will request next, and the remaining lines."""
        self._restoring: tuple[int, AppendLines] | None = None
        """During a restore: the next expected part number, and the function that stores the
        parts.
        """
        # An interrupted restore cannot be resumed, and the names in it would never expire.
        shutil.rmtree(directory / _RESTORED, ignore_errors=True)
        context.peers.register(USAGE_RPC, self.handle_backfill_rpc)

    def tick(self, status: EngineStatus) -> None:
        """Start fetching older usage history once all running peers are connected."""
        if self._context.now() < self._due_s:
            return
        self._due_s = self._context.now() + _BEGIN_S
        state = self._context.state
        others = [
            s.name for s in state.servers.values() if s.is_active and s.name != self._context.name
        ]
        if others and status.connected >= set(others):
            self._due_s = float("inf")
            self._context.tasks.start(self._fetch_history_or_retry_later(others))

    async def handle_backfill_rpc(self, server: str, part: _ChunkRequest) -> bytes:
        """Send a peer the chunk of this server's usage log that it requests.

        Raises PeerUnreachable if the chunk is requested out of order.
        """
        if not part.before:
            return (await asyncio.to_thread(first_event_time, self._directory)).encode()
        if not part.number:
            self._outgoing[server] = (
                part,
                filter(None, read_time_range(self._directory, "", part.before)),
            )
        expected, rest = self._outgoing.pop(server, (None, iter(())))
        if part != expected:
            raise PeerUnreachable(f"{server} requested a chunk of the usage log out of order")
        lines = await asyncio.to_thread(lambda: next(rest, b""))
        if lines:
            self._outgoing[server] = _ChunkRequest(part.before, part.number + 1), rest
        return lines

    async def restore_part(self, saved: SavedUsage) -> Problem | None:
        """Store one part of a usage log that is being restored from a backup.

        After the last part, the restored log replaces any older history that was fetched before.
        """
        if not any(self._context.state.restored):
            return Problem(
                409, DenialCode.INVALID_REQUEST, "this pool was not restored from a backup"
            )
        expected = self._restoring
        self._restoring = None
        try:
            if not saved.part:
                append = await asyncio.to_thread(self._create_staging_directory, _RESTORED)
            elif expected is not None and expected[0] == saved.part:
                append = expected[1]
            else:
                return Problem(
                    409, DenialCode.INVALID_REQUEST, "a part is missing: begin with part 0"
                )
            if saved.lines:
                await asyncio.to_thread(append, saved.lines.encode().splitlines())
                self._restoring = saved.part + 1, append
            else:
                await asyncio.to_thread(self._install_restored_log)
        except OSError as error:
            detail = f"{self._context.name} cannot write the usage log: {error.strerror}"
            return Problem(409, DenialCode.INVALID_REQUEST, detail)
        return None

    def _create_staging_directory(self, name: str) -> AppendLines:
        """Create an empty staging directory, and return a function that appends lines to it."""
        shutil.rmtree(self._directory / name, ignore_errors=True)
        self._directory.mkdir(mode=0o700, exist_ok=True)
        (self._directory / name).mkdir(mode=0o700)
        return self._writer(self._directory / name)

    def _install_restored_log(self) -> None:
        shutil.rmtree(self._directory / EARLIER, ignore_errors=True)
        (self._directory / _RESTORED).rename(self._directory / EARLIER)

    async def _fetch_history_or_retry_later(self, peers: list[str]) -> None:
        try:
            await self._fetch_from_oldest_peer(peers)
        except (PeerUnreachable, OSError) as error:
            log.info("cannot fetch the earlier usage log, will retry: %s", error)
            self._due_s = self._context.now() + _RETRY_S

    async def _fetch_from_oldest_peer(self, peers: list[str]) -> None:
        place = self._directory / EARLIER
        if await asyncio.to_thread(place.exists):
            return
        # Later events reach this server through gossip.
        own = await asyncio.to_thread(first_event_time, self._directory) or format_timestamp(
            self._context.clock.wall()
        )
        begins = {
            name: (await self._request_chunk(name, _ChunkRequest())).decode() or own
            for name in peers
        }
        oldest = min(peers, key=begins.__getitem__)
        append = await asyncio.to_thread(self._create_staging_directory, _FETCHED)
        number = 0
        while begins[oldest] < own and (
            lines := await self._request_chunk(oldest, _ChunkRequest(own, number))
        ):
            await asyncio.to_thread(append, lines.splitlines())
            await asyncio.sleep(_PAUSE_S)
            number += 1
        await asyncio.to_thread((self._directory / _FETCHED).rename, place)
        if number:
            log.info("fetched the usage log of %s, starting at %s", oldest, begins[oldest][:10])

    async def _request_chunk(self, server: str, part: _ChunkRequest) -> bytes:
        return await self._context.peers.call(server, USAGE_RPC, part, _RPC_TIMEOUT_S)
