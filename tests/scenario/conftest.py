"""Fixtures that the scenario tests share."""

import pytest

from licraft.testing import InProcessPool


@pytest.fixture
def pool():
    """Three servers with default settings. A module that needs other settings overrides this."""
    return InProcessPool()
