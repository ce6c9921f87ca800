"""Tests that run only after their files have changed do run then, and until they pass."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from support.seldom import GROUPS

ROOT = Path(__file__).resolve().parents[2]


def test_the_files_of_each_group_are_there():
    patterns = {pattern for group in GROUPS.values() for pattern in group.files.split()}
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []


def test_a_group_runs_until_it_has_passed_with_its_files(tmp_path):
    model = tmp_path / "tests/model"
    model.mkdir(parents=True)
    shutil.copy(ROOT / "setup.cfg", tmp_path)
    shutil.copy(ROOT / "tests/conftest.py", tmp_path / "tests")
    (tmp_path / "tests/test_always.py").write_text("def test_it(): pass\n")
    environ = {**os.environ, "PYTHONPATH": str(ROOT / "tests")}
    environ |= {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": "-p pytest_timeout"}
    environ.pop("PYTEST_XDIST_WORKER", None)

    def run(*options):
        command = [sys.executable, "-m", "pytest", "-q", *options]
        done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True)
        return done.stdout.splitlines()[-1].partition(" in ")[0]

    (model / "test_it.py").write_text("def test_it(): pass\n")
    assert run("--tools") == "1 passed, 1 deselected"
    assert run() == "1 passed, 1 deselected"
    # A sample that skips itself: a group with a skipped test must not be noted as passed.
    (model / "test_it.py").write_text("import pytest\ndef test_it(): pytest.skip('no spin')\n")
    assert run("--tools") == "1 skipped, 1 deselected"
    assert run() == "1 passed, 1 skipped"
