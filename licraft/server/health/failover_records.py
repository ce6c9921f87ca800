"""The stored failover records, and their exchange between servers.

Each server keeps the records of the failovers that it saw in `failovers.json`. No server sees its
own failure, so a listing also asks the peers, and uses the most complete version of each record.
"""

import asyncio
import logging
from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from licraft.alerts.failover_text import describe_failover
from licraft.schema.failovers import ExpiredHolder, FailoverList, FailoverRecord
from licraft.server.consensus.background_tasks import IntervalTimer
from licraft.server.consensus.rpc import EMPTY, Rpc, msgpack_codec
from licraft.server.context import ServerContext
from licraft.util.atomic_files import write_atomically
from licraft.util.clock import format_timestamp

log = logging.getLogger(__name__)

FAILOVERS_RPC = Rpc(b"failovers?", EMPTY, msgpack_codec(list[FailoverRecord]))
"""Requests the failover records that a peer has stored."""

MAX_RECORDS = 200
_RPC_TIMEOUT_S = 0.5
_FETCH_INTERVAL_S = 1.0
_SAVE_INTERVAL_S = 1.0
_PRUNE_INTERVAL_S = 3600.0
_SAVE_TASK = "save failover records"


class FailoverRecords:
    """The pool's failover records, as far as this server and its peers have seen them."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context
        self._path = context.config.data_dir / "failovers.json"
        self._stored = {record.id: record for record in self._load()}
        self._in_progress_at_peers: list[FailoverRecord] = []
        self._is_saved = True
        self._save_timer = IntervalTimer(_SAVE_INTERVAL_S)
        self._prune_timer = IntervalTimer(_PRUNE_INTERVAL_S)
        self._fetch_timer = IntervalTimer(_FETCH_INTERVAL_S)
        self._fetching: asyncio.Task[None] | None = None
        context.peers.register(FAILOVERS_RPC, lambda *_: list(self._stored.values()))

    def get(self, id: str) -> FailoverRecord | None:
        """Return a record that this server has stored."""
        return self._stored.get(id)

    def store(self, record: FailoverRecord) -> None:
        """Add a record, or replace an earlier version of it."""
        record = self._remove_private_names(record)
        if self._stored.get(record.id) == record:
            return
        self._stored[record.id] = record
        self._is_saved = False
        if len(self._stored) > MAX_RECORDS:
            del self._stored[min(self._stored.values(), key=lambda each: each.failed_at).id]

    def list_known(self) -> list[FailoverRecord]:
        """Return the records without asking the peers again, newest first."""
        best = dict(self._stored)
        for record in map(self._remove_private_names, self._in_progress_at_peers):
            best[record.id] = max(record, best.get(record.id, record), key=_rank_by_completeness)
        newest = sorted(best.values(), key=lambda each: (each.failed_at, each.id), reverse=True)
        return [add_text(record) for record in newest[:MAX_RECORDS]]

    async def list_all(self) -> FailoverList:
        """Return the records of this server and of the peers that respond, newest first."""
        if (fetching := self.start_fetch()) is not None:
            await asyncio.wait([fetching])
        return FailoverList(self.list_known())

    def start_fetch(self) -> asyncio.Task[None] | None:
        """Ask the peers for their records, unless that has just been done."""
        if self._fetch_timer.start_if_due(self._context.now()):
            self._fetching = self._context.tasks.start(self._fetch_from_peers())
        return self._fetching

    def tick(self) -> None:
        """Remove names that may no longer be kept, and start saving any changes."""
        now = self._context.now()
        if self._context.state.clock_s and self._prune_timer.start_if_due(now):
            for record in list(self._stored.values()):
                self.store(record)
        tasks = self._context.tasks
        if not (self._is_saved or tasks.is_running(_SAVE_TASK)) and self._save_timer.start_if_due(
            now
        ):
            tasks.start(self._save(), _SAVE_TASK)

    async def _fetch_from_peers(self) -> None:
        peers = self._context.peers
        responses = await asyncio.gather(
            *(
                peers.try_call(name, FAILOVERS_RPC, None, _RPC_TIMEOUT_S)
                for name in self._context.list_started_peers()
            )
        )
        received = [record for response in responses for record in response or ()]
        self._in_progress_at_peers = [record for record in received if not record.final]
        for record in received:
            own = self._stored.get(record.id)
            if record.final and own is None:
                self.store(record)
            elif record.final and own is not None and own.final:
                self.store(max(record, own, key=_rank_by_completeness))

    def _remove_private_names(self, record: FailoverRecord) -> FailoverRecord:
        """Apply the usage log's settings for user and host names to a record."""
        config = self._context.config
        keep_s = min(filter(None, (config.usage_keep_s, config.usage_names_s)), default=None)
        is_old = keep_s is not None and record.failed_at < format_timestamp(
            self._context.state.time_s - keep_s
        )
        return remove_names(record) if is_old or not config.usage_names else record

    def _load(self) -> Iterable[FailoverRecord]:
        try:
            records = msgspec.json.decode(self._path.read_bytes(), type=list[FailoverRecord])
            for record in records:
                describe_failover(record)
        except FileNotFoundError:
            return []
        except (OSError, ValueError) as error:
            log.warning("%s cannot be read, so its failovers are not listed: %s", self._path, error)
            return []
        # This server did not see how the failovers ended that were in progress when it stopped.
        return [each if each.final else replace(mark_unknown(each), final=True) for each in records]

    async def _save(self) -> None:
        self._is_saved = True
        content = msgspec.json.encode(list(self._stored.values()))
        try:
            await asyncio.to_thread(write_atomically, self._path, content)
        except OSError as error:
            log.warning("%s cannot be written: %s", self._path, error.strerror)
            self._is_saved = False
            self._save_timer.due_s = self._context.now() + 60 * _SAVE_INTERVAL_S


def add_text(record: FailoverRecord) -> FailoverRecord:
    """Return a record with its `text` filled in."""
    return replace(record, text=describe_failover(record))


def remove_names(record: FailoverRecord) -> FailoverRecord:
    """Return a record without its `text`, and without user and host names."""
    holders = tuple(ExpiredHolder("", "", each.feature) for each in record.expired_holders)
    return replace(record, expired_holders=holders, text="")


def mark_unknown(record: FailoverRecord) -> FailoverRecord:
    """Return a record without the numbers that depend on having seen every event."""
    unknown = dict.fromkeys(("checkouts", "ended", "kept", "expired", "pending"))
    return replace(record, expired_holders=(), **unknown)


def _rank_by_completeness(record: FailoverRecord) -> tuple[bool, bool, bool, int, bytes]:
    """Return a key by which every server prefers the same version of a record."""
    is_known = record.checkouts is not None
    tie_breaker = msgspec.json.encode(record)
    return is_known, record.final, bool(record.returned_at), record.moved, tie_breaker
