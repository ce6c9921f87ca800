"""The pool records its last backup, and raises an alert if a scheduled one is missed."""

from datetime import datetime

from msgspec import UNSET

from licraft.api.metrics.server_metrics import render_metrics
from licraft.api.redaction import _redact_pool_view
from licraft.core.pool.state import PoolState
from licraft.schema.pool import PoolSettings
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.health.checks import backup_alerts
from licraft.testing import InProcessPool

INTERVAL_S = 40.0
HOUR_S = 3600


def admin(pool):
    return pool.server("alpha").admin


def find_alert(pool):
    concerns = admin(pool).views.pool_status().concerns
    return next((alert for alert in concerns if alert.code == "backup_overdue"), None)


async def set_interval(pool, interval_s):
    settings = PoolSettings(backup_interval=interval_s)
    return await admin(pool).change_handlers.update_pool_settings(settings)


async def test_every_server_shows_the_last_backup_except_to_guests():
    async with InProcessPool(3) as pool:
        assert admin(pool).views.pool_status().last_backup == ""
        REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
        assert await admin(pool).backups.record_backup() is None
        written_s = pool.clocks["alpha"].wall()
        await pool.advance(20)
        gamma = pool.server("gamma")
        view = gamma.admin.views.pool_status()
        shown_s = datetime.fromisoformat(view.last_backup).timestamp()
        assert written_s - 3 <= shown_s <= written_s
        lines = (await render_metrics(gamma)).splitlines()
        (metric,) = [line for line in lines if line.startswith("licraft_last_backup_")]
        assert float(metric.split()[1]) == shown_s
        assert _redact_pool_view(view).last_backup is UNSET
        assert gamma.state.audit.count == 0
        assert find_alert(pool) is None


async def test_a_missed_backup_is_an_alert_until_one_succeeds_or_the_schedule_ends():
    async with InProcessPool(1) as pool:
        await pool.advance(2 * INTERVAL_S)
        await set_interval(pool, INTERVAL_S)
        await pool.advance(INTERVAL_S)
        assert find_alert(pool) is None
        await set_interval(pool, INTERVAL_S)  # Repeating it does not postpone the alert.
        await pool.advance(INTERVAL_S / 4)
        assert find_alert(pool).severity == "warning"
        assert "none has succeeded since" in find_alert(pool).text

        await admin(pool).backups.record_backup()
        await pool.advance(INTERVAL_S)
        assert find_alert(pool) is None
        await pool.advance(INTERVAL_S / 4)
        assert admin(pool).views.pool_status().last_backup in find_alert(pool).text

        assert (await set_interval(pool, 0.0)).backup_interval == 0
        assert find_alert(pool) is None


def test_a_long_day_is_no_alert_but_a_backup_in_the_future_is():
    def count_alerts(hours):
        state = PoolState(backup_interval_s=24.0 * HOUR_S, backups_expected_since_s=10**9)
        state.clock_s = 10**9 + hours * HOUR_S
        return len(list(backup_alerts(state)))

    assert [count_alerts(hours) for hours in (-1000, -1, 26, 28)] == [1, 0, 0, 1]


async def test_a_restored_pool_expects_backups_from_the_restore_on():
    async with InProcessPool(1) as pool:
        await set_interval(pool, INTERVAL_S)
        backup = await admin(pool).backups.create_backup()
    async with InProcessPool(1) as pool:
        await pool.advance(2 * INTERVAL_S)
        await admin(pool).backups.restore(backup)
        assert find_alert(pool) is None
        await pool.advance(2 * INTERVAL_S)
        assert find_alert(pool)
