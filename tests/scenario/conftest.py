"""Fixtures that the scenario tests share."""

import pytest

from licraft.testing import InProcessPool

TICK_S = 0.2
"""With the timer period of real servers, 0.05 s, ticks take half of these tests' time."""


@pytest.fixture(autouse=True)
def _tick_less_often(request, monkeypatch):
    """Change the default `tick_s`, unless the test's marker or the soak's option forbids it."""
    is_pinned = request.node.get_closest_marker("production_tick")
    if not (is_pinned or request.config.getoption("production_tick")):
        monkeypatch.setitem(InProcessPool.__init__.__kwdefaults__, "tick_s", TICK_S)


@pytest.fixture
def pool():
    """Three servers with default settings. A module that needs other settings overrides this."""
    return InProcessPool()
