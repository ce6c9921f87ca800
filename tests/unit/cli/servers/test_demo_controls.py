"""The demo's controls: who may use them, what they do, and how a rush is planned."""

import os
import signal
import sys
from contextlib import ExitStack
from datetime import UTC, datetime
from types import SimpleNamespace

import httpx
import pytest

from licraft.api.web_ui import WebUi
from licraft.cli.common.connection import connection_settings
from licraft.cli.demo.controls import ControlServer, DemoControls
from licraft.cli.demo.processes import DemoServer, ServerProcesses
from licraft.cli.demo.rush import MAX_USERS, RushPlan, RushRunner, plan_rush
from licraft.config.demo import CONTROLS_PORT_VARIABLE, find_controls_url
from licraft.config.loading import load_settings
from licraft.daemon.child_processes import start_child_server, stop_child_servers
from licraft.provisioning.pool_files import PlannedPool, plan_local_servers, write_new_pool_files
from licraft.util.portable.demo_ports import mark_demo_port

PAGE = "http://127.0.0.1:7700"


def create_server(directory, pool="demo", *, tokens=False):
    plan = PlannedPool(pool, plan_local_servers(1, 7700), tokens=tokens)
    write_new_pool_files(directory, plan, datetime.now(UTC))
    return DemoServer(load_settings(directory / "alpha.yaml", {}), directory / "alpha.yaml")


@pytest.fixture
def demo(tmp_path):
    """The processes of a demo whose only server is `sleep`, and a client for its controls."""
    servers = [create_server(tmp_path)]
    processes = ServerProcesses(
        servers,
        lambda server: start_child_server(server.name, ["sleep", "60"], tmp_path / "log", {}),
    )
    processes.start_all()
    controls = DemoControls(servers, processes, RushRunner(print), print, has_simulated_usage=False)
    with (
        ControlServer() as server,
        server.serve(controls),
        httpx.Client(base_url=f"http://127.0.0.1:{server.port}", trust_env=False) as http,
    ):
        yield processes, http
    stop_child_servers(list(processes.children.values()), 5.0)


def test_the_last_server_can_be_killed_and_is_restarted_only_once(demo):
    processes, http = demo
    first = processes.children["alpha"].process
    response = http.post("/servers/alpha/kill", headers={"Origin": PAGE})
    assert response.headers["access-control-allow-origin"] == PAGE
    assert response.json()["running"] == {"alpha": False}
    assert first.returncode == -signal.SIGKILL
    assert not processes.have_all_exited
    for expected in (1, 0):
        http.post("/servers/alpha/restart", headers={"Origin": "http://localhost:7700"})
        assert processes.poll().count("server alpha is restarting") == expected
    assert processes.children["alpha"].process.poll() is None


def test_other_pages_and_bad_requests_kill_nothing(demo):
    processes, http = demo
    for headers in (
        {},
        {"Origin": "null"},
        {"Origin": "http://example.com:7700"},
        {"Origin": "http://127.0.0.1:8080"},
        {"Origin": PAGE, "Host": f"example.com:{http.base_url.port}"},
    ):
        assert http.post("/servers/alpha/kill", headers=headers).status_code == 403
    assert (
        "access-control-allow-origin" not in http.get("/status", headers={"Origin": "null"}).headers
    )
    assert http.get("/servers/alpha/kill", headers={"Origin": PAGE}).status_code == 404
    assert http.post("/servers/omega/kill", headers={"Origin": PAGE}).status_code == 404
    assert processes.is_running("alpha")


@pytest.mark.parametrize(
    ("pool", "tokens", "port", "is_demo"),
    [
        ("demo", False, "4711", True),
        ("demo", False, "", False),
        ("demo", False, '1"><script>', False),
        ("demo", True, "4711", False),
        ("acme", False, "4711", False),
    ],
)
def test_only_the_page_of_a_demo_names_the_controls(tmp_path, pool, tokens, port, is_demo):
    settings = create_server(tmp_path, pool, tokens=tokens).settings
    url = find_controls_url(settings, {CONTROLS_PORT_VARIABLE: port})
    page = WebUi(tuple, url).serve_path("/", {})
    assert (b"licraft-demo" in page.body) == is_demo
    assert (b"127.0.0.1" in dict(page.extra)[b"content-security-policy"]) == is_demo


def feature(name, free=0, **shares):
    """A feature whose servers have the given (in use, allocated) seats."""
    servers = {s: SimpleNamespace(in_use=used, allocated=own) for s, (used, own) in shares.items()}
    return SimpleNamespace(feature=name, free=free, servers=servers, deployed=1, uncounted=False)


def test_a_rush_needs_more_than_its_server_and_the_free_pool_have():
    cad = feature("cad", 5, alpha=(10, 30), beta=(10, 30), gamma=(0, 35))
    assert plan_rush("alpha", [cad], {"beta"}) == RushPlan("alpha", "cad", 20 + 5 + 10)


def test_a_rush_avoids_a_full_feature():
    cad, sim = feature("cad", alpha=(0, 9), beta=(9, 9)), feature("sim", alpha=(1, 1), beta=(0, 1))
    assert plan_rush("alpha", [cad, sim], {"beta"}) == RushPlan("alpha", "sim", 1)
    assert plan_rush("alpha", [cad], {"beta"}) is None


@pytest.mark.parametrize("seats", [1, 19, 47, 10**6])
def test_a_rush_has_a_bounded_number_of_users(seats):
    counts = RushPlan("alpha", "cad", seats).split_among_users()
    assert (sum(counts), len(counts)) == (seats, min(seats, MAX_USERS))


@pytest.mark.skipif(sys.platform != "linux", reason="needs the abstract socket namespace")
def test_commands_without_settings_know_all_servers_while_a_demo_runs(monkeypatch):
    base = 100_000 + 10 * os.getpid()  # No real demo can have this port.
    monkeypatch.setattr(connection_settings, "DEFAULT_API_PORT", base)
    monkeypatch.setattr(connection_settings, "_may_have_connections", lambda: False)

    def list_urls(token=None):
        return connection_settings.PoolOptions((), False, None, token).urls

    with ExitStack() as stack:
        for port in (base, base + 1, base + 3):
            stack.enter_context(mark_demo_port(port))
        assert list_urls() == (f"http://127.0.0.1:{base}", f"http://127.0.0.1:{base + 1}")
        assert list_urls("secret") == (connection_settings.DEFAULT_URL,)
    assert list_urls() == (connection_settings.DEFAULT_URL,)
