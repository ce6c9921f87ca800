"""A wall clock that is ahead is trusted after hours of uptime, summed over all restarts."""

from datetime import UTC, date, datetime, timedelta

import pytest
from support.virtual.scenario_helpers import expect_denial

from licraft.schema.checkouts import CheckoutRequest
from licraft.testing import InProcessPool

pytestmark = pytest.mark.gate

DAY_S = 86_400.0
BELIEVED_AFTER_S = 1200.0
UPTIME_S = BELIEVED_AFTER_S / 4
"""How long the servers run between restarts."""
TODAY = date(2026, 11, 21)
"""A test pool's clocks start at noon on this day."""

both = pytest.mark.parametrize("servers", [1, 3])


def a_pool(servers: int) -> InProcessPool:
    return InProcessPool(servers, tick_s=5.0, lease_s=30.0, wall_believed_after_s=BELIEVED_AFTER_S)


async def stop_all(pool: InProcessPool, *, killed: bool = False):
    """Stop or kill all servers."""
    for name in pool.running:
        if killed:
            pool.crash(name)
        else:
            await pool.stop(name)


async def run(pool: InProcessPool, days: float, for_s: float = UPTIME_S):
    """Set the wall clocks to `days` after the first noon, start all stopped servers, and run for
    `for_s`.
    """
    for name in pool.names:
        clock = pool.clocks[name]
        clock.set_wall(NOON_S + days * DAY_S)
        if name not in pool.running:
            pool.start(name, reboot=True)
    await pool.until(pool.serving, within_s=200.0)
    await pool.advance(for_s)


NOON_S = datetime(TODAY.year, TODAY.month, TODAY.day, 12, tzinfo=UTC).timestamp()


def pool_clock_days(pool: InProcessPool) -> float:
    """Return the pool clock, in days since the first noon."""
    shown = datetime.fromisoformat(pool.server(pool.running[0]).admin.views.pool_status().clock)
    return (shown.timestamp() - NOON_S) / DAY_S


async def can_grant(pool: InProcessPool) -> bool:
    status, _ = await pool.checkout(pool.running[0], CheckoutRequest("cad"))
    return status == 201


@pytest.mark.sweep
@both
@pytest.mark.parametrize("killed", [False, True])
@pytest.mark.parametrize("days", [(30, 200, 400), (400, 30, 200), (30, -400, 30), (30, 30, 30)])
async def test_license_expires_despite_frequent_restarts(servers, killed, days):
    """The wall clock either differs after each restart or stays the same."""
    async with a_pool(servers) as pool:
        await pool.install({"cad": 99}, expires=TODAY + timedelta(days=7))
        starts = 0
        while await can_grant(pool):
            await stop_all(pool, killed=killed)
            await run(pool, days[starts % 3])
            starts += 1
            assert starts <= 8, "it is used on and on"
        assert starts >= 4
        assert (await expect_denial(pool, pool.running[0])).code == "not_licensed"


@pytest.mark.sweep(2)
@both
@pytest.mark.parametrize("wrong", [20_000, -20_000])
async def test_license_expires_on_time_if_each_boot_starts_with_a_wrong_clock(servers, wrong):
    """Simulates a machine with a dead clock battery that runs for a while each day."""
    async with a_pool(servers) as pool:
        await pool.install({"cad": 99}, expires=TODAY + timedelta(days=9))
        for day in range(1, 15):
            await stop_all(pool)
            await run(pool, wrong, for_s=20.0)
            await run(pool, day)
            assert day - 5 <= pool_clock_days(pool) <= day + 0.1
            assert await can_grant(pool) or day >= 10
        assert not await can_grant(pool)


@both
async def test_briefly_wrong_clock_after_each_restart_does_not_move_the_pool_clock(servers):
    """The machines restart repeatedly, which must not shorten the license."""
    async with a_pool(servers) as pool:
        await pool.install({"cad": 99}, expires=TODAY + timedelta(days=1))
        for _ in range(12):
            await stop_all(pool)
            await run(pool, 20_000, for_s=BELIEVED_AFTER_S / 8)
            await run(pool, pool_clock_days(pool), for_s=BELIEVED_AFTER_S / 6)
            assert pool_clock_days(pool) < 0.2
        assert await can_grant(pool)


@pytest.mark.parametrize("content", [b"", b"{", b'{"ran_s":-1}', b'{"shown":[[1,2,3]]}', b"\xff"])
async def test_corrupt_clock_file_is_ignored(content):
    async with a_pool(1) as pool:
        await pool.install({"cad": 99}, expires=TODAY + timedelta(days=7))
        await stop_all(pool)
        await run(pool, 30)
        await stop_all(pool)
        file = pool.data_dir("alpha") / "clock"
        assert file.stat().st_size
        file.write_bytes(content)
        await run(pool, 30)
        assert await can_grant(pool)
        await pool.advance(BELIEVED_AFTER_S)
        assert not await can_grant(pool)
