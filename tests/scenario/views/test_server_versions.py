"""Every server shows the licraft version of each member of the pool."""

from licraft import __version__
from licraft.testing import InProcessPool


def versions_seen_by(pool, name):
    return {each.name: each.version for each in pool.server(name).admin.views.pool_status().servers}


async def test_peers_show_the_version_that_a_server_last_reported(monkeypatch):
    async with InProcessPool(3) as pool:
        await pool.advance(3)
        assert set(versions_seen_by(pool, "beta").values()) == {__version__}
        pool.crash("gamma")
        monkeypatch.setattr("licraft.server.health.checks.__version__", "9.0.0")
        await pool.advance(10)
        assert versions_seen_by(pool, "beta")["gamma"] == __version__
        pool.start("gamma")
        await pool.advance(10)
        assert versions_seen_by(pool, "beta")["gamma"] == "9.0.0"
