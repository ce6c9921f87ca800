"""When a server is removed, its clients move and its seats return to the pool, without double
grants.
"""

import pytest

from licraft.alerts.pool_alerts import collect_health_items
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerAnswer, ServerRequest
from licraft.testing import InProcessPool

LEASE_S, TTL_S, DRIFT = 3.0, 60.0, 0.01
# Until nobody may rely on what a server has granted: its last lease is over, then their time
# to live is. Both counted by the leader's clock, which may be slow.
RELIED_ON_S = (LEASE_S + TTL_S) * (1 + DRIFT)


async def checkout_seats(pool: InProcessPool, at: str, count: int) -> Authorization:
    status, seat = await pool.checkout(at, CheckoutRequest("cad", count=count))
    assert status == 201, seat
    assert isinstance(seat, Authorization)
    return seat


def servers(pool: InProcessPool, by: str = "alpha") -> dict[str, str]:
    return {view.name: view.state for view in pool.server(by).admin.views.pool_status().servers}


def free_seats(pool: InProcessPool) -> int:
    view = pool.server("alpha").admin.views.get_feature("cad")
    assert not isinstance(view, Problem)
    return view.free


async def remove(pool: InProcessPool, name: str, at: str) -> None:
    answer = await pool.server(at).admin.change_handlers.remove_server(name)
    assert isinstance(answer, ServerAnswer), answer
    assert (answer.name, answer.state) == (name, "removing")


@pytest.mark.parametrize("at", ["alpha", "beta", "gamma"])
async def test_unused_seats_of_a_leaving_server_are_free_at_once(at):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await checkout_seats(pool, "gamma", 4)
        await remove(pool, "gamma", at)
        await pool.until(lambda: pool.server("gamma").status() == "removing")
        status, refusal = await pool.checkout("gamma", CheckoutRequest("cad"))
        assert isinstance(refusal, Problem)
        assert (status, refusal.code) == (503, "draining")
        await pool.advance(1.0)
        # Six of its ten are in the free pool before it is down.
        assert free_seats(pool) == 6
        await checkout_seats(pool, "alpha", 26)


@pytest.mark.gate
async def test_held_seats_return_to_the_pool_only_after_their_checkouts_expire():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await checkout_seats(pool, "gamma", 10)
        await remove(pool, "gamma", "alpha")
        began_s = pool.now()
        while "gamma" in servers(pool):
            status, _ = await pool.checkout("beta", CheckoutRequest("cad", count=21))
            assert status == 409
            await pool.advance(0.5)
        # Its last renewal may have been proposed a third of a lease before.
        assert RELIED_ON_S - LEASE_S / 3 <= pool.now() - began_s <= RELIED_ON_S + 3.0
        await checkout_seats(pool, "beta", 21)
        assert pool.server("gamma").status() == "removed"
        assert pool.server("gamma").may_grant() is False


async def test_a_server_that_joins_leaves_or_drains_is_shown_once_as_planned_work():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await pool.server("alpha").admin.change_handlers.add_server(
            ServerRequest("delta", "http://d:1", "d:2")
        )
        await pool.server("alpha").admin.change_handlers.drain("gamma", on=True)
        await pool.advance(1.0)
        for name in ("alpha", "gamma"):
            found = collect_health_items(pool.server(name).admin.views.pool_status())
            assert sorted((c.code, c.about, c.severity) for c in found) == [
                ("server_draining", "gamma", "info"),
                ("server_joining", "delta", "info"),
            ]


async def test_a_server_that_is_being_removed_is_never_shown_as_down():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await checkout_seats(pool, "gamma", 10)
        await remove(pool, "gamma", "alpha")
        was_down = False
        while "gamma" in servers(pool):
            view, state = pool.server("alpha").admin.views.pool_status(), pool.server("alpha").state
            was_down = was_down or state.servers["gamma"].down_index > 0
            *alerts, advice = collect_health_items(view)
            assert advice.code == "two_servers"
            assert [alert.text for alert in alerts] == [
                "server gamma is being removed:"
                " it will leave the pool once no client relies on its seats"
            ]
            await pool.advance(0.5)
        assert was_down
        assert pool.server("alpha").admin.views.pool_status().trouble == []


async def test_a_client_of_a_server_that_leaves_keeps_its_seat_at_another():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        seat = await checkout_seats(pool, "gamma", 3)
        await remove(pool, "gamma", "beta")
        await pool.advance(LEASE_S)
        assert isinstance(await pool.heartbeat("gamma", seat.token), Problem)
        asked = await pool.heartbeat("beta", seat.token)
        assert isinstance(asked, list)
        assert asked[0].status == "confirm"
        down_index = asked[0].down_index or 0
        moved = await pool.heartbeat("beta", seat.token, confirm={asked[0].id: down_index})
        assert isinstance(moved, list)
        assert moved[0].status == "adopted"


@pytest.mark.gate
async def test_server_paused_during_its_removal_grants_nothing_when_it_resumes():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        await checkout_seats(pool, "gamma", 2)
        pool.pause("gamma")
        await remove(pool, "gamma", "alpha")
        await pool.until(lambda: "gamma" not in servers(pool), within_s=2 * RELIED_ON_S)
        await checkout_seats(pool, "beta", 30)
        pool.resume("gamma")
        for _ in range(40):
            status, _ = await pool.checkout("gamma", CheckoutRequest("cad"))
            assert status == 503
            await pool.advance(0.05)


@pytest.mark.gate
async def test_a_server_that_is_down_already_is_gone_as_soon_as_its_seats_are_reclaimed():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        pool.crash("gamma")
        await pool.until(lambda: servers(pool)["gamma"] == "down")
        await remove(pool, "gamma", "beta")
        await pool.until(lambda: "gamma" not in servers(pool), within_s=TTL_S + 5.0)
        assert free_seats(pool) == 10
        # If its process is started again, it is not a member of the pool.
        pool.start("gamma")
        await pool.advance(5.0)
        assert pool.server("gamma").status() == "joining"
        readiness = pool.server("gamma").admin.views.readiness()
        assert (readiness.ready, readiness.state) == (False, "joining")
        status, _ = await pool.checkout("gamma", CheckoutRequest("cad"))
        assert status == 503


@pytest.mark.gate
async def test_new_leader_continues_a_removal():
    async with InProcessPool(4) as pool:
        await pool.install({"cad": 40})
        await remove(pool, "delta", "beta")
        await pool.advance(10.0)
        pool.crash(pool.leader)
        left = pool.running[0]
        await pool.until(lambda: "delta" not in servers(pool, left), within_s=3 * RELIED_ON_S)
