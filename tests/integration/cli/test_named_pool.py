"""A command changes the pool that the user names, and gives that pool's token to no other."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from support.real.processes import POOL

pytest_plugins = ["support.real.pool_fixtures"]


@pytest.fixture(name="pools")
def pools_fixture(make_pool):
    """A staging and a production pool. Commands run with the variables of the production pool."""
    return make_pool({"cad": 2}, servers=2), make_pool({"sim": 2}, servers=2)


def list_states(pool):
    return {each["name"]: each["state"] for each in pool.get("alpha", "/v1/pool")["servers"]}


def test_dir_overrides_the_variables_of_another_pool(pools):
    staging, production = pools
    staging.grant("alpha", client={"user": "stager"})
    there = "--dir", str(staging.directory)
    report = production.licraft("report", "checkouts", *there)
    assert "stager" in report.stdout, report.stderr
    for words in (("report", "checkouts", "--connection", POOL), ("lmstat", "-c", "a.licraft")):
        assert "cannot be used together" in production.licraft(*words, *there).stderr
    removal = "server", "remove", "beta", "--no-wait", *there
    refused = production.licraft(*removal)
    assert (refused.returncode, f"from the pool {POOL}" in refused.stderr) == (1, True)
    assert list_states(staging)["beta"] == "up"
    done = production.licraft(*removal, "--yes")
    assert done.returncode == 0, done.stderr
    assert list_states(staging).get("beta") != "up"
    assert list_states(production) == {"alpha": "up", "beta": "up"}


def test_a_directory_and_variables_of_different_pools_change_nothing(pools, tmp_path):
    staging, production = pools
    add = "server", "add", "gamma", "127.0.0.1:1:2"
    elsewhere = {"LICRAFT_SERVERS": production.urls["alpha"]}
    withheld = staging.licraft(*add, token="", **elsewhere)
    assert (withheld.returncode, "so it was not sent" in withheld.stderr) == (5, True)
    for config in staging.directory.glob("*.yaml"):
        config.write_text(config.read_text().replace(f"pool: {POOL}", "pool: staging"))
    mixed = staging.licraft(*add, token=production.admin, **elsewhere)
    assert (mixed.returncode, "belongs to the pool staging" in mixed.stderr) == (2, True)
    empty = production.licraft("server", "remove", "beta", "--yes", "--dir", str(tmp_path))
    assert (empty.returncode, "has no server configuration" in empty.stderr) == (2, True)
    assert list_states(production) == {"alpha": "up", "beta": "up"}


def test_an_address_without_a_scheme_gets_no_token_if_it_expects_https(make_pool):
    pool = make_pool({"cad": 2}, servers=1)
    heard = []

    class HttpsPort(BaseHTTPRequestHandler):
        def do_GET(self):
            heard.append(self.headers["authorization"])
            self.send_error(421)

        def do_POST(self):
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), HttpsPort) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        for address in (f"127.0.0.1:{server.server_port}", f"{server.server_port}@127.0.0.1"):
            assert pool.licraft("audit", "show", "--server", address).returncode
            assert pool.licraft("audit", "show", "--server", address, "--dir", ".").returncode
            assert pool.licraft("exec", "cad", "true", LICRAFT_SERVERS=address).returncode
            assert pool.licraft("checkout", "cad", LICRAFT_SERVERS=address).returncode
        server.shutdown()
    assert heard
    assert not any(pool.admin in header for header in heard)
    address = pool.urls["alpha"].removeprefix("http://")
    for command in ("audit show", f"audit show --dir . --server {address}", "exec cad true"):
        plain = pool.licraft(*command.split(), LICRAFT_SERVERS=address)
        assert plain.returncode == 0, plain.stderr
