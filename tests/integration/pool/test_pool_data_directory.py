"""Servers whose data directory is empty, or belongs to another pool or to a removed server."""

import shutil
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S, MakePool, ServerPool, wait_for

from licraft.config.loading import load_settings

pytest_plugins = ["support.real.pool_fixtures"]


def wipe_data(pool: ServerPool, *names: str):
    """Empty the data directories of these servers, and let them start that way."""
    for name in names:
        shutil.rmtree(data_dir(pool, name))
        data_dir(pool, name).mkdir()
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0


def data_dir(pool: ServerPool, name: str) -> Path:
    return pool.directory / "data" / name


def exit_status(pool: ServerPool, name: str) -> int:
    """Wait for a server to exit on its own, and return its exit status."""
    return int(pool.processes[name].process.wait(30))


def log_of(pool: ServerPool, name: str) -> str:
    """Return a server's whole log."""
    return (pool.directory / f"{name}.log").read_text()


@pytest.fixture
def used(make_pool: MakePool) -> ServerPool:
    """A pool of three that has run, and was killed, the first server first."""
    pool = make_pool({"cad": 7}, servers=3, lease_s=SHORT_LEASE_S)
    pool.wait_everywhere(lambda name: pool.state_of("gamma", by=name) == "up", 20, "gamma is up")
    pool.kill("alpha")
    pool.kill("beta", "gamma")
    return pool


def test_data_of_an_old_pool_does_not_join_a_new_one_of_its_name(used):
    old_log = log_of(used, "alpha")
    wipe_data(used, "beta", "gamma")
    used.start("beta", "gamma")
    used.wait_ready("beta", "gamma")
    # The new pool's log becomes longer than the old one's.
    for seats in range(1, 21):
        text = used.license_text({"cad": seats}, sequence=seats)
        assert used.ask("beta", "PUT", "/v1/license", content=text.encode()).status == 200
    used.start("alpha")
    assert exit_status(used, "alpha") == 2
    said = log_of(used, "alpha").removeprefix(old_log)
    assert "belongs to another pool named 'acme'" in said.splitlines()[-1]
    assert "move their data_dir away" in said.splitlines()[-1]
    assert [used.feature(name)["deployed"] for name in ("beta", "gamma")] == [20, 20]
    # Wiping its data directory is the fix.
    wipe_data(used, "alpha")
    used.start("alpha")
    used.wait_ready()
    assert used.feature("alpha")["deployed"] == 20


def test_wiped_servers_do_not_form_a_pool_while_a_member_remembers_them(used):
    wipe_data(used, "beta", "gamma")
    used.start()
    for name in ("beta", "gamma"):
        # Its disk may be mounted late, so this status makes a service manager restart it.
        assert exit_status(used, name) == 70
        assert f"'{name}' ran in this pool before, and its data_dir is empty" in log_of(used, name)
    assert used.get("alpha", "/readyz").status == 503


def test_a_server_that_lost_its_data_is_refused_until_it_has_it_again(used, tmp_path):
    shutil.copytree(data_dir(used, "gamma"), tmp_path / "kept")
    wipe_data(used, "gamma")
    used.start("alpha", "beta")
    used.wait_ready("alpha", "beta")
    used.start("gamma")
    assert exit_status(used, "gamma") == 70
    wipe_data(used, "gamma")
    shutil.copytree(tmp_path / "kept", data_dir(used, "gamma"), dirs_exist_ok=True)
    used.start("gamma")
    used.wait_ready("gamma")


@pytest.mark.gate
def test_removed_server_exits_permanently_and_can_rejoin(used):
    used.start("alpha", "beta")
    used.wait_ready("alpha", "beta")
    assert used.licraft("server", "remove", "gamma", "--yes", at="alpha").returncode == 0
    used.start("gamma")
    assert exit_status(used, "gamma") == 2
    assert "'gamma' was removed from the pool" in log_of(used, "gamma")

    config = used.directory / "gamma.yaml"
    own = load_settings(config, {}).own_server_entry
    added = used.ask("alpha", "POST", "/v1/servers", own.model_dump())
    assert (added["state"], added["generation"]) == ("joining", 2)
    first_config = config.read_text()
    config.write_text(f"{first_config}generation: 2\n")
    used.start("gamma")
    assert exit_status(used, "gamma") == 2
    assert "has the data of generation 1 of gamma" in log_of(used, "gamma")
    data_dir(used, "gamma").rename(data_dir(used, "first"))
    config.write_text(f"{first_config}generation: 3\n")
    used.start("gamma")
    wait_for(lambda: "runs as generation 3, but" in log_of(used, "gamma"), 30, "a refusal")
    used.kill("gamma")
    wipe_data(used, "gamma")
    config.write_text(f"{first_config}generation: 2\n")
    used.start("gamma")
    used.wait_ready("gamma")

    # The generation cannot be used with a second empty directory.
    used.kill("gamma")
    data_dir(used, "gamma").rename(data_dir(used, "second"))
    assert used.licraft("pool", "allow-empty", "--yes").returncode == 0
    used.start("gamma")
    assert exit_status(used, "gamma") == 70
    assert "generation 2 of 'gamma' ran in this pool before" in log_of(used, "gamma")

    # Without the setting, each directory has the generation that it was created with.
    config.write_text(first_config)
    shutil.rmtree(data_dir(used, "gamma"))
    data_dir(used, "first").rename(data_dir(used, "gamma"))
    used.start("gamma")
    assert exit_status(used, "gamma") == 2
    assert "added again as generation 2, but this is generation 1" in log_of(used, "gamma")
    shutil.rmtree(data_dir(used, "gamma"))
    data_dir(used, "second").rename(data_dir(used, "gamma"))
    used.kill("beta")
    used.start("gamma")
    used.wait_everywhere(lambda name: used.state_of("beta", by=name) == "down", 60, "a quorum")


def test_server_restored_from_a_backup_warns_of_lost_state(make_pool, tmp_path):
    pool = make_pool({"cad": 7}, servers=1)
    (name,) = pool.names
    pool.stop(name)
    shutil.copytree(data_dir(pool, name), tmp_path / "night")
    shutil.rmtree(data_dir(pool, name))
    shutil.copytree(tmp_path / "night", data_dir(pool, name))
    pool.start(name)
    pool.wait_ready()
    (line,) = pool.get(name, "/v1/pool")["trouble"]
    assert "if it was restored from a backup, alpha has lost track of offline seats" in line
