"""Checks of the project files: example configurations, the systemd unit, scripts and Makefile."""

import ast
import configparser
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from licraft.config.loading import load_settings

ROOT = Path(__file__).resolve().parents[2]
TEXT = {".py", ".yaml", ".service", ".lua", ".rst", ""}
CONFIGS = sorted((ROOT / "config").rglob("*.yaml"))


def test_the_examples_are_there():
    names = {str(path.relative_to(ROOT / "config")) for path in CONFIGS}
    three = {f"pool-of-three/{name}.yaml" for name in ("alpha", "beta", "gamma")}
    assert {"all-settings.yaml", "node.yaml", "single-server.yaml", *three} <= names


@pytest.mark.parametrize("path", CONFIGS, ids=lambda path: path.name)
def test_every_example_configuration_loads(path):
    assert load_settings(path, {}).server


def test_the_pool_of_three_is_one_pool():
    pool = [load_settings(path, {}) for path in sorted((ROOT / "config/pool-of-three").iterdir())]
    assert len(pool) == 3
    assert len({(settings.pool, str(settings.servers)) for settings in pool}) == 1
    assert [settings.server for settings in pool] == [entry.name for entry in pool[0].servers]


def test_the_unit_file_starts_what_the_command_line_has():
    unit = configparser.RawConfigParser(strict=False)
    unit.optionxform = str  # keys keep their case
    unit.read(ROOT / "config/licraft.service")
    service = unit["Service"]
    assert service["Type"] == "notify"
    assert service["ExecStart"].split()[1:] == ["run", "--config", "/etc/licraft/server.yaml"]


def test_nothing_names_a_machine_of_ours():
    places = re.compile(r"/(?:work|root|home|tmp)/\w")
    found = []
    for folder in ("licraft", "config", "benchmarks", ".ci"):
        for path in sorted((ROOT / folder).rglob("*")):
            text = path.read_text("utf-8") if path.is_file() and path.suffix in TEXT else ""
            found += [f"{path.relative_to(ROOT)}: {place}" for place in places.findall(text)]
    assert found == []


@pytest.mark.parametrize("name", ["install", "run", "soak"])
def test_the_scripts_can_be_run(name):
    script = ROOT / ".ci" / name
    assert os.access(script, os.X_OK)
    assert subprocess.run(["bash", "-n", str(script)], check=False).returncode == 0


@pytest.mark.parametrize("target", ["demo", "test", "soak", "coverage", "check", "bench", "clean"])
def test_make_knows_its_targets(target):
    dry = subprocess.run(
        ["make", "--dry-run", "-C", str(ROOT), target], capture_output=True, text=True, check=False
    )
    assert dry.returncode == 0, dry.stderr


def test_the_workflow_runs_each_part_of_the_soak_once():
    parts = re.search(r"(?m)^PARTS=\((.*)\)", (ROOT / ".ci/soak").read_text())[1]
    jobs = re.search(r"&& '(\[.*\])'", (ROOT / ".github/workflows/ci.yml").read_text())[1]
    assert sorted(re.findall(r"\w+", jobs)) == sorted(parts.split())


def test_the_project_files_name_one_version_of_python():
    version = (ROOT / ".python-version").read_text().strip()
    for name, line in {
        "setup.cfg": f"python_requires = >={version}",
        "mypy.ini": f"python_version = {version}",
        "ruff.toml": f'target-version = "py{version.replace(".", "")}"',
        "packaging/archive/runtime.py": f'PYTHON_VERSION = "{version}"',
    }.items():
        assert line in (ROOT / name).read_text().splitlines(), name


@pytest.mark.parametrize("python", ["./older", "./missing"])
def test_make_says_which_python_to_install(tmp_path, python):
    for name in ("Makefile", ".python-version"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "older").write_text("#!/bin/sh\necho Python 3.11.2\n")
    (tmp_path / "older").chmod(0o755)
    command = ["make", ".venv/bin/uv", f"PYTHON={python}"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 2
    assert f"uv python install {(ROOT / '.python-version').read_text()}" in done.stderr


def test_the_arguments_of_make_test_are_not_those_of_what_it_runs(tmp_path):
    """The README test runs `make demo`, which must not inherit the ARGS of `make test`."""
    python = tmp_path / "python"
    python.write_text("#!/bin/sh\necho 'all:; @echo \"<$(ARGS)>\"' | make -s -f - all\n")
    python.chmod(0o755)
    command = ["make", "-s", "-C", ROOT, "test", f"BIN={tmp_path}", "ARGS=-k x"]
    command += ["--old-file=.venv/test.stamp", "--no-print-directory"]
    assert "<>" in subprocess.check_output(command, text=True).splitlines()


def test_the_client_loads_nothing_of_the_server():
    code = "import sys, licraft.client; print(*sorted(sys.modules))"
    run = [sys.executable, "-c", code]
    modules = set(subprocess.run(run, capture_output=True, text=True, check=True).stdout.split())
    assert "licraft.client" in modules
    unwanted = {"pysyncobj", "uvicorn", "starlette", "pydantic", "yaml", "cryptography", "numpy"}
    unwanted |= {"httpx"}
    assert modules & unwanted == set()
    assert not any(name.startswith(("licraft.server", "licraft.replication")) for name in modules)


def test_only_reports_load_numpy():
    """It takes time and memory to load, and starts a thread for every core."""
    modules = (
        "server.license_server",
        "api.server",
        "cli.run",
        "cli.backup.save",
        "cli.backup.restore",
    )
    code = f"import sys, {', '.join(f'licraft.{name}' for name in modules)}; print(*sys.modules)"
    assert "numpy" not in subprocess.check_output([sys.executable, "-c", code], text=True).split()


def test_what_is_compiled_has_no_class_that_msgspec_writes():
    """mypyc drops the options of a msgspec Struct, which would change its encoding."""
    hot = re.findall(r"licraft/\S+\.py", (ROOT / "setup.py").read_text())
    assert len(hot) > 10
    for name in hot:
        nodes = ast.walk(ast.parse((ROOT / name).read_text()))
        bases = {
            ast.unparse(base)
            for node in nodes
            if isinstance(node, ast.ClassDef)
            for base in node.bases
        }
        assert not bases & {"Struct", "msgspec.Struct"}, name
