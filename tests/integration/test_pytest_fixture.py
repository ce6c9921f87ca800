"""The pytest fixture for users' tests, in a pytest of its own."""

import subprocess
import sys

TEST = """
from licraft.client import Client


def test_a_seat(licraft_pool):
    with Client(licraft_pool.urls) as client, client.checkout("cad") as seat:
        assert seat.valid
"""


def test_a_test_has_a_real_pool(tmp_path):
    (tmp_path / "test_mine.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-q", "."]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=80)
    assert "1 passed" in done.stdout, done.stdout + done.stderr
