"""Booked seats that have been taken for a job step whose client has not received them yet.

A step's checkout enters the ledger when its command commits, even if the client has disconnected
by then. Nobody has its token, so it would hold the job's seats until it expires.
"""

import asyncio
from collections.abc import Awaitable

from licraft.core.command_outcomes import CommandEffect
from licraft.schema.problems import Problem
from licraft.server.seats.grants import GrantManager

type _Effect = CommandEffect | Problem


class UndeliveredSteps:
    """Returns the seats of canceled or denied step requests to their bookings."""

    def __init__(self, grants: GrantManager) -> None:
        self._grants = grants
        self._commits: dict[str, asyncio.Future[_Effect]] = {}

    async def commit(self, id: str, operation: Awaitable[_Effect]) -> _Effect:
        """Run the commit that creates the checkout `id`, and undo it if the caller is canceled.

        After a success, the caller must call `mark_delivered` or `abandon`.
        """
        task = self._commits[id] = asyncio.ensure_future(operation)

        def undo(_: object) -> None:
            if self._commits.get(id) is task:  # Otherwise a repeated request has taken over.
                self.abandon(id)

        try:
            effect = await asyncio.shield(task)
        except asyncio.CancelledError:
            task.add_done_callback(undo)
            raise
        if effect is not CommandEffect.DONE and self._commits.get(id) is task:
            del self._commits[id]
        return effect

    def mark_delivered(self, id: str) -> None:
        """Record that a response has the checkout's token, so its seats may be in use."""
        self._commits.pop(id, None)

    def abandon(self, id: str) -> None:
        """End the checkout, unless a repetition of its request has received it."""
        if self._commits.pop(id, None) is not None:
            self._grants.checkin(id)
