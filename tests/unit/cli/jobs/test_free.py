"""`licraft free` must be fast, because schedulers call it every few seconds."""

import subprocess
import sys

from click.testing import CliRunner

from licraft.cli.common.connection.fast_http import FastResponse
from licraft.cli.main import cli


def test_free_imports_no_interactive_libraries():
    code = "import licraft.cli.free, licraft.client, sys; print(*sys.modules)"
    loaded = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert not {"rich", "pygments", "yaml", "cryptography"} & set(loaded.stdout.split())


def test_free_requests_the_project_of_the_calling_application(monkeypatch):
    asked = []

    def ask(session, path):
        asked.append(path)
        return FastResponse("", 0.0, 200, b'{"unused": 7}')

    monkeypatch.setattr("licraft.cli.free.FastSession.get", ask)
    monkeypatch.setenv("LICRAFT_PROJECT", "apollo 11")
    done = CliRunner().invoke(cli, ["free", "cad", "--server", "http://alpha.invalid"])
    assert (done.exit_code, done.output) == (0, "7\n")
    assert "project=apollo+11" in asked[0]


def test_a_scheduler_asks_for_the_user_of_a_job(monkeypatch):
    """Others may have none of the seats that are reserved for its user."""
    asked = []
    monkeypatch.setattr(
        "licraft.cli.free.FastSession.get",
        lambda session, path: asked.append(path) or FastResponse("", 0.0, 200, b'{"unused": 20}'),
    )
    words = ["free", "cad", "--user", "ann", "--host", "node7", "--server", "http://alpha.invalid"]
    assert CliRunner().invoke(cli, words).output == "20\n"
    assert "user=ann&host=node7" in asked[0]
