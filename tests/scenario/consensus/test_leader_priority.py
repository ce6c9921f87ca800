"""An administrator changes the leader priority list permanently."""

from copy import deepcopy

import msgspec
import pytest

from licraft.core.codec import decode_state, encode_state
from licraft.core.log.commands import RemoveServer
from licraft.schema.audit import parse_audit_change
from licraft.schema.checkouts import CheckoutRequest
from licraft.schema.servers import ServerList, ServerRequest
from licraft.server.consensus.admin_identity import REQUESTER, AdminRequester
from licraft.server.leader import HANDBACK_S
from licraft.testing import InProcessPool


def handlers(pool, at="beta"):
    return pool.server(at).admin.change_handlers


async def set_priority(pool, *names):
    return await handlers(pool).set_leader_priority(names)


def shown(pool, at="beta"):
    return pool.server(at).admin.views.pool_status().leader_priority


async def list_in_grant(pool):
    _, grant = await pool.checkout("beta", CheckoutRequest("cad"))
    return msgspec.json.decode(msgspec.json.encode(grant.servers), type=ServerList)


async def test_clients_and_leadership_follow_the_new_order():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 30})
        before = await list_in_grant(pool)
        REQUESTER.set(AdminRequester("ann", "10.0.0.9"))
        assert (await set_priority(pool, "gamma")).leader_priority == ["gamma", "alpha", "beta"]
        after = await list_in_grant(pool)
        assert [entry.name for entry in after.list] == ["alpha", "gamma", "beta"]
        assert after.version > before.version
        await pool.advance(HANDBACK_S + 2)
        assert pool.leader == "gamma"
        assert (await set_priority(pool, "beta")).leader_priority == ["beta", "gamma", "alpha"]
        record = pool.server("beta").state.audit.recent[-1]
        assert record.before == "priority gamma+alpha+beta"
        assert record.after == "priority beta+gamma+alpha"
        change = parse_audit_change(record.who, record.what, record.outcome)
        assert (change.action, change.params) == ("set_leader_priority", {"servers": "beta"})


async def test_seats_are_divided_as_before():
    async with InProcessPool(3) as pool:
        await pool.install({"cad": 10})
        await pool.advance(2)
        state = pool.server("beta").state
        table = deepcopy(state.table)
        await set_priority(pool, "gamma", "beta")
        await pool.advance(2 * HANDBACK_S)
        assert state.table == table
        assert decode_state(encode_state(state)) == state
        await pool.install({"cad": 10, "sim": 10})
        assert state.table.features["sim"].allocations == {"alpha": 4, "beta": 3, "gamma": 3}


async def test_the_later_of_a_chosen_leader_and_a_new_order_applies():
    async with InProcessPool(3) as pool:
        await handlers(pool).set_leader("beta")
        assert shown(pool) == ["alpha", "beta", "gamma"]
        await set_priority(pool, "gamma")
        await pool.advance(HANDBACK_S + 2)
        assert pool.leader == "gamma"
        await handlers(pool).set_leader("beta")
        await pool.advance(2 * HANDBACK_S)
        assert pool.leader == "beta"


async def test_a_server_that_is_first_again_waits_the_whole_delay():
    async with InProcessPool(3) as pool:
        await set_priority(pool, "gamma")
        await pool.advance(2)
        await set_priority(pool, "alpha")
        await pool.advance(2 * HANDBACK_S)
        await set_priority(pool, "gamma")
        await pool.advance(2)
        assert pool.leader == "alpha"


@pytest.mark.gate
async def test_elections_follow_the_order_after_snapshots_and_a_restart_of_all_servers():
    async with InProcessPool(3, raft=True, leader_handback=False) as pool:
        await set_priority(pool, "alpha", "gamma")
        await pool.advance(1)
        pool.crash("alpha")
        await pool.until(lambda: pool.log.leader not in (None, "alpha"))
        assert pool.leader == "gamma"
        await pool.advance(5)
        pool.start("alpha")
        await set_priority(pool, "gamma", "beta")
        await pool.advance(5)
        pool.log.compact()
        await pool.advance(1)
        for name in pool.names:
            pool.crash(name)
        for name in pool.names:
            pool.start(name)
        await pool.until(pool.serving)
        assert pool.leader == "gamma"
        assert shown(pool, "alpha") == ["gamma", "beta", "alpha"]


@pytest.mark.gate
async def test_a_new_server_goes_last_and_a_replacement_keeps_its_place():
    async with InProcessPool(3, raft=True, leader_handback=False, ttl_s=8.0, lease_s=1.0) as pool:
        await set_priority(pool, "gamma")
        gamma = pool.server("beta").state.servers["gamma"]
        await handlers(pool).commit(RemoveServer("gamma"))
        await pool.until(lambda: shown(pool) == ["alpha", "beta"])
        pool.forget("gamma")
        await handlers(pool).add_server(ServerRequest("delta", "http://delta:1", "delta:2"))
        await handlers(pool).add_server(ServerRequest("gamma", gamma.api, "gamma:2"))
        assert shown(pool) == ["gamma", "alpha", "beta", "delta"]


async def test_wrong_names_change_nothing():
    async with InProcessPool(3, witnesses=["gamma"]) as pool:
        await pool.advance(2)
        for names, status, text in (
            (("beta", "delta"), 404, "no server delta"),
            (("beta", "beta"), 400, "beta is named more than once"),
            (("beta", "gamma"), 409, "gamma is a witness"),
        ):
            problem = await set_priority(pool, *names)
            assert (problem.status, problem.field) == (status, "servers")
            assert text in problem.detail
        assert shown(pool) == ["alpha", "beta"]


@pytest.mark.parametrize("is_import", [False, True])
async def test_a_backup_brings_the_order_to_the_servers_that_exist(is_import):
    async with InProcessPool(3) as pool:
        await set_priority(pool, "gamma", "beta")
        backup = await pool.server("beta").admin.backups.create_backup()
    async with InProcessPool(2) as pool:
        admin = pool.server("beta").admin
        if is_import:
            done = await admin.settings_restorer.apply_settings(backup)
            assert done.changes == ["leader priority: beta, alpha (was: alpha, beta)"]
        else:
            assert await admin.backups.restore(backup) is None
        assert shown(pool) == ["beta", "alpha"]
        await pool.advance(HANDBACK_S + 2)
        assert pool.leader == "beta"
