"""Which worker runs which test: tests that take real time, beside others that compute."""

import re
from functools import cached_property
from itertools import groupby

REAL_TIME = re.compile(
    r"tests/(docs|page|conformance|contract|generated|integration)/"
    r"|tests/(unit/cli/test_cli_demo|chaos/test_real_pools)"
    r"|tests/released/test_(exports|formats|http_api|upgrade)"
)
"""The tests that take real time, and not the processor's."""
AT_ONCE = 3
"""So many workers run these: more would make each other late. Further workers only compute."""

_DEMOS = ("tests/docs/", "tests/unit/cli/test_cli_demo")
"""They need the ports of a demo, so one worker runs them all."""
_FIRST = (
    *_DEMOS,
    *("tests/chaos/", "tests/conformance/", "tests/page/", "tests/released/test_upgrade"),
    "tests/integration/test_processes",
)
"""They take longest."""
_LAST = "tests/integration/test_engine"
"""Half a second's delay is an election there, so they run when the others have calmed down."""


def units(tests: list[str]) -> dict[str, str]:
    """The piece of work of each test: those of a file in real time share their pools."""
    found = {}
    for _, group in groupby(tests, lambda test: test.startswith(_DEMOS) or test.split("::")[0]):
        first, *rest = group
        found |= {test: first if REAL_TIME.match(test) else test for test in (first, *rest)}
    return found


def scheduler(config, log):
    """A scheduler for pytest-xdist."""
    from xdist.scheduler import LoadScopeScheduling

    class Scheduler(LoadScopeScheduling):
        @cached_property
        def _units(self):
            return units(self.collection)

        def _split_scope(self, nodeid):
            return self._units[nodeid]

        def _assign_work_unit(self, node):
            computing = (unit for unit in self.workqueue if not REAL_TIME.match(unit))
            if int(node.gateway.id.removeprefix("gw")) >= AT_ONCE:
                unit = next(computing, None)
            else:
                unit = next((each for each in self._waiting if each in self.workqueue), None)
                unit = unit or next(iter(self.workqueue))
            if unit is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(unit, last=False)
            super()._assign_work_unit(node)

        @cached_property
        def _waiting(self):
            """The units in real time, the longest first."""
            waiting = filter(REAL_TIME.match, self.workqueue)
            return sorted(waiting, key=lambda u: u.startswith(_LAST) - u.startswith(_FIRST))

    config.option.loadscopereorder = False
    return Scheduler(config, log)
