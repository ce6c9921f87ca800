"""The client's types in a vendor's application, and its limit to the oldest supported Python."""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.gate

SOURCE = Path(__file__).resolve().parents[3] / "clients/python"
PROJECT = tomllib.loads((SOURCE / "pyproject.toml").read_text())
OLDEST_PYTHON = PROJECT["project"]["requires-python"].removeprefix(">=")
PATHS = [
    path.resolve()
    for path in map(SOURCE.joinpath, PROJECT["tool"]["hatch"]["build"]["hooks"]["custom"]["files"])
    if path.is_dir() or path.suffix == ".py"
]

PROGRAM = """
from typing import assert_type
from licraft.client import Client
from licraft.schema.features import FeatureView

with Client() as client:
    assert_type(client, Client)
    assert_type(client.features(index=3), list[FeatureView])
    assert_type(client.return_offline("cad"), "str | None")
    client.features("3")  # type: ignore[arg-type]
    client.distribute("cad")  # type: ignore[call-arg]

@client.licensed("cad")
def simulate(steps: int) -> str:
    return "done"

assert_type(simulate(3), str)
simulate("3")  # type: ignore[arg-type]
"""


@pytest.mark.soak
def test_client_methods_are_typed_for_the_oldest_python(tmp_path):
    """With `--strict`, mypy also reports unused `ignore` comments, so each mistake must be
    detected. It also reports what the client uses of a newer standard library.
    """
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    options = "--strict", f"--python-version={OLDEST_PYTHON}", "--follow-imports=silent"
    mypy = [sys.executable, "-m", "mypy", *options, "--config-file=", f"--cache-dir={tmp_path}"]
    checked = subprocess.run([*mypy, program, *PATHS], capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_the_linter_limits_the_clients_syntax_to_the_oldest_python():
    for path in PATHS:
        file = path / "any.py" if path.is_dir() else path
        command = [Path(sys.executable).with_name("ruff"), "check", "--stdin-filename", file]
        done = subprocess.run(command, input="type A = int\n", capture_output=True, text=True)
        assert f"on Python {OLDEST_PYTHON}" in done.stdout, f"add {path} to licraft/ruff.toml"
