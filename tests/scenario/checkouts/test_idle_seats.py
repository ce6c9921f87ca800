"""No server keeps more than half of a feature's unused seats, unless an administrator says so."""

import pytest
from support.virtual.scenario_helpers import allocated, count_committed, must_checkout
from support.virtual.sites import Company

from licraft.core.log.commands import Release, SetBorrowing, SetDistribution
from licraft.core.seats.borrow_types import BorrowingLimits
from licraft.schema.servers import ServerRequest
from licraft.testing import InProcessPool

QUIET_S = 10.0


async def drag_seats(pool, server, count):
    await pool.checkin(server, await must_checkout(pool, server, count))
    await pool.advance(QUIET_S)


def list_advice(pool):
    return pool.server("beta").admin.views.pool_status().advice


@pytest.mark.parametrize(
    ("seats", "expected"),
    [(1, {"free": 1}), (2, {"beta": 1, "free": 1}), (9, {"beta": 4, "free": 5})],
)
async def test_a_server_returns_what_exceeds_half_of_the_unused_seats(seats, expected):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": seats})
        await drag_seats(pool, "beta", seats)
        assert allocated(pool) == expected
        assert list_advice(pool) == []
        latest = pool.server("alpha").activity.transfers.list_recent(lambda _: "seat").transfers[0]
        assert latest.why == "beta had more than half of the unused seats"


async def test_the_use_at_other_servers_counts():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 9})
        for name in ("alpha", "beta"):
            await must_checkout(pool, name, 3)
        await pool.advance(QUIET_S)
        assert allocated(pool) == {"alpha": 3, "beta": 3, "gamma": 1, "free": 2}


async def test_an_evenly_loaded_pool_and_a_short_lull_commit_nothing():
    async with InProcessPool(3, threshold=1.0) as pool:
        await pool.install({"cad": 30})
        index = pool.log.index
        for _ in range(5):
            tokens = {name: await must_checkout(pool, name, 10) for name in ("alpha", "beta")}
            await pool.advance(2)
            for name, token in tokens.items():
                await pool.checkin(name, token)
            await pool.advance(QUIET_S)
        assert count_committed(pool, Release, index) == 0


@pytest.mark.parametrize(("servers", "down"), [(1, ()), (2, ()), (3, ("gamma",))])
async def test_a_pool_that_survives_no_failure_leaves_its_seats_in_place(servers, down):
    async with InProcessPool(servers) as pool:
        await pool.install({"cad": 2})
        for name in down:
            pool.crash(name)
        await pool.advance(5)
        await drag_seats(pool, "alpha", 2)
        assert allocated(pool) == {"alpha": 2}


@pytest.mark.parametrize(
    "setting",
    [
        SetDistribution("cad", (("beta", 7),)),
        SetBorrowing("cad", "beta", BorrowingLimits(floor=7)),
    ],
    ids=["distribution", "floor"],
)
async def test_an_administrators_setting_wins_and_the_status_gives_its_price(setting):
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 9})
        await pool.server("alpha").proposer.submit(setting)
        await pool.advance(1)
        await drag_seats(pool, "beta", 9)
        assert allocated(pool) == {"beta": 7, "free": 2}
        (advice,) = list_advice(pool)
        assert advice.startswith("a failure of beta would block")
        assert advice.endswith("7 of 9 for cad")


async def test_a_server_that_may_not_borrow_keeps_its_seats():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 1})
        off = SetBorrowing("cad", "", BorrowingLimits(enabled=False))
        await pool.server("alpha").proposer.submit(off)
        await pool.advance(QUIET_S)
        assert allocated(pool) == {"alpha": 1}
        assert "1 of 1 for cad" in list_advice(pool)[0]


async def test_new_servers_get_their_share_of_the_unused_seats():
    async with InProcessPool(1, raft=True) as pool:
        await pool.install({"cad": 11})
        await must_checkout(pool, "alpha", 2)
        for name in ("beta", "gamma"):
            request = ServerRequest(name, f"http://{name}.invalid:7700", f"{name}.invalid:7800")
            await pool.server("alpha").admin.change_handlers.add_server(request)
            pool.join(name)
            await pool.until(pool.serving)
            await pool.advance(1)
        assert allocated(pool) == {"alpha": 5, "beta": 3, "gamma": 3}


async def test_the_idle_seats_of_thousands_of_features_return_in_few_entries():
    async with InProcessPool(3, tick_s=0.5) as pool:
        await pool.install({f"f{number}": 1 for number in range(2_500)})
        index = pool.log.index
        await pool.advance(QUIET_S)
        features = pool.server("beta").state.table.features.values()
        assert sum(seats.free for seats in features) == 2_500
        assert pool.log.index - index < 100


async def test_a_site_grants_its_last_seat_without_its_parent_and_one_server():
    async with Company() as company:
        lyon = await company.add_site(servers=3, floor=1, cap=1)
        await drag_seats(lyon, "beta", 1)
        for name in company.parent.running:
            company.parent.crash(name)
        lyon.crash("beta")
        began_s = lyon.now()
        await company.hold(lyon, server="gamma")
        assert lyon.now() - began_s < 5


async def test_a_parent_leases_its_last_seat_after_a_failure():
    async with Company({"cad": 1}, servers=3) as company:
        lyon = await company.add_site()
        await drag_seats(company.parent, "beta", 1)
        company.parent.crash("beta")
        began_s = lyon.now()
        await company.hold(lyon, wait=5.0)
        assert lyon.now() - began_s < 5
