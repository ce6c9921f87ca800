"""Servers are killed, paused and stopped. The others keep serving, and nothing committed is lost.

The recovery deadlines are tested in virtual time, in `tests/scenario/failover/test_deadlines.py`.
"""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest
from support.real.processes import SHORT_LEASE_S, ServerPool, wait_for

pytest_plugins = ["support.real.pool_fixtures"]

LICRAFT = [sys.executable, "-m", "licraft"]


@contextmanager
def running_exec(pool: ServerPool, server: str, directory: Path) -> Iterator[Path]:
    """Run `licraft exec` against `server`, with a command that writes a line ten times a second.

    It must keep running throughout the block, and then exit with the command's status.
    """
    lines = directory / "lines"
    script = f"while [ ! -e {directory}/end ]; do date >> {lines}; sleep 0.1; done; exit 7"
    command = [*LICRAFT, "exec", "cad", "--server", pool.urls[server], "--", "sh", "-c", script]
    environ = {**pool.environ, "LICRAFT_TOKEN": pool.client}
    process = subprocess.Popen(command, env=environ, stderr=subprocess.PIPE)
    try:
        wait_for(lines.exists, 20, "the program runs")
        yield lines
        (directory / "end").touch()
        _, said = process.communicate(timeout=20)
        assert process.returncode == 7, said
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGTERM)
            process.wait(20)


def restart(pool: ServerPool, name: str):
    """Start a server and wait until it is ready, which must not take a recovery period."""

    def ready() -> bool:
        answer = pool.get(name, "/readyz")
        assert "recovering" not in str(answer.body)
        return answer.status == 200

    pool.start(name)
    wait_for(ready, 20, f"{name} is back")


def force_borrow(pool: ServerPool, server: str):
    """Check out more seats at `server` than its allocation, and check them in."""
    count = pool.allocated(server)[server] + 1
    granted = wait_for(
        lambda: (a := pool.checkout(server, count=count, wait=5)).status == 201 and a,
        20,
        f"{server} borrows",
    )
    assert pool.checkin(server, granted["token"])["released"]


@pytest.mark.parametrize("place", [0, pytest.param(2, marks=pytest.mark.gate)])
def test_killed_server_recovers_after_a_restart(make_pool, tmp_path, place):
    pool = make_pool({"cad": 100}, ttl_s=15.0)
    leader = pool.leader()
    victim = [leader, *pool.followers()][place]
    others = [name for name in pool.names if name != victim]
    held = [pool.grant(victim)["token"] for _ in range(3)]
    with running_exec(pool, victim, tmp_path) as lines:
        pool.kill(victim)
        # The other servers keep granting from their own allocations.
        for name in others:
            assert pool.checkout(name).status == 201
        force_borrow(pool, others[0])
        # The program's seat is held at another server, before the lost one is back.
        user = wait_for(
            lambda: [
                h
                for h in pool.holders(others[0])
                if h["client"]["app"] == "__main__.py" and h["server"] in others
            ],
            20,
            "the program's seat is held elsewhere",
        )
        assert len(user) == 1

        restart(pool, victim)
        # The same boot: it grants at once, and knows what it had granted.
        assert pool.checkout(victim).status == 201
        assert [pool.status_of(victim, token) for token in held] == ["renewed"] * 3
        index = pool.get(others[0], "/v1/pool")["applied_index"]
        wait_for(
            lambda: pool.get(victim, "/v1/pool")["applied_index"] >= index, 20, "it is current"
        )
        assert pool.allocated(victim) == pool.allocated(others[0])
        assert pool.unbalanced() == []
        written = lines.stat().st_size
        wait_for(lambda: lines.stat().st_size > written, 20, "the program still runs")


def test_all_servers_are_killed_and_started_again(make_pool):
    pool = make_pool({"cad": 100, "sim": 30}, ttl_s=60.0)
    # Seats have moved, so that the table is not what the license alone would give.
    tokens = [pool.grant("gamma", count=60)["token"]]
    tokens += [pool.grant(name, "sim", count=2)["token"] for name in pool.names]

    def enough() -> bool:
        # 60 of 75 seats in use is the threshold of 0.8. The lender depends on which server led. The
        # allocation may be larger, in anticipation of further requests.
        cad = pool.feature("alpha")
        return cad["borrowing"]["pending"] == 0 and cad["servers"]["gamma"]["allocated"] >= 75

    wait_for(enough, 20, "borrowing has finished")
    table = pool.allocated("alpha"), pool.allocated("gamma", "sim")
    text = pool.get("alpha", "/v1/license")["text"]
    term = pool.get("alpha", "/v1/pool")["term"]

    pool.kill(*pool.names)
    pool.start()
    pool.wait_ready()
    for name in pool.names:
        assert (pool.allocated(name), pool.allocated(name, "sim")) == table
        assert pool.get(name, "/v1/license")["text"] == text
        assert pool.get(name, "/v1/pool")["term"] > term
    homes = ["gamma", *pool.names]
    statuses = [pool.status_of(home, token) for home, token in zip(homes, tokens, strict=True)]
    assert statuses == ["renewed"] * 4
    assert pool.feature("gamma")["servers"]["gamma"]["in_use"] == 60
    assert pool.checkout("alpha", count=41).code == "no_seats"
    pool.grant("alpha", count=40, wait=5)


def test_the_last_server_stops_granting_within_its_lease(make_pool):
    pool = make_pool({"cad": 100}, ttl_s=60.0, lease_s=SHORT_LEASE_S)
    last = pool.names[2]
    token = pool.grant(last)["token"]
    pool.stop("beta")
    pool.kill("alpha")
    expired_s = time.monotonic() + pool.lease_s
    while True:
        # Read before the request, so that a slow response cannot fail the test.
        asked_s = time.monotonic()
        if (answer := pool.checkout(last, "cad")).status != 201:
            break
        assert asked_s < expired_s, "it granted a seat after its lease had expired"
        time.sleep(0.02)
    # The response gives the reason and lists the other servers.
    assert (answer.status, answer.code) == (503, "no_quorum")
    assert {server["name"] for server in answer["servers"]["list"]} == set(pool.names)
    assert int(answer.headers["retry-after"]) >= 1
    beat = pool.heartbeat(last, token)
    assert (beat.status, beat.code) == (503, "no_quorum")
    assert {server["name"] for server in beat["servers"]["list"]} == set(pool.names)
    ready = pool.get(last, "/readyz")
    assert (ready.status, ready["state"], ready["ready"]) == (503, "no_quorum", False)
    assert pool.get(last, "/healthz").status == 200
    assert pool.get(last, "/v1/pool")["state"] == "no_quorum"

    pool.start("beta")
    pool.wait_ready(last, "beta")
    pool.grant(last)
    assert pool.status_of(last, token) == "renewed"


@pytest.mark.parametrize("leads", [pytest.param(False, marks=pytest.mark.gate), True])
def test_paused_server_is_marked_down_and_recovers(make_pool, leads):
    pool = make_pool({"cad": 100}, ttl_s=60.0, lease_s=SHORT_LEASE_S)
    leader = pool.leader()
    paused = leader if leads else pool.followers()[0]
    other = next(name for name in pool.names if name != paused)
    before = pool.incarnation(paused, other)
    token = pool.grant(paused)["token"]
    pool.pause(paused)
    try:
        begun = time.monotonic()
        wait_for(lambda: pool.state_of(paused, other) == "down", 20, f"{paused} is down")
        print(f"{paused} was down after {time.monotonic() - begun:.2f} s")
        # Its last renewal, at most a third of a lease before the pause, was waited for.
        assert time.monotonic() - begun >= pool.lease_s / 2
        pool.grant(other)
        port = pool.planned[paused].api_port
        with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
            headers = {"authorization": f"Bearer {pool.client}"}
            # When this returns, the request is in the paused server's socket.
            connection.request("POST", "/v1/authorizations", b'{"feature": "cad"}', headers)
            pool.resume(paused)
            # Its first response, based on stale state, must not be a grant.
            assert json.load(connection.getresponse())["code"] == "no_quorum"
    finally:
        pool.resume(paused)
    wait_for(lambda: pool.ready(paused), 20, f"{paused} is back")
    assert pool.incarnation(paused, other) == before + 1
    assert pool.state_of(paused, other) == "up"
    # Its seats were not reclaimed, so it keeps its ledger.
    assert pool.status_of(paused, token) == "renewed"
    assert pool.unbalanced() == []


@pytest.mark.parametrize(
    ("end", "servers"),
    [(ServerPool.stop, 3), (ServerPool.kill, 1)],
    ids=["stopped, one of three", "killed, the only one"],
)
def test_restarted_server_grants_immediately_and_remembers_its_holders(make_pool, end, servers):
    pool = make_pool({"cad": 30}, servers=servers, ttl_s=60.0)
    name = pool.names[-1]
    tokens = [pool.checkout(name)["token"] for _ in range(5)]
    assert pool.checkin(name, tokens.pop())["released"]
    end(pool, name)
    restart(pool, name)
    assert pool.checkout(name).status == 201
    assert [pool.status_of(name, token) for token in tokens] == ["renewed"] * 4
    assert pool.feature(name)["servers"][name]["in_use"] == 5
