"""The real date, for tests of programs whose calendar cannot be replaced."""

import time
from datetime import UTC, datetime

import pytest

DAY_S = 86_400
MARGIN_S = 120
"""More than any of these tests takes."""


def today():
    return datetime.now(UTC).date()


@pytest.fixture
def same_day():
    """Wait until midnight has passed if it is near, so that `today` is constant during a test."""
    while time.time() % DAY_S > DAY_S - MARGIN_S:
        time.sleep(1)  # The programs under test read the real clock, so time must pass.
