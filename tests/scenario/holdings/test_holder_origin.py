"""Rules for a project, display or address keep applying to bookings and offline seats."""

from contextlib import asynccontextmanager

import pytest

from licraft.core.pool.backup import extract_backup
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingChange, BookingRequest
from licraft.schema.checkouts import ClientInfo
from licraft.schema.offline import OfflineRenewal, OfflineRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.testing import InProcessPool
from licraft.util.clock import format_timestamp

ANN = ClientInfo(user="ann", host="laptop", project="bridge", display="console")
MACHINE, DAY_S = ["id.1", "board.2"], 86_400.0

pytestmark = pytest.mark.parametrize(
    "subject", ["project bridge", "display console", "address 10.1.2.0/24"]
)


async def install_policy(pool, subject, number):
    text = f"""
        number: {number}
        rules:
        - {{allow: cad, for: {subject}}}
        - {{deny: cad, for: everyone}}
        - {{limit: cad, for: {subject}, together: 3}}
        - {{offline: cad, for: {subject}, time: 2d}}
    """
    await pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(text))
    await pool.advance(2)
    assert pool.server("beta").state.policy.number == number


@asynccontextmanager
async def run_pool(subject):
    async with InProcessPool() as pool:
        await pool.install({"cad": 20})
        await install_policy(pool, subject, 1)
        CLIENT_ADDRESS.set("10.1.2.3")
        yield pool, pool.server("beta")


async def test_a_booking_starts_and_grows_within_its_limit(subject):
    async with run_pool(subject) as (pool, server):
        begins = format_timestamp(server.state.time_s + 5)
        await server.book(BookingRequest("now", {"cad": 1}, DAY_S, client=ANN))
        await server.book(BookingRequest("later", {"cad": 1}, DAY_S, client=ANN, begins=begins))
        CLIENT_ADDRESS.set("10.9.9.9")
        await pool.advance(10)
        assert server.state.bookings["later"].is_held

        def grow(count):
            change = BookingChange({"cad": count}, client=ClientInfo(user="ann"))
            return server.change_booking("now", change)

        assert (await grow(2))[0] == 200
        assert (await grow(3))[1].code == "limit_reached"
        await install_policy(pool, subject, 2)
        assert (await grow(3))[1].code == "limit_reached"
        backup = extract_backup(server.state)
        saved = [*backup.bookings.values(), *backup.pool_held.values()]
        assert [each.origin.project for each in saved] == ["bridge"] * 4


async def test_an_offline_seat_is_renewed_for_the_time_that_its_rule_allows(subject):
    async with run_pool(subject) as (_, server):
        _, seat = await server.take_offline(
            OfflineRequest("cad", "s", MACHINE, 1, DAY_S, client=ANN)
        )
        renewal = OfflineRenewal(parse_ticket(seat.ticket)[0].key, MACHINE, 20 * DAY_S)
        until = format_timestamp(server.state.time_s + 2 * DAY_S)
        assert (await server.renew_offline("s", renewal)).until == until
