"""Every server reports the alerts of all servers in the pool."""

from licraft.alerts.alerts import make_alert
from licraft.testing import InProcessPool

ODD_FILE = make_alert("reload_failed", "old.yaml is odd", step="tokens")


def alerts_text(pool, name):
    return "\n".join(pool.server(name).admin.views.pool_status().trouble)


async def test_every_server_reports_the_missing_vendor_key_of_another():
    async with InProcessPool(3, strangers=["gamma"]) as pool:
        await pool.install({"cad": 6}, at="alpha")
        await pool.advance(5.0)
        line = "cad: gamma cannot verify the license codes with its vendor_keys"
        for name in pool.names:
            assert alerts_text(pool, name).count(line) == 1
        pool.crash("gamma")
        await pool.until(lambda: "gamma is down" in alerts_text(pool, "alpha"), within_s=20.0)
        assert line not in alerts_text(pool, "alpha"), "one thing is enough to know of a server"


async def test_resolved_alert_disappears_from_other_servers():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        gamma = pool.server("gamma")
        gamma.admin.health_checks.set_file_alerts([ODD_FILE])
        line = "server gamma: old.yaml is odd"
        await pool.until(lambda: line in alerts_text(pool, "beta"), within_s=5.0)
        gamma.admin.health_checks.set_file_alerts([])
        await pool.until(lambda: not alerts_text(pool, "beta"), within_s=5.0)


async def test_restarted_server_receives_the_alerts_that_it_missed():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        pool.server("gamma").admin.health_checks.set_file_alerts([ODD_FILE])
        await pool.advance(5.0)
        pool.crash("beta")
        await pool.advance(1.0)
        pool.start("beta")
        await pool.until(lambda: "old.yaml is odd" in alerts_text(pool, "beta"), within_s=90.0)


async def test_servers_with_other_access_tokens_are_named():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        for name in pool.names:
            pool.server(name).admin.health_checks.set_access_tokens({"one", "two"})
        await pool.advance(5.0)
        assert not alerts_text(pool, "alpha")
        pool.server("alpha").admin.health_checks.set_access_tokens({"three", "two"})
        await pool.advance(5.0)
        line = "alpha and beta, gamma have different access tokens"
        assert all(line in alerts_text(pool, name) for name in pool.names)


async def test_drained_server_is_reported_as_drained_right_after_its_restart():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        await pool.stop("gamma")
        gamma = pool.start("gamma")
        await pool.until(lambda: gamma.status() == "draining")
        await pool.until(lambda: pool.server("beta").state.servers["gamma"].is_active)
        assert "server gamma is being drained" in alerts_text(pool, "beta")
