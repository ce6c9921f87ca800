"""Every test is in a tier that runs, a skip fails the gate, and a warning fails a test."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.runner.tiers import QUICK_LIST, read_quick_modules
from support.runner.workers import units

ROOT = Path(__file__).resolve().parents[2]

ONE_OF_EACH = """
import pytest
from hypothesis import given, strategies

def test_quick(): pass

@given(strategies.booleans())
def test_property(value): pass

@pytest.mark.gate
def test_gate(): pass

@pytest.mark.mutant
def test_mutant(): pass

@pytest.mark.gate
@pytest.mark.soak
def test_soak(): pass

@pytest.mark.gate
@pytest.mark.sweep
@pytest.mark.parametrize("seed", range(9))
def test_sweep(seed): pass
"""
PLAIN_AND_COMPILED = """
import pytest

@pytest.mark.plain
def test_plain(): pass

def test_compiled(): pass
"""
SWEPT = ("test_sweep[0]", "test_sweep[4]", "test_sweep[8]")


@pytest.fixture
def make(tmp_path):
    """Run a target of our Makefile, with our pytest settings, on one sample test module."""
    (tmp_path / "tests").mkdir()
    for name in (".python-version", "Makefile", "setup.cfg", "tests/conftest.py"):
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / QUICK_LIST).write_text("# A comment.\ntests/test_sample.py\n")
    environ = {name: value for name, value in os.environ.items() if "PYTEST_" not in name}
    environ["PYTHONPATH"] = str(ROOT / "tests")

    def run(target, module, options=""):
        (tmp_path / "tests/test_sample.py").write_text(module)
        command = ["make", target, "--old-file=.venv/dev.stamp", "WORKERS=", f"ARGS=-rA {options}"]
        command += ["--old-file=.venv/test.stamp", "--old-file=.venv/bin/uv"]
        command += [f"BIN={Path(sys.executable).parent}"]
        return subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True)

    return run


@pytest.mark.gate
@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("test", {"test_quick", "test_property"}),
        ("test-gate", {"test_gate", "test_property", "test_new", "test_plain", *SWEPT}),
    ],
)
def test_the_list_and_the_markers_select_a_tier(make, tmp_path, target, expected):
    (tmp_path / "tests/test_unlisted.py").write_text("def test_new(): pass")
    (tmp_path / "tests/architecture").mkdir()
    (tmp_path / "tests/architecture/test_rules.py").write_text("def test_static(): pass")
    (tmp_path / "tests/scenario").mkdir()
    (tmp_path / "tests/scenario/test_wheel.py").write_text("def test_compiled(): pass")
    (tmp_path / "tests/scenario/test_patches.py").write_text(PLAIN_AND_COMPILED)
    lines = make(target, ONE_OF_EACH).stdout.splitlines()
    assert {line.split("::")[1] for line in lines if line.startswith("PASSED")} == expected


@pytest.mark.gate
@pytest.mark.parametrize(
    "skipped",
    [
        "def test_it(): pytest.skip('no spin')",
        "@pytest.mark.skipif(True, reason='no spin')\ndef test_it(): pass",
        "@pytest.mark.xfail(reason='no spin')\ndef test_it(): assert False",
        "pytest.skip('no spin', allow_module_level=True)",
    ],
    ids=["call", "marker", "xfail", "module"],
)
def test_a_skip_fails_the_gate(make, skipped):
    done = make("test", f"import pytest\ndef test_other(): pass\n{skipped}\n", "--fail-on-skip")
    assert done.returncode != 0
    assert "unexpected skip" in done.stdout
    assert "no spin" in done.stdout


@pytest.mark.gate
def test_a_skip_is_allowed_outside_the_gate_but_a_warning_is_not(make):
    module = "import pytest\ndef test_skip(): pytest.skip()\ndef test_leak(): open(__file__)\n"
    assert "1 failed, 1 skipped" in make("test", module).stdout


def test_the_quick_list_names_each_module_once():
    modules = read_quick_modules(ROOT)
    assert [name for name in modules if not (ROOT / name).is_file()] == []
    assert len(modules) == len(set(modules))


def test_only_test_modules_set_the_marker_plain():
    """The Makefile searches them for it, and would miss a marker that comes from a helper."""
    helpers = [path for path in ROOT.glob("tests/**/*.py") if not path.name.startswith("test_")]
    assert [path for path in helpers if b"mark.plain" in path.read_bytes()] == []


def test_one_worker_runs_all_real_time_tests_of_a_file():
    first, second = (f"tests/integration/test_a.py::test_{n}" for n in range(2))
    computing = [f"tests/unit/test_b.py::test_{n}" for n in range(2)]
    assert list(units([first, second, *computing]).values()) == [first, first, *computing]
