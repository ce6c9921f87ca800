"""Seats that are checked out for offline use stay unavailable to others, even after failures."""

import pytest
from support.virtual.scenario_helpers import fate_of

from licraft.core.log.commands import EndOfflineCheckout
from licraft.offline.ticket import parse_ticket
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn, OfflineSeat
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.testing import InProcessPool
from licraft.testing.shared_log import late

DAY_S = 86_400.0
MACHINE = ["id.1234", "board.5678"]


@pytest.fixture(name="pool")
def pool_fixture():
    """A pool that trusts wall-clock jumps immediately."""
    return InProcessPool(wall_believed_after_s=0.0)


async def pass_days(pool, days):
    """Advance all wall clocks by `days`, and give the servers time to react."""
    for clock in pool.clocks.values():
        clock.set_wall(clock.wall() + days * DAY_S)
    await pool.advance(12.0)


async def checkout_offline(pool, server, user="ann", count=1, days=2.0, id="lap7"):
    request = OfflineRequest(
        "cad", id, MACHINE, count, days * DAY_S, client=ClientInfo(user=user, host="lap7")
    )
    return await pool.server(server).take_offline(request)


async def checkout(pool, server, count=1):
    status, _ = await pool.checkout(server, CheckoutRequest("cad", count))
    return status == 201


def seats(pool):
    (server,) = pool.running[:1]
    feature = pool.server(server).state.table.features["cad"]
    return feature.pool_held, feature.deployed


async def test_offline_seat_stays_checked_out_until_it_expires_even_if_all_servers_restart(pool):
    async with pool:
        await pool.install({"cad": 3})
        status, seat = await checkout_offline(pool, pool.leader, count=2)
        assert status == 201
        ticket, _, _ = parse_ticket(seat.ticket)
        assert (ticket.feature, ticket.count, ticket.user) == ("cad", 2, "ann")
        assert ticket.until - ticket.taken == 2 * DAY_S
        for name in list(pool.running):
            pool.crash(name)
        for name in ("alpha", "beta", "gamma"):
            pool.start(name)
        await pool.until(pool.serving)
        assert seats(pool) == (2, 3)
        assert await checkout(pool, pool.leader)
        assert not await checkout(pool, pool.leader)
        await pass_days(pool, 2)
        assert seats(pool) == (2, 3), "its holder's clock may be slower"
        await pass_days(pool, 0.05)
        assert seats(pool) == (0, 3)
        assert await checkout(pool, pool.leader, count=2)


async def test_offline_seat_can_be_checked_in_early_at_any_server_with_its_key(pool):
    async with pool:
        await pool.install({"cad": 1})
        _, seat = await checkout_offline(pool, pool.running[0])
        key = parse_ticket(seat.ticket)[0].key
        other = pool.server(pool.running[-1])
        refused = await other.clients.offline.check_in("lap7", OfflineReturn("guess"))
        assert refused.code == "not_found"
        assert seats(pool) == (1, 1)
        assert await other.clients.offline.check_in("lap7", OfflineReturn(key)) is None
        assert await other.clients.offline.check_in("lap7", OfflineReturn(key)) is None, (
            "asked again"
        )
        await pool.advance(0.5)
        assert seats(pool) == (0, 1)
        assert await checkout(pool, pool.running[0])


async def test_offline_checkout_is_idempotent(pool):
    async with pool:
        await pool.install({"cad": 5})
        first, second = pool.running[0], pool.running[1]
        _, seat = await checkout_offline(pool, first)
        status, again = await checkout_offline(pool, second)
        assert (status, again.until) == (200, seat.until)
        status, problem = await checkout_offline(pool, second, user="bob")
        assert (status, problem.code) == (400, "invalid_request")
        assert seats(pool)[0] == 1


async def test_booked_seats_cannot_be_checked_out_offline(pool):
    async with pool:
        await pool.install({"cad": 1})
        ann = ClientInfo(user="ann", host="lap7")
        booked = BookingRequest("4711", {"cad": 1}, 3600.0, client=ann)
        status, _ = await pool.server(pool.leader).book(booked)
        assert status == 201
        (id,) = pool.server(pool.leader).state.pool_held
        status, problem = await checkout_offline(pool, pool.leader, id=id)
        assert (status, problem.code) == (400, "invalid_request")


async def test_shared_seat_is_not_used_for_an_offline_checkout(pool):
    """Other clients are using the shared seat, so the offline machine gets its own."""
    async with pool:
        await pool.install({"cad": 2}, options={"share": "user,host"})
        ann = ClientInfo(user="ann", host="lap7")
        for _ in range(2):
            assert (await pool.checkout(pool.leader, CheckoutRequest("cad", client=ann)))[0] == 201
        assert (await checkout_offline(pool, pool.leader))[0] == 201
        await pool.advance(1.0)
        assert seats(pool) == (1, 2)
        assert not await checkout(pool, pool.leader)


async def test_renewal_extends_an_offline_checkout_but_never_shortens_it(pool):
    async with pool:
        await pool.install({"cad": 1})
        _, seat = await checkout_offline(pool, pool.leader, days=2)
        key = parse_ticket(seat.ticket)[0].key
        await pass_days(pool, 1)
        server = pool.server(pool.leader)
        shorter = await server.renew_offline("lap7", OfflineRenewal(key, MACHINE, 3600.0))
        assert shorter.until == seat.until
        longer = await server.renew_offline("lap7", OfflineRenewal(key, MACHINE, 3 * DAY_S))
        assert longer.until > seat.until
        await pass_days(pool, 2)
        assert seats(pool) == (1, 1)


async def test_a_lost_machine_is_written_off_and_still_shown(pool):
    async with pool:
        await pool.install({"cad": 1})
        await checkout_offline(pool, pool.leader)
        server = pool.server(pool.leader)
        REQUESTER.set(AdminRequester("admin", "10.0.0.1"))
        assert await server.admin.change_handlers.write_off_offline_seats("lap7") is None
        assert isinstance(
            await server.admin.change_handlers.write_off_offline_seats("nobody"), Problem
        )
        assert await checkout(pool, pool.leader)
        (view,) = server.clients.offline.list_seats().seats
        assert view.written_off == 1
        assert any(
            "1 seat of cad" in line and "written off" in line for line in alert_texts(server)
        )
        assert "written off" in server.admin.views.list_audit_records(0).records[0].what
        await pass_days(pool, 3)
        assert server.clients.offline.list_seats().seats == []


def alert_texts(server):
    return server.admin.views.pool_status().trouble


RULES = """
number: 1
rules:
- offline: cad
  for: bob
  time: 0
- offline: cad
  for: everyone
  time: 3d
  together: 2
"""


@pytest.mark.parametrize("hours", ["", "  hours: 11:00-23:00\n"])
async def test_offline_checkout_can_be_renewed_in_closed_hours_but_not_if_permanently_denied(
    pool, hours
):
    """Closed hours do not block a renewal, but a permanent `deny` rule does."""
    async with pool:
        await pool.install({"cad": 9})
        _, seat = await checkout_offline(pool, "alpha")
        text = f"number: 1\nrules:\n- deny: cad\n  for: everyone\n{hours}"
        await pool.server("alpha").admin.change_handlers.install_policy(
            PolicyRequest(text, anyway=True)
        )
        await pool.advance(1.0)
        assert (await checkout_offline(pool, "alpha", id="new"))[1].code == "excluded"
        renewal = OfflineRenewal(parse_ticket(seat.ticket)[0].key, MACHINE, 3 * DAY_S)
        answer = await pool.server("alpha").renew_offline(seat.id, renewal)
        assert isinstance(answer, OfflineSeat) == bool(hours), answer


async def test_policy_limits_offline_checkouts_by_user_duration_and_count(pool):
    async with pool:
        await pool.install({"cad": 9})
        await pool.server(pool.leader).admin.change_handlers.install_policy(PolicyRequest(RULES))
        await pool.advance(1.0)
        _, refused = await checkout_offline(pool, pool.leader, user="bob")
        assert refused.code == "excluded"
        _, refused = await checkout_offline(pool, pool.leader, days=4)
        assert refused.code == "limit_reached"
        assert (
            "limited to 3d by `offline cad for everyone: 3d, 2 together` in line 7"
            in refused.detail
        )
        assert (await checkout_offline(pool, pool.running[0], id="one"))[0] == 201
        assert (await checkout_offline(pool, pool.running[1], id="two"))[0] == 201
        status, refused = await checkout_offline(pool, pool.running[2], id="three")
        assert (status, refused.code) == (403, "limit_reached")
        await pool.advance(1.0)
        assert seats(pool) == (2, 9)
        assert await checkout(pool, pool.running[2], count=7), "the refused seat is free again"


async def test_an_undecided_checkout_says_so_and_its_retry_fails_over(pool):
    async with pool:
        await pool.install({"cad": 9})
        pool.log.isolate("gamma")
        for code in ("outcome_unknown", "no_quorum"):
            _, error = await checkout_offline(pool, "gamma", id="one")
            assert (error.code, "may still take effect" in error.detail) == (code, True)
        assert (await checkout_offline(pool, "alpha", id="one"))[0] == 201


async def test_a_return_that_may_still_commit_is_not_reported_as_failed(pool):
    """After `no_quorum`, the machine would go on using a seat that the pool then frees."""
    async with pool:
        await pool.install({"cad": 1})
        _, seat = await checkout_offline(pool, "alpha")
        request = OfflineReturn(parse_ticket(seat.ticket)[0].key)
        pool.log.isolate("gamma")
        await pool.advance(10.0)
        assert (
            await pool.server("gamma").clients.offline.check_in(seat.id, request)
        ).code == "no_quorum"
        pool.log.heal()
        await pool.advance(10.0)
        assert seats(pool) == (1, 1)
        pool.log.fate = fate_of(EndOfflineCheckout, late(8.0))
        unsure = await pool.server("alpha").clients.offline.check_in(seat.id, request)
        assert unsure.code == "outcome_unknown"
        await pool.advance(10.0)
        assert seats(pool) == (0, 1)
