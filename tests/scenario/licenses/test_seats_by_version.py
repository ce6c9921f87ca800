"""With seats for several versions, the seats of a newer version are never over-issued."""

import asyncio
from datetime import timedelta

import pytest
from support.state.pools import TODAY
from support.virtual.scenario_helpers import heartbeat_and_confirm, is_recovering

from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file
from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

THREE_AND_TWO = {"2025": 3, "2026": 2}
LIMIT = "number: {}\nrules:\n- limit: cad\n  for: everyone\n  each: 9\n"


async def install(pool: InProcessPool, versions: dict[str, int]):
    """Install a license file with a code for each version."""
    pool.sequence += 1
    codes = [
        read_code(
            make_code(pool.key, feature="cad", count=count, version=version or None),
            [pool.key.public],
        )
        for version, count in versions.items()
    ]
    text = write_license_file(None, pool.sequence, codes)
    answer = await pool.server(pool.leader).admin.change_handlers.install_license(text)
    assert not isinstance(answer, Problem), answer
    servers = [pool.server(name) for name in pool.running]
    await pool.until(
        lambda: all(s.state.license.sequence == pool.sequence for s in servers), "all have it"
    )
    await pool.advance(1.0)


async def request_seat(
    pool: InProcessPool, server: str, version: str | None = None, wait: float = 0.0, **more
) -> Authorization | Problem:
    client = ClientInfo(id="program", user="ann", host="ws12")
    request = CheckoutRequest("cad", wait=wait, version=version, client=client, **more)
    _, answer = await pool.checkout(server, request)
    return answer


async def checkout_concurrently(
    pool: InProcessPool, version: str | None, times: int
) -> list[Authorization]:
    """Send `times` concurrent requests, spread over all servers, and return the grants."""
    servers = (pool.running * times)[:times]
    answers = await asyncio.gather(*(request_seat(pool, name, version) for name in servers))
    return [answer for answer in answers if isinstance(answer, Authorization)]


def claims_by_version(pool: InProcessPool) -> dict[str, int]:
    """Return the number of claimed seats for each version."""
    return pool.server(pool.leader).state.quotas.versions.get("cad", {})


async def test_seats_of_two_versions_add_up(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        new = await checkout_concurrently(pool, "2026.1", 6)
        assert [seat.version for seat in new] == ["2026", "2026"]
        old = await checkout_concurrently(pool, "2024", 6)
        assert [seat.version for seat in old] == ["2025"] * 3
        assert claims_by_version(pool) == {"2026.1": 2}


async def test_client_may_get_a_seat_of_a_newer_version_than_it_needs(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        assert len(await checkout_concurrently(pool, None, 9)) == 5
        assert isinstance(await request_seat(pool, pool.leader, "2026"), Problem)


async def test_old_versions_are_granted_without_a_commit(pool):
    async with pool:
        await install(pool, {"2025": 30, "2026": 2})
        index = pool.log.index
        assert isinstance(await request_seat(pool, pool.leader, "2025"), Authorization)
        assert isinstance(await request_seat(pool, pool.leader), Authorization)
        assert pool.log.index == index


async def test_denial_says_which_versions_are_free(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        await checkout_concurrently(pool, "2026", 2)
        await checkout_concurrently(pool, "2025", 2)
        await pool.advance(3.0)
        answer = await request_seat(pool, pool.leader, "2026")
        assert isinstance(answer, Problem)
        assert (answer.status, answer.code, answer.in_use, answer.deployed) == (
            409,
            "no_seats",
            2,
            2,
        )
        assert answer.detail == "cad: both seats for 2026 are in use; 1 seat up to 2025 is free"
        check = await pool.server(pool.leader).check("cad", 1, "2026", "ann", "ws12")
        assert (check.granted, check.detail) == (False, answer.detail)
        assert (check.in_use, check.in_service) == (2, 2)
        view = pool.server(pool.leader).admin.views.get_feature("cad")
        assert [(v.version, v.seats, v.free) for v in view.versions] == [
            ("2025", 3, 1),
            ("2026", 2, 0),
        ]


async def test_waiting_request_gets_the_seat_that_is_checked_in(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        seats = await checkout_concurrently(pool, "2026", 2)
        waiting = asyncio.create_task(request_seat(pool, pool.running[-1], "2026", wait=30.0))
        await pool.advance(2.0)
        assert not waiting.done()
        await pool.checkin(seats[0].server, seats[0].token)
        assert isinstance(await waiting, Authorization)


async def test_policy_change_preserves_the_version_counts(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        await checkout_concurrently(pool, "2026", 2)
        for number in (1, 2):
            policy = PolicyRequest(LIMIT.format(number))
            await pool.server(pool.leader).admin.change_handlers.install_policy(policy)
            await pool.advance(1.0)
            assert isinstance(await request_seat(pool, pool.leader, "2026"), Problem)
            assert pool.server(pool.leader).state.quotas.counts == {"cad/each ann": 2}


async def test_existing_holders_do_not_count_against_a_newly_added_newer_version(pool):
    async with pool:
        await install(pool, {"2025": 3})
        assert len(await checkout_concurrently(pool, "2025", 3)) == 3
        await install(pool, THREE_AND_TWO)
        assert claims_by_version(pool) == {}
        assert len(await checkout_concurrently(pool, "2026", 4)) == 2


async def test_existing_holders_are_counted_when_an_older_version_is_added(pool):
    async with pool:
        await install(pool, {"2026": 2})
        assert len(await checkout_concurrently(pool, "2026", 2)) == 2
        await install(pool, THREE_AND_TWO)
        assert claims_by_version(pool) == {"2026": 2}
        assert await checkout_concurrently(pool, "2026", 3) == []
        assert len(await checkout_concurrently(pool, "2025", 4)) == 3


@pytest.mark.gate
async def test_holders_at_a_server_that_is_down_are_counted(pool):
    async with pool:
        await install(pool, {"2026": 2})
        lost = next(name for name in pool.running if name != pool.leader)
        seats = [await request_seat(pool, lost, "2026") for _ in range(2)]
        pool.crash(lost)
        state = pool.server(pool.leader).state
        await pool.until(lambda: state.servers[lost].down_index > 0, "it is down")
        await install(pool, THREE_AND_TWO)
        moved = await heartbeat_and_confirm(pool, pool.leader, seats[0].token)
        assert moved.status == "adopted"
        assert await checkout_concurrently(pool, "2026", 2) == []
        assert len(await checkout_concurrently(pool, "2025", 2)) == 2
        for _ in range(5):  # Wait until the other checkout has expired.
            await pool.advance(20.0)
            await heartbeat_and_confirm(pool, pool.leader, moved.token or seats[0].token)
        assert len(await checkout_concurrently(pool, "2026", 2)) == 1


async def test_waiting_request_does_not_get_a_seat_of_a_newly_added_older_version(pool):
    async with pool:
        await install(pool, {"2026": 2})
        seats = await checkout_concurrently(pool, "2026", 2)
        waiting = asyncio.create_task(request_seat(pool, pool.leader, "2026", wait=30.0))
        await pool.advance(1.0)
        await install(pool, THREE_AND_TWO)
        await pool.advance(5.0)
        assert not waiting.done()
        await pool.checkin(seats[0].server, seats[0].token)
        assert isinstance(await waiting, Authorization)


async def test_checkout_that_reuses_a_checked_in_id_is_counted(pool):
    async with pool:
        await install(pool, {"2025": 3, "2026": 1})
        held = await request_seat(pool, pool.leader, "2026", id="x")
        await pool.checkin(pool.leader, held.token)
        assert isinstance(await request_seat(pool, pool.leader, "2026", id="x"), Authorization)
        await pool.advance(1.0)
        assert isinstance(await request_seat(pool, pool.leader, "2026"), Problem)


@pytest.mark.production_tick
async def test_holders_keep_their_seats_when_a_code_for_their_version_expires(pool):
    async with InProcessPool(wall_believed_after_s=0) as pool:
        soon = make_code(
            pool.key, feature="cad", count=2, version="2026", expires=TODAY + timedelta(days=1)
        )
        codes = [make_code(pool.key, feature="cad", count=3, version="2025"), soon]
        codes.append(make_code(pool.key, feature="cad", count=1, version="2026"))
        read = [read_code(code, [pool.key.public]) for code in codes]
        await pool.server(pool.leader).admin.change_handlers.install_license(
            write_license_file(None, 1, read)
        )
        seats = await checkout_concurrently(pool, "2026", 4)
        assert len(seats) == 3
        for clock in pool.clocks.values():
            clock.set_wall(clock.wall() + 2 * 86_400)
        state = pool.server(pool.leader).state
        await pool.until(lambda: state.table.features["cad"].entitled == 4, "the code has expired")
        for seat in seats:
            assert (await heartbeat_and_confirm(pool, seat.server, seat.token)).status == "renewed"
        assert await checkout_concurrently(pool, "2026", 3) == []
        await pool.checkin(seats[0].server, seats[0].token)
        await pool.checkin(seats[1].server, seats[1].token)
        assert await checkout_concurrently(pool, "2026", 3) == []
        await pool.checkin(seats[2].server, seats[2].token)
        await pool.advance(1.0)
        assert len(await checkout_concurrently(pool, "2026", 3)) == 1


async def test_a_seat_that_was_asked_for_at_two_servers_counts_until_both_have_ended_it(pool):
    async with pool:
        await install(pool, {"2025": 30, "2026": 1})
        first, second, _ = pool.running
        seats = [await request_seat(pool, name, "2026", id="x") for name in (first, second)]
        assert all(isinstance(seat, Authorization) for seat in seats)
        await pool.checkin(first, seats[0].token)
        await pool.advance(1.0)
        assert isinstance(await request_seat(pool, first, "2026"), Problem)
        await pool.checkin(second, seats[1].token)
        await pool.advance(1.0)
        assert isinstance(await request_seat(pool, first, "2026"), Authorization)


async def test_server_that_lost_its_ledger_releases_no_quota_claim(pool):
    async with pool:
        await install(pool, {"2025": 30, "2026": 1})
        lost = next(name for name in pool.running if name != pool.leader)
        seat = await request_seat(pool, lost, "2026")
        pool.crash(lost)
        (pool.data_dir(lost) / "record.log").unlink()
        pool.start(lost)
        await pool.until(lambda: is_recovering(pool, lost), "the server is recovering")
        await pool.advance(2.0)
        assert isinstance(await request_seat(pool, pool.leader, "2026"), Problem)
        assert (await heartbeat_and_confirm(pool, lost, seat.token)).status == "renewed"
        await pool.advance(1.0)
        assert isinstance(await request_seat(pool, pool.leader, "2026"), Problem)


@pytest.mark.gate
async def test_reacquired_checkout_of_the_newest_version_needs_a_seat_of_that_version(pool):
    async with pool:
        await install(pool, {"2025": 30, "2026": 1})
        first, second, _ = pool.running
        late = await request_seat(pool, first, "2026")
        await pool.advance(2 * pool.server(first).state.ttl_s)
        taken = await request_seat(pool, second, "2026")
        assert isinstance(taken, Authorization)
        assert (await heartbeat_and_confirm(pool, first, late.token)).status == "lost"
        await pool.checkin(second, taken.token)
        await pool.advance(1.0)
        assert (await heartbeat_and_confirm(pool, first, late.token)).status == "converted"
        assert isinstance(await request_seat(pool, second, "2026"), Problem)


@pytest.mark.gate
@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("version", ["2025", None])
@pytest.mark.usefixtures("handovers")
async def test_client_that_lost_its_server_gets_a_seat_of_its_own_version(pool, version, moves):
    async with pool:
        await install(pool, {"2025": 3, "2026": 1})
        lost, other, third = pool.running
        held = await request_seat(pool, third if moves else lost, version)
        newest = await request_seat(pool, other, "2026")
        if moves:
            (moved,) = await pool.heartbeat(lost, held.token)
            held.token = moved.token
            await pool.advance(1.0)
        pool.crash(lost)
        while not pool.server(other).state.servers[lost].reclaimed:
            await pool.advance(1.0)
            await heartbeat_and_confirm(pool, other, newest.token)
        assert (await heartbeat_and_confirm(pool, other, held.token)).status == "converted"


async def test_several_features_have_versions_too(pool):
    async with pool:
        await install(pool, THREE_AND_TWO)
        answers = []
        for _ in range(3):
            request = CheckoutsRequest({"cad": 1}, version="2026")
            status, _ = await pool.checkout_all(pool.leader, request)
            answers.append(status)
        assert answers == [201, 201, 409]
