"""Commands reach real HTTPS pools through connection files and pool directories alone."""

import json
import os
import shutil

import pytest
from click.testing import CliRunner
from msgspec import structs
from support.network.loopback import free_ports
from support.real.processes import ServerPool, forker

from licraft.cli.common.connection import connection_settings
from licraft.cli.main import cli
from licraft.offline.connection_file import format_connection, parse_connection
from licraft.provisioning.directory_connection import read_directory_connection

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.fixture(scope="module")
def pools(tmp_path_factory):
    """Two pools of the same name, by the feature that only they have."""
    found = {n: ServerPool(tmp_path_factory.mktemp(n) / "pool", 1) for n in ("cad", "sim")}
    try:
        for feature, pool in found.items():
            pool.enable_https()
            pool.start()
            pool.wait_ready()
            pool.install({feature: 3, "both": 2})
        yield found
    finally:
        for pool in found.values():
            pool.close()


@pytest.fixture
def run(tmp_path):
    environ = {name: text for name, text in os.environ.items() if not name.startswith("LICRAFT_")}
    environ |= {"XDG_CONFIG_HOME": str(tmp_path / "config")}

    def run(*arguments, status=0, **variables):
        done = forker().run(list(map(str, arguments)), environ | variables, tmp_path, 60.0)
        assert done.returncode == status, done.stderr
        return done.stderr if status else done.stdout

    return run


@pytest.fixture
def licenses(tmp_path):
    return tmp_path / "config/licraft/licenses"


def write_file(path, pool, **changes):
    connection = read_directory_connection(pool.directory, admin=False)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(format_connection(structs.replace(connection, **changes)))
    return path


def test_commands_use_the_pool_that_has_the_feature(run, pools, tmp_path, licenses):
    for pool in (*pools.values(), pools["cad"]):
        (tmp_path / "mail.txt").write_text(run("pool", "connection", "--dir", pool.directory))
        run("connect", "--user", "mail.txt")
    assert [path.stat().st_mode & 0o777 for path in licenses.iterdir()] == [0o600] * 2
    report = run("lmstat", "-a")
    for feature in pools:
        assert run("exec", feature, "--", "printenv", "LICRAFT_FEATURE") == f"{feature}\n"
        assert f"Users of {feature}:" in report
        run("offline", "take", feature, "--days", "1")
    assert run("free", "sim") == "2\n"
    run("offline", "renew", "sim")
    run("offline", "return", "sim")
    assert run("offline", "return", "--all") == "1 checked in\n"
    assert "several pools" in run("status", status=2)
    assert "several pools" in run("free", "cad", status=2, LICRAFT_TOKEN="of-some-pool")
    assert "sim" in run("features", LICRAFT_TOKEN=pools["sim"].client)


def test_without_any_connection_a_command_uses_the_deployed_server(pools, monkeypatch):
    monkeypatch.setattr(
        connection_settings, "DEPLOYED_CONFIG", str(pools["sim"].directory / "alpha.yaml")
    )
    assert CliRunner().invoke(cli, ["free", "sim"]).stdout == "3\n"


def test_a_token_goes_only_to_the_servers_in_its_file(run, pools, licenses):
    cad, sim = pools.values()
    write_file(licenses / "a.licraft", cad, token=sim.client)
    elsewhere = {"LICRAFT_CA": str(sim.directory / "ca.crt")}
    run("status", status=5, LICRAFT_SERVERS=sim.urls["alpha"], **elsewhere)
    run("lmstat", "-c", sim.urls["alpha"], status=240, **elsewhere)
    write_file(licenses / "b.licraft", sim)
    port = sim.urls["alpha"].rpartition(":")[2]
    assert "Users of sim:" in run("lmstat", "-a", "-c", f"{port}@127.0.0.1")


def test_a_token_without_a_server_stays_away_from_an_installed_pool(
    run, pools, licenses, make_pool, monkeypatch
):
    cad, sim = pools.values()
    write_file(licenses / "a.licraft", cad)
    assert "so it was not sent" in run("status", status=5, LICRAFT_TOKEN=sim.admin)
    run("admin", "list", LICRAFT_TOKEN=cad.admin)
    local = make_pool({"mesh": 2}, servers=1)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(licenses.parents[1]))
    monkeypatch.setattr(connection_settings, "DEFAULT_URL", local.urls["alpha"])
    for feature, token, free in (("mesh", local.admin, "2\n"), ("cad", cad.admin, "3\n")):
        assert CliRunner().invoke(cli, ["free", feature, "--token", token]).stdout == free


def test_the_file_for_a_new_address_and_token_replaces_the_old_one(run, pools, tmp_path, licenses):
    cad, sim = pools.values()
    write_file(licenses / "acme.licraft", cad, servers=("https://old.invalid:7700",), token="old")
    run("connect", "--user", write_file(tmp_path / "new.licraft", cad))
    assert [path.name for path in licenses.iterdir()] == ["acme.licraft"]
    run("connect", "--user", write_file(tmp_path / "other.licraft", sim))
    assert len(list(licenses.iterdir())) == 2


def test_bad_files_are_named_and_stop_no_good_one(run, pools, tmp_path, licenses):
    pool = pools["cad"]
    stale = write_file(tmp_path / "stale.licraft", pool, token="revoked")
    assert "stale.licraft: the pool rejects its token" in run("connect", "--user", stale, status=5)
    assert "not a license" in run("license", "install", stale, status=4)
    assert not licenses.exists()
    damaged = write_file(licenses / "a.licraft", pool)
    damaged.write_text(damaged.read_text()[:-200])
    assert str(damaged) in run("exec", "cad", "--", "true", status=2)
    run("offline", "list")
    shutil.copy(stale, licenses / "b.licraft")
    assert "b.licraft" in run("exec", "cad", "--", "true", status=5)
    write_file(licenses / "c.licraft", pool, servers=(f"https://127.0.0.1:{free_ports(1)[0]}",))
    write_file(licenses / "d.licraft", pool)
    run("exec", "cad", "--", "true")


def test_a_connected_directory_is_enough_for_an_administrator(run, pools, tmp_path):
    cad, sim = pools.values()
    other = {"LICRAFT_SERVERS": sim.urls["alpha"], "LICRAFT_TOKEN": sim.admin}
    assert "cad" in run("features", "--dir", cad.directory, **other)
    run("report", "checkouts", "--dir", cad.directory)
    run("connect", cad.directory)
    run("admin", "list")
    run("token", "users")
    run("pool", "save", "backup.tgz")
    assert "--dir" in run("pool", "save", "other.tgz", "--server", sim.urls["alpha"], status=2)
    run("connect", sim.directory)
    assert "several pools" in run("seats", "retire", "both", "1", status=2)


def test_a_private_file_is_enough_for_an_administrator(run, pools, tmp_path, licenses):
    pool = pools["sim"]
    (tmp_path / "mine").write_text(run("pool", "connection", "--admin", "--dir", pool.directory))
    assert "full control" in run("connect", "--all-users", "mine", status=2)
    run("connect", "mine")
    assert not licenses.exists()
    printed = parse_connection(run("pool", "connection").encode(), "")
    assert printed == read_directory_connection(pool.directory, admin=False)
    assert json.loads(run("site", "add", "lyon", "--json"))["ca"] == printed.ca
