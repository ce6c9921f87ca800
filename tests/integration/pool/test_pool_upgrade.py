"""A rolling upgrade: servers of two releases share a pool, and a later downgrade is refused."""

import pytest
from support.patches.next_release import NEXT, NOTED
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

pytest_plugins = ["support.real.pool_fixtures"]


def has_logged_new_version(pool: ServerPool, name: str) -> bool:
    return NOTED in (pool.directory / f"{name}.log").read_text()


def restart(pool: ServerPool, name: str, *, new: bool):
    pool.stop(name)
    pool.start(name, changed="support.patches.next_release" if new else "")


@pytest.mark.gate
def test_a_pool_is_upgraded_server_by_server(make_pool):
    pool = make_pool({"cad": 30}, lease_s=SHORT_LEASE_S)
    held = pool.grant("alpha", "cad")["token"]
    for name in ("gamma", "beta"):
        restart(pool, name, new=True)
        pool.wait_ready()
        # Each grants, seats move between releases, and nothing new is written yet.
        for server in pool.names:
            granted = pool.grant(server, "cad", 12, wait=5)
            assert pool.checkin(server, granted["token"])["released"]
        assert pool.status_of("alpha", held) == "renewed"
        assert not any(has_logged_new_version(pool, server) for server in pool.names)
    restart(pool, "alpha", new=True)
    pool.wait_ready()
    wait_for(
        lambda: all(has_logged_new_version(pool, name) for name in pool.names),
        20,
        f"all write version {NEXT}",
    )
    assert pool.status_of("alpha", held) == "renewed"

    # A downgraded server logs why it cannot serve, and exits.
    restart(pool, "beta", new=False)
    wait_for(lambda: not pool.running("beta"), 20, "the old release ends")
    end = (pool.directory / "beta.log").read_text().splitlines()[-40:]
    assert any(f"version {NEXT}" in line and "upgrade this server" in line for line in end), end
    # If beta was the leader, gamma's lease may lapse until the others have elected a new one.
    wait_for(lambda: pool.checkout("gamma", "cad").status == 201, 20, "the others grant")
    pool.start("beta", changed="support.patches.next_release")
    pool.wait_ready("beta")
