"""The pytest fixture `licraft_pool`: a real pool for the tests of programs that use seats.

pytest loads this module by itself wherever licraft is installed, so it imports little.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass

import pytest


@dataclass(frozen=True)
class LicensePool:
    """A pool of one server that runs; it has 100 seats of `cad`, 50 of `sim` and 20 of `render`."""

    urls: list[str]
    """The URLs to give to `Client`."""

    vendor_key: str = ""
    """The path of the vendor's public key, for programs that ask for proofs."""


@pytest.fixture(scope="session")
def licraft_pool() -> Iterator[LicensePool]:
    """Run a license server for all tests that ask for it; its seats live for 6 s."""
    command = [sys.executable, "-m", "licraft", "demo", "--servers", "1", "--port", "0"]
    command += ["--ttl", "6s", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            started = process.stdout.readline()
            if not started:
                pytest.fail("the license server did not start: its messages are above")
            pool = json.loads(started)
            yield LicensePool(list(pool["servers"].values()), pool["vendor_key"])
        finally:
            process.terminate()
