"""A member that has never started does not keep a pool under the rules of an older release."""

from contextlib import asynccontextmanager

import pytest
from support.virtual.license_installation import add, install
from support.virtual.sites import Company, ask, back_up, restore

from licraft.core import state_version
from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from licraft.schema.checkouts import Authorization
from licraft.schema.features import BorrowingRequest, DistributionRequest
from licraft.schema.sites import SiteLimitsBody
from licraft.server.health import server_alerts
from licraft.testing import InProcessPool, SiteLink

PRO = {"feature": "cad", "count": 2, "options": {"edition": "pro"}}
BASIC = {"feature": "cad", "count": 8, "options": {"edition": "basic"}}


async def take_all(pool, **asked):
    count = 0
    while isinstance(denial := await ask(pool, **asked), Authorization):
        count += 1
    assert denial.code == "no_seats", denial
    return count


def admin_of(pool):
    return pool.server("alpha").admin


def upgrade_steps(pool):
    alerts = admin_of(pool).views.pool_status().concerns
    return [each.text.partition(": ")[2] for each in alerts if each.code == "upgrade_incomplete"]


async def restart(pool, *names):
    for name in names:
        await pool.stop(name)
        pool.start(name)
        await pool.until(pool.serving)


async def remove_gamma(pool):
    await admin_of(pool).change_handlers.remove_server("gamma")
    await pool.until(lambda: "gamma" not in pool.server("alpha").state.servers)


@asynccontextmanager
async def older_pool(monkeypatch, **options):
    monkeypatch.setattr(state_version, "LATEST_STATE_VERSION", OLDEST_SERVED_VERSION)
    async with InProcessPool(3, ttl_s=12.0, **options) as pool:
        monkeypatch.undo()
        yield pool


@pytest.mark.parametrize("options", [{}, {"raft": True}, {"witnesses": ["gamma"]}])
async def test_a_new_pool_counts_editions(options):
    async with InProcessPool(3, unstarted=["gamma"], **options) as pool:
        await install(pool, PRO)
        assert (await ask(pool)).grace == 3600
        await add(pool, BASIC)  # This starts a recount.
        assert await take_all(pool, options=["edition=pro"]) == 1
        assert await take_all(pool) == 8
        assert pool.server("alpha").state.has_own_holder_keys
        alerts = admin_of(pool).views.pool_status().concerns
        assert [(a.code, a.about) for a in alerts if a.topic == "servers"] == [
            ("server_not_started", "gamma")
        ]
        pool.start("gamma")
        await pool.until(pool.serving)
        assert await take_all(pool) == 0


@pytest.mark.parametrize("limits", [{"floor": 3, "server": "gamma"}, {"enabled": False}])
async def test_no_seats_are_kept_for_an_unstarted_server(limits):
    async with InProcessPool(3, unstarted=["gamma"]) as pool:
        await pool.install({"cad": 9})
        changes = admin_of(pool).change_handlers
        await changes.set_borrowing_limits("cad", BorrowingRequest(**limits))
        await changes.set_distribution("cad", DistributionRequest("alpha:1^beta:6^gamma:2"))
        await pool.until(lambda: pool.server("beta").grants.allocation("cad") == 6)
        assert await take_all(pool) + await take_all(pool, server="beta") == 9


async def test_a_site_and_a_restored_parent_need_only_a_quorum():
    async with Company(servers=3) as company:
        site = await company.start_pool(3, unstarted=["gamma"])
        await SiteLink(company.parent).connect(site, "lyon", SiteLimitsBody(cap=4))
        await site.advance(1.0)
        await company.hold(site, 4)
        old = company.parent
        assert await take_all(await restore(company, old, back_up(old), unstarted=["gamma"])) == 6


@pytest.mark.parametrize("is_removed", [False, True])
async def test_an_upgrade_is_incomplete_until_the_server_starts_or_goes(monkeypatch, is_removed):
    async with older_pool(monkeypatch, unstarted=["gamma"]) as pool:
        await restart(pool, "alpha")
        assert upgrade_steps(pool) == ["upgrade and start beta, and start or remove gamma"]
        await restart(pool, "beta")
        assert upgrade_steps(pool) == ["start or remove gamma"]
        assert pool.server("alpha").state.version == OLDEST_SERVED_VERSION
        if is_removed:
            await remove_gamma(pool)
        else:
            pool.start("gamma")
            await pool.until(pool.serving)
        assert upgrade_steps(pool) == []
        assert pool.server("alpha").state.version == LATEST_STATE_VERSION


async def test_removing_the_last_old_server_completes_an_upgrade(monkeypatch):
    async with older_pool(monkeypatch, raft=True) as pool:
        await restart(pool, "alpha", "beta")
        assert upgrade_steps(pool) == ["upgrade and start gamma"]
        await remove_gamma(pool)
        assert pool.server("alpha").state.version == LATEST_STATE_VERSION


async def test_an_unfinished_upgrade_is_a_warning_only_after_a_day(monkeypatch):
    async with older_pool(monkeypatch) as pool:
        await restart(pool, "alpha")
        monkeypatch.setattr(server_alerts, "_PLANNED_UPGRADE_S", 30.0)
        for severity in ("info", "warning"):
            alerts = admin_of(pool).views.pool_status().concerns
            assert [a.severity for a in alerts if a.code == "upgrade_incomplete"] == [severity]
            await pool.advance(35.0)
