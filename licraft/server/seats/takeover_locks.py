"""Keeps lingering seats for a request while it commits something that cannot be undone."""

import asyncio
from collections.abc import Callable, Sequence


class TakeoverLocks:
    """The checkouts that must not end or move, because a request is about to take them over."""

    def __init__(self) -> None:
        self._locks: dict[str, asyncio.Future[None]] = {}

    def is_locked(self, id: str) -> bool:
        """Return whether a request has locked a checkout."""
        return id in self._locks

    def lock(self, ids: Sequence[str]) -> None:
        """Lock checkouts that are not locked."""
        for id in ids:
            self._locks[id] = asyncio.get_running_loop().create_future()

    def unlock(self, ids: Sequence[str]) -> None:
        """Release the locks. Waiting tasks resume only after the caller's next `await`."""
        for id in dict.fromkeys(ids):
            self._locks.pop(id).set_result(None)

    def call_when_unlocked(self, id: str, function: Callable[[], None]) -> None:
        """Postpone a function until the present lock on a checkout has been released."""
        self._locks[id].add_done_callback(lambda _: function())

    async def wait_until_unlocked(self, ids: Sequence[str]) -> None:
        """Return once none of these checkouts is locked."""
        while locks := {self._locks[id] for id in ids if id in self._locks}:
            await asyncio.wait(locks)
