"""Searches work beyond the size limit of a listing, and listings survive membership changes."""

from collections.abc import Coroutine

import pytest

from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.servers import ServerAnswer, ServerRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool

MANY = 10_050
ZOE = ClientInfo("z", "zoe", "ws-late", 7, "cad.exe")


def run_to_completion(asked: Coroutine):
    """Step a coroutine that has already started until it finishes, and return its result."""
    try:
        while True:
            asked.send(None)
    except StopIteration as done:
        return done.value


@pytest.mark.gate
@pytest.mark.parametrize("gone", [False, True])
async def test_search_finds_a_checkout_beyond_the_listing_limit(gone):
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 2 * MANY}, distribution={"cad": f"gamma:{2 * MANY}"})
        server = pool.server("gamma")
        for number in range(MANY):
            server.checkout(CheckoutRequest("cad", client=ClientInfo(f"c{number}", "ann", "ws1")))
        await pool.advance(1.0)
        _, seat = server.checkout(CheckoutRequest("cad", client=ZOE))
        assert isinstance(seat, Authorization)
        await pool.advance(5.0)
        if gone:
            pool.crash("gamma")
        asked = pool.server("beta")
        found = await asked.admin.views.list_checkouts(None, None, None, search="WS-LA")
        assert [line.id for line in found.authorizations] == [seat.id]
        assert not found.truncated
        assert (await asked.admin.views.list_checkouts(None, None, None)).truncated
        if not gone:
            REQUESTER.set(AdminRequester("admin", "10.0.0.7"))
            assert await asked.admin.change_handlers.revoke_checkout(seat.id) is None
            (*_, record) = asked.admin.views.list_audit_records(0).records
            assert "zoe@ws-late" in record.what + record.before


async def test_all_features_are_listed_while_a_server_joins():
    """The listing yields to other tasks, so some of the state that it read earlier may be stale."""
    async with InProcessPool(3) as pool:
        await pool.install({f"f{number}": 1 for number in range(120)})
        server = pool.server("alpha")
        listing = server.admin.views.list_features()
        listing.send(None)
        delta = ServerRequest("delta", "http://delta:7700", "delta:7800")
        assert isinstance(
            await pool.server("beta").admin.change_handlers.add_server(delta), ServerAnswer
        )
        await pool.until(lambda: "delta" in server.state.servers)
        assert len(run_to_completion(listing).features) == 120


async def test_dry_run_and_queue_listing_work_while_a_server_leaves():
    async with InProcessPool(4) as pool:
        await pool.install({"cad": 4})
        server = pool.server("alpha")
        real = server.state.servers

        def leave(requester: str, asked: str) -> bool:
            server.state.servers = {name: one for name, one in real.items() if name != "delta"}
            return asked == "delta"

        pool.log.ask_lost = leave
        check = await server.check("cad", 9, "", "ann", "ws1")
        assert check.reason == "no_seats"
        server.state.servers = real
        assert (await server.admin.queue.list_waiting()).total == 0
