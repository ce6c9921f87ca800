"""A pytest plugin that prints the CPU time of the tests by directory: `--cpu-times`, on Linux.

A test's time includes its fixtures, and the servers and commands that it starts. With `--junitxml`,
the report has each test's time as the property `cpu_s`.
"""

import os
import time
from collections import Counter
from contextlib import suppress
from functools import cache
from pathlib import Path

import pytest

_DIRECTORY_DEPTH = 3
"""`tests/unit/cli` includes its subdirectories."""
_LISTED_S = 5
"""Directories that take less are added up in one line."""


def _read_stat(pid):
    """Return the fields of proc_pid_stat(5) that follow the command's name."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


@cache
def _is_descendant(pid):
    parent = int(_read_stat(pid)[1])
    return parent == os.getpid() or (parent > 1 and _is_descendant(parent))


def read_cpu_s():
    """Return the CPU time of this process and of its descendants, both running and exited."""
    ticks = 0
    for name in filter(str.isdigit, os.listdir("/proc")):
        with suppress(OSError):  # The process has just exited.
            if _is_descendant(int(name)):
                ticks += sum(map(int, _read_stat(name)[11:15]))
    own = os.times()
    exited_s = own.children_user + own.children_system
    return time.process_time() + exited_s + ticks / os.sysconf("SC_CLK_TCK")


class CpuTimes:
    """Measures each test in its worker, and adds up the times in the main process."""

    def __init__(self):
        self._started_s = 0.0
        self._vanished_s = 0.0
        self._by_directory = Counter()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self):
        self._started_s = read_cpu_s()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item, call):
        if call.when == "teardown":
            cpu_s = round(read_cpu_s() - self._started_s, 4)
            item.user_properties.append(("cpu_s", max(0, cpu_s)))
            # Nobody waits for Chromium's processes, so their time vanishes when they exit.
            item.user_properties.append(("vanished_s", max(0, -cpu_s)))

    def pytest_runtest_logreport(self, report):
        parts = Path(report.nodeid.partition("::")[0]).parent.parts
        properties = dict(report.user_properties)
        self._by_directory["/".join(parts[:_DIRECTORY_DEPTH])] += properties.get("cpu_s", 0)
        self._vanished_s += properties.get("vanished_s", 0)

    def pytest_terminal_summary(self, terminalreporter):
        total_s = read_cpu_s() + self._vanished_s
        tests_s = self._by_directory.total()
        rows = [row for row in self._by_directory.most_common() if row[1] >= _LISTED_S]
        rows.append(("other directories", tests_s - sum(cpu_s for _, cpu_s in rows)))
        rows += [("collection and reporting", total_s - tests_s), ("total", total_s)]
        terminalreporter.section("CPU seconds by directory")
        for name, cpu_s in rows:
            terminalreporter.line(f"{cpu_s:7.0f}  {name}")
