"""Real servers join and leave a running pool, through the commands that an operator uses."""

import re
import shutil
import threading
from typing import Any

import pytest
from support.network.loopback import free_ports
from support.real.processes import POOL, SHORT_LEASE_S, ServerPool, ServerResponse, wait_for

from licraft.licensing.codes import make_code
from licraft.provisioning.pool_files import PlannedServer

pytest_plugins = ["support.real.pool_fixtures"]

SEATS = 60


def add(pool: ServerPool, name: str, at: str) -> PlannedServer:
    """`licraft server add`, for a server on free ports."""
    api, peer = free_ports(2)
    planned = PlannedServer(name, "127.0.0.1", api, peer)
    done = pool.licraft("server", "add", name, f"127.0.0.1:{api}:{peer}", at=at)
    assert done.returncode == 0, done.stderr
    pool.urls[name] = planned.api_url
    pool.planned[name] = planned
    return planned


def join(pool: ServerPool, name: str, at: str):
    """Add a server, start it, and wait until it may grant."""
    add(pool, name, at)
    pool.names = (*pool.names, name)
    pool.start(name)
    pool.wait_ready(name)


def remove(pool: ServerPool, name: str, at: str):
    """`licraft server remove`, which waits until it is gone."""
    done = pool.licraft("server", "remove", name, "--yes", at=at)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{name} is removed\n"
    pool.names = tuple(n for n in pool.names if n != name)


def members(pool: ServerPool, by: str) -> dict[str, str]:
    """Return each member's state by name, as reported by server `by`."""
    answer = pool.get(by, "/v1/pool")
    return {s["name"]: s["state"] for s in answer["servers"]} if answer.status == 200 else {}


def all_up(pool: ServerPool) -> bool:
    wanted = dict.fromkeys(pool.names, "up")
    return all(members(pool, name) == wanted for name in pool.names)


def log_of(pool: ServerPool, name: str) -> str:
    return pool.processes[name].log.read_text(encoding="utf-8")


def assert_seats_balance(pool: ServerPool):
    assert pool.unbalanced() == []
    for name in pool.names:
        if pool.running(name):
            assert pool.feature(name)["deployed"] == SEATS


def test_a_pool_grows_restarts_and_loses_its_leader(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    pool.grant("beta")
    config = pool.directory / "alpha.yaml"
    not_deployed = config.read_text()
    join(pool, "delta", at="alpha")
    config.write_text(not_deployed)
    wait_for(lambda: all_up(pool), 20, "four servers are up")
    assert_seats_balance(pool)
    pool.grant("delta")  # It has borrowed.

    pool.kill(*pool.names)
    pool.start()
    pool.wait_ready()
    wait_for(lambda: all_up(pool), 20, "all know four servers after the restart")
    assert_seats_balance(pool)
    assert "differs from the pool's membership: delta is missing from the configuration" in log_of(
        pool, "alpha"
    )
    assert "delta is missing from the configuration" not in log_of(pool, "beta")

    # Four servers: two are no majority, three are.
    leader = pool.leader()
    others = [name for name in pool.names if name != leader]
    remove(pool, leader, at=others[0])
    wait_for(lambda: all_up(pool), 20, "three servers are left")
    assert_seats_balance(pool)
    assert sum(pool.allocated(others[0]).values()) + pool.feature(others[0])["free"] == SEATS
    assert leader not in pool.allocated(others[0])

    # A removed server grants nothing, and its certificate is no longer accepted.
    assert pool.checkout(leader).status == 503
    pool.kill(leader)
    pool.start(leader)
    wait_for(lambda: not pool.running(leader), 20, "it ends, since it is not let in")
    assert pool.checkout(leader).status == 0
    assert leader not in members(pool, others[0])

    pool.kill(*pool.names)
    pool.start(*pool.names)
    pool.wait_ready(*pool.names)
    wait_for(lambda: all_up(pool), 20, "all know three servers after the restart")
    pool.grant(others[0], count=5, wait=5)
    assert_seats_balance(pool)


@pytest.mark.gate
def test_manual_distribution_survives_membership_changes(make_pool):
    """Codes without criteria of their own are split over whichever servers there are."""
    pool = make_pool({"cad": 9}, lease_s=SHORT_LEASE_S)
    leader, first, second = pool.leader(), *pool.followers()

    def add_code(at: str, feature: str, count: int, distribution: str | None = None) -> int:
        code = make_code(pool.vendor, feature=feature, count=count, pool=POOL)
        answer = pool.ask(
            at, "POST", "/v1/license/codes", {"code": code, "distribution": distribution}
        )
        assert answer.status == 200, answer
        return int(answer["index"])

    def targets(at: str, index: int) -> dict[str, int]:
        """The seats that are meant for each server, as one of them tells it."""
        answer = pool.get(at, f"/v1/features/cad?index={index}")
        assert answer.status == 200, answer
        parts = answer["servers"].items()
        return {name: part["target"] for name, part in parts if part["target"]}

    index = add_code(first, "cad", 4, f"{second}:4")
    evenly = dict.fromkeys(pool.names, 3)
    assert targets(second, index) == evenly | {second: 7}
    path = "/v1/features/cad/distribution"
    assert pool.ask(second, "PUT", path, {"distribution": {first: 13}}).status == 200
    join(pool, "delta", at=first)
    index = add_code("delta", "cam", 3)
    assert [targets(name, index) for name in pool.names] == [{first: 13}] * len(pool.names)
    remove(pool, second, at=first)
    pool.stop(second)
    index = add_code("delta", "sim", 3)
    assert [targets(name, index) for name in pool.names] == [{first: 13}] * len(pool.names)
    # An added code's own distribution is added to the administrator's.
    index = add_code("delta", "cad", 2, f"{leader}:2")
    assert [targets(name, index) for name in pool.names] == [{leader: 2, first: 13}] * len(
        pool.names
    )


@pytest.mark.gate
def test_server_that_missed_membership_changes_rejoins(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    pool.kill("beta")
    join(pool, "delta", at="gamma")
    remove(pool, "alpha", at="gamma")
    pool.kill("alpha")
    done = pool.licraft("server", "lead", "delta", at="gamma")
    assert done.returncode == 0, done.stderr
    # Beta knows alpha, which is gone, and gamma; not delta, which leads.
    pool.start("beta")
    pool.wait_ready("beta")
    wait_for(lambda: all_up(pool), 20, "three servers are up")
    pool.grant("beta", count=5, wait=5)
    assert_seats_balance(pool)


@pytest.mark.soak
@pytest.mark.gate
def test_servers_join_and_leave_under_load(make_pool):
    pool = make_pool({"cad": SEATS}, servers=4, lease_s=SHORT_LEASE_S)
    stop = threading.Event()
    refused = []
    served = [0]

    def work(name: str):
        while not stop.is_set():
            answer = pool.checkout(name, count=3, wait=2)
            if answer.status == 201:
                served[0] += 1
                pool.checkin(name, answer["token"])
            else:
                refused.append(answer)

    workers = [threading.Thread(target=work, args=(name,)) for name in ("beta", "gamma")]
    for worker in workers:
        worker.start()
    try:
        join(pool, "epsilon", at="alpha")
        wait_for(lambda: all_up(pool), 20, "five servers are up")
        wait_for(lambda: pool.leader() == "alpha", 20, "the first in priority leads")
        for name in ("delta", "alpha"):
            remove(pool, name, at="epsilon")
            wait_for(lambda: all_up(pool), 20, "those that are left are up")
    finally:
        stop.set()
        for worker in workers:
            worker.join(30)
    assert served[0] > 100
    assert refused == []
    assert_seats_balance(pool)


@pytest.mark.gate
def test_added_server_that_never_starts_does_not_affect_quorum(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    add(pool, "delta", at="beta")
    wait_for(lambda: members(pool, "gamma").get("delta") == "joining", 20, "delta is joining")
    pool.kill(pool.followers()[0])
    left = [name for name in pool.names if pool.running(name)]
    # Two of three still are a majority: with delta it would be two of four.
    pool.grant(left[0], count=25, wait=10)
    entries = pool.grant(left[0])["servers"]["list"]
    assert "delta" not in [entry["name"] for entry in entries]
    remove(pool, "delta", at=left[0])
    pool.names = tuple(n for n in pool.names if n != "delta")
    assert "delta" not in members(pool, left[0])


def test_server_is_added_again_as_a_witness_while_its_removal_is_in_progress(make_pool, tmp_path):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    pool.wait_everywhere(lambda name: pool.state_of("gamma", by=name) == "up", 60, "gamma is up")
    pool.kill("gamma")
    shutil.rmtree(pool.directory / "data/gamma")
    removal = pool.licraft(
        "server", "remove", "gamma", "--yes", "--no-wait", "--dir", ".", at="alpha"
    )
    assert removal.stdout == "gamma is removing\n"
    address = f"127.0.0.1:{pool.planned['gamma'].api_port}:{pool.planned['gamma'].peer_port}"
    for _ in range(2):  # It is safe to repeat.
        added = pool.licraft("server", "add", "gamma", address, "--witness", at="alpha")
        assert added.returncode == 0, added.stderr
    pool.start("gamma")
    wait_for(lambda: all_up(pool), 60, "all servers are up")
    wait_for(lambda: pool.get("gamma", "/v1/pool")["state"] == "witness", 60, "gamma is a witness")
    assert pool.get("gamma", "/readyz").status == pool.checkout("gamma").status == 503
    status = pool.licraft("status", at="gamma").stdout
    assert "3 of 3 servers (1 witness)" in status
    assert re.search(r"^gamma +witness +up +0 +0 ", status, re.MULTILINE)
    assert pool.licraft("check", "--seen", str(tmp_path / "seen")).returncode == 0
    assert pool.licraft("server", "drain", "gamma").stdout == "gamma is up and empty\n"
    assert_seats_balance(pool)


def test_refused_membership_change_reports_the_reason(make_pool):
    pool = make_pool({"cad": SEATS}, lease_s=SHORT_LEASE_S)
    beta = pool.planned["beta"]

    def request(**changes: Any) -> ServerResponse:
        body = {"name": "delta", "api": "http://127.0.0.1:1", "peer": "127.0.0.1:2"} | changes
        return pool.ask("gamma", "POST", "/v1/servers", body)

    for changes in ({"name": "beta"}, {"peer": beta.peer_address}, {"api": beta.api_url}):
        answer = request(**changes)
        assert (answer.status, answer.code) == (409, "invalid_request")
        assert re.match("beta (is already in the pool|already uses)", answer["detail"])
    assert request(peer="127.0.0.1:77777").status == 400
    unknown = pool.ask("gamma", "DELETE", "/v1/servers/zeta")
    assert (unknown.status, unknown.code) == (404, "not_found")
    assert "alpha, beta, gamma" in unknown["detail"]
    # With one server down, the other two must both stay.
    leader = pool.leader()
    one, other = pool.followers()
    pool.kill(one)
    wait_for(lambda: members(pool, leader)[one] == "down", 20, "it is seen to be down")
    answer = pool.ask(leader, "DELETE", f"/v1/servers/{other}")
    assert (answer.status, answer.code) == (503, "no_quorum")
    assert "would have no quorum" in answer["detail"]
    assert members(pool, leader)[other] == "up"
    # The one that is down may go.
    remove(pool, one, at=leader)
    remove(pool, other, at=leader)
    wait_for(lambda: pool.leader() == leader, 20, "the last server leads")
    last = pool.ask(leader, "DELETE", f"/v1/servers/{leader}")
    assert (last.status, last.code) == (409, "invalid_request")
    pool.grant(leader, count=SEATS, wait=10)


@pytest.mark.gate
def test_a_single_server_becomes_a_pool(make_pool):
    pool = make_pool({"cad": SEATS}, servers=1, lease_s=SHORT_LEASE_S)
    join(pool, "beta", at="alpha")
    wait_for(lambda: all_up(pool), 20, "two servers are up")
    pool.grant("beta", count=10, wait=10)
    remove(pool, "alpha", at="beta")
    assert pool.leader() == "beta"
    assert_seats_balance(pool)


def test_membership_commands_report_errors(make_pool, tmp_path):
    pool = make_pool(servers=1)
    malformed = pool.licraft("server", "add", "beta", "nowhere:1", at="alpha")
    assert malformed.returncode == 2
    assert "HOST:APIPORT:PEERPORT" in malformed.stderr
    where = "--dir", str(tmp_path), "--server", pool.urls["alpha"], "--token-file", "admin.token"
    elsewhere = pool.licraft("server", "add", "beta", "127.0.0.1:1:2", *where)
    assert elsewhere.returncode == 2
    assert "ca.key" in elsewhere.stderr
    add(pool, "beta", at="alpha")
    key = pool.directory / "beta.key"
    assert key.stat().st_mode & 0o777 == 0o600
    planned = pool.planned["beta"]
    address = f"127.0.0.1:{planned.api_port}:{planned.peer_port}"
    before = key.read_bytes()
    again = pool.licraft("server", "add", "beta", address, at="alpha")
    assert (again.returncode, key.read_bytes()) == (0, before)
    assert f"beta is joining in the pool {POOL}" in again.stdout
    unknown = pool.licraft("server", "remove", "zeta", "--yes", at="alpha")
    assert unknown.returncode == 1
    shown = pool.licraft("server", "list", at="alpha")
    assert "joining" in shown.stdout
