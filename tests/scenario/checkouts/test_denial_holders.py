"""An application's denial names the holders, and mentions a crash only if one is likely."""

from support.virtual.scenario_helpers import send_one_heartbeat

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool


async def check_out(pool, server, user, pid=7):
    client = ClientInfo(user=user, host=f"{user}-pc", pid=pid)
    return (await pool.checkout(server, CheckoutRequest("cad", client=client)))[1]


async def test_the_holders_on_all_servers_are_named():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 7})
        for number in range(7):
            await check_out(pool, pool.names[number % 3], f"u{number}")
        names = ", ".join(f"u{number}@u{number}-pc" for number in range(5))
        denial = await check_out(pool, "beta", "eve")
        assert denial.detail.endswith(f"7 of 7 seats are in use; in use by {names} and others")
        assert "in use by" not in (await check_out(pool, "beta", "script", pid=0)).detail


async def test_a_crash_is_mentioned_only_to_the_user_of_a_silent_seat():
    async with InProcessPool(1, ttl_s=600.0, tick_s=1.0) as pool:
        await pool.install({"cad": 2})
        await check_out(pool, "alpha", "ann")
        token = (await check_out(pool, "alpha", "bob")).token
        assert "crashed" not in (await check_out(pool, "alpha", "ann")).detail
        await pool.advance(310.0)
        await send_one_heartbeat(pool, "alpha", token)
        hint = "if your application on ann-pc has crashed, its seat is free within 5m"
        assert (await check_out(pool, "alpha", "ann")).detail.endswith(hint)
        for user in ("bob", "eve"):
            assert "crashed" not in (await check_out(pool, "alpha", user)).detail
