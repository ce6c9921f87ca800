"""Backup and restore of the pool's replicated state. A large backup is restored in several
parts.
"""

import asyncio
from datetime import datetime

from licraft.core.backup_parts import PART_BYTES, decode_backup, encode_backup, split_backup
from licraft.core.codec import CodecError
from licraft.core.command_outcomes import CommandEffect, DenialCode
from licraft.core.log.commands import RecordBackup, RestorePart, RestorePool
from licraft.core.pool.backup import extract_backup
from licraft.core.pool.state import PoolState
from licraft.core.pool.state_copy import copy_state
from licraft.core.rules.pool_clock import MAX_TIMESTAMP_S
from licraft.core.rules.restore import is_restorable
from licraft.replication.snapshot import MAX_SNAPSHOT_BYTES
from licraft.schema.pool import SavedPool
from licraft.schema.problems import Problem
from licraft.server.admin.changes.change_handlers import AdminChangeHandlers
from licraft.server.consensus.admin_identity import REQUESTER
from licraft.server.context import ServerContext
from licraft.util.clock import format_timestamp

MAX_BACKUP_BYTES = MAX_SNAPSHOT_BYTES
"""The maximum size of a request that contains a backup. A pool cannot replicate a larger state."""

_ATTEMPTS = 4
_DAMAGED = "the backup is inconsistent: it was modified or is corrupt"


class BackupHandler:
    """Handlers that back up the pool, record a completed backup, and restore the pool."""

    def __init__(self, context: ServerContext, change_handlers: AdminChangeHandlers) -> None:
        self._context = context
        self._change_handlers = change_handlers

    async def create_backup(self) -> SavedPool | Problem:
        """Export a consistent copy of the replicated state, taken at a single log index."""
        if refusal := self._context.check_pool_formed():
            return refusal
        state = copy_state(self._context.state)  # Only the copy stalls the event loop.
        text = await asyncio.to_thread(lambda: encode_backup(extract_backup(state)))
        return SavedPool(
            state.pool, format_timestamp(min(state.median_wall_clock_s, MAX_TIMESTAMP_S)), text
        )

    async def record_backup(self) -> Problem | None:
        """Record that a complete backup has just been written."""
        requester = REQUESTER.set(None)  # Routine backups would crowd changes out of the audit log.
        try:
            outcome = await self._change_handlers.commit(RecordBackup())
        finally:
            REQUESTER.reset(requester)
        return outcome if isinstance(outcome, Problem) else None

    async def restore(self, request: SavedPool) -> Problem | None:
        """Restore a lost pool from a backup. Return None once the whole backup is committed."""
        try:
            saved = await asyncio.to_thread(lambda: extract_backup(decode_backup(request.state)))
        except CodecError as error:
            return Problem(
                400, DenialCode.INVALID_REQUEST, f"not a valid backup: {error}", field="state"
            )
        if not await asyncio.to_thread(is_restorable, saved):
            return Problem(409, DenialCode.INVALID_REQUEST, _DAMAGED)
        encoded = await asyncio.to_thread(split_backup, saved)
        head, *parts = [part for part, _ in encoded]
        if sum(len(data) for _, data in encoded) <= PART_BYTES:
            head = saved
            parts = []
        begun = await self._change_handlers.commit(
            RestorePool(head, _backup_time_s(request), len(parts))
        )
        if isinstance(begun, Problem):
            return begun
        if begun.effect is not CommandEffect.DONE:
            return Problem(409, DenialCode.INVALID_REQUEST, self._explain_rejected_restore(saved))
        requester = REQUESTER.set(None)  # A single audit record covers the whole restore.
        try:
            return await self._commit_backup_parts(begun.count, parts)
        finally:
            REQUESTER.reset(requester)

    async def _commit_backup_parts(self, index: int, parts: list[PoolState]) -> Problem | None:
        for number, part in enumerate(parts, start=1):
            problem = await self._commit_backup_part(RestorePart(index, len(parts) - number, part))
            if problem is not None:
                return problem
        return None

    async def _commit_backup_part(self, command: RestorePart) -> Problem | None:
        """Commit one part of a backup to the Raft log.

        The commit is retried, so that a transient error does not abort the restore.
        """
        for _ in range(_ATTEMPTS):
            outcome = await self._change_handlers.commit(command)
            state = self._context.state
            if state.restore_index != command.index:
                return Problem(
                    409, DenialCode.INVALID_REQUEST, "another restore has replaced this one"
                )
            if state.restore_parts <= command.left:
                return None
            if not isinstance(outcome, Problem):
                return Problem(409, DenialCode.INVALID_REQUEST, _DAMAGED)
        return outcome if isinstance(outcome, Problem) else None

    def _explain_rejected_restore(self, saved_state: PoolState) -> str:
        state = self._context.state
        if state.license.sequence:
            return (
                "cannot restore: this pool already has a license, so its seats may be in use. Stop"
                " all servers, empty their data_dir, and start them without a license file"
            )
        if saved_state.pool != state.pool:
            return (
                f"cannot restore: the backup is of the pool {saved_state.pool}, not of {state.pool}"
            )
        return _DAMAGED


def _backup_time_s(request: SavedPool) -> int | None:
    """Return the Unix time at which the backup was taken.

    Return None if the restore request has no valid time.
    """
    try:
        time = datetime.fromisoformat(request.time)
    except ValueError:
        return None
    return (
        int(time.timestamp()) if time.tzinfo and 0 <= time.timestamp() <= MAX_TIMESTAMP_S else None
    )
