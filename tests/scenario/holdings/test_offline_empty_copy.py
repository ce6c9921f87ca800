"""Clients delete an offline seat on `removed`, so only a server that is certain may say that."""

import pytest
from support.virtual.older_data import restart_upgraded, write_state_version

from licraft.core import state_version
from licraft.offline.ticket import parse_ticket
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn
from licraft.testing import InProcessPool

SECRET = "ab" * 32
MACHINE = ["id.1234", "board.5678"]


async def take_offline(pool, id):
    _, seat = await pool.server(pool.leader).take_offline(OfflineRequest("cad", id, MACHINE))
    return parse_ticket(seat.ticket)[0].key


@pytest.mark.parametrize("version", [5, state_version.LATEST_STATE_VERSION])
async def test_a_pool_that_was_formed_again_does_not_end_the_seats_of_the_original(
    monkeypatch, version
):
    write_state_version(monkeypatch, version)
    async with InProcessPool(secret=SECRET) as original:
        await original.install({"cad": 3})
        key = await take_offline(original, "lap7")
        renewal = OfflineRenewal(key, MACHINE)
        await restart_upgraded(original, monkeypatch)
        server = original.server(original.leader)
        assert server.state.version == state_version.LATEST_STATE_VERSION
        assert await server.clients.offline.check_in("lap7", OfflineReturn(key)) is None
        assert (await server.renew_offline("lap7", renewal)).code == "removed"
    async with InProcessPool(secret=SECRET) as copy:
        await copy.install({"cad": 3})
        server = copy.server(copy.leader)
        assert (await server.renew_offline("lap7", renewal)).code == "not_found"
        assert (
            await server.clients.offline.check_in("lap7", OfflineReturn(key))
        ).code == "not_found"


async def test_a_server_that_has_missed_an_offline_checkout_does_not_end_it():
    async with InProcessPool() as pool:
        await pool.install({"cad": 9})
        pool.log.isolate("gamma")
        key = await take_offline(pool, "lap7")
        denial = await pool.server("gamma").renew_offline("lap7", OfflineRenewal(key, MACHINE))
        assert denial.code == "no_quorum"
