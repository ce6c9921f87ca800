"""No new seats are granted during closed hours. Waiting requests are granted when the feature
opens.
"""

import asyncio

import pytest

from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS

pytestmark = pytest.mark.gate

OPENS = "2026-11-21T12:02:00Z"
"""The end of the closed hours. A test pool's clocks start at noon UTC."""
CLOSED = "- deny: {}\n  for: {}\n  hours: {}\n"


def person(user: str) -> ClientInfo:
    return ClientInfo(id=f"{user}-1", user=user, host="ws12")


async def request_seat(pool, user: str, at: str = "alpha", feature: str = "cad", **more):
    """Request a seat, and return the grant or the denial."""
    request = CheckoutRequest(feature, client=person(user), **more)
    return (await pool.checkout(at, request))[1]


def start_waiting(pool, user: str, **more) -> asyncio.Future:
    return asyncio.ensure_future(request_seat(pool, user, **{"wait": 300.0, **more}))


async def install_rules(pool, *rules: str, number: int = 1):
    text = f"number: {number}\nrules:\n{''.join(rules)}"
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(text, anyway=True)
    )
    assert answer.number == number, answer
    await pool.advance(1.0)


async def close(pool, feature: str = "cad", people: str = "everyone", hours: str = "11:00-12:02"):
    await install_rules(pool, CLOSED.format(feature, people, hours))


async def test_denial_says_when_the_feature_opens(pool):
    async with pool:
        await pool.install({"cad": 9})
        await close(pool)
        refused = await request_seat(pool, "ann")
        assert (refused.code, refused.opens) == ("excluded", OPENS)
        assert refused.detail.startswith("cad: closed to ann until 12:02 UTC by line 3 of policy 1")
        check = await pool.server("alpha").check("cad", 1, "", "ann", "ws12")
        assert not check.granted
        assert "until 12:02 UTC" in check.detail
        assert check.opens == OPENS


async def test_waiting_requests_are_granted_at_opening_time_and_not_before(pool):
    async with pool:
        await pool.install({"cad": 9})
        await close(pool)
        names = [(user, server) for server in pool.names for user in ("ann", "bob", "eve")]
        waiting = [start_waiting(pool, user + server, at=server) for user, server in names]
        await pool.advance(115 - pool.now())
        assert not any(each.done() for each in waiting)
        assert not pool.server("alpha").admin.views.get_feature("cad").in_use
        await pool.advance(10)
        assert all(isinstance(each.result(), Authorization) for each in waiting)


async def test_request_that_times_out_before_opening_gets_the_opening_time(pool):
    async with pool:
        await pool.install({"cad": 9})
        await close(pool)
        began_s = pool.now()
        refused = await request_seat(pool, "ann", wait=40.0)
        assert (refused.code, refused.opens) == ("excluded", OPENS)
        assert 39 <= pool.now() - began_s <= 41


async def test_permanently_denied_user_does_not_wait(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install_rules(pool, "- deny: cad\n  for: everyone\n")
        began_s = pool.now()
        refused = await request_seat(pool, "ann", wait=40.0)
        assert (refused.code, refused.opens, pool.now()) == ("excluded", None, began_s)


@pytest.mark.parametrize("hours", ["11:00-12:02", "12:01-12:02"])
async def test_no_queued_request_is_granted_during_closed_hours(pool, hours):
    """The feature closes during the wait, either by a new policy or because its closed hours
    begin.
    """
    async with pool:
        await pool.install({"cad": 1})
        held = await request_seat(pool, "zoe")
        ann = start_waiting(pool, "ann")
        await pool.advance(1)
        await close(pool, hours=hours)
        for _ in range(2):
            await pool.advance(32)
            (renewed,) = await pool.heartbeat("alpha", held.token)
            assert renewed.status == "renewed"
        await pool.checkin("alpha", held.token)
        await pool.advance(115 - pool.now())
        assert not ann.done()
        await pool.advance(10)
        assert isinstance(ann.result(), Authorization)


async def test_requests_blocked_by_closed_hours_do_not_block_others(pool):
    """Otherwise a large blocked request would stall the queue, and borrow seats that nobody can
    use.
    """
    async with pool:
        await pool.install({"cad": 9})
        held = [await request_seat(pool, "zoe", id=f"z{n}", count=4) for n in range(2)]
        many = start_waiting(pool, "ann", count=9)
        await pool.advance(1)
        bob = start_waiting(pool, "bob")
        await pool.advance(1)
        assert not bob.done()
        await close(pool, people="ann")
        assert isinstance(bob.result(), Authorization)
        for each in (*held, bob.result()):
            await pool.checkin("alpha", each.token)
        await pool.advance(125 - pool.now())
        assert many.result().count == 9


async def test_multi_feature_request_waits_for_the_closed_feature(pool):
    async with pool:
        await pool.install({"cad": 9, "sim": 1})
        await close(pool, "sim")
        request = CheckoutsRequest({"cad": 1, "sim": 1}, wait=300.0, client=person("ann"))
        both = asyncio.ensure_future(pool.checkout_all("alpha", request))
        await pool.advance(110 - pool.now())
        assert not both.done()
        assert not pool.server("alpha").admin.views.get_feature("cad").in_use
        await pool.advance(15)
        assert both.result()[0] == 201


async def test_new_policy_opens_the_feature_immediately(pool):
    async with pool:
        await pool.install({"cad": 9})
        await close(pool)
        ann = start_waiting(pool, "ann")
        await pool.advance(1)
        await install_rules(pool, CLOSED.format("cad", "bob", "11-13"), number=2)
        assert isinstance(ann.result(), Authorization)


async def test_waiting_request_is_evaluated_with_its_original_client_address(pool):
    async with pool:
        await pool.install({"cad": 9, "sim": 9})
        limit = "- limit: sim\n  for: address 10.1.2.0/24\n  together: 1\n"
        await install_rules(pool, CLOSED.format("cad", "address 10.1.2.0/24", "11:00-12:02"), limit)
        CLIENT_ADDRESS.set("10.1.2.7")
        held = await request_seat(pool, "ann", feature="sim")
        cad, sim = start_waiting(pool, "ann"), start_waiting(pool, "bob", feature="sim")
        CLIENT_ADDRESS.set("")
        await pool.advance(20)
        assert not cad.done()
        assert not sim.done()
        await pool.checkin("alpha", held.token)
        await pool.advance(5)
        assert isinstance(sim.result(), Authorization)
        await pool.advance(125 - pool.now())
        assert isinstance(cad.result(), Authorization)


async def test_drained_server_redirects_its_waiting_requests(pool):
    async with pool:
        await pool.install({"cad": 9})
        await close(pool)
        ann = start_waiting(pool, "ann", at="beta")
        await pool.advance(1)
        await pool.server("alpha").admin.change_handlers.drain("beta", on=True)
        await pool.advance(2)
        assert ann.result().code == "draining"


async def test_a_limit_of_no_seats_at_some_hours_closes_a_feature_too(pool):
    async with pool:
        await pool.install({"cad": 9})
        limit = "- limit: cad\n  for: everyone\n  together: 0\n  hours: 11:00-12:02\n"
        await install_rules(pool, limit)
        waiting = [start_waiting(pool, user) for user in ("ann", "bob", "eve")]
        await pool.advance(110 - pool.now())
        assert not any(each.done() for each in waiting)
        await pool.advance(15)
        assert all(isinstance(each.result(), Authorization) for each in waiting)
