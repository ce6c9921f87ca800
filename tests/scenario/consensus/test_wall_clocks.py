"""Licenses start and expire by the pool clock, which ignores a wall clock that is briefly wrong."""

from datetime import UTC, date, datetime, timedelta

import pytest
from support.virtual.scenario_helpers import expect_denial, must_checkout

from licraft.licensing.codes import make_code
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.licenses import CodeRequest, Installed
from licraft.schema.servers import ClockAnswer
from licraft.testing import InProcessPool

pytestmark = pytest.mark.gate

BELIEVED_AFTER_S = 30.0
TODAY = date(2026, 11, 21)
"""A test pool's clocks start at noon on this day."""
DAY_S = 86_400.0
YEAR_S = 365 * DAY_S
DAY = timedelta(days=1)


def a_pool(servers: int) -> InProcessPool:
    return InProcessPool(servers, ttl_s=12.0, threshold=1.0, wall_believed_after_s=BELIEVED_AFTER_S)


def jump(pool: InProcessPool, by_s: float, *servers: str):
    """Shift the wall clocks of the named servers, or of all servers, by `by_s`."""
    for name in servers or pool.names:
        clock = pool.clocks[name]
        clock.set_wall(clock.wall() + by_s)


def off_s(pool: InProcessPool) -> float:
    """Return how far the pool clock is ahead of the true time."""
    shown = datetime.fromisoformat(pool.server(pool.running[0]).admin.views.pool_status().clock)
    noon = datetime(TODAY.year, TODAY.month, TODAY.day, 12, tzinfo=UTC)
    return (shown - noon).total_seconds() - pool.now()


def alerts_containing(pool: InProcessPool, name: str, text: str) -> list[str]:
    return [line for line in pool.server(name).admin.views.pool_status().trouble if text in line]


async def restart(pool: InProcessPool):
    for name in pool.names:
        await pool.stop(name)
    for name in pool.names:
        pool.start(name, reboot=True)
    await pool.until(pool.serving)


async def set_clock(pool: InProcessPool, at: str) -> ClockAnswer:
    """Set the pool clock, as `licraft license set-clock` does."""
    answer = await pool.server(at).admin.change_handlers.reset_pool_clock()
    assert isinstance(answer, ClockAnswer)
    return answer


@pytest.mark.parametrize("servers", [1, 2, 3])
@pytest.mark.parametrize("by_s", [YEAR_S, -YEAR_S])
async def test_a_clock_that_was_wrong_for_seconds_changes_nothing(servers, by_s):
    async with a_pool(servers) as pool:
        await pool.install({"cad": 9}, expires=TODAY + 30 * DAY)
        jump(pool, by_s)
        await pool.advance(BELIEVED_AFTER_S - 2)
        await must_checkout(pool, "alpha")
        jump(pool, -by_s)
        await pool.advance(2 * BELIEVED_AFTER_S)
        assert abs(off_s(pool)) < 3
        await must_checkout(pool, "alpha")


@pytest.mark.parametrize("servers", [1, 3])
async def test_a_start_with_a_wrong_clock_changes_nothing(servers):
    async with a_pool(servers) as pool:
        await pool.install({"cad": 9}, expires=TODAY + 30 * DAY)
        jump(pool, YEAR_S)
        await restart(pool)
        await pool.advance(5.0)
        await must_checkout(pool, "alpha")
        jump(pool, -YEAR_S)
        await pool.advance(5.0)
        assert abs(off_s(pool)) < 10


async def test_clock_jump_that_persists_is_trusted():
    """The pool was switched off for five weeks."""
    async with a_pool(3) as pool:
        await pool.install({"cad": 9}, expires=TODAY + 30 * DAY)
        jump(pool, 35 * DAY_S)
        await restart(pool)
        assert alerts_containing(pool, "beta", "35d behind the clock on beta")
        await pool.advance(BELIEVED_AFTER_S + 3)
        assert (await expect_denial(pool, "alpha")).code == "not_licensed"
        assert abs(off_s(pool) - 35 * DAY_S) < 3


@pytest.mark.parametrize("back", [("alpha",), ("beta",), ("alpha", "beta")])
async def test_clocks_that_are_set_back_do_not_stop_the_pool_clock(back):
    """A license must expire on time, even if the clocks on these machines are set back
    repeatedly.
    """
    async with a_pool(2) as pool:
        for _ in range(20):
            jump(pool, -3600.0, *back)
            await pool.advance(60.0)
        assert -0.02 * pool.now() - 3 < off_s(pool) < 3


async def test_one_wrong_clock_of_three_never_moves_the_pool_clock():
    async with a_pool(3) as pool:
        await pool.install({"cad": 9}, expires=TODAY)
        jump(pool, YEAR_S, "gamma")
        await pool.advance(3 * BELIEVED_AFTER_S)
        assert abs(off_s(pool)) < 3
        assert alerts_containing(pool, "gamma", "365d behind the clock on gamma")
        await must_checkout(pool, "gamma")


async def test_code_that_starts_today_is_valid_even_if_the_pool_was_off_since_yesterday():
    async with a_pool(1) as pool:
        await pool.install({"cad": 2}, expires=TODAY + 30 * DAY)
        jump(pool, 3 * DAY_S)
        await restart(pool)
        for days in (3, 200):
            code = make_code(pool.key, feature="cam", count=1, starts=TODAY + days * DAY)
            assert isinstance(
                await pool.server("alpha").admin.change_handlers.add_license_code(
                    CodeRequest(code)
                ),
                Installed,
            )
        await pool.advance(3.0)
        status, _ = await pool.checkout("alpha", CheckoutRequest("cam"))
        assert status == 201
        assert off_s(pool) <= 3 * DAY_S


# -- an administrator sets the pool clock back ---------------------------------------------------


@pytest.mark.parametrize("servers", [1, 3])
async def test_administrator_can_correct_the_pool_clock(servers):
    """All clocks were wrong for a long time, so a license expired that had a month left."""
    async with a_pool(servers) as pool:
        await pool.advance(5.0)
        await pool.install({"cad": 9}, expires=TODAY + 30 * DAY)
        jump(pool, YEAR_S)
        await pool.advance(BELIEVED_AFTER_S + 3)
        assert (await expect_denial(pool, "alpha")).code == "not_licensed"
        jump(pool, -YEAR_S)
        assert alerts_containing(pool, "alpha", "365d ahead of the clock on alpha")
        assert alerts_containing(pool, "alpha", "set-clock")
        answer = await set_clock(pool, "alpha")
        assert (answer.set_back, answer.ahead) == (pytest.approx(YEAR_S, abs=120), 0)
        assert 0 <= off_s(pool) < 120
        await must_checkout(pool, "alpha")
        await pool.advance(2 * BELIEVED_AFTER_S)
        assert 0 <= off_s(pool) < 120
        assert not alerts_containing(pool, "alpha", "clock")


async def test_clocks_set_back_do_not_bring_an_expired_license_back():
    """The license expired while the pool was running, so there is no clock jump to undo."""
    async with a_pool(1) as pool:
        await pool.install({"cad": 9}, expires=TODAY)
        # Each step is small enough to count as normal running time, not as a jump.
        for _ in range(1000):
            jump(pool, 50.0)
            await pool.advance(1.2)
        assert (await expect_denial(pool, "alpha")).code == "not_licensed"
        jump(pool, -10 * DAY_S)
        assert alerts_containing(pool, "alpha", "cannot be set back")
        assert not alerts_containing(pool, "alpha", "set-clock")
        answer = await set_clock(pool, "alpha")
        assert (answer.set_back, answer.ahead) == (0, pytest.approx(10 * DAY_S, abs=120))
        await pool.advance(2 * BELIEVED_AFTER_S)
        assert (await expect_denial(pool, "alpha")).code == "not_licensed"
