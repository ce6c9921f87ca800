"""The copies of the sites' usage logs on a parent's server, kept in sync with its peers.

A site uploads to any one server. Every few seconds, the others ask which copies are newer than
their own, and fetch the missing events. A new server gets the sites' history in the same way.
"""

import asyncio
import logging
from collections.abc import Iterator
from datetime import date
from pathlib import Path

import msgspec

from licraft.errors import PeerUnreachable
from licraft.replication.engine import EngineStatus
from licraft.schema.sites import SiteName
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.server.events.retention import RetentionPeriod, first_retained_day
from licraft.server.usage.log_transfer import CopyProgress, read_batch
from licraft.server.usage.site_log_files import (
    SITES,
    CopyStatus,
    CopyUpdate,
    SiteLogCopy,
    list_site_directories,
    read_checkout_list,
)

log = logging.getLogger(__name__)

SYNC_S = 3.0
_RETRY_S = 30.0
_RPC_TIMEOUT_S = 10.0
_PAUSE_S = 0.05
"""The pause between the batches of a backlog, which share a connection with Raft traffic."""


class _CopyVersion(msgspec.Struct, array_like=True):
    site: SiteName
    version: int
    until_s: int


class _UpdateRequest(msgspec.Struct, array_like=True):
    site: SiteName
    progress: CopyProgress
    checkouts_version: int


VERSIONS_RPC = Rpc(b"site logs:", EMPTY, msgpack_codec(list[_CopyVersion]))
"""Lists the copies that a peer has."""
UPDATE_RPC: Rpc[_UpdateRequest, CopyUpdate | None] = Rpc(
    b"site log:", msgpack_codec(_UpdateRequest), msgpack_codec(CopyUpdate | None)
)
"""Requests the next batch of a peer's copy. The response is None if that cannot be read."""


class SiteLogs:
    """Stores the events of sites, and exchanges them with this server's peers."""

    def __init__(self, context: ServerContext, directory: Path) -> None:
        self._context = context
        self._directory = directory
        self.sender = f"{context.name[:64]}/{context.clock.wall():.3f}"
        """This process as a `LogPosition.sender`. Its files may differ after a restart."""
        self._copies: dict[str, SiteLogCopy] | None = None
        self._had_sites = (directory / SITES).exists()
        self._lock = asyncio.Lock()
        self._timer = IntervalTimer(SYNC_S)
        self._last_pruned = date.min
        self._error = ""
        self.is_ready = False
        """Whether it has fetched the peers' history, which must precede any new upload."""
        context.peers.register(VERSIONS_RPC, self._list_versions)
        context.peers.register(UPDATE_RPC, self._read_update)

    def tick(self, status: EngineStatus) -> None:
        """Start to fetch new events from the peers and to delete expired ones, if that is due."""
        context = self._context
        self._had_sites |= bool(context.state.sites)
        is_due = self._had_sites and self._timer.start_if_due(context.now())
        if is_due and not context.tasks.is_running(self):
            context.tasks.start(self._synchronize(sorted(status.connected)), self)

    def get_status(self, site: str) -> CopyStatus:
        """Return the state of this server's copy of a site's log."""
        copy = (self._copies or {}).get(site)
        return CopyStatus() if copy is None else copy.status

    async def store(self, site: str, token: str, update: CopyUpdate) -> bool:
        """Add a batch to a site's copy. Return False if its `CopyStatus.token` has changed.

        Raises ValueError if the batch is malformed, and OSError if it cannot be written.
        """
        async with self._lock:
            assert self._copies is not None
            if token != self.get_status(site).token:
                return False
            try:
                if site not in self._copies:
                    self._copies[site] = await asyncio.to_thread(self._open_copy, site)
                now_s = self._context.clock.wall()
                day = self._find_first_day()
                is_stored = await asyncio.to_thread(self._copies[site].store, update, now_s, day)
            except OSError as error:
                self._log_error(error)
                raise
            self._error = ""
            return is_stored

    async def finish_files(self, period: RetentionPeriod) -> None:
        """Call `SiteLogCopy.finish_file` for each site. Raises OSError on failure."""
        for copy in list((await self._load_copies()).values()):
            async with self._lock:
                await asyncio.to_thread(copy.finish_file, period)

    async def _load_copies(self) -> dict[str, SiteLogCopy]:
        async with self._lock:
            if self._copies is None:
                self._copies = await asyncio.to_thread(lambda: dict(self._open_copies()))
            return self._copies

    async def _synchronize(self, peers: list[str]) -> None:
        try:
            await self._delete_expired(self._copies or await self._load_copies())
            supports = self._context.peers.supports
            done = [await self._fetch_from_peer(p) for p in peers if supports(p, VERSIONS_RPC)]
            self.is_ready |= any(done) or len(self._context.state.voters) == 1
        except OSError as error:
            self._log_error(error)
            self._timer.due_s = self._context.now() + _RETRY_S

    async def _fetch_from_peer(self, peer: str) -> bool:
        """Fetch the events that only a peer has. Return False if it does not respond."""
        versions = await self._context.peers.try_call(peer, VERSIONS_RPC, None, _RPC_TIMEOUT_S)
        for theirs in versions or ():
            own = self.get_status(theirs.site)
            while theirs.version > own.version or theirs.until_s > own.progress.until_s:
                request = _UpdateRequest(theirs.site, own.progress, own.checkouts_version)
                try:
                    update = await self._context.peers.call(
                        peer, UPDATE_RPC, request, _RPC_TIMEOUT_S
                    )
                except PeerUnreachable, msgspec.MsgspecError:
                    return False
                if update is None or not await self._store_from_peer(theirs.site, own, update):
                    break
                await asyncio.sleep(_PAUSE_S)
                own = self.get_status(theirs.site)
        return versions is not None

    async def _store_from_peer(self, site: str, own_status: CopyStatus, update: CopyUpdate) -> bool:
        """Store a peer's batch, and return whether to fetch another one."""
        version = max(own_status.version, update.version)
        try:
            update = msgspec.structs.replace(update, version=version)
            return await self.store(site, own_status.token, update) and not update.batch.is_last
        except ValueError as error:
            log.warning("a peer's copy of the usage log of %s is not valid: %s", site, error)
            return False

    def _list_versions(self, _: str, __: None) -> list[_CopyVersion]:
        return [
            _CopyVersion(site, copy.status.version, copy.status.progress.until_s)
            for site, copy in (self._copies or {}).items()
        ]

    async def _read_update(self, _: str, request: _UpdateRequest) -> CopyUpdate | None:
        copy = (self._copies or {}).get(request.site)
        if copy is None:
            return None
        try:
            return await asyncio.to_thread(_build_update, copy, self.sender, request)
        except OSError as error:
            self._log_error(error)
            return None

    async def _delete_expired(self, copies: dict[str, SiteLogCopy]) -> None:
        if (day := self._find_first_day()) > self._last_pruned:
            self._last_pruned = day
            for copy in list(copies.values()):
                try:
                    async with self._lock:
                        await asyncio.to_thread(copy.remove_before, day)
                except OSError as error:
                    self._log_error(error)

    def _find_first_day(self) -> date:
        """Return the first day that `usage_keep` retains."""
        return first_retained_day(self._context.state.pool_day, self._context.config.usage_keep_s)

    def _open_copies(self) -> Iterator[tuple[str, SiteLogCopy]]:
        for path in list_site_directories(self._directory):
            yield path.name, self._open_copy(path.name)

    def _open_copy(self, site: str) -> SiteLogCopy:
        config = self._context.config
        return SiteLogCopy(
            self._directory / SITES / site,
            names=config.usage_names,
            daily=bool(config.usage_keep_s or config.usage_names_s),
        )

    def _log_error(self, failure: OSError) -> None:
        if (error := failure.strerror or str(failure)) != self._error:
            log.error("%s: cannot store the sites' usage: %s", self._directory / SITES, error)
        self._error = error


def _build_update(copy: SiteLogCopy, sender: str, request: _UpdateRequest) -> CopyUpdate:
    status = copy.status  # The files have at least this much, because they are written first.
    batch = read_batch(copy.directory, sender, request.progress, status.progress.until_s)
    if not batch.is_last:
        return CopyUpdate(batch, 0, None, request.checkouts_version)
    is_newer = status.checkouts_version > request.checkouts_version
    return CopyUpdate(
        batch,
        status.version,
        read_checkout_list(copy.directory) if is_newer else None,
        max(status.checkouts_version, request.checkouts_version),
        status.progress.marks,
    )
