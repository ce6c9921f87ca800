"""A license file is still installed if verifying it takes longer than the request's timeout."""

import asyncio

from support.virtual.scenario_helpers import slow_threads

from licraft.testing import InProcessPool


async def test_a_slow_machine_installs_a_license_in_the_end(monkeypatch):
    async with InProcessPool() as pool:
        server = pool.server(pool.leader)
        slow_threads(monkeypatch, 7.0)
        answer = await server.admin.change_handlers.install_license(pool.license_text({"cad": 9}))
        assert answer.code == "outcome_unknown"
        await pool.until(lambda: server.state.license.sequence == 1, "it is installed")
        refused = asyncio.ensure_future(
            server.admin.change_handlers.install_license("this is no license file")
        )
        assert (await refused).code == "invalid_license"
