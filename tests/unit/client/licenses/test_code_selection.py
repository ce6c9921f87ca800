"""The client and unmodified servers agree on the license code under which a seat runs."""

from datetime import UTC, datetime, timedelta

import pytest
from unit.client.whole_pool import TTL_S, WholePool

from licraft.client import NoSeatsAvailable, NotLicensed
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import public_text
from licraft.licensing.license_file import write_license_file
from licraft.testing import run_virtual

PRO, BASIC = {"edition": "pro"}, {"edition": "basic"}


async def install(pool, *terms):
    server = pool.server(pool.leader)
    texts = [
        make_code(pool.key, feature="cad", pool_key=server.state.pool_key, **each) for each in terms
    ]
    pool.sequence += 1
    codes = [read_code(text, [pool.key.public]) for text in texts]
    answer = await server.admin.change_handlers.install_license(
        write_license_file(None, pool.sequence, codes)
    )
    assert answer.sequence == pool.sequence
    await pool.advance(2)


@pytest.mark.parametrize("proved", [False, True])
def test_seat_has_the_required_options_even_after_reacquiring(proved):
    async def run():
        async with WholePool() as pool:
            await install(pool, {"count": 1, "options": PRO}, {"count": 2, "options": BASIC})
            key = public_text(pool.key.public) if proved else None
            async with pool.client(vendor_key=key) as client:
                pro = await client.checkout("cad", options=PRO, grace=600)
                with pytest.raises(NoSeatsAvailable):
                    await client.checkout("cad", options=PRO)
                with pytest.raises(NotLicensed):
                    await client.checkout("cad", options={"edition": "gold"})
                basic = await client.checkout("cad", options=BASIC, grace=600)
                pool.line.cut = True
                await pool.advance(3 * TTL_S)
                assert not pro.valid
                pool.line.cut = False
                await pool.advance(TTL_S)
                assert (pro.valid, pro.options) == (True, PRO)
                assert (basic.valid, basic.options) == (True, BASIC)

    run_virtual(run())


def test_heartbeat_moves_a_seat_to_the_renewal_code():
    async def run():
        async with WholePool() as pool:
            today = max(datetime.now(UTC).date(), pool.server(pool.leader).state.pool_day)
            first, second = today + timedelta(days=50), today + timedelta(days=400)
            await install(pool, {"count": 1, "version": "2025", "expires": first})
            async with pool.client(vendor_key=public_text(pool.key.public)) as client:
                seat = await client.checkout("cad", version="2025")
                id = seat.id
                await install(pool, {"count": 1, "version": "2026", "expires": second})
                await pool.advance(TTL_S)
                assert (seat.valid, seat.id) == (True, id)
                assert (seat.version, seat.expires) == ("2026", str(second))

    run_virtual(run())
