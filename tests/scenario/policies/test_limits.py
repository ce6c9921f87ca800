"""Limits and reservations apply to the whole pool, at every server and through failures."""

import asyncio

from support.virtual.scenario_helpers import count_committed

from licraft.core.log.commands import ClaimQuota
from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.testing import InProcessPool

TWO_EACH = "number: {}\nrules:\n- limit: cad\n  for: everyone\n  each: 2\n"
ONE_RESERVED = "number: {}\nrules:\n- reserve: cad\n  for: ann\n  seats: 1\n"


async def install(pool: InProcessPool, text: str, number: int = 1):
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(
        PolicyRequest(text.format(number))
    )
    assert answer.number == number, answer
    servers = [pool.server(name) for name in pool.running]
    await pool.until(lambda: all(s.state.policy.number == number for s in servers), "all have it")


async def request_seat(
    pool: InProcessPool, server: str, user: str = "ann", wait: float = 0.0, host: str = "ws12"
) -> Authorization | str:
    """Request a seat, and return the grant or the denial code."""
    request = CheckoutRequest("cad", wait=wait, client=ClientInfo(user=user, host=host))
    status, answer = await pool.checkout(server, request)
    return answer if status == 201 else answer.code


def quota_counters(pool: InProcessPool) -> dict[str, int]:
    return dict(pool.server(pool.running[0]).state.quotas.counts)


async def test_limit_holds_for_concurrent_requests_at_all_servers(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        answers = await asyncio.gather(*(request_seat(pool, name) for name in pool.running * 5))
        granted = [answer for answer in answers if isinstance(answer, Authorization)]
        assert len(granted) == 2
        assert {answer for answer in answers if isinstance(answer, str)} == {"limit_reached"}
        assert isinstance(await request_seat(pool, pool.running[-1], "bob"), Authorization)


async def test_request_is_granted_if_its_limit_has_room_again_after_its_claim_was_refused(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        slow = next(name for name in pool.running if name != pool.leader)
        pool.engine(slow).lag_s = 1.0
        seats = [await request_seat(pool, pool.leader) for _ in range(2)]
        before = pool.server(pool.leader).state.index
        late = asyncio.ensure_future(request_seat(pool, slow))
        await pool.until(lambda: count_committed(pool, ClaimQuota, before), "its claim is refused")
        pool.pause(slow)  # It then applies the refusal and the checkin together.
        await pool.checkin(pool.leader, seats[0].token)
        await pool.advance(1.0)
        pool.engine(slow).lag_s = 0.0
        pool.resume(slow)
        assert isinstance(await late, Authorization)
        assert await request_seat(pool, pool.leader) == "limit_reached"


async def test_limit_can_apply_per_host(pool):
    """A class shares one login, and each lab machine gets one seat."""
    rule = "number: {}\nrules:\n- limit: cad\n  for: host lab*\n  each_host: 1\n"
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, rule)
        for server, host in zip(pool.running, ("lab1", "lab2", "LAB3.school.example"), strict=True):
            assert isinstance(await request_seat(pool, server, "pupil", host=host), Authorization)
        denied = await pool.checkout(
            "alpha", CheckoutRequest("cad", client=ClientInfo("", "bob", "lab3"))
        )
        assert denied[1].detail.startswith("cad: lab3 has 1 seat, and is limited to 1 by")
        assert isinstance(await request_seat(pool, "beta", "pupil"), Authorization)
        assert quota_counters(pool) == {"cad/host lab1": 1, "cad/host lab2": 1, "cad/host lab3": 1}


async def test_checkin_frees_quota_for_a_waiting_request(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        first, other, last = pool.running
        seat, _ = await request_seat(pool, first), await request_seat(pool, other)
        assert await request_seat(pool, last) == "limit_reached"
        waiting = asyncio.create_task(request_seat(pool, last, wait=30.0))
        await pool.advance(1.0)
        await pool.checkin(first, seat.token)
        assert isinstance(await waiting, Authorization)


async def test_checkouts_from_before_a_policy_count_toward_its_limits(pool):
    async with pool:
        await pool.install({"cad": 90})
        for name in pool.running:
            assert isinstance(await request_seat(pool, name), Authorization)
        await install(pool, TWO_EACH)
        assert await request_seat(pool, pool.leader) == "limit_reached"
        assert quota_counters(pool) == {"cad/each ann": 3}
        await install(pool, ONE_RESERVED, 2)
        assert isinstance(await request_seat(pool, pool.leader), Authorization)
        assert quota_counters(pool) == {"cad/line 3": 4}


async def test_expired_checkout_releases_its_quota(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        for name in pool.running[:2]:
            await request_seat(pool, name)
        await pool.advance(2 * pool.server(pool.leader).state.ttl_s)
        assert quota_counters(pool) == {}
        assert isinstance(await request_seat(pool, pool.leader), Authorization)


async def test_checkouts_of_a_crashed_server_count_toward_limits_until_they_expire(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        lost = next(name for name in pool.running if name != pool.leader)
        await request_seat(pool, lost)
        await request_seat(pool, lost)
        pool.crash(lost)
        assert await request_seat(pool, pool.leader) == "limit_reached"
        await pool.advance(2 * pool.server(pool.leader).state.ttl_s + 10)
        assert isinstance(await request_seat(pool, pool.leader), Authorization)


async def test_quota_claim_moves_with_its_checkout(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        lost = next(name for name in pool.running if name != pool.leader)
        seat = await request_seat(pool, lost)
        pool.crash(lost)
        state = pool.server(pool.leader).state
        await pool.until(lambda: state.servers[lost].down_index > 0, "it is down")
        (asked,) = await pool.heartbeat(pool.leader, seat.token)
        confirm = {seat.id: asked.down_index}
        (adopted,) = await pool.heartbeat(pool.leader, seat.token, confirm=confirm)
        assert adopted.status == "adopted"
        assert quota_counters(pool) == {"cad/each ann": 1}
        await pool.checkin(pool.leader, adopted.token or seat.token)
        await pool.advance(3.0)
        assert quota_counters(pool) == {}


async def test_reacquired_seats_are_subject_to_the_limit(pool):
    """A client whose checkout has expired requests a new seat with its next heartbeat."""
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH)
        server = pool.leader
        lost = await request_seat(pool, server)
        await pool.advance(2 * pool.server(server).state.ttl_s)
        for _ in range(2):
            assert isinstance(await request_seat(pool, server), Authorization)
        (result,) = await pool.heartbeat(server, lost.token)
        assert (result.status, result.code) == ("lost", "limit_reached")
        assert quota_counters(pool) == {"cad/each ann": 2}


async def test_a_reserved_seat_stays_for_its_owner_at_every_server(pool):
    async with pool:
        await pool.install({"cad": 3})
        await install(pool, ONE_RESERVED)
        answers = await asyncio.gather(
            *(request_seat(pool, name, "bob") for name in pool.running * 2)
        )
        assert sum(isinstance(answer, Authorization) for answer in answers) == 2
        assert isinstance(await request_seat(pool, pool.running[-1], "ann"), Authorization)
        assert await request_seat(pool, pool.running[-1], "ann") != "excluded"


async def test_dry_run_applies_the_limits(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool, TWO_EACH)
        await request_seat(pool, pool.leader)
        await request_seat(pool, pool.leader)
        check = await pool.server(pool.leader).check("cad", 1, "", "ann", "ws12")
        assert check.reason == "limit_reached"
        assert check.detail == (
            "cad: ann has 2 seats, and is limited to 2"
            " by the per-user or per-host limit in policy 1"
        )


async def test_several_features_are_limited_too(pool):
    async with pool:
        await pool.install({"cad": 9, "sim": 9})
        await install(pool, TWO_EACH)
        server = pool.server(pool.leader)
        ann = ClientInfo(user="ann", host="ws12")

        async def both(cad: int) -> int:
            result = server.checkout_all(CheckoutsRequest({"cad": cad, "sim": 1}, client=ann))
            status, _ = result if isinstance(result, tuple) else await result
            return status

        assert [await both(1), await both(2), await both(1), await both(1)] == [201, 403, 201, 403]
        assert quota_counters(pool) == {"cad/each ann": 2}
        assert server.grants.ledger.in_use == {"cad": 2, "sim": 2}


async def test_user_at_the_limit_can_reuse_a_lingering_seat(pool):
    async with pool:
        await pool.install({"cad": 90})
        both = TWO_EACH.replace("each: 2", "each: 1\n- linger: cad\n  for: everyone\n  time: 10m")
        await install(pool, both)
        seat = await request_seat(pool, pool.leader)
        assert await request_seat(pool, pool.leader) == "limit_reached"
        await pool.checkin(pool.leader, seat.token)
        await pool.advance(2.0)
        assert isinstance(await request_seat(pool, pool.leader), Authorization)
        assert await request_seat(pool, pool.leader) == "limit_reached"
        await pool.advance(2.0)
        assert quota_counters(pool) == {"cad/each ann": 1}


async def test_user_at_the_limit_can_swap_a_checkout(pool):
    async with pool:
        await pool.install({"cad": 90})
        await install(pool, TWO_EACH.replace("each: 2", "each: 1"))
        seat = await request_seat(pool, pool.leader)
        request = CheckoutRequest(
            "cad", client=ClientInfo(user="ann", host="ws12"), instead_of=seat.token
        )
        assert (await pool.checkout(pool.leader, request))[0] == 201
        await pool.advance(2.0)
        assert quota_counters(pool) == {"cad/each ann": 1}


async def test_waiting_request_does_not_consume_quota(pool):
    async with pool:
        await pool.install({"cad": 2})
        await install(pool, "number: {}\nrules:\n- limit: cad\n  for: ann, bob\n  together: 1\n")
        held = [await request_seat(pool, "alpha", "eve"), await request_seat(pool, "beta", "eve")]
        waits = asyncio.ensure_future(request_seat(pool, "alpha", "ann", wait=30))
        await pool.advance(5)
        assert await request_seat(pool, "beta", "bob") == "no_seats"
        await pool.checkin("beta", held[1].token)
        assert (await waits).count == 1
        assert await request_seat(pool, "beta", "bob") == "limit_reached"


async def test_requests_waiting_for_quota_commit_nothing_and_are_served_by_priority_then_time(pool):
    policy = "number: {}\nrules:\n- limit: cad\n  for: everyone\n  together: 1\n"
    policy += "- priority: cad\n  for: eve\n  place: 1\n"
    async with pool:
        await pool.install({"cad": 9})
        await install(pool, policy)
        held = await request_seat(pool, "alpha", "zoe")
        order = []

        async def wait(user: str):
            got = await request_seat(pool, "alpha", user, wait=200)
            order.append(user)
            await pool.advance(1)
            await pool.checkin("alpha", got.token)

        waiting = []
        for user in ("ann", "bob", "eve"):
            waiting.append(asyncio.ensure_future(wait(user)))
            await pool.advance(1)
        before = pool.server("alpha").state.index
        await pool.advance(30)
        assert count_committed(pool, ClaimQuota, before) == 0
        await pool.checkin("alpha", held.token)
        await asyncio.gather(*waiting)
        assert order == ["eve", "ann", "bob"]


async def test_priority_wins_over_an_earlier_request_under_the_same_group_limit(pool):
    policy = "number: {}\nrules:\n- limit: cad\n  for: ann, bob\n  together: 1\n"
    async with pool:
        await pool.install({"cad": 2})
        await install(pool, policy + "- priority: cad\n  for: bob\n  place: 1\n")
        held = [await request_seat(pool, "alpha", "eve"), await request_seat(pool, "alpha", "eve")]
        ann = asyncio.ensure_future(request_seat(pool, "alpha", "ann", wait=30))
        await pool.advance(1)
        bob = asyncio.ensure_future(request_seat(pool, "alpha", "bob", wait=30))
        await pool.advance(1)
        await pool.checkin("alpha", held[0].token)
        assert (await bob).count == 1
        assert not ann.done()
        ann.cancel()


async def test_wait_deadline_covers_both_the_quota_wait_and_the_seat_wait(pool):
    async with pool:
        await pool.install({"cad": 1})
        await install(pool, "number: {}\nrules:\n- limit: cad\n  for: ann\n  each: 1\n")
        held, began_s = await request_seat(pool, "alpha", "ann"), pool.now()
        waits = asyncio.ensure_future(request_seat(pool, "alpha", "ann", wait=20))
        await pool.advance(18)
        other = asyncio.ensure_future(request_seat(pool, "alpha", "eve", wait=60))
        await pool.advance(1)
        await pool.checkin("alpha", held.token)
        assert (await other).count == 1
        assert await waits == "no_seats"
        assert pool.now() <= began_s + 21
