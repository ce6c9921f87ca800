"""The servers of a pool agree on a key for TLS session tickets, and rotate it."""

from licraft.schema.problems import Problem
from licraft.server.consensus import ticket_keys
from licraft.server.consensus.ticket_keys import POLL_S, TICKET_SALT_RPC
from licraft.testing import InProcessPool


def subscribe(pool, *names, keys=None):
    """Return a dictionary that always has the current key of each server."""
    keys = {} if keys is None else keys
    for name in names or pool.names:

        async def use_key(key, name=name):
            keys[name] = key

        pool.server(name).ticket_keys.subscribe(use_key)
    return keys


async def common_key(pool, keys, *names):
    await pool.advance(POLL_S + 3)
    (key,) = {keys[name] for name in names or pool.names}
    return key


async def test_the_key_survives_the_failure_and_restart_of_the_leader():
    async with InProcessPool(3) as pool:
        keys = subscribe(pool)
        key = await common_key(pool, keys)
        pool.crash("alpha")
        assert await common_key(pool, keys, "beta", "gamma") == key
        assert pool.leader != "alpha"
        pool.start("alpha")
        del keys["alpha"]
        subscribe(pool, "alpha", keys=keys)
        assert await common_key(pool, keys) == key


async def test_the_key_cannot_be_derived_from_stored_data():
    async with InProcessPool(1) as pool:
        key = await common_key(pool, subscribe(pool))
        await pool.stop("alpha")
        pool.start("alpha")
        assert await common_key(pool, subscribe(pool)) != key


async def test_the_key_is_rotated_on_schedule_despite_a_new_leader(monkeypatch):
    monkeypatch.setattr(ticket_keys, "ROTATION_S", 60.0)
    async with InProcessPool(3) as pool:
        keys = subscribe(pool, "alpha")
        await pool.advance(30)  # The followers must take over the key's age too.
        first = await common_key(pool, subscribe(pool, "beta", "gamma", keys=keys))
        pool.crash("alpha")
        await pool.advance(18)
        assert await common_key(pool, keys, "beta", "gamma") != first


async def test_a_server_without_a_leader_still_retires_the_key(monkeypatch):
    monkeypatch.setattr(ticket_keys, "ROTATION_S", 30.0)
    async with InProcessPool(2) as pool:
        keys = subscribe(pool)
        first = await common_key(pool, keys)
        pool.crash("alpha")
        await pool.advance(30)
        assert keys["beta"] != first


async def test_a_removed_server_does_not_get_the_next_key():
    async with InProcessPool(3) as pool:
        keys = subscribe(pool)
        first = await common_key(pool, keys)
        changes = pool.server("alpha").admin.changes
        assert not isinstance(await changes.remove_server("gamma"), Problem)
        await pool.until(lambda: "gamma" not in pool.server("beta").state.servers, within_s=120)
        assert await common_key(pool, keys, "alpha", "beta") not in (first, keys["gamma"])
        response = await pool.server("alpha").handle_rpc("gamma", TICKET_SALT_RPC.encode(None))
        assert TICKET_SALT_RPC.response.decode(response) is None


async def test_a_leader_of_an_earlier_release_is_not_asked():
    async with InProcessPool(2) as pool:
        pool.server("beta").state.servers["alpha"].knows = 3
        keys = subscribe(pool)
        await pool.advance(2)
        assert keys["alpha"] != keys["beta"]
