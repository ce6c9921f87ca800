"""An uncounted feature has no limit, and otherwise behaves like any other."""

import asyncio

import pytest
from support.virtual.named_users import install, request_for, sign

from licraft.cli.why import summarize_availability
from licraft.schema.checkouts import Authorization
from licraft.testing import InProcessPool

TTL_S = 12.0


@pytest.fixture(name="pool")
def pool_fixture():
    return InProcessPool(ttl_s=TTL_S)


async def ask(pool, server, **more):
    return (await pool.checkout(server, request_for("ann", **more)))[1]


async def test_every_server_grants_any_number_without_a_commit(pool):
    async with pool:
        await pool.install({"cad": None})
        for name in pool.names * 20:
            assert pool.server(name).checkout(request_for("ann", count=10_000))[0] == 201


async def test_more_codes_do_not_add_to_no_limit(pool):
    async with pool:
        await install(pool, sign(pool, uncounted=True))
        seats = pool.server(pool.leader).state.table.features["cad"].entitled
        await install(pool, *[sign(pool, uncounted=True) for _ in range(3)], sign(pool, count=5))
        assert pool.server(pool.leader).state.table.features["cad"].entitled == seats


async def test_a_counted_license_that_follows_applies_to_the_seats_in_use(pool):
    async with pool:
        await pool.install({"cad": None})
        first, second = await ask(pool, "alpha", count=2), await ask(pool, "beta", count=2)
        await pool.install({"cad": 3})
        for name in pool.names:
            assert (await ask(pool, name)).code == "no_seats"
        assert (await pool.heartbeat("alpha", first.token))[0].status == "renewed"
        await pool.checkin("beta", second.token)
        assert isinstance(await ask(pool, "gamma", wait=5.0), Authorization)
        assert (await ask(pool, "beta")).code == "no_seats"


async def test_a_counted_code_for_a_newer_version_keeps_its_limit(pool):
    async with pool:
        codes = sign(pool, uncounted=True, version="1.0"), sign(pool, count=1, version="2.0")
        await install(pool, *codes)
        assert isinstance(await ask(pool, "alpha", version="1.0", count=500), Authorization)
        assert isinstance(await ask(pool, "beta", version="2.0", wait=5.0), Authorization)
        denial = await ask(pool, "gamma", version="2.0")
        assert "there is no limit up to 1.0" in denial.detail


async def test_the_others_go_on_when_a_server_fails(pool):
    async with pool:
        await pool.install({"cad": None})
        pool.crash("gamma")
        await pool.advance(3 * TTL_S)
        assert isinstance(await ask(pool, "beta", count=10_000), Authorization)


async def test_why_names_the_queue_if_an_earlier_request_waits_for_a_counted_code(pool):
    async with pool:
        codes = sign(pool, uncounted=True), sign(pool, count=3, options={"edition": "pro"})
        await install(pool, *codes)
        held = await ask(pool, "alpha", options=["edition=pro"], count=2)
        waiting = asyncio.create_task(
            ask(pool, "alpha", options=["edition=pro"], count=3, wait=30.0)
        )
        await pool.advance(1.0)
        check = await pool.server("alpha").check("cad", 1, "", "bob", "ws2", options="edition=pro")
        assert (check.granted, check.reason) == (False, "no_seats")
        assert summarize_availability(check) == (
            "No seat of cad: the remaining seats go to requests that are ahead in the queue."
        )
        await pool.checkin("alpha", held.token)
        assert isinstance(await waiting, Authorization)
