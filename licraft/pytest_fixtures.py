"""pytest fixtures that run a real license server, for testing licensed applications.

pytest loads this plugin automatically wherever licraft is installed, so keep its imports light.
"""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from licraft.testing import PriceCode


@dataclass(frozen=True)
class LicensePool:
    """A running single-server pool, by default with 100 `cad`, 50 `sim` and 20 `render` seats."""

    urls: list[str]
    """The server URLs to pass to `Client`."""

    vendor_key: str = ""
    """The path of the vendor's public key, for applications that verify license proofs."""


@pytest.fixture(scope="session")
def licraft_pool() -> Iterator[LicensePool]:
    """Run one license server for the whole test session. Its checkouts have a TTL of 6 s."""
    with _run_server({}) as pool:
        yield pool


@pytest.fixture(scope="session")
def licraft_pool_factory() -> Iterator[Callable[..., LicensePool]]:
    """Return a function that starts a server like `licraft_pool`, with a license of your choice::

        pool = licraft_pool_factory({"units": 100}, prices=[PriceCode("sim", "units", 25)])

    Each call starts another server, which runs until the end of the test session.
    """
    with ExitStack() as servers:

        def start(seats: Mapping[str, int], prices: Sequence[PriceCode] = ()) -> LicensePool:
            pool = servers.enter_context(_run_server(seats))
            if prices:
                from licraft.testing.demo_pool import add_price_codes

                add_price_codes(pool.urls, pool.vendor_key, prices)
            return pool

        yield start


@contextmanager
def _run_server(seats: Mapping[str, int]) -> Iterator[LicensePool]:
    command = [sys.executable, "-m", "licraft", "demo", "--servers", "1", "--port", "0"]
    command += ["--ttl", "6s", "--json", *(f"--feature={name}={n}" for name, n in seats.items())]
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
