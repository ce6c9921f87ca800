"""Copies a table from this server's memory into the replicated state, for the other servers.

Changes are committed in batches, one command at a time. A pool with a single server, or with one
of an earlier release, publishes nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Protocol

from licraft.core.commands import Command
from licraft.core.outcomes import Effect, Outcome
from licraft.core.state import PoolState
from licraft.server.log.here import Here

_SINCE = 4
_BATCH = 500


class Table(Protocol):
    """Something that a server publishes, by key."""

    changed: dict[str, None]
    """The keys that have changed since they were last published."""

    def all_keys(self) -> Iterable[str]:
        """The keys that have a value now, in memory or in the replicated state."""
        ...

    def command(self, keys: Sequence[str]) -> Command | None:
        """The command that publishes the current values of some keys; None if none is needed."""
        ...


def publishes(state: PoolState) -> bool:
    """Whether the servers of a pool publish their tables."""
    return state.version >= _SINCE and len(state.servers) > 1


class Publisher:
    """Publishes one table."""

    def __init__(self, here: Here, table: Table) -> None:
        self._here = here
        self._table = table
        self._incarnation = 0
        self._committing = False

    def tick(self, incarnation: int) -> None:
        """Commit the next changes; `incarnation` is that of this server's lease."""
        changed = self._table.changed
        me = self._here.state.servers.get(self._here.name)
        is_up = me is not None and me.acts and me.incarnation == incarnation
        if not is_up or not publishes(self._here.state):
            self._incarnation = 0
            changed.clear()
            return
        if incarnation != self._incarnation:  # Changes were dropped until now.
            self._incarnation = incarnation
            changed.update(dict.fromkeys(self._table.all_keys()))
        if self._committing or not changed:
            return
        keys = list(islice(changed, _BATCH))
        for key in keys:
            del changed[key]
        if (command := self._table.command(keys)) is None:
            return

        def committed(future: asyncio.Future[Outcome]) -> None:
            self._committing = False
            if future.exception() is not None or future.result().effect is not Effect.DONE:
                changed.update(dict.fromkeys(keys))

        self._committing = True
        self._here.proposer.submit(command).add_done_callback(committed)
