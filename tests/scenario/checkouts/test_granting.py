"""Grants, leases, waits and repeated requests, on real servers in virtual time."""

import asyncio

import pytest
from support.virtual.scenario_helpers import count_committed, expect_denial, must_checkout

from licraft.core.codec import decode_entry
from licraft.core.log.commands import Release, RenewLease, RequestLoan
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.problems import Problem
from licraft.testing import COMMITTED, DROPPED, Fate, InProcessPool, late, run_virtual

TTL_S = 12.0


async def test_a_server_cut_off_grants_until_its_lease_ends_and_not_after():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        token = await must_checkout(pool, "beta")
        pool.log.isolate("beta")
        left_s = pool.server("beta").lease.lease_remaining_s()
        assert 1.9 < left_s <= 3.0
        await pool.advance(left_s - 0.01)
        await must_checkout(pool, "beta")
        await pool.advance(0.02)
        problem = await expect_denial(pool, "beta")
        assert (problem.status, problem.code) == (503, "no_quorum")
        assert problem.servers is not None
        renewal = await pool.heartbeat("beta", token)
        assert isinstance(renewal, Problem)
        assert renewal.code == "no_quorum"
        await must_checkout(pool, "alpha")
        pool.log.heal()
        await pool.until(pool.serving, within_s=3.0)
        await must_checkout(pool, "beta")


async def test_a_leader_cut_off_loses_its_lease_like_any_other():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        pool.log.isolate("alpha")
        await pool.advance(3.01)
        assert (await expect_denial(pool, "alpha")).code == "no_quorum"
        assert pool.leader != "alpha"
        await must_checkout(pool, pool.leader)


async def test_a_paused_server_grants_nothing_when_it_wakes_without_a_lease():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        pool.pause("gamma")
        await pool.advance(3.01)
        assert (await expect_denial(pool, "gamma")).code == "no_quorum"


async def test_lease_is_measured_from_the_first_proposal():
    def slow(server: str, command: bytes) -> Fate:
        (renewal, *_) = decode_entry(command).commands
        return late(1.0) if isinstance(renewal, RenewLease) else COMMITTED

    async with InProcessPool(1) as pool:
        await pool.advance(5.0)
        pool.log.fate = slow
        lease = pool.server("alpha").lease
        await pool.advance(10.0)
        most = 0.0
        for _ in range(200):
            await pool.advance(0.05)
            most = max(most, lease.lease_remaining_s())
        assert 1.5 < most <= 2.0


async def test_without_renewals_there_is_no_lease():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1})
        pool.log.fate = lambda server, command: DROPPED
        await pool.advance(3.01)
        assert (await expect_denial(pool, "alpha")).code == "no_quorum"
        pool.log.fate = lambda server, command: COMMITTED
        await pool.until(pool.serving, within_s=1.5)


async def test_a_checkout_ends_when_its_holder_is_silent_for_longer_than_ttl():
    async with InProcessPool(1, ttl_s=TTL_S, drift=0.1) as pool:
        await pool.install({"cad": 1})
        token = await must_checkout(pool, "alpha")
        for _ in range(3):
            await pool.advance(TTL_S - 0.1)
            renewal = await pool.heartbeat("alpha", token)
            assert not isinstance(renewal, Problem)
            assert renewal[0].status == "renewed"
        await pool.advance(TTL_S * 1.1 - 0.05)
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        await pool.advance(0.5)
        await must_checkout(pool, "alpha")


async def test_seats_are_granted_again_after_a_checkin_and_a_second_checkin_is_harmless():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2})
        first, second = await must_checkout(pool, "alpha"), await must_checkout(pool, "alpha")
        assert len(await pool.checkin("alpha", first)) == 1
        assert await pool.checkin("alpha", first) == []
        await must_checkout(pool, "alpha")
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        assert len(await pool.checkin("alpha", second)) == 1


async def test_checkin_at_another_server_is_forwarded():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        token = await must_checkout(pool, "beta")
        assert len(await pool.checkin("gamma", token)) == 1
        assert pool.server("beta").grants.ledger.in_use["cad"] == 0
        assert await pool.checkin("gamma", token) == []


async def test_requests_are_served_in_order_however_many_seats_they_ask_for():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3})
        tokens = [await must_checkout(pool, "alpha") for _ in range(3)]
        loop = asyncio.get_running_loop()
        large = loop.create_task(must_checkout(pool, "alpha", 2, wait=30))
        await pool.advance(0.1)
        small = loop.create_task(must_checkout(pool, "alpha", 1, wait=30))
        await pool.advance(0.1)
        await pool.checkin("alpha", tokens[0])
        assert (await expect_denial(pool, "alpha")).code == "no_seats"
        assert not large.done()
        assert not small.done()
        await pool.checkin("alpha", tokens[1])
        await pool.advance(0.1)
        assert large.done()
        assert not small.done()
        await pool.checkin("alpha", tokens[2])
        await pool.advance(0.1)
        assert small.done()


@pytest.mark.gate
@pytest.mark.parametrize("count", [1, 3])
def test_seats_go_directly_to_the_request_that_has_waited_longest_at_any_server(count):
    """Each freed seat moves once, and does not bounce between two servers."""
    moves = []

    def note(server: str, entry: bytes) -> Fate:
        commands = decode_entry(entry).commands
        moves.extend(c for c in commands if isinstance(c, Release) and c.count)
        return COMMITTED

    async def program():
        async with InProcessPool(3, threshold=1.0) as pool:
            await pool.install({"cad": 6 * count})
            tokens = [await must_checkout(pool, "gamma") for _ in range(6 * count)]
            served = []

            async def wait(place: int, server: str):
                await must_checkout(pool, server, count, wait=300.0)
                served.append(place)

            waiting = []
            for place, server in enumerate(("beta", "alpha", "beta", "beta", "alpha", "beta")):
                waiting.append(asyncio.ensure_future(wait(place, server)))
                await pool.advance(0.5)
            pool.log.fate = note
            for freed, token in enumerate(tokens, 1):
                await pool.checkin("gamma", token)
                await pool.advance(1.0)
                assert served == list(range(freed // count))
            await asyncio.gather(*waiting)

    run_virtual(program())
    assert len(moves) <= 2 * 6 * count


async def test_wait_lasts_exactly_as_long_as_requested():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        await must_checkout(pool, "alpha", 3)
        await pool.advance(2.0)
        for wait in (0.0, 5.0, 20.0):
            begun_s = pool.now()
            problem = await expect_denial(pool, "beta", wait=wait)
            assert (problem.status, problem.code) == (409, "no_seats")
            assert (problem.in_use, problem.deployed) == (3, 3)
            assert wait <= pool.now() - begun_s < wait + 1.0


async def test_a_request_for_more_than_all_seats_is_refused_at_once():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        begun_s = pool.now()
        assert (await expect_denial(pool, "beta", 4, wait=60)).code == "no_seats"
        assert pool.now() == begun_s


async def test_waiting_requests_are_sent_elsewhere_when_the_lease_ends():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        await must_checkout(pool, "alpha", 3)
        waiting = asyncio.get_running_loop().create_task(expect_denial(pool, "gamma", wait=60))
        await pool.advance(1.0)
        pool.log.isolate("gamma")
        problem = await waiting
        assert problem.code == "no_quorum"
        assert pool.now() < 7.0


async def test_a_repeated_request_gets_the_same_checkout():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        request = CheckoutRequest("cad", 2, id="R1", client=ClientInfo("ann"))
        status, first = await pool.checkout("beta", request)
        again_status, again = await pool.checkout("beta", request)
        assert isinstance(first, Authorization)
        assert isinstance(again, Authorization)
        assert (status, again_status) == (201, 200)
        assert (again.id, again.token) == (first.id, first.token)
        assert pool.server("beta").grants.ledger.in_use["cad"] == 2


@pytest.mark.parametrize(
    "other",
    [
        CheckoutRequest("cad", 2, id="R1", client=ClientInfo("bob")),
        CheckoutRequest("cad", 1, id="R1", client=ClientInfo("ann")),
    ],
)
async def test_an_id_that_another_request_used_is_refused(other):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 9})
        await pool.checkout("alpha", CheckoutRequest("cad", 2, id="R1", client=ClientInfo("ann")))
        status, answer = await pool.checkout("alpha", other)
        assert isinstance(answer, Problem)
        assert (status, answer.code, answer.field) == (400, "invalid_request", "id")


async def test_the_same_request_waiting_twice_is_granted_once():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2})
        token = await must_checkout(pool, "alpha", 2)
        request = CheckoutRequest("cad", 1, wait=30, id="R1", client=ClientInfo("ann"))
        loop = asyncio.get_running_loop()
        waiting = [loop.create_task(pool.checkout("alpha", request)) for _ in range(2)]
        await pool.advance(1.0)
        await pool.checkin("alpha", token)
        (_, first), (_, second) = await asyncio.gather(*waiting)
        assert isinstance(first, Authorization)
        assert isinstance(second, Authorization)
        assert first.token == second.token
        assert pool.server("alpha").grants.ledger.in_use["cad"] == 1


@pytest.mark.parametrize(
    "change",
    [
        lambda t: t[:-3],
        lambda t: ("B" if t[0] == "A" else "A") + t[1:],
        lambda t: "x",
        str.swapcase,
    ],
)
async def test_forged_and_truncated_tokens_are_lost(change):
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2})
        token = await must_checkout(pool, "alpha")
        assert callable(change)
        forged = change(token)
        assert forged != token
        answer = await pool.heartbeat("alpha", forged, token)
        assert not isinstance(answer, Problem)
        assert [(r.status, r.code) for r in answer] == [
            ("lost", "not_authorized"),
            ("renewed", None),
        ]
        assert await pool.checkin("alpha", forged) == []
        assert pool.server("alpha").grants.ledger.in_use["cad"] == 1


async def test_a_revoked_checkout_is_lost_for_its_holder():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        _, seat = await pool.checkout("gamma", CheckoutRequest("cad", id="R1"))
        assert isinstance(seat, Authorization)
        assert await pool.server("beta").admin.change_handlers.revoke_checkout("R1") is None
        answer = await pool.heartbeat("gamma", seat.token)
        assert not isinstance(answer, Problem)
        assert (answer[0].status, answer[0].code) == ("lost", "removed")
        missing = await pool.server("beta").admin.change_handlers.revoke_checkout("R1")
        assert missing is not None
        assert missing.status == 404


@pytest.mark.parametrize("at", ["alpha", "beta"])
async def test_full_pool_solicits_each_server_only_once(at):
    """Clients retry against a full pool, so each attempt should write little to the log."""

    async with InProcessPool(5, threshold=1.0) as pool:
        await pool.install({"cad": 10})
        for name in pool.names:
            await must_checkout(pool, name, 2)
        await pool.advance(5.0)
        before = pool.log.index
        assert (await expect_denial(pool, at)).code == "no_seats"
        others = len(pool.names) - 1
        assert count_committed(pool, Release, before) == others
        assert count_committed(pool, RequestLoan, before) == others - (at != pool.leader)
