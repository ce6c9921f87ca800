"""The commands say that a pool of two tolerates no failure, and when it can grant nothing."""

import json

import pytest
from click.testing import CliRunner
from support.network.loopback import free_ports

from licraft.cli.main import cli

pytest_plugins = ["support.real.pool_fixtures"]

ADVICE = "a pool of two servers tolerates no failure"


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        (["--servers=1"], ""),
        (["--servers=2"], "a third server or a witness"),
        (["--servers=2", "--witness=beta"], "a third server that holds seats"),
        (["--servers=3", "--witness=gamma"], ""),
    ],
)
def test_init_recommends_a_third_server(tmp_path, options, remedy):
    result = CliRunner().invoke(cli, ["init", str(tmp_path / "pool"), *options])
    assert result.exit_code == 0
    assert (ADVICE in result.stderr) == bool(remedy)
    assert remedy in result.stderr


@pytest.mark.parametrize("option", ["--servers=1", "--server=alpha=192.0.2.1:7700:7800"])
def test_init_says_if_other_machines_cannot_reach_the_pool(tmp_path, option):
    result = CliRunner().invoke(cli, ["init", str(tmp_path / "pool"), option])
    assert result.exit_code == 0
    assert ("Only this machine can reach" in result.stdout) == (option == "--servers=1")


@pytest.mark.gate
def test_only_adding_the_second_server_prints_the_advice(make_pool):
    pool = make_pool(servers=1)
    for name in ("beta", "gamma"):
        api, peer = free_ports(2)
        added = pool.licraft("server", "add", name, f"127.0.0.1:{api}:{peer}")
        assert added.returncode == 0, added.stderr
        assert (ADVICE in added.stderr) == (name == "beta")


@pytest.mark.gate
def test_check_passes_with_two_servers_until_both_are_drained(make_pool):
    pool = make_pool({"cad": 4})
    assert ADVICE not in pool.licraft("status").stdout
    assert (
        ADVICE in pool.licraft("server", "remove", "gamma", "--yes", "--no-wait", at="alpha").stderr
    )
    assert f"* {ADVICE}" in pool.licraft("status", at="alpha").stdout
    pool.wait_everywhere(
        lambda n: pool.get(n, "/v1/pool")["health"]["severity"] == "ok" or n == "gamma",
        30,
        "healthy",
    )
    checked = pool.licraft("check", "--seen", "seen.json", at="alpha")
    assert checked.returncode == 0, checked.stdout
    assert f"* {ADVICE}" in checked.stdout
    assert ADVICE not in pool.licraft("check", "--seen", "seen.json", at="alpha").stdout

    for name in ("alpha", "beta"):
        drained = pool.licraft("server", "drain", name, "--no-wait", "--yes", at="alpha")
        assert drained.returncode == 0
    checked = pool.licraft("check", "--seen", "seen.json", "--json", at="alpha")
    assert checked.returncode == 1
    assert json.loads(checked.stdout)["health"]["code"] == "no_granting_server"
    status = pool.licraft("status", at="alpha")
    assert status.returncode == 0
    assert status.stdout.startswith("No server can grant seats: ")
