"""Servers of 1.0 take over the seats of a new server that keeps losing its lease."""

import time

import pytest
from support.real.processes import wait_for

from licraft.client import Client
from released.upgrade_fixtures import PATIENCE_S, SEATS, pool, python

__all__ = ["pool", "python"]

pytestmark = pytest.mark.soak

STALLS_S = (1.6, 1.9, 2.2, 3.5, 3.5)
"""The first ones let the lease of 2 s lapse, and the last ones also get the server marked down."""


@pytest.mark.parametrize("python", ["f6c723a7"], indirect=True)
def test_its_seats_are_kept_and_counted_once_and_it_returns(python, pool):
    pool.start("alpha", "beta", run=lambda c: [*python, "-m", "licraft", "run", "--config", str(c)])
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    with Client([pool.urls[name] for name in ("gamma", "alpha", "beta")], pool.client) as client:
        seat = client.checkout("cad", SEATS, wait=30)
        assert seat.server == "gamma"
        for stall_s in STALLS_S:
            pool.pause("gamma")
            time.sleep(stall_s)  # The length of the stall is the fault.
            pool.resume("gamma")
            time.sleep(0.5)  # It runs briefly, but too briefly to count as stable.
            assert seat.valid
        wait_for(lambda: seat.server != "gamma" or seat.lost, PATIENCE_S, "the seat moves")
        pool.wait_ready(within_s=PATIENCE_S)
        assert pool.incarnation("gamma", by="alpha") > 1
        assert [pool.checkout(name).status for name in pool.names] == [409] * 3
        assert seat.valid
