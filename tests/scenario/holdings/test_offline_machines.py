"""An offline seat is bound to the machine that checked it out. No other machine gets a ticket for
it.
"""

import asyncio

import pytest

from licraft.offline.ticket import parse_ticket
from licraft.schema.checkouts import ClientInfo
from licraft.schema.offline import OfflineRenewal, OfflineRequest, OfflineReturn
from licraft.schema.problems import Problem
from licraft.server.checkout.offline import OfflineCheckoutHandler

DAY_S = 86_400.0
LAP7 = ["name.lap7", "system.12", "board.34", "disk.56", "card.78"]
REPAIRED = [*LAP7[:3], "disk.new", "card.new"]
OTHER = ["name.ws12", "system.aa", "board.bb", "disk.cc", "card.dd"]


async def checkout_offline(pool, machine, server="", id="lap", user="ann"):
    request = OfflineRequest("cad", id, machine, client=ClientInfo(user=user, host="lap7"))
    return await pool.server(server or pool.leader).take_offline(request)


async def renew(pool, key, machine, server=""):
    request = OfflineRenewal(key, machine, 2 * DAY_S)
    return await pool.server(server or pool.leader).renew_offline("lap", request)


def ticket(seat):
    return parse_ticket(seat.ticket)[0]


def offline_count(pool):
    return pool.server(pool.leader).state.table.features["cad"].pool_held


async def test_repeated_request_gets_the_seat_only_for_the_same_machine(pool):
    async with pool:
        await pool.install({"cad": 5})
        _, seat = await checkout_offline(pool, LAP7)
        for server in pool.running:
            status, again = await checkout_offline(pool, LAP7, server)
            assert (status, ticket(again).key) == (200, ticket(seat).key)
            status, problem = await checkout_offline(pool, OTHER, server)
            assert (status, problem.code) == (400, "invalid_request")
        assert offline_count(pool) == 1


async def test_a_renewal_is_for_the_machine_that_took_the_seat(pool):
    async with pool:
        await pool.install({"cad": 5})
        key = ticket((await checkout_offline(pool, LAP7))[1]).key
        refused = await renew(pool, key, OTHER)
        assert (refused.status, refused.code) == (403, "excluded")
        assert "checked out on another machine" in refused.detail
        assert ticket(await renew(pool, key, LAP7)).machine == LAP7


async def test_successive_repairs_cannot_move_a_seat_to_another_machine(pool):
    """Each repair keeps most of the previous parts, but in the end no original part is left."""
    async with pool:
        await pool.install({"cad": 5})
        key = ticket((await checkout_offline(pool, LAP7))[1]).key
        assert ticket(await renew(pool, key, REPAIRED)).machine == LAP7
        assert (await renew(pool, key, [*REPAIRED[2:], *OTHER[:2]])).code == "excluded"
        padded = [*LAP7[:3], *OTHER]
        assert ticket(await renew(pool, key, padded)).machine == LAP7
        assert ticket((await checkout_offline(pool, padded))[1]).machine == LAP7


@pytest.mark.production_tick
async def test_the_same_request_twice_at_once_gets_the_same_seat(pool):
    """The requests go to one server or to all servers, and compete for the last seat."""
    async with pool:
        await pool.install({"cad": 1})
        for id, servers in (("one", [pool.leader] * 3), ("all", pool.running)):
            answers = await asyncio.gather(
                *(checkout_offline(pool, LAP7, name, id) for name in servers)
            )
            assert sorted(status for status, _ in answers) == [200, 200, 201]
            (key,) = {ticket(seat).key for _, seat in answers}
            assert offline_count(pool) == 1
            await pool.server(pool.leader).clients.offline.check_in(id, OfflineReturn(key))
            await pool.until(lambda: offline_count(pool) == 0)


async def test_cancelled_request_succeeds_when_it_is_retried(pool):
    async with pool:
        await pool.install({"cad": 1})
        for pause_s in (0.0, 0.001, 0.01, 0.05):
            id = f"lap{pause_s}"
            first = asyncio.ensure_future(checkout_offline(pool, LAP7, id=id))
            await asyncio.sleep(pause_s)
            first.cancel()
            status, seat = await checkout_offline(pool, LAP7, id=id)
            assert status in (200, 201)
            await pool.server(pool.leader).clients.offline.check_in(
                id, OfflineReturn(ticket(seat).key)
            )


async def test_machine_fingerprint_is_never_disclosed(pool):
    async with pool:
        await pool.install({"cad": 1})
        await checkout_offline(pool, LAP7)
        server = pool.server(pool.leader)
        await pool.advance(5.0)
        check = await server.check(feature="cad", count=1, version="", user="bob", host="ws1")
        assert "offline until" in check.detail
        assert "for ann" in check.detail
        told = [
            server.clients.offline.list_seats(),
            check,
            server.admin.views.get_feature("cad"),
            server.admin.views.list_features(),
            server.admin.views.pool_status(),
        ]
        told += [server.admin.views.list_audit_records(0), list(server.events.events_after(0))]
        assert not any(trait in str(told) for trait in LAP7)


async def test_seat_issued_by_an_older_release_is_bound_to_the_first_machine_that_renews_it(
    pool, monkeypatch
):
    """Release 0.2 did not store the machine."""
    monkeypatch.setattr(OfflineCheckoutHandler, "_encode_fingerprint", lambda *_: "")
    async with pool:
        await pool.install({"cad": 5})
        key = ticket((await checkout_offline(pool, LAP7))[1]).key
        assert pool.server(pool.leader).state.pool_held["lap"].held_for == ""
        monkeypatch.undo()
        assert (await checkout_offline(pool, LAP7))[0] == 400, "it may be anybody's"
        answers = await asyncio.gather(
            renew(pool, key, LAP7, "alpha"), renew(pool, key, OTHER, "beta")
        )
        (seat,) = [answer for answer in answers if not isinstance(answer, Problem)]
        (refused,) = [answer for answer in answers if isinstance(answer, Problem)]
        assert refused.code == "excluded"
        assert (await checkout_offline(pool, ticket(seat).machine))[0] == 200
