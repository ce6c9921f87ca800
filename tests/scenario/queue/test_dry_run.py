"""A dry run (`check`) predicts the outcome of a checkout in any state of the pool."""

import asyncio
import random
from datetime import date, timedelta

import pytest
from support.virtual.scenario_helpers import must_checkout

from licraft.schema.checkout_dry_run import Check
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.features import BorrowingRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool


async def check(pool: InProcessPool, server: str, count: int = 1, **more) -> Check | Problem:
    """Run a checkout dry run on one server."""
    asked = {"feature": "cad", "version": "", "user": "ann", "host": "ws1", **more}
    return await pool.server(server).check(count=count, **asked)


async def assert_dry_run_matches(pool: InProcessPool, server: str, count: int = 1, **more) -> str:
    """Assert that a dry run and a real checkout agree. Return the denial code, or "" for a
    grant.
    """
    checked = await check(pool, server, count, **more)
    request = CheckoutRequest(
        more.get("feature", "cad"), count, version=more.get("version") or None
    )
    _, got = await pool.checkout(server, request)
    reason = got.code if isinstance(got, Problem) else ""
    if isinstance(checked, Problem):
        assert checked.code == reason
    else:
        assert (checked.reason, checked.granted) == (reason, not reason), (checked, got)
    if not isinstance(got, Problem):
        await pool.checkin(server, got.token)
    return reason


async def wait_and_hold(
    pool: InProcessPool, server: str, count: int, held: list[tuple[str, str]]
) -> None:
    """Wait for seats, and add the checkout to `held` if it is granted."""
    _, got = await pool.checkout(server, CheckoutRequest("cad", count, 5.0))
    if not isinstance(got, Problem):
        held.append((server, got.token))


async def renew(pool: InProcessPool, held: list[tuple[str, str]]):
    """Renew all checkouts concurrently, so that none expires during the test, and drop the lost
    ones.

    Like a real client, try another server if one does not renew a checkout.
    """

    async def one(server: str, token: str):
        confirm: dict[str, int] = {}
        for at in sorted([*pool.running, *pool.running], key=lambda name: name != server):
            answer = await pool.heartbeat(at, token, confirm=confirm)
            if isinstance(answer, Problem):
                continue
            (result,) = answer
            if result.status == "confirm":
                confirm = {result.id: result.down_index or 0}
                continue
            held.remove((server, token))
            if result.status != "lost":
                held.append((at, result.token or token))
            return

    await asyncio.gather(*(one(*checkout) for checkout in list(held)))


async def test_dry_run_grants_from_own_and_borrowed_seats():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        for count in (1, 3, 6):
            assert await assert_dry_run_matches(pool, "beta", count) == ""
        checked = await check(pool, "beta", 7)
        assert isinstance(checked, Check)
        assert (checked.unused, checked.waiting, checked.holders) == (6, 0, [])
        assert checked.help == "a smaller request, or a license for 7 seats: the pool has 6"


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("giver", ["alpha", "beta"])
async def test_server_lends_all_of_its_unused_seats(giver, seed):
    """A lender gives its spare seats first, and then the unused seats that it would prefer to
    keep.
    """
    async with InProcessPool(3, seed=seed) as pool:
        await pool.install({"cad": 9}, distribution={"cad": f"{giver}:5^gamma:4"})
        await must_checkout(pool, giver, 3)
        await must_checkout(pool, "gamma", 2)
        assert pool.leader == "alpha"
        assert await assert_dry_run_matches(pool, "gamma", 4) == ""


async def test_dry_run_lists_the_holders_of_the_whole_pool_oldest_first():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 3})
        for server in ("gamma", "alpha", "beta"):
            await must_checkout(pool, server)
            await pool.advance(2)
        checked = await check(pool, "alpha")
        assert isinstance(checked, Check)
        assert [holder.server for holder in checked.holders] == ["gamma", "alpha", "beta"]
        assert checked.detail == "cad: none left, 3 of 3 seats are in use"


async def test_dry_run_suggests_a_correction_for_a_mistyped_feature():
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 1, "cam": 1, "solver": 1})
        assert await assert_dry_run_matches(pool, "alpha", feature="Solvr") == "unknown_feature"
        checked = await check(pool, "alpha", feature="Solvr")
        assert isinstance(checked, Check)
        assert checked.detail == "no feature 'Solvr' in this pool; perhaps you mean solver"


@pytest.mark.parametrize(
    ("licensed", "version", "reason"),
    [
        ("2025", "2024", ""),
        ("2025", "2026", "not_licensed"),
        ("2025 SP1", "2025 hotfix 2", "not_licensed"),
        (None, "2026", ""),
    ],
)
async def test_dry_run_checks_the_version(licensed, version, reason):
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 1}, version=licensed)
        assert await assert_dry_run_matches(pool, "alpha", version=version) == reason


async def test_an_expired_feature_has_no_seats():
    async with InProcessPool(2, wall_believed_after_s=0.0) as pool:
        today = date(2026, 11, 21)
        await pool.install({"cad": 5}, expires=today - timedelta(days=900))
        await pool.advance(3)
        assert await assert_dry_run_matches(pool, "alpha") == "not_licensed"


@pytest.mark.parametrize(
    "limits", [{"enabled": False}, {"cap": 3}, {"floor": 2}], ids=["off", "cap", "floor"]
)
async def test_limits_of_borrowing_are_respected(limits):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        assert not isinstance(
            await pool.server("alpha").admin.change_handlers.set_borrowing_limits(
                "cad", BorrowingRequest(**limits)
            ),
            Problem,
        )
        reasons = [await assert_dry_run_matches(pool, "alpha", count) for count in range(1, 7)]
        assert reasons.count("") in (2, 3)


async def test_waiting_request_for_more_seats_goes_first():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "beta", 4)
        waits = asyncio.ensure_future(pool.checkout("beta", CheckoutRequest("cad", 3, 60.0)))
        await pool.advance(1)
        for server in pool.running:
            assert await assert_dry_run_matches(pool, server) == "no_seats"
            checked = await check(pool, server)
            assert isinstance(checked, Check)
            assert checked.waiting == 1
        waits.cancel()


async def test_overtake_rule_grants_a_seat_ahead_of_a_larger_waiting_request():
    async with InProcessPool(1) as pool:
        await pool.install({"cad": 3})
        rules = "number: 1\nrules:\n- overtake: cad\n  for: everyone\n  seats: 1\n"
        await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(rules))
        await must_checkout(pool, "alpha", 1)
        waits = asyncio.ensure_future(pool.checkout("alpha", CheckoutRequest("cad", 3, 60.0)))
        await pool.advance(1)
        assert await assert_dry_run_matches(pool, "alpha", 2) == "no_seats"
        assert await assert_dry_run_matches(pool, "alpha") == ""
        waits.cancel()


async def test_dry_run_falls_back_to_the_usage_report_of_an_older_server(monkeypatch):
    async with InProcessPool(2) as pool:
        await pool.install({"cad": 6})
        await must_checkout(pool, "beta", 2)
        await pool.advance(3)
        known = pool.engine("beta").handler

        async def older(server: str, body: bytes) -> bytes:
            if b"unused" in body:
                raise ValueError("what is that?")
            return await known(server, body)

        monkeypatch.setattr(pool.engine("beta"), "handler", older)
        assert await assert_dry_run_matches(pool, "alpha", 4) == ""
        assert await assert_dry_run_matches(pool, "alpha", 5) == "no_seats"


async def test_seats_of_a_down_server_are_held_for_its_clients():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 6})
        pool.crash("gamma")
        await pool.advance(5)
        assert await assert_dry_run_matches(pool, "alpha", 5) == "no_seats"
        checked = await check(pool, "alpha", 5)
        assert isinstance(checked, Check)
        assert checked.detail.endswith("2 more are held for the clients of gamma, now down")


async def test_dry_run_is_rejected_by_a_server_that_cannot_grant():
    async with InProcessPool(3, ttl_s=6.0) as pool:
        await pool.install({"cad": 6})
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        await pool.advance(1)
        assert await assert_dry_run_matches(pool, "gamma") == "draining"
        pool.log.isolate("beta")
        await pool.advance(5)
        assert await assert_dry_run_matches(pool, "beta") == "no_quorum"


@pytest.mark.sweep
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(12))
async def test_dry_run_matches_a_checkout_in_random_states(seed):
    chance = random.Random(seed)
    async with InProcessPool(3, seed=seed, ttl_s=6.0) as pool:
        await pool.install({"cad": chance.randint(3, 9)})
        held: list[tuple[str, str]] = []
        waiting: list[asyncio.Future[None]] = []
        cut = False
        for _ in range(25):
            server = chance.choice(pool.running)
            deeds = ["take", "take", "take", "return", "wait", "limit", "cut", "drain"]
            match chance.choice(deeds if cut else [*deeds, "lose", "install"]):
                case "take":
                    request = CheckoutRequest("cad", chance.randint(1, 3))
                    _, got = await pool.checkout(server, request)
                    if not isinstance(got, Problem):
                        held.append((server, got.token))
                case "return" if held:
                    granted_by, token = held.pop(chance.randrange(len(held)))
                    await pool.checkin(granted_by if granted_by in pool.running else server, token)
                case "wait":
                    waits = wait_and_hold(pool, server, chance.randint(1, 4), held)
                    waiting.append(asyncio.ensure_future(waits))
                case "limit":
                    limits = BorrowingRequest(
                        chance.choice((True, True, False)),
                        server=chance.choice((None, server)),
                        floor=chance.choice((None, 1)),
                        cap=chance.choice((None, 3)),
                    )
                    await pool.server(server).admin.change_handlers.set_borrowing_limits(
                        "cad", limits
                    )
                case "lose" if len(pool.running) == 3:
                    pool.crash(server)
                    await pool.advance(chance.choice((0.5, 5, 15)))
                case "lose":
                    (lost,) = set(pool.names) - set(pool.running)
                    pool.start(lost)
                case "cut" if cut:
                    pool.log.heal()
                    cut = False
                case "cut" if len(pool.running) == 3:
                    pool.log.isolate(server)
                    cut = True
                    await pool.advance(chance.choice((0.5, 5, 15)))
                case "drain":
                    drained = pool.server(server).state.servers[server].drained
                    await pool.server(server).admin.change_handlers.drain(server, on=not drained)
                case "install":
                    await pool.install({"cad": chance.randint(2, 9)})
            await pool.advance(chance.choice((0.5, 1, 2)))
            await renew(pool, held)
            await assert_dry_run_matches(pool, chance.choice(pool.running), chance.randint(1, 4))
        for request in waiting:
            request.cancel()
