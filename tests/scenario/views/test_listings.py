"""Every server can list the checkouts of the whole pool, from its peers' responses and reports."""

import asyncio

import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm, must_checkout

from licraft.schema.checkouts import Authorization, AuthorizationList, CheckoutRequest, ClientInfo
from licraft.schema.features import FeatureView
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool


def a_pool() -> InProcessPool:
    return InProcessPool(3, lease_s=3.0, ttl_s=12.0, drift=0.1, threshold=1.0)


async def test_new_leader_learns_every_servers_ledger_after_an_election():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", 2, id="G"))
        assert isinstance(seat, Authorization)
        pool.log.elect("beta")
        await pool.advance(2.5)
        pool.crash("gamma")
        for asked in ("beta", "alpha"):
            listing = await pool.server(asked).admin.views.list_checkouts(None, None, None)
            assert isinstance(listing, AuthorizationList)
            assert [(line.id, line.server) for line in listing.authorizations] == [("G", "gamma")]
            assert listing.as_of["gamma"] is not None


async def test_user_filter_matches_any_spelling_of_the_name():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        for number, user in enumerate(["ann", "ANN", "ACME\\ann", "anna"]):
            client = ClientInfo(user=user)
            await pool.checkout("gamma", CheckoutRequest("cad", 1, id=str(number), client=client))
        for named, count in (("ann", 3), ("Acme\\Ann", 1), ("", 4)):
            listing = await pool.server("alpha").admin.views.list_checkouts(None, named, None)
            assert isinstance(listing, AuthorizationList)
            assert len(listing.authorizations) == count


async def test_lost_ledger_reports_are_resent():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        pool.log.ask_lost = lambda requester, asked: requester == "gamma"
        await pool.checkout("gamma", CheckoutRequest("cad", 1, id="G1"))
        await pool.advance(3.0)
        pool.log.ask_lost = lambda requester, asked: False
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", 1, id="G2"))
        await pool.advance(3.0)
        assert isinstance(seat, Authorization)
        await pool.checkin("gamma", seat.token)
        await pool.advance(3.0)
        pool.crash("gamma")
        listing = await pool.server("alpha").admin.views.list_checkouts(None, None, "gamma")
        assert isinstance(listing, AuthorizationList)
        assert [line.id for line in listing.authorizations] == ["G1"]


async def test_many_changes_at_once_are_reported_in_their_order(monkeypatch):
    monkeypatch.setattr("licraft.server.seats.grants._MAX_CHANGES_PER_BATCH", 3)
    async with a_pool() as pool:
        await pool.install({"cad": 24}, distribution={"cad": "alpha:0^beta:0^gamma:24"})
        await pool.advance(3.0)
        for again in (True, False):
            for number in range(10):
                request = CheckoutRequest("cad", 1, id=f"G{number}")
                _, seat = await pool.checkout("gamma", request)
                assert isinstance(seat, Authorization)
                if again or number % 2:
                    await pool.checkin("gamma", seat.token)
        await pool.advance(1.5)
        pool.crash("gamma")
        listing = await pool.server("alpha").admin.views.list_checkouts(None, None, "gamma")
        assert isinstance(listing, AuthorizationList)
        assert sorted(line.id for line in listing.authorizations) == ["G0", "G2", "G4", "G6", "G8"]


async def test_an_adopted_checkout_is_listed_at_its_new_server():
    """The leader's copy of a silent server's ledger omits the checkouts that have moved away."""

    async with a_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        await pool.advance(1.5)  # Deltas follow within a second.
        pool.crash("gamma")
        await pool.until(
            lambda: pool.server("alpha").state.servers["gamma"].down_index > 0, "it is down"
        )
        adopted = await heartbeat_and_confirm(pool, "beta", token)
        assert (adopted.status, adopted.server) == ("adopted", "beta")
        await pool.advance(0.1)  # until the other servers have applied it
        for asked in ("alpha", "beta"):
            listing = await pool.server(asked).admin.views.list_checkouts(None, None, None)
            assert isinstance(listing, AuthorizationList)
            assert listing.as_of["gamma"] is not None
            assert [(line.id, line.server) for line in listing.authorizations] == [
                (adopted.id, "beta")
            ]


async def test_an_adopted_checkout_is_counted_once():
    """The crashed server's last report still includes the checkout."""

    async with a_pool() as pool:
        await pool.install({"cad": 6}, distribution={"cad": "alpha:0^beta:0^gamma:6"})
        tokens = [await must_checkout(pool, "gamma") for _ in range(6)]
        await pool.advance(3.0)
        pool.crash("gamma")
        state = pool.server("beta").state
        await pool.until(lambda: not state.servers["gamma"].is_active, "it is down")
        for token in tokens[:4]:
            assert (await heartbeat_and_confirm(pool, "beta", token)).status == "adopted"
        await pool.advance(3.0)
        for name in ("alpha", "beta"):
            feature = pool.server(name).admin.views.get_feature("cad")
            assert isinstance(feature, FeatureView)
            used = {server: part.in_use for server, part in feature.servers.items()}
            assert used == {"alpha": 0, "beta": 4, "gamma": 2}
            assert feature.in_use == 6
            seen = {
                server.name: server.in_use
                for server in pool.server(name).admin.views.pool_status().servers
            }
            assert seen == used


@pytest.mark.usefixtures("handovers")
async def test_a_checkout_that_moved_after_a_report_is_counted_once():
    """Otherwise more seats would seem to be in use than there are."""

    async with a_pool() as pool:
        await pool.install({"cad": 6}, distribution={"cad": "alpha:0^beta:0^gamma:6"})
        tokens = [await must_checkout(pool, "gamma") for _ in range(6)]
        await pool.advance(3.0)
        for token in tokens[:4]:
            assert (await heartbeat_and_confirm(pool, "beta", token)).status == "adopted"
            feature = pool.server("beta").admin.views.get_feature("cad")
            assert isinstance(feature, FeatureView)
            assert feature.in_use == 6


async def test_checkouts_of_a_crashed_server_are_listed_until_its_seats_are_reclaimed():
    async with a_pool() as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "gamma", 2)
        await pool.advance(1.5)
        pool.crash("gamma")
        await pool.until(lambda: pool.server("alpha").state.servers["gamma"].reclaimed, "reclaimed")
        await pool.advance(0.1)
        for asked in ("alpha", "beta"):
            listing = await pool.server(asked).admin.views.list_checkouts(None, None, None)
            assert isinstance(listing, AuthorizationList)
            assert listing.authorizations == []


async def test_wait_for_index_returns_when_the_index_is_applied_or_times_out():
    async with a_pool() as pool:
        beta = pool.server("beta")
        waiting = asyncio.ensure_future(beta.admin.views.wait_for_index(beta.state.index + 1))
        await asyncio.sleep(0)
        assert not waiting.done()
        await pool.install({"cad": 6})
        assert await waiting is None
        assert isinstance(await beta.admin.views.wait_for_index(10**9), Problem)
