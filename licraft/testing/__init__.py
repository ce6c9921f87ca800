"""For tests: a client without a pool, and whole pools in one process, in virtual time.

A program that uses seats is tested with `FakeClient`, or with the pytest fixture `licraft_pool`.

Begin with `InProcessPool`, inside of `run_virtual`. Its `log` decides the fate of each command: see
`Fate` and the names beside it. `ManualClock` is a clock that a test sets.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from licraft.testing.clock import ManualClock
from licraft.testing.fake_client import FakeClient

if TYPE_CHECKING:
    from licraft.testing.loop import VirtualLoop, run_virtual
    from licraft.testing.pool import InProcessPool
    from licraft.testing.shared_log import (
        COMMITTED,
        DROPPED,
        LOST,
        UNHEARD,
        Answer,
        Fate,
        ScriptedEngine,
        SharedLog,
        late,
        twice,
    )

__all__ = [
    "COMMITTED",
    "DROPPED",
    "LOST",
    "UNHEARD",
    "Answer",
    "FakeClient",
    "Fate",
    "InProcessPool",
    "ManualClock",
    "ScriptedEngine",
    "SharedLog",
    "VirtualLoop",
    "late",
    "run_virtual",
    "twice",
]

_ELSEWHERE = {"InProcessPool": "pool", "VirtualLoop": "loop", "run_virtual": "loop"}


def __getattr__(name: str) -> object:
    """Import names that need the server on first use: `licraft-client` has no server."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_ELSEWHERE.get(name, 'shared_log')}"), name)
