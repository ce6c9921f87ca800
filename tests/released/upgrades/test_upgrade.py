"""Real pools are upgraded with seats held: from 1.2 one server at a time, and else all at once."""

import subprocess

import pytest
from support.real.processes import wait_for

from licraft import __version__
from licraft.client import Client
from licraft.core.state_version import LATEST_STATE_VERSION, OLDEST_SERVED_VERSION
from released.upgrade_fixtures import (
    HELD,
    PATIENCE_S,
    PREVIOUS,
    RELEASES,
    SEATS,
    find_python,
    restart_all,
    run_with,
    state_version,
)
from released.upgrade_fixtures import pool as pool
from released.upgrade_fixtures import python as python

pytestmark = pytest.mark.gate


PROGRAMS = """
import sys
from licraft.client import Client

token, *urls = sys.argv[1:]
clients = [Client([url, *urls], token) for url in urls * 2]
seats = [client.checkout("cad", wait=30) for client in clients]
for question in sys.stdin:
    print(sum(seat.valid for seat in seats), flush=True)
for client in clients:
    client.close()
"""


def has_just_the_other_seats(pool, name):
    """Check that a server can grant exactly the unused seats, including those at other servers."""

    def granted():
        answer = pool.checkout(name, "cad", SEATS - HELD, wait=2)
        return answer.status == 201 and answer

    token = wait_for(granted, PATIENCE_S, f"{name} grants the other seats")["token"]
    assert [pool.checkout(other).status for other in pool.names] == [409] * 3
    assert pool.checkin(name, token)["released"]


def start_released(pool, python):
    pool.start(run=run_with(python))
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")


def hold_seats(pool, *names):
    """Return the tokens of `HELD` seats, by server."""
    return {name: pool.grant(name, "cad", HELD // len(names), wait=30)["token"] for name in names}


def check_renewed(pool, tokens):
    for name, token in tokens.items():
        wait_for(lambda at=name, t=token: pool.status_of(at, t) == "renewed", PATIENCE_S, name)


def wait_for_log(pool, name, text):
    wait_for(lambda: text in (pool.directory / f"{name}.log").read_text(), PATIENCE_S, text)


def test_no_seat_is_lost_and_none_is_granted_twice(python, pool):
    versions = dict.fromkeys(pool.names, RELEASES[PREVIOUS])

    def shows_the_versions():
        asked = next(name for name in pool.names if versions[name] == __version__)
        servers = pool.get(asked, "/v1/pool")["servers"]
        return {server["name"]: server.get("version") for server in servers} == versions

    released = run_with(python)
    start_released(pool, python)
    urls = [*pool.urls.values()]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with (
        subprocess.Popen([*python, "-c", PROGRAMS, pool.client, *urls], **pipes) as programs,
        Client(urls, pool.client) as client,
    ):
        seats = [client.checkout("cad", wait=30) for _ in range(HELD // 2)]

        def valid():
            print(file=programs.stdin, flush=True)
            return int(programs.stdout.readline()) + sum(seat.valid for seat in seats)

        assert valid() == HELD
        # gamma goes back once; the leader is the last.
        steps = [("gamma", None), ("beta", None), ("gamma", released), ("gamma", None)]
        for restarted, command in [*steps, ("alpha", None)]:
            pool.stop(restarted)
            pool.start(restarted, run=command)
            pool.wait_ready(within_s=PATIENCE_S)
            versions[restarted] = versions["alpha"] if command else __version__
            wait_for(shows_the_versions, PATIENCE_S, "each server's version is shown")
            for name in pool.names:
                has_just_the_other_seats(pool, name)
            wait_for(lambda: len(pool.holders("beta")) == HELD, PATIENCE_S, "all are listed")
            assert valid() == HELD

        def names_the_pool():
            return pool.licraft("pool", "set", "--name", "Acme").returncode == 0

        wait_for(names_the_pool, PATIENCE_S, "the pool commits a command of today's version")
        pool.kill(*pool.names)
        pool.start()
        pool.wait_ready(within_s=PATIENCE_S)
        has_just_the_other_seats(pool, "alpha")
        wait_for(lambda: valid() == HELD, 5, "all seats are held after a restart of all servers")
    assert programs.returncode == 0
    wait_for(lambda: not pool.holders("beta"), PATIENCE_S, "all seats are back")


@pytest.mark.soak
@pytest.mark.parametrize("python", RELEASES, indirect=True)
def test_a_killed_pool_of_each_release_opens_whole(python, pool):
    start_released(pool, python)
    tokens = hold_seats(pool, *pool.names)
    restart_all(pool)
    check_renewed(pool, tokens)
    for name in pool.names:
        has_just_the_other_seats(pool, name)
    assert "Traceback" not in pool.logs()


@pytest.mark.soak
@pytest.mark.parametrize("python", ["243a8e92"], indirect=True)
def test_a_pool_serves_without_its_old_member_and_rejects_it(python, pool):
    start_released(pool, python)
    tokens = hold_seats(pool, "alpha", "beta")
    pool.kill(*pool.names)
    pool.start("alpha", "beta")
    check_renewed(pool, tokens)
    assert state_version(pool) == OLDEST_SERVED_VERSION
    revoked = pool.grant("alpha", "cad", wait=30)
    assert pool.ask("alpha", "DELETE", f"/v1/authorizations/{revoked['id']}").status == 204
    pool.checkin("alpha", revoked["token"])

    pool.start("gamma", run=run_with(python))
    wait_for_log(pool, "gamma", "'gamma' runs a release of licraft before 1.2")
    check_renewed(pool, tokens)
    pool.kill("gamma")
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    assert state_version(pool) == LATEST_STATE_VERSION
    has_just_the_other_seats(pool, "gamma")


@pytest.mark.parametrize("python", ["243a8e92"], indirect=True)
def test_servers_of_1_2_that_a_dead_member_holds_back_never_diverge(python, pool, tmp_path_factory):
    previous = run_with(find_python(tmp_path_factory.getbasetemp(), PREVIOUS))
    start_released(pool, python)
    tokens = hold_seats(pool, "alpha", "beta")
    pool.kill(*pool.names)
    pool.start("alpha", "beta", run=previous)
    check_renewed(pool, tokens)

    pool.kill("beta")
    pool.start("beta")
    wait_for_log(pool, "beta", "complete it, or upgrade alpha too")
    check_renewed(pool, {"alpha": tokens["alpha"]})
    assert (state_version(pool), pool.checkout("beta").status) == (6, 503)

    pool.kill("alpha")
    pool.start("gamma")
    pool.wait_ready("beta", "gamma", within_s=PATIENCE_S)
    pool.start("alpha", run=previous)
    wait_for(lambda: not pool.running("alpha"), PATIENCE_S, "1.2 stops at the advance")
    wait_for_log(pool, "alpha", "upgrade this server")
    pool.start("alpha")
    pool.wait_ready(within_s=PATIENCE_S)
    assert state_version(pool) == LATEST_STATE_VERSION
