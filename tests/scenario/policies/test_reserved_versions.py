"""Per-version reservations are recomputed when a licensed version expires."""

from datetime import date

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

EACH_VERSION = "number: 1\nrules:\n- reserve: cad\n  for: ann\n  seats: 1\n  version: each\n"
DAY_S = 86_400.0


def two_versions(pool: InProcessPool, until: date) -> str:
    """Return a license with two seats of version 2024, which expire, and two seats of version
    2026.
    """
    codes = [
        read_code(make_code(pool.key, feature="cad", count=2, **more), [pool.key.public])
        for more in ({"version": "2024", "expires": until}, {"version": "2026"})
    ]
    return write_license_file(None, 1, codes)


async def test_returning_user_gets_the_seat_that_an_expired_version_no_longer_reserves():
    """One seat is reserved per version. After one version expires, bob may have one of the two
    seats left.
    """
    async with InProcessPool(1, wall_believed_after_s=0.0) as pool:
        server = pool.server("alpha")
        await server.admin.change_handlers.install_license(
            two_versions(pool, server.state.pool_day)
        )
        await server.admin.change_handlers.install_policy(PolicyRequest(EACH_VERSION))
        bob = CheckoutRequest("cad", client=ClientInfo(user="bob", host="ws12"))
        _, seat = await pool.checkout("alpha", bob)
        await pool.checkin("alpha", seat.token)
        clock = pool.clocks["alpha"]
        clock.set_wall(clock.wall() + DAY_S)
        seats = server.state.table.features["cad"]
        await pool.until(lambda: seats.deployed == 2, "the older version has ended")
        assert (await pool.checkout("alpha", bob))[0] == 201
