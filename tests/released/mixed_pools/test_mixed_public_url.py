"""A server with a `public_url` can run among servers of the last release, which know none."""

import pytest
from support.real.processes import wait_for

from released.upgrade_fixtures import PATIENCE_S, pool, python

__all__ = ["pool", "python"]
pytestmark = pytest.mark.soak


@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_the_public_url_is_published_once_all_servers_are_upgraded(python, pool):
    def upgrade(name):
        pool.stop(name)
        config = pool.directory / f"{name}.yaml"
        config.write_text(f"{config.read_text()}public_url: {pool.urls['gamma']}\n")
        pool.start(name)
        pool.wait_ready(within_s=PATIENCE_S)

    pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
    pool.wait_ready(within_s=PATIENCE_S)
    wait_for(lambda: pool.get("alpha", "/v1/features/cad").status == 200, PATIENCE_S, "cad")
    upgrade("gamma")
    seat = pool.grant("gamma", wait=10.0)
    assert {entry["url"] for entry in seat["servers"]["list"]} == {pool.urls["gamma"]}
    assert pool.get("gamma", "/server-beta/v1/pool")["cause"] == "old_servers"
    assert "unreachable" not in pool.licraft("check", "--seen", "seen", at="gamma").stdout
    assert pool.licraft("report", "checkouts", at="gamma").returncode == 0
    for name in ("alpha", "beta"):
        assert pool.status_of("gamma", seat["token"]) == "renewed"
        upgrade(name)
    wait_for(lambda: pool.get("gamma", "/server-beta/readyz").status == 200, PATIENCE_S, "relay")
    wait_for(lambda: "public_url" not in str(pool.get("beta", "/v1/pool")["trouble"]), 30, "alerts")
