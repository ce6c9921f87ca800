"""The procedures in `docs/operate/backup.rst`, in a pool with a replaced server and a witness."""

import shutil

import pytest
from support.real.processes import ServerPool, forker, wait_for

from licraft.config.loading import load_settings

pytest_plugins = ["support.real.pool_fixtures"]


def run(pool: ServerPool, *words: str) -> str:
    done = pool.licraft(*words, timeout_s=150)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def lose(pool: ServerPool, *names: str):
    pool.kill(*names)
    for name in names:
        shutil.rmtree(pool.directory / "data" / name)


def replace(pool: ServerPool, name: str, *options: str):
    """Replace a server that has lost its data, under the same name."""
    old = pool.planned[name]
    run(pool, "server", "remove", name, "--yes", "--dir", ".")
    run(pool, "server", "add", name, f"{old.host}:{old.api_port}:{old.peer_port}", *options)
    pool.start(name)


def rejoin_empty(pool: ServerPool, *names: str):
    for name in names:
        config = pool.directory / f"{name}.yaml"
        config.write_text("join: true\n" + config.read_text().replace("join: true\n", ""))
    pool.start(*names)


def wait_until_whole(pool: ServerPool, gamma_generation: int):
    """Wait until gamma is the witness, and the other two lead and can grant every seat."""

    def is_whole(name: str) -> bool:
        view = pool.get(name, "/v1/pool")
        return (
            view.status == 200
            and view["state"] == ("witness" if name == "gamma" else "serving")
            and view["leader"] in ("alpha", "beta")
            and {server["state"] for server in view["servers"]} == {"up"}
        )

    pool.wait_everywhere(is_whole, 60, "the pool is whole")
    servers = {server["name"]: server for server in pool.get("alpha", "/v1/pool")["servers"]}
    assert servers["gamma"].get("generation", 1) == gamma_generation
    seats = pool.grant("beta", count=6, wait=30)
    pool.checkin("beta", seats["token"])


@pytest.fixture
def pool(make_pool):
    """A pool whose witness, gamma, is the second generation of its name."""
    pool = make_pool({"cad": 6}, ttl_s=4.0)
    lose(pool, "gamma")
    replace(pool, "gamma", "--witness")
    wait_until_whole(pool, 2)
    return pool


@pytest.mark.gate
def test_deploy_recover_from_the_witness_and_restore_a_backup(pool, tmp_path):
    assert run(pool, "deploy", "gamma") == "gamma: reloaded\n"

    # The empty servers know gamma only by its name, and replay the removal of its predecessor.
    lose(pool, "alpha", "beta")
    rejoin_empty(pool, "alpha", "beta")
    wait_until_whole(pool, 2)

    file = str(tmp_path / "acme.tgz")
    run(pool, "pool", "save", file, "--dir", ".")
    pool.kill(*pool.names)
    old = pool.directory.rename(tmp_path / "pool.old")
    words = ["pool", "restore", file, "--into", str(pool.directory), "--dir", str(old)]
    done = forker().run(words, pool.environ, tmp_path, 60.0)
    assert "3 servers" in done.stdout, done.stderr
    config = pool.directory / "gamma.yaml"
    settings = load_settings(config, {})
    assert (settings.generation, settings.join, settings.witness) == (None, False, True)
    assert "An earlier server had this name" not in config.read_text()
    pool.start()
    run(pool, "pool", "restore", file, "--now")
    wait_until_whole(pool, 1)


@pytest.mark.soak
def test_rolling_restart(pool):
    assert run(pool, "deploy", "--restart").count("restarted") == 3
    wait_until_whole(pool, 2)


@pytest.mark.soak
def test_later_generation_is_replaced_after_the_quorum_is_recovered(pool):
    lose(pool, "beta", "gamma")
    rejoin_empty(pool, "beta")
    wait_for(lambda: pool.ready("alpha") and pool.ready("beta"), 60, "a quorum")
    replace(pool, "gamma", "--witness")
    wait_until_whole(pool, 3)
