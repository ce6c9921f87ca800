"""A busy server grants from cached claims, without exceeding or wasting a limit."""

import asyncio

import pytest
from msgspec import structs
from support.virtual.scenario_helpers import count_committed, heartbeat_and_confirm, slow_threads

from licraft.core.log.commands import ClaimQuota, EndClaims
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.quotas import claim_cache
from licraft.server.checkout.quotas.quota_claimer import QuotaClaimer
from licraft.testing import InProcessPool

EACH = "- limit: cad\n  for: everyone\n  each: {}\n"


@pytest.fixture(name="pool")
def pool_fixture(monkeypatch):
    """A pool whose servers always count as busy."""
    monkeypatch.setattr(claim_cache, "BUSY_PER_S", 0)
    return InProcessPool()


@pytest.fixture
def no_rescans(monkeypatch):
    """Disable the periodic scan for missing claims, which would soon hide a missing one."""
    monkeypatch.setattr("licraft.server.checkout.quotas.quota_claimer._RESCAN_INTERVAL_S", 1e9)


async def install(pool, rules: str, number: int = 1, seats: int = 90) -> tuple[str, str]:
    """Install a policy, and return the names of the two followers."""
    if number == 1:
        await pool.install({"cad": seats})
    request = PolicyRequest(f"number: {number}\nrules:\n{rules}")
    assert (
        await pool.server(pool.leader).admin.change_handlers.install_policy(request)
    ).number == number
    await pool.advance(1.0)
    first, second = (name for name in pool.running if name != pool.leader)
    return first, second


async def take(pool, server: str, user: str = "ann", count: int = 1, **more):
    """Return the grant, or the denial."""
    request = CheckoutRequest("cad", count, client=ClientInfo(user=user, host="ws12"), **more)
    return (await pool.checkout(server, request))[1]


async def cycle(pool, server: str, user: str = "ann", count: int = 1):
    seat = await take(pool, server, user, count)
    assert isinstance(seat, Authorization), seat
    await pool.checkin(server, seat.token)


async def take_all(pool, server: str) -> int:
    """Return how many more seats ann gets."""
    granted = 0
    while isinstance(await take(pool, server), Authorization):
        granted += 1
    return granted


def counters(pool) -> dict[str, int]:
    return pool.server(pool.leader).state.quotas.counts


def shared(pool) -> int:
    return sum(n for key, n in counters(pool).items() if claim_cache.is_cached_claim_id(key))


async def test_only_a_busy_server_reuses_claims_and_it_returns_them_afterward():
    async with InProcessPool() as pool:
        server, _ = await install(pool, EACH.format(2), seats=900)
        for _ in range(20):
            await cycle(pool, server)
            assert not shared(pool)
        users = [f"u{n}" for n in range(claim_cache.BUSY_PER_S)]
        for _ in range(3):
            await asyncio.gather(*(cycle(pool, server, user) for user in users))
        await pool.advance(0.1)
        before = pool.server(server).state.index
        for user in users:
            await cycle(pool, server, user)
        await pool.advance(0.1)
        assert shared(pool) == len(users)
        assert count_committed(pool, ClaimQuota, before) == 0
        await pool.advance(4.0)
        assert counters(pool) == {}


async def test_simultaneous_checkins_are_released_in_one_command():
    async with InProcessPool() as pool:
        server, _ = await install(pool, EACH.format(1))
        seats = [await take(pool, server, f"u{n}") for n in range(20)]
        before = pool.server(server).state.index
        await asyncio.gather(*(pool.checkin(server, seat.token) for seat in seats))
        await pool.until(lambda: not counters(pool), "all claims are released")
        assert count_committed(pool, EndClaims, before) == 1


async def test_limit_holds_for_concurrent_requests_at_servers_with_idle_cached_claims(pool):
    async with pool:
        await install(pool, EACH.format(4))
        for name in pool.running:
            await cycle(pool, name)
        await pool.until(lambda: shared(pool) == 3, "each server has a share")
        answers = await asyncio.gather(*(take(pool, name) for name in pool.running * 5))
        assert sum(isinstance(answer, Authorization) for answer in answers) == 4
        assert counters(pool) == {"cad/each ann": 4}


@pytest.mark.production_tick
@pytest.mark.parametrize("count", [1, 3])
async def test_idle_cached_claim_does_not_deny_a_user_who_changes_server(pool, count):
    async with pool:
        first, second = await install(pool, EACH.format(3))
        await cycle(pool, first, count=2)
        assert shared(pool) == 2
        began_s = pool.now()
        seats = [await take(pool, second, count=count) for _ in range(3 // count)]
        assert all(isinstance(seat, Authorization) for seat in seats), seats
        assert pool.now() < began_s + 0.5
        assert (await take(pool, first)).code == "limit_reached"


async def test_cached_claim_in_constant_use_is_recalled_too(pool):
    async with pool:
        first, second = await install(pool, "- limit: cad\n  for: everyone\n  together: 3\n")

        async def churn():
            while isinstance(seat := await take(pool, first, "bob"), Authorization):
                await pool.advance(0.03)
                await pool.checkin(first, seat.token)

        churning = asyncio.create_task(churn())
        await pool.advance(2.0)
        assert (await take(pool, second, count=3, wait=3.0)).count == 3
        await churning


async def test_idle_cached_claim_of_a_group_limit_goes_to_the_request_that_waits(pool):
    async with pool:
        first, second = await install(pool, "- limit: cad\n  for: everyone\n  together: 2\n")
        held = [await take(pool, first, "bob"), await take(pool, first, "bob")]
        waiting = asyncio.create_task(take(pool, second, wait=30.0))
        await pool.advance(6.0)
        await pool.checkin(first, held[0].token)
        assert not isinstance(await take(pool, first, "bob"), Authorization)
        assert isinstance(await waiting, Authorization)


async def test_dry_run_and_rule_listing_do_not_count_idle_cached_claims(pool):
    async with pool:
        first, second = await install(pool, "- limit: cad\n  for: everyone\n  together: 2\n")
        await cycle(pool, first)
        server = pool.server(second)
        await pool.until(lambda: bool(server.state.quotas.counts), "the share is known")
        rules = server.admin.views.list_rules("cad")
        assert rules.rules[0].held == 0
        assert not (await server.check("cad", 2, "", "ann", "ws12")).reason


@pytest.mark.gate
@pytest.mark.parametrize("limit", [1, 2])
async def test_failed_server_never_has_the_last_seat_of_a_limit_as_a_cached_claim(pool, limit):
    async with pool:
        lost, other = await install(pool, EACH.format(limit))
        seats = [await take(pool, lost) for _ in range(limit)]
        await pool.checkin(lost, *(seat.token for seat in seats))
        await pool.advance(0.1)
        pool.crash(lost)
        seat = await take(pool, other)
        assert isinstance(seat, Authorization)
        denial = await take(pool, other)
        assert ("1 of them may be unused" in denial.detail) == (limit == 2)
        await pool.advance(2 * pool.server(other).state.ttl_s)
        assert await take_all(pool, other) == limit


async def test_stopped_server_returns_its_cached_claims(pool):
    async with pool:
        first, second = await install(pool, EACH.format(2))
        await cycle(pool, first)
        await pool.stop(first)
        assert await take_all(pool, second) == 2


@pytest.mark.production_tick
async def test_longer_checkout_gets_a_claim_of_its_own(pool):
    async with pool:
        first, _ = await install(pool, EACH.format(2))
        seat = await take(pool, first)
        assert shared(pool) == 1
        await pool.advance(2.0)
        assert list(pool.server(pool.leader).state.quotas.claims) == [seat.id]


@pytest.mark.usefixtures("no_rescans")
async def test_adopted_checkout_is_counted_after_its_server_returns(pool):
    async with pool:
        lost, other = await install(pool, EACH.format(2))
        seat = await take(pool, lost)
        pool.crash(lost)
        state = pool.server(other).state
        await pool.until(lambda: state.servers[lost].down_index > 0, "it is down")
        confirm = {seat.id: state.servers[lost].down_index}
        assert (await pool.heartbeat(other, seat.token, confirm=confirm))[0].status == "adopted"
        pool.start(lost)
        await pool.until(lambda: pool.serving() and not shared(pool), "its share is returned")
        assert await take_all(pool, lost) == 1


@pytest.mark.usefixtures("no_rescans", "handovers")
async def test_checkout_is_counted_after_a_handover(pool):
    async with pool:
        first, second = await install(pool, EACH.format(2))
        seat = await take(pool, first)
        assert (await pool.heartbeat(second, seat.token))[0].status == "adopted"
        await pool.until(lambda: not shared(pool), "the share is returned")
        assert await take_all(pool, first) == 1


@pytest.mark.usefixtures("no_rescans", "handovers")
@pytest.mark.parametrize("move", ["handover", "adoption"])
async def test_checkout_does_not_move_uncounted_while_the_policy_loads(pool, monkeypatch, move):
    async with pool:
        first, second = await install(pool, EACH.format(2))
        seat = await take(pool, first)
        pool.crash(first)
        with monkeypatch.context() as patch:
            slow_threads(patch, 15.0)
            if move == "adoption":
                pool.crash(second)
            pool.start(second if move == "adoption" else first)
            await pool.advance(0.1)
        await pool.advance(8.0)
        while (result := await heartbeat_and_confirm(pool, second, seat.token)).status != "adopted":
            assert result.status == "pending"
            await pool.advance(0.01 + result.retry_after)
        assert pool.server(second).state.quotas.claims[seat.id].servers == (second,)


async def test_cached_claim_is_kept_after_a_restart_until_its_checkout_is_counted(
    pool, monkeypatch
):
    async with pool:
        first, second = await install(pool, EACH.format(2))
        await take(pool, first)
        pool.crash(first)
        with monkeypatch.context() as slow:  # As with a large ledger, whose scan takes a while.
            slow.setattr(QuotaClaimer, "_backfill_claims", lambda _: None)
            pool.start(first)
            await pool.until(pool.serving, "it has restarted")
            await pool.advance(1.0)
            assert await take_all(pool, second) == 1
        await pool.until(lambda: counters(pool) == {"cad/each ann": 2}, "the share is replaced")


async def test_cached_claim_is_not_used_under_a_stricter_policy(pool):
    async with pool:
        first, _ = await install(pool, EACH.format(3))
        await take(pool, first)
        await cycle(pool, first)
        await install(pool, EACH.format(1), 2)
        assert await take_all(pool, first) == 0
        assert counters(pool) == {"cad/each ann": 1}


@pytest.mark.parametrize(
    "rules",
    [
        EACH.format(3) + "- limit: cad\n  for: project x\n  together: 5\n",
        EACH.format(3) + "- reserve: cad\n  for: bob\n  seats: 1\n",
        EACH.format(3) + "- linger: cad\n  for: everyone\n  time: 10m\n",
    ],
    ids=["a limit that tokens cannot restore", "a reservation", "lingering"],
)
async def test_no_cached_claims_with(pool, rules):
    async with pool:
        first, _ = await install(pool, rules)
        assert isinstance(await take(pool, first), Authorization)
        await pool.advance(0.1)
        assert counters(pool)
        assert not shared(pool)


@pytest.mark.parametrize("limit", [1, 3])
async def test_retry_finds_an_attempt_whose_claim_is_being_committed(pool, limit):
    async with pool:
        first, second = await install(pool, EACH.format(limit))
        request = CheckoutRequest("cad", id="job", client=ClientInfo("secret", "ann", "ws12"))
        (_, seat), (status, repeated) = await asyncio.gather(
            pool.checkout(first, request),
            pool.checkout(second, structs.replace(request, retry=True)),
        )
        assert (status, repeated.token) == (200, seat.token)


async def test_requests_that_lose_their_seats_during_the_commit_borrow_others(pool):
    async with pool:
        first, _ = await install(pool, EACH.format(1), seats=9)
        answers = await asyncio.gather(*(take(pool, first, f"u{n}") for n in range(10)))
        assert sum(isinstance(answer, Authorization) for answer in answers) == 9
        await pool.advance(1.0)
        assert sum(counters(pool).values()) == 9


async def test_checkin_through_another_server_frees_the_cached_claim_at_once(pool):
    async with pool:
        first, second = await install(pool, EACH.format(2))
        seat = await take(pool, first)
        await pool.checkin(second, seat.token)
        before = pool.server(first).state.index
        await cycle(pool, first)
        await pool.advance(0.1)
        assert count_committed(pool, ClaimQuota, before) == 0


@pytest.mark.production_tick
async def test_checkout_that_a_cached_claim_covers_can_be_replaced_by_a_larger_one(pool):
    async with pool:
        first, _ = await install(pool, EACH.format(3))
        old = await take(pool, first, count=2)
        assert shared(pool) == 2
        began_s = pool.now()
        new = await take(pool, first, count=3, instead_of=old.token)
        assert isinstance(new, Authorization), new
        assert pool.now() < began_s + 0.5
        assert await take_all(pool, first) == 0


async def test_cached_claim_of_a_failed_server_does_not_keep_a_request_out_of_the_queue(pool):
    async with pool:
        lost, other = await install(pool, EACH.format(2))
        await cycle(pool, lost)
        pool.crash(lost)
        seat = await take(pool, other)
        waiting = asyncio.create_task(take(pool, other, wait=30.0))
        await pool.advance(0.5)
        assert len(pool.server(other).grants.queue("cad").waiters) == 1
        began_s = pool.now()
        await pool.checkin(other, seat.token)
        assert isinstance(await waiting, Authorization)
        assert pool.now() < began_s + 0.5


async def test_idle_cached_claim_of_a_second_limit_does_not_delay_a_waiting_request(pool):
    async with pool:
        rules = EACH.format(3) + "- limit: cad\n  for: everyone\n  together: 4\n"
        first, second = await install(pool, rules)
        seat = await take(pool, second)
        await pool.advance(2.0)
        waiting = asyncio.create_task(take(pool, second, count=3, wait=30.0))
        await pool.advance(7.0)
        await cycle(pool, first, "bob", 2)
        assert shared(pool)
        began_s = pool.now()
        await pool.checkin(second, seat.token)
        assert isinstance(await waiting, Authorization)
        assert pool.now() < began_s + 1.0
