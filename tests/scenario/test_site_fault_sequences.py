"""Sequences of faults in which the simulation of sites has found a bug."""

import asyncio

from support.named_users import install, sign
from support.sites import Company

from licraft.schema.offline import OfflineRequest


async def test_an_offline_request_that_waits_at_one_server_ends_if_its_retry_succeeds_at_another():
    async with Company({}) as company:
        codes = {"count": 3}, {"count": 3, "options": {"gpu": "yes"}}
        await install(company.parent, *(sign(company.parent, **fields) for fields in codes))
        lyon = await company.add_site(servers=3, floor=4)
        request = OfflineRequest("cad", "trip", ["id.1234", "board.5678"], seconds=60.0)
        lyon.engine("gamma").lag_s = 0.5
        retry = asyncio.ensure_future(lyon.server("alpha").take_offline(request))
        await lyon.advance(0.1)
        status, seat = await lyon.server("gamma").take_offline(request)
        assert (status, seat.id) == (200, (await retry)[1].id)
