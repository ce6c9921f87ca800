"""The usage log outlives the replacement of every server."""

import json

import pytest

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.pool import SavedUsage
from licraft.schema.servers import ServerRequest
from licraft.server.usage.log_files import read_time_range
from licraft.testing import InProcessPool


def grants(pool, name):
    lines = b"".join(read_time_range(pool.data_dir(name) / "usage", "", "")).splitlines()
    return [event["id"] for event in map(json.loads, lines) if event["kind"] == "granted"]


async def use(pool, at, times):
    for number in range(times):
        # Checkouts of one user in a loop would be summed up.
        who = ClientInfo(user=f"user{number}", host="h" * 120, app="a" * 120, pid=number)
        _, seat = await pool.checkout(at, CheckoutRequest("cad", wait=5.0, client=who))
        await pool.checkin(at, seat.token)
        await pool.advance(0.002)
    await pool.advance(10.0)


@pytest.mark.production_tick
@pytest.mark.gate
async def test_each_grant_is_logged_once_after_every_server_has_been_replaced():
    async with InProcessPool(3, raft=True, ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        await use(pool, "alpha", 600)  # Enough for a backfill in several parts.
        known = grants(pool, "beta")
        for old in ("alpha", "beta", "gamma"):
            new, at = f"{old}2", pool.names[-1]
            await pool.server(at).admin.change_handlers.add_server(
                ServerRequest(new, f"http://{new}:1", f"{new}:2")
            )
            pool.join(new)
            pool.clocks[new].set_wall(pool.clocks[at].wall())
            await pool.until(pool.serving)
            await pool.server(new).admin.change_handlers.remove_server(old)
            await pool.until(lambda old=old, new=new: old not in pool.server(new).state.servers)
            pool.forget(old)
            await use(pool, new, 1)
        found = grants(pool, "gamma2")
        assert found[:600] == known
        assert len(found) == len(set(found)) == 603


@pytest.mark.gate
async def test_a_replacement_logs_the_events_that_its_predecessor_missed_once():
    async with InProcessPool(3, raft=True, ttl_s=12.0) as pool:
        await pool.install({"cad": 6})
        await use(pool, "alpha", 1)
        pool.crash("beta")
        await use(pool, "alpha", 1)
        alpha = pool.server("alpha")
        await alpha.admin.change_handlers.remove_server("beta")
        await pool.until(lambda: "beta" not in alpha.state.servers)
        pool.forget("beta")
        await pool.advance(0.5)
        await alpha.admin.change_handlers.add_server(
            ServerRequest("beta", "http://beta:1", "beta:2")
        )
        pool.join("beta", generation=2)
        pool.clocks["beta"].set_wall(pool.clocks["alpha"].wall())
        await pool.advance(30.0)
        assert len(grants(pool, "alpha")) == 2
        assert grants(pool, "beta") == grants(pool, "alpha")


async def test_usage_backup_is_imported_atomically_and_only_by_a_restored_pool():
    event = {"id": "old", "time": "2026-01-05T10:00:00Z", "kind": "granted", "server": "alpha"}
    lines = "\n".join([json.dumps(event), "damaged", json.dumps(event | {"time": "../../x"})])
    async with InProcessPool(1) as pool:
        await pool.advance(3.0)
        server = pool.server("alpha")
        assert (
            await server.activity.usage_backfill.restore_part(SavedUsage(0, lines))
        ).status == 409
        await server.admin.backups.restore(await server.admin.backups.create_backup())
        for _ in range(2):
            assert await server.activity.usage_backfill.restore_part(SavedUsage(0, lines)) is None
            assert (
                await server.activity.usage_backfill.restore_part(SavedUsage(2, ""))
            ).status == 409
            for part, text in enumerate([lines, ""]):
                assert (
                    await server.activity.usage_backfill.restore_part(SavedUsage(part, text))
                    is None
                )
            assert grants(pool, "alpha") == ["old"]
