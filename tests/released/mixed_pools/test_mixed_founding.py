"""A released server that starts after the others have formed a new pool."""

import pytest
from support.real.processes import wait_for

from released.upgrade_fixtures import PATIENCE_S
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.gate


@pytest.mark.parametrize("python", ["aa71ad0c"], indirect=True)
def test_it_is_rejected_until_it_is_upgraded(python, pool):
    pool.start("alpha", "beta")
    pool.wait_ready("alpha", "beta", within_s=PATIENCE_S)
    pool.start("gamma", run=lambda config: [*python, "-m", "licraft", "run", "--config", config])
    log = pool.directory / "gamma.log"
    wait_for(lambda: "'gamma' runs an older release" in log.read_text(), PATIENCE_S, "the reason")
    wait_for(lambda: pool.get("gamma", "/v1/pool")["state"] == "refused", PATIENCE_S, "its status")

    pool.stop("gamma")
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    pool.grant("gamma", "cad")
