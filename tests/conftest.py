"""How tests are run: the long ones, those in virtual time, and which run beside each other."""

import gc
import inspect
import os
import random
import signal
import time
import zlib
from datetime import date
from pathlib import Path

import pytest
import uvloop
from support import nearby, profiles, seldom, workers

from licraft.core import record
from licraft.testing import run_virtual

profiles.register()

# A shell that starts the tests in the background, and nohup(1), have these ignored; each program
# that a test starts would inherit that.
for number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.SIG_DFL)

COMPILED = not record.__file__.endswith(".py")
"""Whether this tree has the modules of `setup.py` compiled: make test-compiled."""
BEGUN_S = time.monotonic()
DAYS = 4
"""Long tests that are run in turn begin at another quarter of them each day."""

NICE = 10


def pytest_addoption(parser):
    parser.addoption(
        "--long",
        type=float,
        metavar="SECONDS",
        default=0.0,
        help="begin tests that are marked as long for so many seconds too, other ones each day",
    )

    parser.addoption(
        "--once",
        type=Path,
        metavar="FILE",
        help="leave out the tests that FILE names, and add those that pass",
    )
    parser.addoption(
        "--quick",
        action="store_true",
        help="leave out the slow tests of parts that are unchanged: tests/support/nearby.py",
    )
    parser.addoption(
        "--tools",
        action="store_true",
        help="run the tests of tests/support/seldom.py alone, and note that they have passed",
    )


def pytest_configure(config):
    if "PYTEST_XDIST_WORKER" in os.environ:
        return
    if config.getoption("once"):
        config.pluginmanager.register(Passed(config.getoption("once")))
    if config.getoption("tools"):
        if config.args_source is config.ArgsSource.ARGS or config.option.keyword:
            raise pytest.UsageError("--tools runs whole groups: name no tests")
        config.pluginmanager.register(seldom.Noting(config.rootpath))


class Passed:
    """Notes in a file which tests have passed."""

    def __init__(self, file):
        self._file, self._names = file, set()

    def pytest_runtest_logreport(self, report):
        if report.when == "call" and report.passed:
            self._names.add(report.nodeid)

    def pytest_sessionfinish(self):
        with self._file.open("a", encoding="utf-8") as file:
            file.writelines(f"{name!r}\n" for name in sorted(self._names))


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """Leave out what has passed before, and long tests; or put these last, if they are wanted.

    They begin at another one each day. Those that are asked for, by `-m` or by their names, are
    run as any other.
    """
    once = config.getoption("once")
    passed = once.read_text("utf-8").splitlines() if once and once.exists() else []
    known = frozenset(passed)
    left_out = {item for item in items if repr(item.nodeid) in known}
    asked_for = config.getoption("tools") or config.args_source is config.ArgsSource.ARGS
    by_name = asked_for or config.option.keyword
    if config.getoption("quick") and not by_name:
        changed = nearby.changed(config.rootpath)
        if changed is not None:
            left_out |= {item for item in items if nearby.is_far(item.nodeid, changed)}
    unchanged = set() if asked_for else seldom.unchanged(config.rootpath)
    for item in items:
        group = seldom.group_of(item.nodeid)
        if group in unchanged:
            item.add_marker("long")
        elif not group and config.getoption("tools"):
            left_out.add(item)
    config.hook.pytest_deselected(items=[*left_out])
    items[:] = [item for item in items if item not in left_out]
    if config.option.markexpr or any("::" in argument for argument in config.args):
        return
    long = [item for item in items if item.get_closest_marker("long")]
    items[:] = [item for item in items if not item.get_closest_marker("long")]
    if not config.getoption("long"):
        config.hook.pytest_deselected(items=long)
        return
    long.sort(key=lambda item: zlib.crc32(item.nodeid.encode()))
    first = len(long) * (date.today().toordinal() % DAYS) // DAYS
    items += long[first:] + long[:first]


def pytest_collection_finish():
    """Keep the tests from the collector: its pauses would hold up relays and fakes in threads."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    """Run tests of real time beside those that compute."""
    return workers.scheduler(config, log)


def pytest_runtest_setup(item):
    """Skip what cannot be run now; let tests that take real time go first."""
    # A fault cannot be planted in what is compiled.
    if COMPILED and (item.get_closest_marker("plain") or "planted_fault" in item.name):
        pytest.skip("the hot modules are compiled")
    limit_s = item.config.getoption("long")
    if limit_s and item.get_closest_marker("long") and time.monotonic() > BEGUN_S + limit_s:
        pytest.skip("long, and no time is left today: make test-long")
    random.seed(item.nodeid)  # The client draws its pauses: a test has the same ones in each run.
    computes = not workers.REAL_TIME.match(item.nodeid)
    if "PYTEST_XDIST_WORKER" in os.environ and computes and os.nice(0) < NICE:
        os.nice(NICE - os.nice(0))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    """Run `async def test_...` in virtual time, or on the servers' loop if it is `real_time`."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    run = uvloop.run if pyfuncitem.get_closest_marker("real_time") else run_virtual
    run(pyfuncitem.obj(**arguments))
    return True
