"""A witness and the reuse of a server name, while a pool of real servers is upgraded."""

import pytest
from support.network.loopback import free_ports
from support.real.processes import wait_for

from licraft.client import Client
from released.upgrade_fixtures import PATIENCE_S, pool, python, start_with_one_released

__all__ = ["pool", "python"]
pytestmark = pytest.mark.gate


@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_witness_is_drained_and_names_are_not_reused_until_the_upgrade_is_complete(python, pool):
    def gamma():
        return pool.get("beta", "/v1/pool")["servers"][2]

    def has_delta():
        return "delta" in [server["name"] for server in pool.get("beta", "/v1/pool")["servers"]]

    start_with_one_released(pool, python, "alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 60, "cad")
    api, peer = free_ports(2)
    delta = {"name": "delta", "api": f"http://127.0.0.1:{api}", "peer": f"127.0.0.1:{peer}"}
    assert pool.ask("beta", "POST", "/v1/servers", delta).status < 300
    assert pool.ask("beta", "DELETE", "/v1/servers/delta").status < 300
    wait_for(lambda: not has_delta(), PATIENCE_S, "delta is removed")
    refusal = pool.ask("beta", "POST", "/v1/servers", delta)
    assert refusal.status == 409
    assert "upgrade and start alpha" in refusal["detail"]

    with Client([pool.urls["gamma"]], pool.client) as client, client.checkout("cad", wait=30) as s:
        config = pool.directory / "gamma.yaml"
        config.write_text(f"{config.read_text()}witness: true\n")
        pool.stop("gamma")
        pool.start("gamma")
        wait_for(lambda: gamma()["state"] == "draining", PATIENCE_S, "gamma is drained")
        wait_for(lambda: not gamma()["allocated"], PATIENCE_S, "gamma is empty")
        pool.stop("alpha")
        pool.start("alpha")
        wait_for(lambda: gamma().get("witness"), PATIENCE_S, "gamma is a witness")
        assert s.valid
    assert pool.ask("beta", "POST", "/v1/servers", delta)["generation"] == 2
