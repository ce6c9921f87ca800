"""During an upgrade, the disk of the only new server hangs while a client holds its seats."""

from functools import partial

import pytest
from support.patches import slow_disk
from support.real.processes import wait_for

from licraft.client import Client
from released.upgrade_fixtures import PATIENCE_S, SEATS, pool, python  # noqa: F401  # Fixtures.

pytestmark = pytest.mark.gate

OLDEST = "8784bca"
"""The release that is least likely to understand a probe."""


# The linter takes the parameters that name the imported fixtures for redefinitions.
@pytest.mark.parametrize("python", [OLDEST], indirect=True)
def test_released_servers_take_over_its_seat_and_let_it_return(python, pool, tmp_path):  # noqa: F811
    control = tmp_path / "delay"
    pool.start(
        "alpha", "beta", run=lambda file: [*python, "-m", "licraft", "run", "--config", file]
    )
    pool.start("gamma", run=partial(slow_disk.command, control))
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    with Client([pool.urls[name] for name in ("gamma", "alpha", "beta")], pool.client) as client:
        seat = client.checkout("cad", SEATS, wait=30)
        assert seat.server == "gamma"
        slow_disk.set_delay(control, slow_disk.HANGS)
        wait_for(lambda: seat.server != "gamma" or seat.lost, PATIENCE_S, "the seat moves")
        assert seat.valid
        slow_disk.set_delay(control, 0.0)
        pool.wait_ready(within_s=PATIENCE_S)
        assert [pool.checkout(name).status for name in pool.names] == [409] * 3
        assert seat.valid
