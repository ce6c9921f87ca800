"""Test helpers: a fake client that needs no pool, and in-process pools that run in virtual time.

To test an application that uses seats, use `FakeClient` or the pytest fixture `licraft_pool`.
`PriceCode` declares a product that is paid with units of another feature.

To test a pool, start with `InProcessPool` inside `run_virtual`. Its `log` controls whether each
command is committed, delayed or lost: see `Fate` and its predefined values. `ManualClock` is a
clock that the test controls.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from licraft.testing.clock import ManualClock
from licraft.testing.fake_client import FakeClient
from licraft.testing.price_codes import PriceCode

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
    from licraft.testing.site_link import SiteLink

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
    "PriceCode",
    "ScriptedEngine",
    "SharedLog",
    "SiteLink",
    "VirtualLoop",
    "late",
    "run_virtual",
    "twice",
]

_LAZY_MODULES = {
    "InProcessPool": "pool",
    "VirtualLoop": "loop",
    "run_virtual": "loop",
    "SiteLink": "site_link",
}


def __getattr__(name: str) -> object:
    """Import server-dependent names lazily, because `licraft-client` ships without the server."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.{_LAZY_MODULES.get(name, 'shared_log')}"), name)
