"""`licraft run --processes`: several servers on one machine, behind one client port."""

import json
import os
import random
import signal
import socket
import time
from collections import Counter
from pathlib import Path

import httpx
import pytest
from support.network.loopback import is_free
from support.real import processes
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

from licraft.client import Client
from licraft.daemon.child_processes import build_run_command

pytestmark = pytest.mark.gate

MAX_PORT_OFFSET = 4
"""The largest offset of an additional server's ports from its machine's ports, in these tests."""


def spaced_ports(count: int) -> list[int]:
    """Free ports with free ones above them, for the further servers."""
    found: list[int] = []
    for port in random.sample(range(30_000, 32_700, MAX_PORT_OFFSET + 1), 200):
        if all(is_free(port + more) for more in range(MAX_PORT_OFFSET + 1)):
            found.append(port)
        if len(found) == count:
            return found
    raise AssertionError("no free ports")


@pytest.fixture
def machines(tmp_path, monkeypatch):
    """Make a pool of machines: `machines({"alpha": 2, "beta": 1})` runs so many servers on each."""
    monkeypatch.setattr(processes, "free_ports", spaced_ports)
    pools: list[ServerPool] = []

    def make(counts: dict[str, int], ttl_s: float = 4.0) -> ServerPool:
        pool = ServerPool(
            tmp_path / f"pool{len(pools)}", len(counts), ttl_s=ttl_s, lease_s=SHORT_LEASE_S
        )
        pools.append(pool)
        for name, count in counts.items():
            start(pool, name, count)
        return pool

    yield make
    for pool in pools:
        print(pool.logs())
        pool.stop(*filter(pool.running, pool.names))
        pool.close()


def start(pool: ServerPool, name: str, count: int) -> None:
    """Start the servers of a machine."""

    def command(config: Path) -> list[str]:
        return [*build_run_command(config), "--processes", str(count)]

    pool.start(name, run=command if count else None)


def wait_until_up(pool: ServerPool, count: int) -> dict[str, str]:
    """Wait until `count` servers are up, and return the URL of each."""

    def found() -> dict[str, str]:
        answer = pool.get("alpha", "/v1/pool")
        servers = answer["servers"] if answer.status == 200 else []
        urls = {s["name"]: s["url"] for s in servers if s["state"] == "up"}
        return urls if len(urls) == count == len(servers) else {}

    return wait_for(found, 20, f"{count} servers are up")


def server_pids(pool: ServerPool, name: str) -> dict[str, int]:
    """Return the process ID of each server on a machine, read from its data directory's lock
    file.
    """
    data = pool.directory / "data" / name
    folders = {name: data} | {path.name: path for path in (data / "processes").glob("*")}
    return {server: int((path / "lock").read_text()) for server, path in folders.items()}


def client_without_keepalive(url: str, token: str) -> httpx.Client:
    """A client that makes a new connection for each request."""
    headers = {"authorization": f"Bearer {token}", "connection": "close"}
    return httpx.Client(base_url=url, headers=headers, trust_env=False)


def responding_servers(pool: ServerPool, name: str, times: int) -> Counter[str]:
    """Send `times` requests to a machine's port, and count the responses by server."""
    with client_without_keepalive(pool.urls[name], pool.admin) as http:
        return Counter(http.get("/v1/pool").json()["server"] for _ in range(times))


def is_running(pid: int) -> bool:
    """Return whether a process is still running. A zombie is not."""
    try:
        return bool(Path("/proc", str(pid), "cmdline").read_bytes())
    except OSError:
        return False


def log_of(pool: ServerPool, name: str) -> str:
    """The log of a machine."""
    return pool.processes[name].log.read_text("utf-8")


@pytest.mark.parametrize("count", [0, 2])
def test_all_servers_of_a_machine_start_when_its_disk_returns(machines, count):
    pool = machines({"alpha": 2})
    wait_until_up(pool, 2)
    pool.stop("alpha")
    data = pool.directory / "data/alpha"
    disk = data.rename(data.with_suffix(".disk"))
    start(pool, "alpha", count)
    wait_for(lambda: pool.get("alpha", "/readyz").status == 503, 60, "it waits")
    disk.rename(data)
    pool.wait_ready()


def test_a_new_pool_on_one_machine_grants_every_seat_once(machines):
    pool = machines({"alpha": 3}, ttl_s=60.0)
    urls = wait_until_up(pool, 3)
    port = int(pool.urls["alpha"].rpartition(":")[2])
    ports = {name: int(url.rpartition(":")[2]) - port for name, url in urls.items()}
    assert ports == {"alpha": 0, "alpha.2": 2, "alpha.3": 3}
    pool.install({"cad": 30})
    wait_for(
        lambda: responding_servers(pool, "alpha", 20).keys() == urls.keys(),
        20,
        "all accept clients",
    )
    with client_without_keepalive(pool.urls["alpha"], pool.client) as http:
        asked = [http.post("/v1/authorizations", json={"feature": "cad"}) for _ in range(33)]
    statuses = [answer.status_code for answer in asked]
    assert statuses == 30 * [201] + 3 * [409]
    shown = "3 of 3 servers, 30 of 30 seats in use"
    # The other servers report their seats in use once a second.
    wait_for(lambda: shown in pool.licraft("status").stdout, 20, "status shows all seats")
    assert "differs from the pool's membership" not in log_of(pool, "alpha")


def test_killed_server_is_restarted_and_its_clients_keep_their_seats(machines):
    pool = machines({"alpha": 3})
    wait_until_up(pool, 3)
    pool.install({"cad": 30})
    wait_for(lambda: len(responding_servers(pool, "alpha", 20)) == 3, 20, "all accept clients")
    before = server_pids(pool, "alpha")
    clients = [Client([pool.urls["alpha"]], pool.client) for _ in range(12)]
    seats = [client.checkout("cad") for client in clients]
    holders = Counter(line["server"] for line in pool.holders("alpha"))
    killed = next(name for name in holders if name != "alpha")
    os.kill(before[killed], signal.SIGKILL)
    wait_for(lambda: server_pids(pool, "alpha")[killed] != before[killed], 20, "it runs again")
    time.sleep(1.5 * pool.ttl_s)  # Each program has to renew its seat several times.
    assert [seat.valid for seat in seats] == 12 * [True]
    assert sum(line["count"] for line in pool.holders("alpha")) == 12
    after = server_pids(pool, "alpha")
    assert {name for name in after if after[name] != before[name]} == {killed}
    assert f"{killed} has exited (killed by SIGKILL): restarting it in 1 s" in log_of(pool, "alpha")
    assert [seat.checkin() for seat in seats] == 12 * [True]
    for client in clients:
        client.close()
    wait_for(lambda: not pool.holders("alpha"), 20, "all seats are given back")


@pytest.mark.soak
def test_running_pool_gains_servers_per_machine_and_survives_a_machine_failure(machines):
    pool = machines({"alpha": 1, "beta": 1, "gamma": 1})
    wait_until_up(pool, 3)
    pool.install({"cad": 60})
    for number, name in enumerate(pool.names):
        pool.stop(name)
        start(pool, name, 2)
        wait_until_up(pool, 4 + number)
    warnings = [
        f"2 of the pool's {n} servers run on the machine" in log_of(pool, "alpha") for n in (4, 6)
    ]
    assert warnings == [True, False]
    pool.kill("gamma")
    down = ("gamma", "gamma.2")
    wait_for(
        lambda: {pool.state_of(name, "alpha") for name in down} == {"down"}, 20, "both are down"
    )
    wait_for(lambda: pool.checkout("beta").status == 201, 20, "the others grant")


def test_membership_changes_only_by_command_and_names_are_not_reused(machines):
    pool = machines({"alpha": 3})
    urls = wait_until_up(pool, 3)
    pool.stop("alpha")
    start(pool, "alpha", 2)
    assert wait_until_up(pool, 3) == urls
    wait_for(lambda: "this machine runs 3 servers" in log_of(pool, "alpha"), 20, "it says so")
    removed = pool.licraft("server", "remove", "alpha.3", "--yes")
    assert removed.returncode == 0, removed.stderr
    pool.stop("alpha")
    start(pool, "alpha", 3)
    assert wait_until_up(pool, 3).keys() == {"alpha", "alpha.2", "alpha.4"}  # A name is used once.
    assert server_pids(pool, "alpha").keys() == {"alpha", "alpha.2", "alpha.4"}


def test_clients_keep_their_seats_when_their_server_is_removed(machines):
    pool = machines({"alpha": 2})
    wait_until_up(pool, 2)
    pool.install({"cad": 8})
    wait_for(lambda: len(responding_servers(pool, "alpha", 10)) == 2, 20, "both accept clients")
    clients = [Client([pool.urls["alpha"]], pool.client) for _ in range(8)]
    seats = [client.checkout("cad") for client in clients]
    removed = pool.licraft("server", "remove", "alpha.2", "--yes")
    assert removed.returncode == 0, removed.stderr
    assert [seat.valid for seat in seats] == 8 * [True]
    assert Counter(line["server"] for line in pool.holders("alpha")) == {"alpha": 8}
    assert responding_servers(pool, "alpha", 10).keys() == {"alpha"}
    for client in clients:
        client.close()


def test_signals_reach_all_servers(machines):
    pool = machines({"alpha": 2})
    urls = wait_until_up(pool, 2)
    pids = server_pids(pool, "alpha")
    (pool.directory / "client.token").write_text(f"{pool.client}\n8d1f0c6b52e94a77\n")
    pool.processes["alpha"].process.send_signal(signal.SIGUSR2)  # It is ignored.
    pool.processes["alpha"].process.send_signal(signal.SIGHUP)

    def accepted(url: str) -> bool:
        # A server would also load the token by itself, but does not count that as a reload.
        with client_without_keepalive(url, pool.admin) as http:
            if not http.get("/v1/credentials").json()["reloads"]:
                return False
        with client_without_keepalive(url, "8d1f0c6b52e94a77") as http:
            return http.get("/v1/features").status_code == 200

    # The first server alone answers at the next port.
    host, _, port = urls["alpha"].rpartition(":")
    for url in (f"{host}:{int(port) + 1}", urls["alpha.2"]):
        wait_for(lambda url=url: accepted(url), 20, f"{url} has read the tokens")
    pool.stop("alpha")
    assert not any(map(is_running, pids.values()))


def test_servers_exit_cleanly_when_their_supervisor_is_killed(machines):
    pool = machines({"alpha": 2})
    urls = wait_until_up(pool, 2)
    pids = server_pids(pool, "alpha").values()
    pool.kill("alpha")
    wait_for(lambda: not any(map(is_running, pids)), 20, "all have ended")
    assert all(f"{name} has stopped" in log_of(pool, "alpha") for name in urls)


def test_all_servers_of_a_machine_load_a_new_token_and_report_old_token_use(machines):
    pool = machines({"alpha": 2})
    wait_for(lambda: "alpha.2" in pool.licraft("server", "list").stdout, 30, "alpha.2 is added")
    wait_for(lambda: pool.state_of("alpha.2", "alpha") == "up", 30, "alpha.2 is up")
    assert pool.licraft("token", "new", "client").returncode == 0
    second = f"http://127.0.0.1:{pool.planned['alpha'].api_port + 2}"
    with Client(second, pool.client) as program:
        program.pool()
    users = json.loads(pool.licraft("token", "users", "--json").stdout)
    assert ([user["server"] for user in users["users"]], users["doubts"]) == (["alpha.2"], [])
    assert "restart it" in pool.licraft("deploy", "--restart").stderr


def test_systemd_is_notified_when_all_servers_are_ready(machines, tmp_path, monkeypatch):
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(30.0)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        pool = machines({"alpha": 3})
        assert systemd.recv(4096) == b"READY=1\nSTATUS=3 servers are ready"
        assert len(wait_until_up(pool, 3)) == 3
        pool.stop("alpha")
        assert systemd.recv(4096) == b"STOPPING=1"


@pytest.mark.soak
def test_pool_rejects_a_tenth_server(machines):
    pool = machines({"alpha": 9, "beta": 1})
    wait_until_up(pool, 9)
    message = "alpha.9 cannot join the pool: a pool can have at most 9 servers"
    wait_for(lambda: message in log_of(pool, "alpha"), 60, message)


def test_shutdown_is_clean_even_if_a_server_fails_to_start_at_that_moment(machines):
    pool = machines({"alpha": 2})
    wait_until_up(pool, 2)
    pool.stop("alpha")
    token = pool.directory / "admin.token"
    token.unlink()
    start(pool, "alpha", 2)
    parent = pool.processes["alpha"].process
    family = Path(f"/proc/{parent.pid}/task/{parent.pid}/children")
    wait_for(lambda: log_of(pool, "alpha").count("admin.token") >= 2, 30, "both wait for the file")
    pids = [*map(int, family.read_text().split())]
    pool.pause("alpha")
    token.write_text(pool.client)
    wait_for(lambda: not any(map(is_running, pids)), 30, "both have ended")
    parent.terminate()
    pool.resume("alpha")
    assert parent.wait(20) == 0


def test_invalid_configuration_stops_all_servers(machines):
    pool = machines({"alpha": 2})
    wait_until_up(pool, 2)
    pool.stop("alpha")
    (pool.directory / "admin.token").write_text(pool.client)
    start(pool, "alpha", 2)
    assert pool.processes["alpha"].process.wait(30) == 2
    lines = [json.loads(line) for line in log_of(pool, "alpha").splitlines() if line[0] == "{"]
    ended = [line["message"] for line in lines if "has exited" in line["message"]]
    assert len(ended) == 2
    assert all("fix the problem, then restart this service" in text for text in ended)
