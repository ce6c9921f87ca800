"""A multi-feature request gets seats of all features or of none, and holds no seats while it
waits.
"""

import asyncio
from typing import Any

import pytest
from support.virtual.scenario_helpers import heartbeat_and_confirm

from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

ANN, BOB = ClientInfo("c-1", "ann"), ClientInfo("c-2", "bob")


async def take(pool: InProcessPool, at: str, feature: str, count: int = 1, **more: Any) -> str:
    _, answer = await pool.checkout(at, CheckoutRequest(feature, count, **more))
    assert isinstance(answer, Authorization), answer
    return answer.token


async def take_all(
    pool: InProcessPool, at: str, features: dict[str, int], **more: Any
) -> list[Authorization]:
    status, answer = await pool.checkout_all(at, CheckoutsRequest(features, **more))
    assert not isinstance(answer, Problem), answer
    assert status == 201
    return answer.authorizations


async def refused(
    pool: InProcessPool, at: str, features: dict[str, int], **more: Any
) -> tuple[str, str]:
    _, answer = await pool.checkout_all(at, CheckoutsRequest(features, **more))
    assert isinstance(answer, Problem), answer
    return answer.code, answer.detail


def in_use(pool: InProcessPool) -> dict[str, int]:
    """The seats in use at all servers."""
    used: dict[str, int] = {}
    for name in pool.running:
        for feature, count in pool.server(name).grants.ledger.in_use.items():
            used[feature] = used.get(feature, 0) + count
    return {feature: count for feature, count in used.items() if count}


async def test_each_feature_is_a_checkout_of_its_own():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9, "sim": 9})
        granted = await take_all(pool, "beta", {"sim": 2, "cad": 1})
        assert [(a.feature, a.count, a.server) for a in granted] == [
            ("cad", 1, "beta"),
            ("sim", 2, "beta"),
        ]
        assert in_use(pool) == {"cad": 1, "sim": 2}
        await pool.checkin("beta", granted[0].token)
        assert in_use(pool) == {"sim": 2}


async def test_server_borrows_the_missing_seats_of_each_feature():
    async with InProcessPool(3) as pool:
        await pool.install(
            {"cad": 6, "sim": 6, "cam": 6},
            distribution={"cad": "alpha:6", "sim": "beta:6", "cam": "gamma:6"},
        )
        began = pool.now()
        await take_all(pool, "alpha", {"cad": 6, "sim": 6, "cam": 6})
        assert in_use(pool) == {"cad": 6, "sim": 6, "cam": 6}
        assert pool.now() - began < 1.0


@pytest.mark.parametrize(
    ("features", "refusal"),
    [
        ({"cad": 1, "sim": 1}, ("no_seats", "sim: none left, 2 of 2 seats are in use")),
        ({"cad": 1, "sim": 5}, ("no_seats", "sim: 5 requested, 2 of 2 seats are in use")),
        (
            {"cad": 1, "x": 1},
            ("unknown_feature", "no feature 'x' in this pool; it has cad, sim"),
        ),
    ],
)
async def test_if_one_feature_is_denied_none_is_held(features, refusal):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9, "sim": 2})
        await take(pool, "gamma", "sim", 2)
        await pool.advance(3.0)
        assert await refused(pool, "alpha", features) == refusal
        assert in_use(pool) == {"sim": 2}


async def test_no_seats_are_held_while_the_request_waits():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1, "sim": 1})
        sim = await take(pool, "alpha", "sim")
        both = asyncio.create_task(take_all(pool, "beta", {"cad": 1, "sim": 1}, wait=60))
        await pool.advance(5.0)
        cad = await take(pool, "gamma", "cad")  # It is free for others meanwhile.
        await pool.checkin("alpha", sim)
        await pool.advance(5.0)
        assert not both.done()
        await take(pool, "gamma", "sim", wait=1.0)
        await pool.checkin("gamma", cad)
        assert not both.done()


@pytest.mark.parametrize("servers", [("alpha", "alpha"), ("alpha", "beta")])
async def test_clients_that_request_the_same_features_do_not_deadlock(servers):
    async with InProcessPool(3) as pool:
        await pool.install(
            {"cad": 1, "sim": 1}, distribution={"cad": f"{servers[0]}:1", "sim": f"{servers[1]}:1"}
        )
        done = []

        async def work(at: str, first: str, second: str):
            for _ in range(10):
                granted = await take_all(pool, at, {first: 1, second: 1}, wait=100)
                assert in_use(pool) == {"cad": 1, "sim": 1}
                await pool.advance(0.1)
                await pool.checkin(at, *(a.token for a in granted))
                done.append(at)

        await asyncio.gather(work(servers[0], "cad", "sim"), work(servers[1], "sim", "cad"))
        assert len(done) == 20
        assert pool.now() < 60


async def test_repeated_request_gets_the_same_seats():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 2, "sim": 2})
        request = CheckoutsRequest({"cad": 2, "sim": 2}, id="job-7", client=ANN)
        (first, granted), (again, same) = [
            await pool.checkout_all("alpha", request) for _ in range(2)
        ]
        assert (first, again) == (201, 200)
        assert [a.token for a in granted.authorizations] == [a.token for a in same.authorizations]
        stranger = CheckoutsRequest({"cad": 2, "sim": 2}, id="job-7", client=BOB)
        status, _ = await pool.checkout_all("alpha", stranger)
        assert (status, in_use(pool)) == (400, {"cad": 2, "sim": 2})


async def test_the_seats_survive_the_loss_of_their_server():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3, "sim": 3})
        granted = await take_all(pool, "gamma", {"cad": 3, "sim": 3})
        pool.crash("gamma")
        await pool.advance(5.0)
        results = [await heartbeat_and_confirm(pool, "alpha", a.token) for a in granted]
        assert [result.status for result in results] == ["adopted", "adopted"]
        assert in_use(pool) == {"cad": 3, "sim": 3}


async def test_cancelled_request_leaks_no_seats():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1, "sim": 1})
        sim = await take(pool, "alpha", "sim")
        both = asyncio.create_task(take_all(pool, "alpha", {"cad": 1, "sim": 1}, wait=60))
        await pool.advance(1.0)
        both.cancel()
        await pool.checkin("alpha", sim)
        await pool.advance(1.0)
        assert in_use(pool) == {}


async def test_a_policy_that_closes_one_feature_refuses_all():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 1, "sim": 1})
        rules = "number: 1\nrules:\n- deny: sim\n  for: bob\n"
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(rules))
        await take(pool, "alpha", "cad")  # So the call would have to wait.
        wish = {"cad": 1, "sim": 1}
        assert (await refused(pool, "alpha", wish, wait=9, client=BOB))[0] == "excluded"


async def test_request_with_a_single_feature_can_wait_too():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        token = await take(pool, "alpha", "cad")
        waiting = asyncio.ensure_future(take_all(pool, "beta", {"cad": 1}, wait=30.0))
        await pool.advance(1.0)
        await pool.checkin("alpha", token)
        (granted,) = await waiting
        assert granted.feature == "cad"


OVERTAKE = "number: 1\nrules:\n- overtake: cad\n  for: everyone\n  seats: 1\n"
LINGER = "number: 1\nrules:\n- linger: cad\n  for: everyone\n  time: 10m\n"


@pytest.mark.parametrize("way", ["shares", "takes up", "overtakes"])
async def test_request_gets_every_seat_that_a_single_feature_checkout_would_get(way):
    async with InProcessPool(1) as pool:
        server = pool.leader
        await pool.install(
            {"cad": 3, "sim": 1}, options={"share": "user"} if way == "shares" else {}
        )
        if way != "shares":
            rules = PolicyRequest(OVERTAKE if way == "overtakes" else LINGER)
            await pool.server(server).admin.change_handlers.install_policy(rules)
        held = await take(pool, server, "cad", 2 if way == "overtakes" else 1, client=ANN)
        others = asyncio.ensure_future(
            pool.checkout(server, CheckoutRequest("cad", 3, 60.0, client=BOB))
        )
        await pool.advance(1.0)
        if way == "takes up":
            await pool.checkin(server, held)
        granted = await take_all(pool, server, {"cad": 1, "sim": 1}, client=ANN)
        assert [each.feature for each in granted] == ["cad", "sim"]
        assert not others.done()
        assert in_use(pool) == {"cad": {"shares": 1, "takes up": 1, "overtakes": 3}[way], "sim": 1}
        others.cancel()
