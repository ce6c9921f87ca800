"""A burst of checkouts is granted although commits are slow, and its claims are slow to apply."""

import asyncio
from datetime import timedelta

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.testing import InProcessPool

CODES = 64


async def install(pool, number, first_edition):
    server = pool.server("alpha")
    codes = [
        make_code(
            pool.key,
            feature="cad",
            count=5,
            pool_key=server.state.pool_key,
            expires=server.state.pool_day + timedelta(days=100 + order),
            options={"edition": "new" if order else first_edition},
        )
        for order in range(CODES)
    ]
    read = [read_code(code, [pool.key.public]) for code in codes]
    await server.admin.change_handlers.install_license(write_license_file(None, number, read))
    await pool.advance(3)


async def test_a_burst_beside_a_withdrawn_edition_is_committed_in_time():
    async with InProcessPool(1) as pool:

        async def check_out(user, edition):
            request = CheckoutRequest(
                "cad",
                client=ClientInfo(id=user, user=user),
                nonce=f"4.random.{pool.key.public.fingerprint}",
                options=[f"edition={edition}"],
            )
            return (await pool.checkout("alpha", request))[0]

        await install(pool, 1, "old")
        assert await check_out("ann", "old") == 201
        await install(pool, 2, "new")
        pool.log.latency_s = 0.2, 0.2  # A commit takes twice that.

        statuses = await asyncio.gather(*(check_out(f"user{n}", "new") for n in range(200)))

        assert statuses.count(201) == 200
