"""The pytest fixture for users' tests, in a pytest of its own."""

import subprocess
import sys

import pytest

TEST = """
from licraft.client import Client
from licraft.testing import PriceCode


def test_a_seat(licraft_pool):
    with Client(licraft_pool.urls) as client, client.checkout("cad") as seat:
        assert seat.valid


def test_a_product(licraft_pool_factory):
    pool = licraft_pool_factory({"units": 100}, prices=[PriceCode("mesh", "units", 21)])
    with Client(pool.urls, vendor_key=pool.vendor_key) as client, client.checkout("mesh") as seat:
        assert seat.paid.count == 21
"""


@pytest.mark.gate
def test_a_test_has_a_real_pool(tmp_path):
    (tmp_path / "test_mine.py").write_text(TEST)
    command = [sys.executable, "-m", "pytest", "-q", "."]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=80)
    assert "2 passed" in done.stdout, done.stdout + done.stderr
