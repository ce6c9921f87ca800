"""Event scheduling in virtual time for the Raft simulation."""

from collections.abc import Callable
from typing import Any

from licraft.testing.loop import VirtualLoop


class VirtualScheduler:
    """A scheduler that runs simulation events in the virtual time of a `VirtualLoop`."""

    def __init__(self, loop: VirtualLoop) -> None:
        self._loop = loop

    @property
    def now(self) -> float:
        """The current virtual time in seconds."""
        return self._loop.now_s

    def after(self, delay_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` in `delay_s` seconds."""
        self._loop.post(self._loop.now_s + delay_s, action, arguments)

    def at(self, time_s: float, action: Callable[..., None], *arguments: Any) -> None:
        """Call `action` at a virtual time."""
        self._loop.post(time_s, action, arguments)
