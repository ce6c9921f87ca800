"""Administrators can distribute seats among servers, retire seats, and limit borrowing."""

import asyncio
from typing import Any

import pytest
from support.virtual.scenario_helpers import (
    allocated,
    expect_denial,
    fate_of,
    is_recovering,
    must_checkout,
)

from licraft.core.log.commands import AddAllocations, Release, SetDistribution
from licraft.schema.features import (
    AllocationsRequest,
    BorrowingRequest,
    DistributionRequest,
    FeatureView,
)
from licraft.schema.problems import Problem
from licraft.testing import DROPPED, LOST, UNHEARD, InProcessPool, late, twice


def a_pool(servers: int = 3, **options: Any) -> InProcessPool:
    return InProcessPool(servers, **({"threshold": 1.0} | options))


def done(answer: FeatureView | Problem) -> FeatureView:
    assert isinstance(answer, FeatureView), answer
    return answer


async def distribute(pool: InProcessPool, at: str, text: str | None) -> FeatureView:
    return done(
        await pool.server(at).admin.change_handlers.set_distribution(
            "cad", DistributionRequest(text)
        )
    )


async def add(pool: InProcessPool, at: str, count: int, to: str | None = None) -> FeatureView:
    return done(
        await pool.server(at).admin.change_handlers.add_or_retire_seats(
            "cad", AllocationsRequest(count, to)
        )
    )


async def set_borrowing(pool: InProcessPool, at: str, **limits: Any) -> FeatureView:
    return done(
        await pool.server(at).admin.change_handlers.set_borrowing_limits(
            "cad", BorrowingRequest(**limits)
        )
    )


def view(pool: InProcessPool, at: str) -> FeatureView:
    return done(pool.server(at).admin.views.get_feature("cad"))


@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
async def test_a_distribution_moves_unused_seats_at_once_and_the_rest_later(at):
    async with a_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "alpha:30"})
        held = [await must_checkout(pool, "alpha", 1) for _ in range(20)]
        answer = await distribute(pool, at, "alpha:5^beta:10^gamma:15")
        assert answer.index <= pool.server(at).state.index
        await pool.advance(0.5)
        assert allocated(pool, at) == {"alpha": 20, "beta": 10}
        shown = view(pool, "gamma")
        assert (shown.to_give, shown.missing, shown.servers["alpha"].to_give) == (15, 15, 15)
        for number, token in enumerate(held[:15], 1):
            await pool.checkin("alpha", token)
            await pool.advance(0.2)
            assert allocated(pool) == {"alpha": 20 - number, "beta": 10, "gamma": number}
        assert (view(pool, "beta").to_give, view(pool, "beta").missing) == (0, 0)
        # The distribution is complete. Seats that are checked in now stay, and can be lent as
        # usual.
        await pool.checkin("alpha", held[15])
        await must_checkout(pool, "gamma", 16)
        assert allocated(pool, "gamma") == {"alpha": 4, "beta": 10, "gamma": 16}
        await pool.advance(20.0)
        assert allocated(pool) == {"alpha": 4, "beta": 10, "gamma": 16}


async def test_a_distribution_moves_the_seats_of_a_down_server_once_reclaimed():
    async with a_pool(ttl_s=12.0) as pool:
        await pool.install({"cad": 30})
        await must_checkout(pool, "gamma", 4)
        pool.crash("gamma")
        await distribute(pool, "beta", "alpha:15^beta:15")
        assert allocated(pool) == {"alpha": 10, "beta": 10, "gamma": 10}
        await pool.advance(5.0)
        assert view(pool, "alpha").servers["gamma"].to_give == 10
        await pool.until(lambda: allocated(pool) == {"alpha": 15, "beta": 15}, within_s=30)
        assert view(pool, "alpha").to_give == 0


async def test_a_waiting_request_does_not_keep_seats_above_target():
    async with a_pool() as pool:
        await pool.install({"cad": 6}, distribution={"cad": "alpha:6"})
        held = [await must_checkout(pool, "alpha") for _ in range(6)]
        waiting = asyncio.get_running_loop().create_task(must_checkout(pool, "alpha", 1, wait=50))
        await pool.advance(1.0)
        await set_borrowing(pool, "beta", server="beta", floor=3)
        await distribute(pool, "beta", "alpha:3^beta:3")
        await pool.advance(0.1)  # until the other servers have applied it
        for number, token in enumerate(held[:3], 1):
            await pool.checkin("alpha", token)
            await pool.advance(0.5)
            assert allocated(pool) == {"alpha": 6 - number, "beta": number}
            assert not waiting.done()
        await pool.checkin("alpha", held[3])
        await waiting


async def test_without_a_floor_a_waiting_request_borrows_a_seat_back():
    async with a_pool() as pool:
        await pool.install({"cad": 3}, distribution={"cad": "alpha:3"})
        held = [await must_checkout(pool, "alpha") for _ in range(3)]
        waiting = asyncio.get_running_loop().create_task(must_checkout(pool, "alpha", 1, wait=50))
        await pool.advance(1.0)
        await distribute(pool, "gamma", "beta:3")
        await pool.checkin("alpha", held[0])
        await pool.advance(1.0)
        assert waiting.done()


async def test_a_recovering_server_gives_seats_up_when_it_knows_its_checkouts():
    async with a_pool(ttl_s=12.0) as pool:
        await pool.install({"cad": 12}, distribution={"cad": "beta:12"})
        await must_checkout(pool, "beta", 2)
        pool.crash("beta")
        await pool.advance(1.0)
        pool.start("beta", reboot=True)
        await pool.until(lambda: is_recovering(pool, "beta"))
        await distribute(pool, "gamma", "alpha:6^gamma:6")
        await pool.advance(3.0)
        assert 2 <= allocated(pool)["beta"] <= 5  # Those that may be in use.
        await pool.until(lambda: allocated(pool) == {"alpha": 6, "gamma": 6}, within_s=20)


async def test_new_leader_continues_a_redistribution():
    async with a_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "beta:30"})
        token = await must_checkout(pool, "beta", 20)
        await distribute(pool, "alpha", "beta:5^gamma:25")
        pool.crash("alpha")
        await pool.until(lambda: pool.log.leader not in ("alpha", None), within_s=20)
        await pool.checkin("beta", token)
        await pool.until(lambda: allocated(pool, "gamma") == {"beta": 5, "gamma": 25}, within_s=10)


async def test_a_server_above_target_borrows_unused_seats_of_others():
    async with a_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "alpha:30"})
        held = await must_checkout(pool, "alpha", 20)
        await distribute(pool, "gamma", "alpha:5^beta:5^gamma:20")
        await pool.until(lambda: allocated(pool) == {"alpha": 20, "beta": 5, "gamma": 5})
        more = await must_checkout(pool, "alpha", 7)
        borrowed = allocated(pool)["alpha"] - 20
        assert borrowed >= 7
        await pool.checkin("alpha", held)
        await pool.advance(1.0)
        # The excess seats have moved, and alpha keeps the seats that it borrowed in the meantime.
        assert allocated(pool)["alpha"] == 5 + borrowed
        assert view(pool, "beta").to_give == 0
        await pool.checkin("alpha", more)
        await must_checkout(pool, "beta", 15, wait=2)


# Allocations


async def test_seats_retire_as_they_come_back_and_new_grants_stop_meanwhile():
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        tokens = {name: await must_checkout(pool, name, 3) for name in pool.names}
        shown = await add(pool, "gamma", -5)
        assert (shown.over, shown.deployed) == (5, 9)
        await pool.checkin("beta", tokens["beta"])
        await pool.advance(0.5)
        assert (view(pool, "alpha").over, view(pool, "alpha").deployed) == (2, 6)
        assert (await expect_denial(pool, "beta")).code == "no_seats"
        await pool.checkin("gamma", tokens["gamma"])
        await pool.advance(0.5)
        assert (view(pool, "alpha").over, view(pool, "alpha").deployed) == (0, 4)
        await must_checkout(pool, "beta", 1, wait=2)
        assert (await expect_denial(pool, "gamma")).code == "no_seats"
        await add(pool, "beta", 5, "gamma")
        await pool.advance(0.5)
        await must_checkout(pool, "gamma", 5)


async def test_seats_of_one_server_retire_and_the_others_go_on_granting():
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        token = await must_checkout(pool, "beta", 2)
        shown = await add(pool, "gamma", -3, "beta")
        assert shown.servers["beta"].retiring == 3
        await pool.advance(0.5)
        assert allocated(pool) == {"alpha": 3, "beta": 2, "gamma": 3}
        assert "the excess (2 of cad at beta)" in str(
            pool.server("alpha").admin.views.pool_status().trouble
        )
        await must_checkout(pool, "alpha", 3)
        await pool.checkin("beta", token)
        await pool.advance(0.5)
        assert allocated(pool) == {"alpha": 3, "gamma": 3}
        assert pool.server("alpha").admin.views.pool_status().trouble == []


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("fate", [late(4.0), LOST, UNHEARD, DROPPED, twice(0.5), twice(5.0)])
@pytest.mark.parametrize("kind", [AddAllocations, Release, SetDistribution])
async def test_change_takes_effect_once_even_if_its_entry_is_late_lost_or_duplicated(kind, fate):
    async with a_pool() as pool:
        await pool.install({"cad": 30}, distribution={"cad": "alpha:20"})
        pool.log.fate = fate_of(kind, fate)
        server = pool.server("beta")
        asked = asyncio.gather(
            server.admin.change_handlers.add_or_retire_seats("cad", AllocationsRequest(-10)),
            server.admin.change_handlers.set_distribution(
                "cad", DistributionRequest("beta:12^gamma:6")
            ),
        )
        await pool.advance(5.5)
        pool.log.fate = fate_of(Release, twice(1.0))
        for answer in await asked:
            assert isinstance(answer, FeatureView) or answer.code == "outcome_unknown"
        await pool.advance(12.0)
        assert allocated(pool) == {"free": 2, "beta": 12, "gamma": 6}
        assert view(pool, "gamma").deployed == 20


# Borrowing


async def test_borrowing_keeps_floors_and_caps():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        await set_borrowing(pool, "beta", floor=8)
        await set_borrowing(pool, "gamma", server="gamma", floor=9, cap=11)
        await must_checkout(pool, "alpha", 13, wait=2)
        assert allocated(pool) == {"alpha": 13, "beta": 8, "gamma": 9}
        assert (await expect_denial(pool, "alpha", wait=2)).code == "no_seats"
        await set_borrowing(pool, "alpha", floor=None)
        await must_checkout(pool, "alpha", 8, wait=2)
        assert allocated(pool) == {"alpha": 21, "gamma": 9}
        await must_checkout(pool, "gamma", 9)
        shown = view(pool, "gamma").servers["gamma"]
        assert (shown.floor, shown.cap, shown.borrowing) == (9, 11, True)


async def test_no_server_borrows_over_its_cap_for_a_waiting_request():
    async with a_pool() as pool:
        await pool.install({"cad": 9})
        await set_borrowing(pool, "alpha", server="beta", cap=4)
        await must_checkout(pool, "beta", 4, wait=2)
        waiting = asyncio.get_running_loop().create_task(must_checkout(pool, "beta", 1, wait=50))
        await pool.advance(5.0)
        # The request waiting at beta does not block requests at other servers.
        for name, count in (("alpha", 3), ("gamma", 2)):
            await must_checkout(pool, name, count, wait=1)
        await pool.advance(5.0)
        assert not waiting.done()
        await set_borrowing(pool, "gamma", server="beta", cap=None)
        tokens = [a.token for a in pool.server("alpha").grants.ledger]
        await pool.checkin("alpha", *tokens)
        await pool.advance(1.0)
        assert waiting.done()


async def test_seats_protected_by_a_floor_serve_that_servers_own_requests():
    async with a_pool(2) as pool:
        await pool.install({"cad": 4})
        held = [await must_checkout(pool, "alpha", 1) for _ in range(2)]
        await must_checkout(pool, "beta", 2)
        loop = asyncio.get_running_loop()
        earlier = loop.create_task(must_checkout(pool, "beta", 1, wait=50))
        await pool.advance(1.0)
        later = loop.create_task(must_checkout(pool, "alpha", 1, wait=50))
        await set_borrowing(pool, "beta", server="alpha", floor=2)
        await pool.advance(1.0)
        await pool.checkin("alpha", held[0])
        await pool.advance(1.0)
        assert later.done()
        assert not earlier.done()
        earlier.cancel()


async def test_seats_protected_by_a_floor_are_not_offered_repeatedly():
    async with a_pool(2) as pool:
        await pool.install({"cad": 4})
        await set_borrowing(pool, "beta", server="beta", floor=2)
        await must_checkout(pool, "alpha", 2)
        waiting = asyncio.get_running_loop().create_task(must_checkout(pool, "alpha", 1, wait=50))
        await pool.advance(2.0)
        index = pool.log.index
        await pool.checkin("beta", await must_checkout(pool, "beta", 1))
        await pool.advance(3.0)
        # Only lease renewals and alpha's occasional borrow requests.
        assert pool.log.index - index < 30
        waiting.cancel()


async def test_the_server_with_most_spare_seats_by_its_set_threshold_is_asked_first():
    async with a_pool(4) as pool:
        await pool.install({"cad": 20}, distribution={"cad": "gamma:10^delta:10"})
        await set_borrowing(pool, "beta", server="gamma", threshold=0.5)
        await must_checkout(pool, "gamma", 4)  # It has 6 unused, and 2 to spare.
        await must_checkout(pool, "delta", 5)  # It has 5 unused, all of them to spare.
        await pool.advance(2.0)
        await must_checkout(pool, "beta", 2, wait=5.0)
        assert allocated(pool, "beta") == {"beta": 2, "gamma": 10, "delta": 8}


async def test_borrowing_follows_the_set_threshold_and_can_be_turned_off():
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        await set_borrowing(pool, "beta", threshold=0.5)
        await pool.advance(0.1)  # The others have applied it too.
        await must_checkout(pool, "gamma", 6)
        await pool.advance(2.0)
        assert allocated(pool)["gamma"] >= 12
        await set_borrowing(pool, "beta", enabled=False)
        await pool.advance(0.5)
        lacking = allocated(pool)["gamma"] - 5
        assert (await expect_denial(pool, "gamma", lacking, wait=2)).code == "no_seats"
        await set_borrowing(pool, "beta", enabled=None, threshold=None)
        await must_checkout(pool, "gamma", lacking, wait=2)


# Rejected changes


@pytest.mark.parametrize(
    ("call", "request_", "status", "code", "words"),
    [
        (
            "set_distribution",
            DistributionRequest("alpha:20^beta:11"),
            409,
            "exceeds_entitlement",
            "31",
        ),
        (
            "set_distribution",
            DistributionRequest({"delta": 1}),
            404,
            "not_found",
            "alpha, beta, gamma",
        ),
        (
            "set_distribution",
            DistributionRequest("alpha=3"),
            400,
            "invalid_request",
            "alpha:40^beta:30",
        ),
        (
            "add_or_retire_seats",
            AllocationsRequest(2),
            409,
            "exceeds_entitlement",
            "0 can be added",
        ),
        ("add_or_retire_seats", AllocationsRequest(-31), 409, "exceeds_entitlement", "only 30"),
        (
            "add_or_retire_seats",
            AllocationsRequest(-11, "beta"),
            409,
            "exceeds_entitlement",
            "only 10",
        ),
        ("add_or_retire_seats", AllocationsRequest(0), 400, "invalid_request", "must not be 0"),
        ("add_or_retire_seats", AllocationsRequest(-1, "delta"), 404, "not_found", "delta"),
        ("set_borrowing_limits", BorrowingRequest(), 400, "invalid_request", "threshold"),
        ("set_borrowing_limits", BorrowingRequest(floor=5, cap=4), 409, "invalid_request", "floor"),
        (
            "set_borrowing_limits",
            BorrowingRequest(cap=4, server="delta"),
            404,
            "not_found",
            "delta",
        ),
    ],
)
async def test_an_impossible_change_is_refused_with_the_numbers(
    call, request_, status, code, words
):
    async with a_pool() as pool:
        await pool.install({"cad": 30})
        before = allocated(pool)
        answer = await getattr(pool.server("beta").admin.change_handlers, call)("cad", request_)
        assert (answer.status, answer.code) == (status, code)
        assert words in answer.detail
        if code == "exceeds_entitlement":
            assert (answer.entitled, answer.deployed) == (30, 30)
        await pool.advance(1.0)
        assert allocated(pool) == before
        nope = await getattr(pool.server("beta").admin.change_handlers, call)("nope", request_)
        assert nope.code in ("unknown_feature", "invalid_request")
