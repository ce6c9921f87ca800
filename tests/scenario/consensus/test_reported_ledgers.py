"""A server that loses leadership frees its copies of the other servers' ledgers."""

from support.virtual.scenario_helpers import must_checkout

from licraft.server.seats import ledger_messages
from licraft.server.seats.ledger_messages import ListReportedRequest
from licraft.testing import InProcessPool


async def test_former_leader_drops_the_ledgers_of_the_other_servers():
    async with InProcessPool(3, leader_handback=False) as pool:
        await pool.install({"cad": 9})
        await must_checkout(pool, "gamma")

        async def reported(leader: str) -> int:
            question = ledger_messages.encode(ListReportedRequest("gamma", "", "", 10))
            answer = await pool.server(leader).handle_rpc("beta", question)
            return len(ledger_messages.LIST_REPORTED_RPC.response.decode(answer).checkouts)

        await pool.advance(3.0)
        assert await reported("alpha") == 1
        pool.log.elect("beta")
        await pool.advance(12.0)
        assert (await reported("alpha"), await reported("beta")) == (0, 1)
