"""The pool's default grace for `licraft exec`: an hour, unless an administrator has set it."""

import pytest
from support.virtual.older_data import restart_upgraded, write_state_version

from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.pool import PoolSettings
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool


def shown_grace(pool):
    return pool.server("alpha").admin.views.pool_status().grace


async def set_grace(pool, grace_s):
    handlers = pool.server("alpha").admin.change_handlers
    return await handlers.update_pool_settings(PoolSettings(grace=grace_s))


async def test_new_pool_gives_an_hour_until_the_grace_is_set():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        assert (await pool.checkout("alpha", CheckoutRequest("cad")))[1].grace == 3600
        REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
        await set_grace(pool, 0.0)
        assert (await pool.checkout("alpha", CheckoutRequest("cad")))[1].grace == 0
        record = pool.server("alpha").state.audit.recent[-1]
        assert (record.before, record.after) == ("grace 3600", "grace 0")
        pool.crash("beta")
        pool.start("beta")
        await pool.advance(10.0)
        assert shown_grace(pool) == 0


@pytest.mark.parametrize(
    ("version", "chosen_s", "expected_s"),
    [(1, None, 3600), (5, None, 3600), (5, 10.0, 10), (5, 60.0, 60), (8, 10.0, 10)],
)
async def test_an_upgrade_and_a_restore_replace_only_the_old_default(
    monkeypatch, version, chosen_s, expected_s
):
    write_state_version(monkeypatch, version)
    async with InProcessPool(3) as pool:
        await restart_upgraded(pool, monkeypatch, 8)
        if chosen_s is not None:
            REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
            await set_grace(pool, chosen_s)
        await pool.advance(1.0)
        assert shown_grace(pool) == (chosen_s or 10)
        backup = await pool.server("alpha").admin.backups.create_backup()
        await restart_upgraded(pool, monkeypatch)
        await pool.install({"cad": 1})
        assert [pool.server(name).state.grace_s for name in pool.running] == [expected_s] * 3
        assert (await pool.checkout("alpha", CheckoutRequest("cad")))[1].grace == expected_s
    async with InProcessPool(1) as pool:
        await pool.server("alpha").admin.backups.restore(backup)
        assert shown_grace(pool) == expected_s


async def test_grace_is_restored_and_imported_from_a_backup():
    async with InProcessPool(1) as pool:
        await set_grace(pool, 120.0)
        backup = await pool.server("alpha").admin.backups.create_backup()
    async with InProcessPool(1) as pool:
        await pool.server("alpha").admin.backups.restore(backup)
        assert shown_grace(pool) == 120
    async with InProcessPool(1) as pool:
        done = await pool.server("alpha").admin.settings_restorer.apply_settings(backup)
        assert (done.changes, shown_grace(pool)) == (["grace: 2m (was: 1h)"], 120)


@pytest.mark.parametrize(
    ("grace_s", "expected_s"), [(None, 7200), (5400, 7200), (86400, 86400), (10, 10), (0, 0)]
)
async def test_a_long_grace_outlasts_the_recovery_from_a_power_failure(grace_s, expected_s):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 9})
        if grace_s is not None:
            await set_grace(pool, float(grace_s))
        handlers = pool.server("alpha").admin.change_handlers
        await handlers.update_pool_settings(PoolSettings(ttl=3600.0))
        assert (await pool.checkout("alpha", CheckoutRequest("cad")))[1].grace == expected_s
