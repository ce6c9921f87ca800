"""During an upgrade, all servers fail while every seat is held."""

import pytest
from support.real.processes import wait_for

from released.upgrade_fixtures import PATIENCE_S, SEATS, pool, python  # noqa: F401  # Fixtures.

pytestmark = pytest.mark.gate


# The linter takes the parameters that name the imported fixtures for redefinitions.
@pytest.mark.parametrize("python", ["aa71ad0c"], indirect=True)
def test_a_new_server_without_its_ledger_adopts_from_a_released_one(python, pool):  # noqa: F811
    def run_released(file):
        return [*python, "-m", "licraft", "run", "--config", file]

    pool.start("alpha")
    pool.start("beta", "gamma", run=run_released)
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
    assert pool.licraft("pool", "set", "--ttl", "1h").returncode == 0
    token = pool.grant("gamma", "cad", SEATS, wait=30)["token"]
    pool.kill(*pool.names)
    pool.reboot("alpha", powerless=True)
    pool.start("alpha")
    pool.start("beta", run=run_released)
    wait_for(lambda: pool.status_of("alpha", token) == "confirm", PATIENCE_S, "gamma is down")
    (asked,) = pool.heartbeat("alpha", token)["results"]
    pool.heartbeat("alpha", token, confirm={asked["id"]: asked["down_index"]})
    wait_for(lambda: pool.allocated("beta")["alpha"] == SEATS, PATIENCE_S, "the seats move")
    assert pool.checkout("alpha").code == "recovering"
    assert pool.checkout("beta").code == "no_seats"
