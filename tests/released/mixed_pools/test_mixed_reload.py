"""Servers of the last release and current servers can make each other reload and restart."""

import pytest
from support.real.processes import wait_for

from released.upgrade_fixtures import PATIENCE_S, pool, python

__all__ = ["pool", "python"]
pytestmark = pytest.mark.soak


@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_reload_and_restart_work_in_both_directions_and_old_rows_break_no_list(python, pool):
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    def order(asked, path):
        return pool.ask(asked, "POST", f"/v1/servers/{path}")

    def accepts(name, token):
        return pool.ask(name, "GET", "/v1/me", token=token).status == 200

    client_token = pool.directory / "client.token"
    pool.start(run=released)
    pool.wait_ready(within_s=PATIENCE_S)
    wait_for(lambda: pool.get("alpha", "/v1/features/cad").status == 200, PATIENCE_S, "cad")
    booking = {"id": "parked", "features": {"cad": 1}, "from": "9999-12-31T12:00:00Z"}
    assert pool.ask("alpha", "POST", "/v1/bookings", booking).status == 500

    client_token.write_text(f"secret\n{pool.client}\n")
    pool.stop("gamma")
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    assert accepts("gamma", "secret"), "the earlier release would have accepted it"
    assert [row["id"] for row in pool.get("gamma", "/v1/bookings")["bookings"]] == ["parked"]

    new = "c3" * 20
    client_token.write_text(new)
    assert order("gamma", "beta/reload?report=true").body == {"server": "beta", "steps": []}
    assert order("alpha", "gamma/reload").status == 204
    wait_for(lambda: accepts("beta", new) and accepts("gamma", new), PATIENCE_S, "the reloads")

    config = pool.directory / "gamma.yaml"
    config.write_text(f"{config.read_text()}usage_keep: 1y\n")
    assert order("alpha", "gamma/restart").status == 204  # The earlier release does not ask first.
    wait_for(lambda: "restart was refused" in str(pool.get("gamma", "/v1/pool").body), 30, "alert")
    before = pool.incarnation("beta", "alpha")
    assert order("gamma", "beta/restart?anyway=true").status == 204
    wait_for(lambda: pool.incarnation("beta", "alpha") > before, PATIENCE_S, "the restart")
