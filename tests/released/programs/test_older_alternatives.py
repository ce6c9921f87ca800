"""Today's client and `licraft exec` get an alternative from real servers of each release."""

import pytest

from licraft.client import Client, NoSeatsAvailable
from released.upgrade_fixtures import PATIENCE_S, SEATS
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.soak


def test_features_are_requested_one_after_another(python, pool):
    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    done = pool.licraft("exec", "pro", "--or", "cad", "--", "printenv", "LICRAFT_FEATURE")
    assert done.stdout == "cad\n", done.stderr
    with (
        Client([*pool.urls.values()], pool.client) as client,
        client.checkout("pro", SEATS, wait=30, alternatives=["cad"]) as seat,
    ):
        assert seat.feature == "cad"
        with pytest.raises(NoSeatsAvailable, match="cad"):
            client.checkout("pro", wait=1, alternatives=["cad"])
