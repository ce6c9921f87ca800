"""A user can always get the free seats that are reserved for that user, however many seats others
hold.
"""

import pytest

from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, CheckoutsRequest, ClientInfo
from licraft.schema.features import AllocationsRequest
from licraft.schema.offline import OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.testing import InProcessPool

HOUR_S = 3600.0
ANN, BOB = (ClientInfo(id=user, user=user, host=f"ws-{user}") for user in ("ann", "bob"))
RESERVE = "number: {}\nrules:\n- reserve: cad\n  for: ann\n  seats: {}\n{}"


@pytest.fixture(name="pool")
def pool_fixture():
    """A pool that trusts wall-clock jumps immediately."""
    return InProcessPool(wall_believed_after_s=0.0)


async def install_reservation(pool, number, seats, more=""):
    request = PolicyRequest(RESERVE.format(number, seats, more), anyway=True)
    answer = await pool.server(pool.leader).admin.change_handlers.install_policy(request)
    assert not isinstance(answer, Problem), answer
    await pool.advance(1.0)


async def checkout(pool, client, count=1, **more):
    """Request seats, and return the grant or the denial code."""
    request = CheckoutRequest("cad", count, client=client, **more)
    _, answer = await pool.checkout(pool.leader, request)
    return answer if isinstance(answer, Authorization) else answer.code


async def by_a_policy(pool):
    await install_reservation(pool, 1, 10)


async def by_hours_that_begin(pool):
    now = pool.server(pool.leader).state.time_s // 3600 % 24
    await install_reservation(pool, 1, 10, f"  hours: {(now + 1) % 24}:00-{(now + 3) % 24}:00\n")
    for clock in pool.clocks.values():
        clock.set_wall(clock.wall() + HOUR_S)
    await pool.advance(12.0)


async def by_a_smaller_license(pool):
    await install_reservation(pool, 1, 6)
    await pool.install({"cad": 16})


async def by_retired_seats(pool):
    await install_reservation(pool, 1, 6)
    request = AllocationsRequest(-4)
    assert not isinstance(
        await pool.server(pool.leader).admin.change_handlers.add_or_retire_seats("cad", request),
        Problem,
    )


async def held_by_bob(pool, seats, change):
    """Let bob hold more than the unreserved seats while some seats are still free. Return his
    checkout.
    """
    await pool.install({"cad": 20})
    held = await checkout(pool, BOB, seats)
    await change(pool)
    await pool.advance(1.0)
    return held


@pytest.mark.parametrize(
    "change", [by_a_policy, by_hours_that_begin, by_a_smaller_license, by_retired_seats]
)
async def test_free_seats_go_only_to_users_with_a_reservation(pool, change):
    async with pool:
        held = await held_by_bob(pool, 12, change)
        free = pool.server(pool.leader).state.table.features["cad"].deployed - 12
        for number in range(free):
            assert await checkout(pool, BOB) == "limit_reached"
            assert isinstance(await checkout(pool, ANN, id=f"ann-{number}"), Authorization), number
        assert await checkout(pool, ANN) == "no_seats"
        await pool.checkin(pool.leader, held.token)
        assert isinstance(await checkout(pool, ANN), Authorization)


async def several(pool):
    request = CheckoutsRequest({"cad": 2, "sim": 1}, client=ANN)
    return (await pool.checkout_all(pool.leader, request))[0]


async def a_booking(pool):
    request = BookingRequest("4711", {"cad": 2}, HOUR_S, client=ANN)
    return (await pool.server(pool.leader).book(request))[0]


async def an_offline_seat(pool):
    request = OfflineRequest("cad", "lap7", ["id.1234", "board.5678"], 2, HOUR_S, client=ANN)
    return (await pool.server(pool.leader).take_offline(request))[0]


@pytest.mark.parametrize("take", [several, a_booking, an_offline_seat])
async def test_reserved_seats_are_available_to_every_kind_of_request(pool, take):
    async with pool:
        await held_by_bob(pool, 12, by_a_policy)
        await pool.install({"cad": 20, "sim": 3})
        assert await take(pool) == 201


async def test_dry_run_matches_a_checkout_under_a_reservation(pool):
    async with pool:
        await held_by_bob(pool, 12, by_a_policy)
        server = pool.server(pool.leader)
        for count, client in ((8, ANN), (9, ANN), (1, BOB)):
            check = await server.check("cad", count, "", client.user, client.host)
            granted = await checkout(pool, client, count)
            assert check.granted is isinstance(granted, Authorization), check.detail
            assert check.unused == (8 if client is ANN else 0)
            if check.granted:
                await pool.checkin(pool.leader, granted.token)
            else:
                assert check.reason == granted
            await pool.advance(1.0)  # Wait until the quota claim is released.


async def test_expired_checkout_is_reacquired_from_its_reservation(pool):
    async with pool:
        held = await held_by_bob(pool, 12, by_a_policy)
        seat = await checkout(pool, ANN)
        for _ in range(3):
            await pool.advance(30.0)
            await pool.heartbeat(pool.leader, held.token)
        (back,) = await pool.heartbeat(pool.leader, seat.token)
        assert back.status == "converted"
