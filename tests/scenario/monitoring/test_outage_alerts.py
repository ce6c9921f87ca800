"""A pool that can grant nothing is not healthy, whatever the cause."""

from datetime import date

import pytest
from support.virtual.sites import Company, ask, back_up, restore

from licraft.api.routes.pool import get_pool_status
from licraft.cli.common.views.pool_summary import format_pool_summary
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.features import AllocationsRequest, BorrowingRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

NO_SERVER = "No server can grant seats"
NO_SEATS = "No seats can be granted"


def changes(pool):
    return pool.server("alpha").admin.change_handlers


async def assert_healthy(pool):
    await pool.advance(3.0)
    for name in pool.running:
        assert get_pool_status(pool.server(name), {}).health.summary.startswith("Healthy")


async def assert_outage(pool, summary, reason):
    await pool.advance(3.0)
    for name in pool.running:
        view = get_pool_status(pool.server(name), {})
        assert (view.health.severity, view.health.summary) == ("critical", summary)
        assert format_pool_summary(view, []).startswith(f"{summary}: ")
        assert reason in view.trouble[0]
    assert isinstance(await ask(pool), Problem)


@pytest.mark.parametrize("last", ["drained", "down"])
async def test_a_quorum_without_a_granting_server(last):
    async with InProcessPool(witnesses=["gamma"]) as pool:
        await pool.install({"cad": 4})
        await changes(pool).drain("alpha", on=True)
        await assert_healthy(pool)
        if last == "down":
            pool.crash("beta")
            await pool.advance(10.0)
        else:
            await changes(pool).drain("beta", on=True)
        reason = f"alpha is drained, beta is {last}, gamma is a witness"
        await assert_outage(pool, NO_SERVER, reason)
        await changes(pool).drain("alpha", on=False)
        assert get_pool_status(pool.server("alpha"), {}).health.summary != NO_SERVER


async def test_every_server_is_recovering():
    async with InProcessPool(ttl_s=20.0) as pool:
        await pool.install({"cad": 3})
        for name in pool.names:
            await ask(pool, server=name)
        for name in pool.names:
            pool.crash(name)
            for file in ("record.log", "ceilings.json"):
                (pool.data_dir(name) / file).unlink(missing_ok=True)
        for name in pool.names:
            pool.start(name, reboot=True)
        await pool.until(lambda: all(pool.server(n).status() == "recovering" for n in pool.names))
        await assert_outage(pool, NO_SERVER, "alpha is recovering, beta is recovering")
        await pool.advance(30.0)
        await assert_healthy(pool)


async def test_every_seat_is_retired():
    async with InProcessPool() as pool:
        await pool.install({"cad": 4, "sim": 1})
        await changes(pool).add_or_retire_seats("cad", AllocationsRequest(-4))
        await assert_healthy(pool)
        await changes(pool).add_or_retire_seats("sim", AllocationsRequest(-1))
        await assert_outage(pool, NO_SEATS, "seats are retired")
        await changes(pool).add_or_retire_seats("cad", AllocationsRequest(1))
        assert not isinstance(await ask(pool), Problem)
        await assert_healthy(pool)  # It is full.


async def test_the_license_has_not_started():
    async with InProcessPool(1) as pool:
        code = make_code(pool.key, feature="cad", count=4, starts=date(2099, 1, 1))
        text = write_license_file(None, 1, [read_code(code, [pool.key.public])])
        await changes(pool).install_license(text)
        await assert_outage(pool, NO_SEATS, "no feature has a valid license")


async def test_no_server_may_borrow_from_the_free_pool():
    async with InProcessPool() as pool:
        await pool.install({"cad": 4}, distribution={"cad": "alpha:0"})
        await assert_healthy(pool)
        await changes(pool).set_borrowing_limits("cad", BorrowingRequest(enabled=False))
        await assert_outage(pool, NO_SEATS, "may borrow")


@pytest.mark.gate
async def test_a_site_without_seats_is_healthy_only_while_it_can_lease_some():
    async with Company() as company:
        site = await company.add_site(lease=3600)
        await assert_healthy(site)
        site.parent_link.is_cut = True
        await site.advance(120.0)
        await assert_outage(site, NO_SEATS, "has leased none")


async def test_a_restored_parent_withholds_every_seat():
    async with Company() as company:
        site = await company.add_site()
        site.parent_link.is_cut = True
        parent = await restore(company, company.parent, back_up(company.parent))
        await assert_outage(parent, NO_SEATS, "withheld")
