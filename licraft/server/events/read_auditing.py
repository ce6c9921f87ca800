"""Records in the audit log who has read past usage with names.

A command computes its report from a download of the usage log, so the server sees only that. It
records such a download once a day for each caller, and each purpose that a caller declares.
"""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress

import msgspec

from licraft.core.log.commands import Audited, ReadNames
from licraft.errors import ProposalError
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.context import ServerContext
from licraft.util.clock import format_timestamp

log = logging.getLogger(__name__)

_NAMES = re.compile(rb'"(?:user|host|summary|checkouts)":"[^"]')
"""A name, or a summary or a site's list of checkouts, whose names are compressed."""
_SAME_COMMAND_S = 60
"""The requests of one command, which may go to several servers, get one record."""
_WAIT_S = 2.0
_RETRY_S = 5.0


class ReadAuditor:
    """Commits the audit records. Without a quorum, the data is sent and the record follows."""

    def __init__(self, context: ServerContext) -> None:
        self._context = context

    def audit_stream(
        self, blocks: AsyncGenerator[bytes], purpose: str = ""
    ) -> AsyncIterator[bytes]:
        """Return `blocks`. They are recorded if they have a `purpose`, or any names."""
        requester = REQUESTER.get()

        async def stream() -> AsyncIterator[bytes]:
            if is_recorded := bool(purpose):
                await self._record(requester, purpose, is_declared=True)
            async with aclosing(blocks):
                async for block in blocks:
                    if not is_recorded and (is_recorded := bool(_NAMES.search(block))):
                        await self._record(requester, "a download of the usage log")
                    yield block

        return stream()

    async def audit_report(self, report: object) -> None:
        """Record that a report is being sent, if it lists denials by name."""
        if isinstance(report, msgspec.Raw) and _NAMES.search(report):
            await self._record(REQUESTER.get(), "the denials in a usage report")

    async def _record(
        self, requester: AdminRequester | None, purpose: str, *, is_declared: bool = False
    ) -> None:
        if requester is None:
            return
        context = self._context
        command = Audited(requester.who, requester.where, ReadNames(purpose))
        if context.state.version < ReadNames.SINCE:
            log.info("%s from %s has read names in the usage log", command.who, command.where)
        elif not (
            context.tasks.is_running(command) or self._has_record(command, purpose, is_declared)
        ):
            await asyncio.wait(
                [context.tasks.start(self._commit(command), command)], timeout=_WAIT_S
            )

    def _has_record(self, command: Audited, purpose: str, is_declared: bool) -> bool:
        state = self._context.state
        just_now = format_timestamp(state.median_wall_clock_s - _SAME_COMMAND_S)
        today = format_timestamp(state.median_wall_clock_s)[:10]
        for each in state.audit.recent:
            action, _, recorded = each.what.partition(" purpose=")
            if (action, each.who, each.where) == (
                ReadNames.audited_name(),
                command.who,
                command.where,
            ):
                if each.time >= just_now and (recorded == purpose or not is_declared):
                    return True
                if each.time.startswith(today) and recorded == purpose and not is_declared:
                    return True
        return False

    async def _commit(self, command: Audited) -> None:
        while True:
            with suppress(ProposalError):
                await self._context.proposer.submit(command)
                return
            await asyncio.sleep(_RETRY_S)
