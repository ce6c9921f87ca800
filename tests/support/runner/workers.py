"""A pytest-xdist scheduler that runs real-time tests in parallel with CPU-bound tests."""

import fcntl
import re
from contextlib import contextmanager
from functools import cached_property
from itertools import groupby

import pytest

REAL_TIME = re.compile(
    r"tests/(docs|page|conformance|contract|generated|integration|kubernetes)/"
    r"|tests/(unit/cli/servers/test_cli_demo|chaos/test_real_pools)"
    r"|tests/released/(programs/|upgrades/)"
    r"|tests/released/\w+/test_(exports|formats|http_api|license_models)\."
)
"""Matches the tests that mostly wait in real time and use little CPU."""
REAL_TIME_WORKERS = 3
"""The number of workers that run real-time tests. More would delay each other, so additional
workers run only CPU-bound tests.
"""

_DEMOS = ("tests/docs/", "tests/unit/cli/servers/test_cli_demo")
"""Tests that need the demo's fixed ports, and so all run on one worker."""
_FIRST = (
    *_DEMOS,
    *("tests/chaos/", "tests/conformance/", "tests/page/", "tests/released/upgrades/"),
    *("tests/integration/pool/test_processes", "tests/kubernetes/test_cluster"),
)
"""The slowest tests, which start first."""
_LAST = "tests/integration/engine/"
"""Tests in which a 0.5 s delay triggers an election. They run last, when the machine is less
busy.
"""


def units(tests: list[str]) -> dict[str, str]:
    """Map each test to its unit of work. The real-time tests of a file form one unit, as they share
    pools.
    """
    found = {}
    for _, group in groupby(tests, lambda test: test.startswith(_DEMOS) or test.split("::")[0]):
        first, *rest = group
        found |= {test: first if REAL_TIME.match(test) else test for test in (first, *rest)}
    return found


@contextmanager
def lock_module(collector):
    """Let one worker at a time import a test module, so that the others find its bytecode cached.

    In a new checkout, all workers would otherwise compile the same modules at the same time.
    """
    if not isinstance(collector, pytest.Module):
        yield
        return
    with collector.path.open("rb") as source:
        fcntl.flock(source, fcntl.LOCK_EX)
        yield


def scheduler(config, log):
    """Return the scheduler for pytest-xdist."""
    from xdist.scheduler import LoadScopeScheduling

    class Scheduler(LoadScopeScheduling):
        @cached_property
        def _units(self):
            return units(self.collection)

        def _split_scope(self, nodeid):
            return self._units[nodeid]

        def _assign_work_unit(self, node):
            computing = (unit for unit in self.workqueue if not REAL_TIME.match(unit))
            if int(node.gateway.id.removeprefix("gw")) >= REAL_TIME_WORKERS:
                unit = next(computing, None)
            else:
                unit = next((each for each in self._waiting if each in self.workqueue), None)
                unit = unit or next(iter(self.workqueue))
            if unit is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(unit, last=False)
            super()._assign_work_unit(node)

        def mark_test_complete(self, node, item_index, duration=0):
            super().mark_test_complete(node, item_index, duration)
            # After every test, xdist counts the pending tests in all units that a worker has had.
            unit = self._split_scope(self.collection[item_index])
            if all(self.assigned_work[node][unit].values()):
                del self.assigned_work[node][unit]

        @cached_property
        def _waiting(self):
            """The real-time units of work, with the slowest first."""
            waiting = filter(REAL_TIME.match, self.workqueue)
            return sorted(waiting, key=lambda u: u.startswith(_LAST) - u.startswith(_FIRST))

    config.option.loadscopereorder = False
    return Scheduler(config, log)
