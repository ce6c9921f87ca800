"""A pytest plugin that keeps the real date constant during each test.

Servers and commands in other processes read the real calendar, so no test starts shortly before
midnight in UTC. A test that needs the date calls `today` while it runs, not when it is imported.
"""

import signal
import time
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

DAY_S = 86_400
QUICK_MARGIN_S = 20
SLOW_MARGIN_S = 180
"""More than any test takes that compares dates. Those that are marked `gate` or `soak` are slow."""


def today():
    return datetime.now(UTC).date()


def wait_if_near_midnight(margin_s=SLOW_MARGIN_S):
    while time.time() % DAY_S > DAY_S - margin_s:
        time.sleep(1)  # The programs under test read the real clock, so time must pass.


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    is_slow = item.get_closest_marker("gate") or item.get_closest_marker("soak")
    left_s, _ = signal.setitimer(signal.ITIMER_REAL, 0)  # The wait is not part of the timeout.
    wait_if_near_midnight(SLOW_MARGIN_S if is_slow else QUICK_MARGIN_S)
    signal.setitimer(signal.ITIMER_REAL, left_s)


@pytest.fixture(scope="module")
def share_for_a_day():
    """Share an object among a module's tests, but create it again when the date has changed.

    The value is a function that takes the object's factory. The object needs a `close` method.
    """
    by_day = {}
    with ExitStack() as stack:

        def share(create):
            if (day := today()) not in by_day:
                stack.close()
                by_day[day] = create()
                stack.callback(by_day[day].close)
            return by_day[day]

        yield share
