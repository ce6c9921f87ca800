"""Clients that switch to another server keep their seats, whether their old server is up or
down.
"""

import asyncio

import pytest
from support.virtual.delayed_commands import (
    abandoned_handover_leaves_the_checkout_in_place,
    late_handover_keeps_the_checkout_for_its_full_ttl,
)
from support.virtual.failover_helpers import (
    LEASE_S,
    TTL_S,
    checkout_all_seats,
    confirm_at_other_server,
    in_use,
    make_failover_pool,
    wait_for_allocations,
    wait_until_marked_down,
)
from support.virtual.scenario_helpers import (
    allocated,
    count_committed,
    expect_denial,
    fate_of,
    heartbeat_and_confirm,
    is_recovering,
    must_checkout,
    send_one_heartbeat,
)

from licraft.core.log.commands import Adopt, HandOver, RequestHandover
from licraft.core.pool.state import ServerStatus
from licraft.schema.problems import Problem
from licraft.testing import late


@pytest.mark.usefixtures("handovers")
async def test_a_client_that_moves_keeps_its_seats_while_its_server_works():
    """No seat is free anywhere: the client's own seats move with it."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        moved = await send_one_heartbeat(pool, "beta", tokens["gamma"])
        assert (moved.status, moved.server, moved.ttl) == ("adopted", "beta", TTL_S)
        assert moved.token is not None
        assert (await send_one_heartbeat(pool, "beta", moved.token)).status == "renewed"
        await wait_for_allocations(pool, {"alpha": 2, "beta": 4})
        await pool.advance(0.2)
        assert (in_use(pool, "beta"), in_use(pool, "gamma")) == (4, 0)
        # The response may have been lost, so the old token must still find the checkout.
        assert (await send_one_heartbeat(pool, "beta", tokens["gamma"])).status == "converted"
        back = await send_one_heartbeat(pool, "gamma", moved.token)
        assert (back.status, back.server) == ("adopted", "gamma")
        await wait_for_allocations(pool, {"alpha": 2, "beta": 2, "gamma": 2})
        assert (await expect_denial(pool, "alpha")).code == "no_seats"


@pytest.mark.usefixtures("handovers")
async def test_seats_that_come_with_a_client_are_not_given_to_a_request_that_waits():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        waiting = asyncio.ensure_future(expect_denial(pool, "beta", wait=1.0))
        await pool.advance(0.3)
        assert (await send_one_heartbeat(pool, "beta", tokens["gamma"])).status == "adopted"
        assert in_use(pool, "beta") == allocated(pool, "beta")["beta"] == 4
        assert (await waiting).code == "no_seats"


@pytest.mark.usefixtures("handovers")
async def test_checkout_claimed_by_two_servers_at_once_is_not_lost():
    """Both servers held the checkout earlier, and one server's clock is ahead."""

    async with make_failover_pool() as pool:
        pool.clocks["gamma"].set_wall(pool.clocks["beta"].wall() + 60)
        token = (await checkout_all_seats(pool))["gamma"]
        for server in ("beta", "gamma", "alpha"):
            moved = await send_one_heartbeat(pool, server, token)
            assert (moved.status, moved.server) == ("adopted", server)
            token = moved.token
            await pool.advance(0.5)
        usual, delayed = pool.log.fate, fate_of(RequestHandover, late(0.2))
        pool.log.fate = lambda name, command: (delayed if name == "gamma" else usual)(name, command)
        answers = await asyncio.gather(
            send_one_heartbeat(pool, "beta", token), send_one_heartbeat(pool, "gamma", token)
        )
        assert sorted(answer.status for answer in answers) == ["adopted", "pending"]


@pytest.mark.usefixtures("handovers")
async def test_moved_checkout_survives_the_loss_of_all_ledgers():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        moved = await send_one_heartbeat(pool, "beta", await must_checkout(pool, "gamma", 2))
        await pool.advance(1.0)
        for name in pool.names:
            pool.crash(name)
        for name in pool.names:
            record = pool.data_dir(name) / "record.log"
            record.write_bytes(record.read_bytes()[:10])  # The rest was not on the disk yet.
            pool.start(name, reboot=True)
        await pool.until(lambda: pool.server("beta").lease.is_valid())
        assert (await heartbeat_and_confirm(pool, "beta", moved.token)).status == "renewed"


async def test_a_client_whose_checkout_has_expired_gets_new_seats():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        await pool.until(lambda: in_use(pool, "gamma") == 0)
        moved = await send_one_heartbeat(pool, "beta", token)
        assert (moved.status, moved.server) == ("converted", "beta")


async def test_the_same_heartbeat_sent_twice_at_once_is_converted_once():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 18})
        token = await must_checkout(pool, "gamma", 2)
        await pool.until(lambda: in_use(pool, "gamma") == 0)
        both = await asyncio.gather(
            send_one_heartbeat(pool, "beta", token), send_one_heartbeat(pool, "beta", token)
        )
        assert [result.status for result in both] == ["converted"] * 2
        assert both[0].token == both[1].token
        assert in_use(pool, "beta") == 2


async def test_failover_is_pending_while_the_old_server_is_silent_but_not_down():
    """The silent server may still hold a valid lease, and the checkout."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        answer = await send_one_heartbeat(pool, "beta", tokens["gamma"])
        assert (answer.status, answer.ttl) == ("pending", None)
        assert answer.retry_after is not None
        assert allocated(pool)["gamma"] == 2


async def test_a_client_that_waits_for_a_claim_is_asked_to_confirm_when_its_server_is_down():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await pool.advance(LEASE_S - 1.0)
        waits = asyncio.ensure_future(send_one_heartbeat(pool, "beta", tokens["gamma"]))
        index = await wait_until_marked_down(pool, "gamma")
        answer = await waits
        assert (answer.status, answer.down_index) == ("confirm", index)


@pytest.mark.usefixtures("handovers")
async def test_a_client_of_a_dead_server_keeps_its_seats_where_every_seat_is_in_use():
    """No seat is free anywhere: the client's checkout is adopted."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        moved = await confirm_at_other_server(pool, "beta", tokens["gamma"])
        assert (moved.status, moved.server, moved.ttl) == ("adopted", "beta", TTL_S)
        assert moved.token is not None
        await wait_for_allocations(pool, {"alpha": 2, "beta": 4})
        assert in_use(pool, "beta") == 4
        assert (await send_one_heartbeat(pool, "beta", moved.token)).status == "renewed"
        # It was adopted once: elsewhere the old token leads to the new server.
        other = await send_one_heartbeat(pool, "alpha", tokens["gamma"])
        assert (other.status, other.server) == ("adopted", "alpha")
        await wait_for_allocations(pool, {"alpha": 4, "beta": 2})


async def test_adoption_requires_a_matching_confirmation():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        index = await wait_until_marked_down(pool, "gamma")
        for wrong in (0, index - 1, index + 1):
            (answer,) = await pool.heartbeat(  # No problem.
                "beta", tokens["gamma"], confirm={"other": index, "X": wrong}
            )
            assert (answer.status, answer.down_index) == ("confirm", index)
        assert allocated(pool)["gamma"] == 2


async def test_an_old_confirmation_does_not_take_another_clients_seat():
    """The client's confirmation refers to an earlier outage of the same server."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        index = await wait_until_marked_down(pool, "gamma")
        asked = await send_one_heartbeat(pool, "beta", tokens["gamma"])
        # The client falls silent. Its server comes back and grants the seats to another client.
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").may_grant())
        await pool.until(lambda: in_use(pool, "gamma") == 0, within_s=20)
        await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        assert await wait_until_marked_down(pool, "gamma") > index
        late_claim = await pool.heartbeat("beta", tokens["gamma"], confirm={asked.id: index})
        assert not isinstance(late_claim, Problem)
        assert late_claim[0].status == "confirm"  # An expired client does not confirm again.
        assert allocated(pool)["gamma"] == 2


async def test_late_adoption_has_no_effect_after_the_server_returns():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        pool.log.fate = fate_of(Adopt, late(5.0))
        adoption = asyncio.ensure_future(confirm_at_other_server(pool, "beta", tokens["gamma"]))
        await pool.advance(1.0)
        pool.start("gamma")
        await pool.until(lambda: pool.server("gamma").may_grant())
        assert (await adoption).status == "pending"
        assert (await send_one_heartbeat(pool, "gamma", tokens["gamma"])).status == "renewed"
        await wait_for_allocations(pool, {"alpha": 2, "beta": 2, "gamma": 2})


@pytest.mark.parametrize("how", ["restart", "reboot", "snapshot", "pause"])
async def test_a_server_that_returns_does_not_have_the_adopted_checkouts(how):
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        first, second = await must_checkout(pool, "gamma"), await must_checkout(pool, "gamma")
        if how == "pause":
            pool.pause("gamma")
        else:
            pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        moved = await confirm_at_other_server(pool, "beta", first)
        assert moved.token is not None
        if how == "snapshot":
            await pool.advance(0.5)
            pool.log.compact()
        if how == "pause":
            pool.resume("gamma")
        else:
            pool.start("gamma", reboot=how == "reboot")
        await pool.until(
            lambda: pool.server("gamma").status() in ("serving", "recovering"), within_s=5
        )
        assert (await heartbeat_and_confirm(pool, "gamma", second)).status == "renewed"
        assert in_use(pool, "gamma") == 1
        assert (await send_one_heartbeat(pool, "beta", moved.token)).status == "renewed"
        await wait_for_allocations(pool, {"alpha": 2, "beta": 3, "gamma": 1})


async def test_old_token_rebuilds_the_ledger_of_the_server_that_adopted_its_checkout():
    """The client has only the token of the server that had granted the checkout first."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("beta")
        await wait_until_marked_down(pool, "beta")
        assert (await confirm_at_other_server(pool, "gamma", tokens["beta"])).status == "adopted"
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        assert (await send_one_heartbeat(pool, "gamma", tokens["beta"])).status == "confirm"
        assert in_use(pool, "gamma") == 0
        kept = await confirm_at_other_server(pool, "gamma", tokens["beta"])
        assert (kept.status, kept.server) == ("converted", "gamma")
        assert kept.token is not None
        assert (await send_one_heartbeat(pool, "gamma", kept.token)).status == "renewed"
        assert in_use(pool, "gamma") == 2
        assert (await heartbeat_and_confirm(pool, "gamma", tokens["gamma"])).status == "renewed"
        await wait_for_allocations(pool, {"alpha": 2, "gamma": 4})


@pytest.mark.usefixtures("handovers")
async def test_a_recovering_server_claims_a_checkout_that_had_moved_away():
    """Its client still has the token of the recovering server."""

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        assert (await send_one_heartbeat(pool, "alpha", tokens["gamma"])).status == "adopted"
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        assert (await send_one_heartbeat(pool, "gamma", tokens["gamma"])).status == "adopted"
        assert in_use(pool, "gamma") == 2
        await wait_for_allocations(pool, {"alpha": 2, "beta": 2, "gamma": 2})


@pytest.mark.usefixtures("handovers")
async def test_client_is_directed_to_the_recovering_server_that_has_its_checkout():
    """Only that server can restore the checkout to its ledger, from the client's token."""

    async with make_failover_pool() as pool:
        token = (await checkout_all_seats(pool))["beta"]
        assert (await send_one_heartbeat(pool, "gamma", token)).status == "adopted"
        pool.crash("gamma")
        pool.start("gamma", reboot=True)
        await pool.until(lambda: is_recovering(pool, "gamma"))
        for server in ("alpha", "beta"):
            told = await send_one_heartbeat(pool, server, token)
            assert (told.status, told.server) == ("pending", "gamma")
        assert (await confirm_at_other_server(pool, "gamma", token)).status == "converted"


async def test_two_servers_asked_at_once_adopt_a_checkout_once():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        results = await asyncio.gather(
            confirm_at_other_server(pool, "alpha", tokens["gamma"]),
            confirm_at_other_server(pool, "beta", tokens["gamma"]),
        )
        assert sorted(result.status for result in results) == ["adopted", "pending"]
        await pool.advance(0.2)
        assert sorted(allocated(pool).values()) == [2, 4]


async def test_after_the_reclaim_a_heartbeat_is_a_request_for_new_seats():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 6})
        token = await must_checkout(pool, "gamma", 2)
        pool.crash("gamma")
        await pool.until(lambda: pool.server("beta").state.servers["gamma"].reclaimed)
        assert (await send_one_heartbeat(pool, "beta", token)).status == "converted"


@pytest.mark.usefixtures("handovers")
async def test_a_checkout_that_is_being_handed_over_is_not_renewed_and_does_not_expire():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.log.fate = fate_of(HandOver, late(5.0))
        claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", tokens["gamma"]))
        await pool.advance(1.0)
        assert (await send_one_heartbeat(pool, "gamma", tokens["gamma"])).status == "pending"
        assert in_use(pool, "gamma") == 2
        assert (await claim).status == "pending"
        await pool.until(lambda: allocated(pool).get("gamma", 0) == 0, within_s=10)
        assert in_use(pool, "beta") == 4
        assert in_use(pool, "gamma") == 0


@pytest.mark.usefixtures("handovers")
async def test_a_checkout_is_revoked_while_it_moves():
    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        (moving,) = pool.server("gamma").grants.ledger
        pool.log.fate = fate_of(HandOver, late(0.4))
        claim = asyncio.ensure_future(send_one_heartbeat(pool, "beta", tokens["gamma"]))
        await pool.until(lambda: pool.server("gamma").grants.ledger.get(moving.id) is None)
        assert await pool.server("alpha").admin.change_handlers.revoke_checkout(moving.id) is None
        assert in_use(pool, "beta") == 2
        await claim
        unknown = await pool.server("alpha").admin.change_handlers.revoke_checkout(moving.id)
        assert isinstance(unknown, Problem)
        assert unknown.status == 404


async def test_an_adopted_checkout_is_in_use_once():
    async with make_failover_pool() as pool:
        await pool.install({"cad": 12})
        tokens = [await must_checkout(pool, "gamma") for _ in range(3)]
        await pool.advance(2.0)  # Its next renewal reports them.
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        for adopted, token in enumerate(tokens, 1):
            await confirm_at_other_server(pool, "beta", token)
            await pool.advance(2.0)
            view = pool.server("alpha").admin.views.get_feature("cad")
            assert not isinstance(view, Problem)
            assert view.in_use == 3
            assert view.servers["beta"].in_use == adopted


def test_a_checkout_stays_if_the_server_that_claimed_it_is_gone():
    abandoned_handover_leaves_the_checkout_in_place()


@pytest.mark.parametrize("by_snapshot", [False, True])
@pytest.mark.parametrize("reboot", [False, True])
async def test_server_killed_before_it_applied_a_move_does_not_grant_the_moved_seats(
    by_snapshot, reboot
):
    """The server's ledger does not have the checkout, but the client may still be using the
    seats.
    """

    async with make_failover_pool() as pool:
        tokens = await checkout_all_seats(pool)
        pool.crash("gamma")
        await wait_until_marked_down(pool, "gamma")
        asked = await send_one_heartbeat(pool, "beta", tokens["gamma"])
        assert asked.down_index is not None
        before = pool.log.index
        claim = asyncio.ensure_future(
            pool.heartbeat("beta", tokens["gamma"], confirm={asked.id: asked.down_index})
        )
        await pool.until(lambda: count_committed(pool, Adopt, before) > 0, within_s=1.0)
        pool.crash("beta")  # Its command is committed, but it has not applied it.
        claim.cancel()
        await pool.advance(0.2)
        assert allocated(pool)["beta"] == 4
        if by_snapshot:
            pool.log.compact()
        pool.start("beta", reboot=reboot)
        await pool.until(lambda: pool.server("beta").lease.is_up, within_s=6)
        for name in ("alpha", "beta"):
            assert (await expect_denial(pool, name, 1)).status in (409, 503)
        back = await heartbeat_and_confirm(pool, "beta", tokens["gamma"])
        assert back.status in ("converted", "adopted", "pending", "renewed")
        assert (await heartbeat_and_confirm(pool, "beta", tokens["beta"])).status == "renewed"


async def test_a_server_recovers_after_a_snapshot_that_hid_a_move():
    async with make_failover_pool() as pool:
        await checkout_all_seats(pool)
        beta = pool.server("beta")
        beta.state.servers["beta"].moved_index = pool.log.index + 5
        beta.replicated.notify_restored()
        assert beta.status() == "recovering"
        assert len(beta.grants.ledger) == 0
        assert (await expect_denial(pool, "beta")).code == "recovering"


async def test_down_server_has_the_log_index_at_which_it_was_marked_down():
    async with make_failover_pool() as pool:
        await checkout_all_seats(pool)
        pool.crash("gamma")
        index = await wait_until_marked_down(pool, "gamma")
        state = pool.server("alpha").state
        assert state.servers["gamma"].status is ServerStatus.DOWN
        assert 0 < index <= state.index


@pytest.mark.parametrize("again", [1, 2])
@pytest.mark.usefixtures("handovers")
def test_moved_checkout_keeps_its_ttl_even_if_its_client_got_another_with_the_same_id(again):
    late_handover_keeps_the_checkout_for_its_full_ttl(again)
