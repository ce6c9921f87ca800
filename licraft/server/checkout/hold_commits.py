"""Commits changes to bookings and offline checkouts, with errors that say what may have happened.

An ordinary checkout that its client never receives expires within a `ttl`. These changes last for
days, so `no_quorum` is answered only if the request certainly has no effect.
"""

import asyncio

from msgspec import structs

from licraft.core.command_outcomes import CommandEffect, CommandOutcome, DenialCode
from licraft.core.log.commands import Command
from licraft.schema.problems import Problem
from licraft.server.checkout.model.responses import ResponseBuilder
from licraft.server.consensus.proposer import COMMIT_TIMEOUT_S, wait_for_outcome
from licraft.server.context import ServerContext


class HoldCommitter:
    """Commits commands for pool-held seats. An `id` is a job or an offline checkout."""

    def __init__(self, context: ServerContext, responses: ResponseBuilder) -> None:
        self._context = context
        self._responses = responses
        self._pending: dict[asyncio.Future[CommandOutcome], str] = {}

    async def commit(self, id: str, command: Command) -> CommandOutcome | Problem:
        """Commit a command. A server without a lease proposes nothing, so the client fails over."""
        if (denial := self._responses.check_can_serve()) is not None:
            return self.mention_pending(id, denial)
        return await self.wait(id, self._context.proposer.submit(command))

    async def wait(
        self,
        id: str,
        submitted: asyncio.Future[CommandOutcome],
        timeout_s: float | None = COMMIT_TIMEOUT_S,
    ) -> CommandOutcome | Problem:
        """Return the outcome of a submitted command, or an error."""
        # A command fails at once if it is never proposed, as when a server is too old for it.
        refusal = submitted.exception() if submitted.done() else None
        self._pending[submitted] = id
        submitted.add_done_callback(self._pending.pop)
        outcome = await wait_for_outcome(submitted, timeout_s)
        if refusal is not None:
            return self._responses.failover_error(DenialCode.NO_QUORUM, str(refusal))
        if outcome is not None:
            is_stale = outcome.effect is CommandEffect.STALE
            return self._responses.commit_error() if is_stale else outcome
        detail = (
            f"{self._context.name} could not commit the change in time, but it may still take "
            "effect: repeat the request, or check its result later"
        )
        return self._responses.failover_error(DenialCode.OUTCOME_UNKNOWN, detail)

    def mention_pending(self, id: str, denial: Problem) -> Problem:
        """Add to a retry's denial that an earlier attempt is undecided, if one is.

        A client may report only the last error.
        """
        if id not in self._pending.values():
            return denial
        detail = f"an earlier request for {id} may still take effect; {denial.detail}"
        return structs.replace(denial, detail=detail)
