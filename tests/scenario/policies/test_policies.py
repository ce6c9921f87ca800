"""A policy that is installed at one server applies at all servers, and survives restarts."""

import pytest

from licraft.schema.checkouts import CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.checkout.eligibility.policy_evaluator import CLIENT_ADDRESS
from licraft.testing import InProcessPool

POLICY = """
number: {number}
rules:
- allow: cad
  for: =Ann
- deny: cad
  for: everyone
  {say}
"""


async def request_seat(pool: InProcessPool, server: str, user: str, id: str | None = None):
    request = CheckoutRequest("cad", client=ClientInfo("c1", user, "ws12"), id=id)
    return await pool.checkout(server, request)


async def install(pool: InProcessPool, number: int = 1, say: str = "", at: str | None = None):
    request = PolicyRequest(POLICY.format(number=number, say=say))
    return await pool.server(at or pool.leader).admin.change_handlers.install_policy(request)


async def test_every_server_denies_users_that_the_policy_excludes(pool):
    async with pool:
        await pool.install({"cad": 9})
        assert (await install(pool, at=pool.running[-1])).number == 1
        await pool.advance(1.0)
        for name in pool.running:
            status, refused = await request_seat(pool, name, "bob")
            assert (status, refused.code) == (403, "excluded")
            assert "closed to bob by line 6 of policy 1, `deny cad for everyone`" in refused.detail
            assert (await request_seat(pool, name, "Ann"))[0] == 201


async def test_existing_holder_keeps_its_seat_under_a_new_policy(pool):
    async with pool:
        await pool.install({"cad": 9})
        server = pool.leader
        _, seat = await request_seat(pool, server, "bob", id="mine")
        await install(pool)
        (renewed,) = await pool.heartbeat(server, seat.token)
        assert renewed.status == "renewed"
        status, again = await request_seat(
            pool, server, "bob", id="mine"
        )  # A retry after a lost response.
        assert (status, again.token) == (200, seat.token)


async def test_a_restarted_server_knows_the_policy(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool)
        await pool.advance(1.0)
        name = next(name for name in pool.running if name != pool.leader)
        pool.crash(name)
        pool.start(name)
        await pool.until(pool.serving, "it serves again")
        assert (await request_seat(pool, name, "bob"))[0] == 403


async def test_only_a_greater_number_replaces_a_policy(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool, 2)
        assert (await install(pool, 2)).number == 2  # The same again changes nothing.
        older = await install(pool, 2, say="say: ask Ann")
        assert isinstance(older, Problem)
        assert "policy 2 is already installed: compare it with the new policy" in older.detail
        assert (await install(pool, 3, say="say: ask Ann")).number == 3
        assert (await request_seat(pool, pool.leader, "bob"))[1].detail.endswith(": ask Ann")


async def test_denial_points_out_a_name_that_differs_only_in_capitalization(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool)
        detail = (await request_seat(pool, pool.leader, "ann"))[1].detail
        assert detail.endswith(
            "line 4 allows `=Ann`, which differs from ann only in capitalization"
        )


async def test_dry_run_applies_the_policy(pool):
    async with pool:
        await pool.install({"cad": 9})
        await install(pool)
        server = pool.server(pool.leader)
        check = await server.check("cad", 1, "", "bob", "ws12")
        assert (check.granted, check.reason) == (False, "excluded")
        assert (await server.check("cad", 1, "", "Ann", "ws12")).granted


async def test_policy_that_denies_everyone_requires_confirmation(pool):
    async with pool:
        await pool.install({"cad": 9})
        text = "number: 1\nrules:\n- deny: cad\n  for: everyone\n"
        server = pool.server(pool.leader)
        refused = await server.admin.change_handlers.install_policy(PolicyRequest(text))
        assert "line 3: nobody at all can use cad" in refused.detail
        assert (
            await server.admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
        ).number == 1


async def test_ambiguous_policy_requires_confirmation_and_raises_an_alert(pool):
    """Once the policy is installed, every server gives the ambiguous words their established
    meaning.
    """
    text = "number: 1\nrules:\n- deny: cad\n  for: lab\n  days: mon\u2013sun\ngroups: {lab: bob}\n"
    async with pool:
        await pool.install({"cad": 9})
        server = pool.server(pool.leader)
        refused = await server.admin.change_handlers.install_policy(PolicyRequest(text))
        assert (refused.status, "write `group lab`" in refused.detail) == (409, True)
        assert (
            await server.admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
        ).number == 1
        await pool.advance(1.0)
        for name in pool.running:
            assert (await request_seat(pool, name, "bob"))[0] == 201
            [line] = [
                line
                for line in pool.server(name).admin.views.pool_status().trouble
                if "policy" in line
            ]
            assert line.startswith("policy 1, line 3: `lab` is read as a user name")
            assert line.endswith(", and 1 more")


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize("whom", ["project moon", "display tty7", "address 10.1.0.0/16"])
async def test_a_limit_by_origin_keeps_its_count_under_the_next_policy(pool, whom, fails_over):
    async def install_limit(number):
        text = f"number: {number}\nrules:\n- {{limit: cad, for: {whom}, together: 2}}"
        changes = pool.server("alpha").admin.change_handlers
        assert (await changes.install_policy(PolicyRequest(text))).number == number
        await pool.advance(2.0)

    async def check_out(server):
        client = ClientInfo(user="ann", project="moon", display="tty7")
        before = CLIENT_ADDRESS.set("10.1.2.3")
        try:
            return (await pool.checkout(server, CheckoutRequest("cad", client=client)))[1]
        finally:
            CLIENT_ADDRESS.reset(before)

    async with pool:
        await pool.install({"cad": 9})
        await install_limit(1)
        seat = await check_out("beta")
        if fails_over:
            pool.crash("beta")
            await pool.advance(5.0)
            (asked,) = await pool.heartbeat("gamma", seat.token)
            confirm = {asked.id: asked.down_index}
            (moved,) = await pool.heartbeat("gamma", seat.token, confirm=confirm)
            assert moved.token
        await install_limit(2)
        assert not isinstance(await check_out("alpha"), Problem)
        assert getattr(await check_out("gamma"), "code", "granted") == "limit_reached"
