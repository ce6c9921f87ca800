"""Replication of a table in this server's memory into the replicated state, for its peers to read.

Changes are committed in batches, one command at a time. Nothing is published in a pool that has
only one server.
"""

import asyncio
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Protocol

from licraft.core.command_outcomes import CommandEffect, CommandOutcome
from licraft.core.log.commands import Command
from licraft.core.pool.state import PoolState
from licraft.server.context import ServerContext

_BATCH = 500


class PublishedTable(Protocol):
    """A key-value table that a server publishes to the replicated state."""

    changed: dict[str, None]
    """The keys that have changed since they were last published."""

    def all_keys(self) -> Iterable[str]:
        """Return the keys that have a value, either in memory or in the replicated state."""
        ...

    def build_publish_command(self, keys: Sequence[str]) -> Command | None:
        """Build the command that publishes the values of `keys`, or None if none is needed."""
        ...


def is_publishing_enabled(state: PoolState) -> bool:
    """Return whether the servers in this pool publish their tables to the replicated state."""
    return len(state.servers) > 1


class TablePublisher:
    """Commits the changes of one in-memory table to the replicated state."""

    def __init__(self, context: ServerContext, table: PublishedTable) -> None:
        self._context = context
        self._table = table
        self._incarnation = 0
        self._committing = False

    def tick(self, incarnation: int) -> None:
        """Commit the next batch of changes to the table.

        `incarnation` is the number of this server's current period of service.
        """
        changed = self._table.changed
        me = self._context.state.servers.get(self._context.name)
        is_up = me is not None and me.is_active and me.incarnation == incarnation
        if not is_up or not is_publishing_enabled(self._context.state):
            self._incarnation = 0
            changed.clear()
            return
        # Changes were discarded until now, so publish all keys.
        if incarnation != self._incarnation:
            self._incarnation = incarnation
            changed.update(dict.fromkeys(self._table.all_keys()))
        if self._committing or not changed:
            return
        keys = list(islice(changed, _BATCH))
        for key in keys:
            del changed[key]
        if (command := self._table.build_publish_command(keys)) is None:
            return

        def committed(pending_outcome: asyncio.Future[CommandOutcome]) -> None:
            self._committing = False
            if (
                pending_outcome.exception() is not None
                or pending_outcome.result().effect is not CommandEffect.DONE
            ):
                changed.update(dict.fromkeys(keys))

        self._committing = True
        self._context.proposer.submit(command).add_done_callback(committed)
