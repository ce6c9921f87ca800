"""Callers share one status, which never hides their own change or shows what they may not see."""

from unittest.mock import patch

from support.virtual.api_administrator import Administrator
from support.virtual.scenario_helpers import must_checkout

from licraft.alerts.alerts import make_alert
from licraft.server.admin.views.shared_status import MAX_AGE_S


async def read(person):
    reply = await person.send("GET /v1/pool")
    assert reply.status == 200, reply.body
    return reply.body


async def test_callers_share_the_status_and_each_gets_their_own_part(pool):
    async with pool:
        await pool.install({"cad": 9})
        ann = Administrator(pool, "alpha", "ann")
        await ann.send("PUT /v1/pool", {"public": True})
        checks = pool.server("alpha").admin.health_checks
        with patch.object(checks, "current_advice", wraps=checks.current_advice) as builds:
            views = [await read(ann.using(token)) for token in ("admin", "", "client", "admin")]
        assert builds.call_count == 1
        assert [bool(view["servers"][0].get("peer")) for view in views] == [True, False, True, True]
        assert views[0] == views[3]


async def test_the_status_shows_a_checkout_and_a_checkin_at_once(pool):
    async with pool:
        await pool.install({"cad": 90})
        await pool.advance(2)
        server, ann = pool.server("alpha"), Administrator(pool, "alpha", "ann")
        index, before = server.state.index, await read(ann)
        token = await must_checkout(pool, "alpha")
        during = await read(ann)
        await pool.checkin("alpha", token)
        views = before, during, await read(ann)
        assert [view["servers"][0]["in_use"] for view in views] == [0, 1, 0]
        assert server.state.index == index


async def test_the_status_shows_a_change_through_another_server(pool):
    async with pool:
        here, there = Administrator(pool, "alpha", "ann"), Administrator(pool, "beta", "ann")
        await read(here)
        started_s = pool.now()
        index = (await there.set_contact("Bob")).body["applied_index"]
        await pool.server("alpha").admin.views.wait_for_index(index)
        assert (await read(here))["contact"] == "Bob"
        assert pool.now() - started_s < MAX_AGE_S


async def test_a_local_alert_appears_after_any_change_or_a_moment(pool):
    async with pool:
        await pool.advance(1)
        server, ann = pool.server("alpha"), Administrator(pool, "alpha", "ann")
        alert = make_alert("pool_restored", "a file has changed", saved="2027-01-01T00:00:00Z")
        await read(ann)
        index = server.state.index
        server.admin.health_checks.set_file_alerts([alert])
        assert alert.text not in str(await read(ann))
        await ann.send("PUT /v1/pool", {"contacts": {"unknown": "Bob"}})
        assert alert.text in str(await read(ann))
        assert server.state.index == index

        server.admin.health_checks.set_file_alerts([])
        with patch.object(server.clock, "now", return_value=server.clock.now() + MAX_AGE_S + 0.01):
            assert alert.text not in str(await read(ann))
