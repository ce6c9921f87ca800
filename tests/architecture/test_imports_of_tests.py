"""Tests share code through helper modules. They import neither each other nor the benchmarks.

The checks search the text, so they also find imports in programs that a test keeps in a string.
"""

import re
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[1]

BENCHMARK_TEST_PREFIX = "test_bench_"

_IMPORT = re.compile(
    r"""(?:^|["';]|\\n) *(?:from +([\w.]+) +)?import +(\([^)]*\)|[\w., ]+)""", re.MULTILINE
)


def find_imports(source: str) -> set[str]:
    """Return the dotted names that the source imports. `from a import b` gives `a.b`."""
    return {
        f"{package}.{name.split()[0]}".lstrip(".")
        for package, names in _IMPORT.findall(source)
        for name in names.strip("()").split(",")
        if name.strip()
    }


@cache
def imports_by_file() -> dict[Path, set[str]]:
    paths = (path for path in TESTS.rglob("*.py") if not path.samefile(__file__))
    return {path: find_imports(path.read_text(encoding="utf-8")) for path in paths}


@pytest.mark.parametrize(
    ("source", "imported"),
    [
        ("import os, test_a as a", {"os", "test_a"}),
        ("    from released.test_a import pool as pool", {"released.test_a.pool"}),
        ("from . import (\n    test_a,\n    test_b,\n)", {"test_a", "test_b"}),
        ('program = "import sys; from test_a import run"', {"sys", "test_a.run"}),
        ("# Do not import test_a.", set()),
    ],
)
def test_imports_are_found(source, imported):
    assert find_imports(source) == imported


def test_no_module_imports_a_test_module():
    test_modules = {path.stem for path in TESTS.rglob("test_*.py")}
    offenders = [
        f"{path.relative_to(TESTS)} imports {name}"
        for path, names in imports_by_file().items()
        for name in names
        if test_modules.intersection(name.split("."))
    ]
    assert sorted(offenders) == []


def test_only_the_tests_of_the_benchmarks_import_them():
    importers = {
        path.name
        for path, names in imports_by_file().items()
        if any(name.partition(".")[0] == "benchmarks" for name in names)
        and not path.name.startswith(BENCHMARK_TEST_PREFIX)
    }
    assert importers == set()
