"""Real servers and programs of each release are upgraded to today's licraft, with seats held."""

import signal
import subprocess

import pytest
from support.real.processes import wait_for

from licraft import __version__
from licraft.client import Client
from released.upgrade_fixtures import HELD, PATIENCE_S, RELEASES, SEATS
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


def test_no_seat_is_lost_and_none_is_granted_twice(python, pool, request):
    versions = dict.fromkeys(pool.names, RELEASES[request.node.callspec.params["python"]])

    def shows_the_versions():
        asked = next(name for name in pool.names if versions[name] == __version__)
        servers = pool.get(asked, "/v1/pool")["servers"]
        return {server["name"]: server.get("version") for server in servers} == versions

    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    pool.start(run=released)
    pool.wait_ready(within_s=PATIENCE_S)
    pool.wait_everywhere(lambda name: pool.get(name, "/v1/features/cad").status == 200, 20, "cad")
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
@pytest.mark.parametrize("python", ["94bd2dce"], indirect=True)
def test_an_alert_is_sent_once_whichever_release_leads(python, pool):
    def released(config):
        return [*python, "-m", "licraft", "run", "--config", str(config)]

    told, program = pool.directory / "told", pool.directory / "tell"
    told.touch()
    program.write_text(f'#!/bin/sh\nsed "s/^/$LICRAFT_NOTICE_STATE /" >> {told}\n')
    program.chmod(0o755)
    for name in pool.names:
        with (pool.directory / f"{name}.yaml").open("a") as config:
            config.write("\nnotify: {after: 6s, command: tell}\n")

    def sent(name):
        lines = told.read_text().splitlines()
        return [line.split()[0] for line in lines if f"{name}.key" in line and "Fix: " not in line]

    def restart_alpha(run):
        pool.stop("alpha")
        pool.start("alpha", run=run)
        pool.wait_ready(within_s=PATIENCE_S)
        wait_for(lambda: pool.get("alpha", "/v1/pool")["leader"] == "alpha", PATIENCE_S, "handback")

    def set_mode(name, mode, expected):
        """Raise or resolve an alert. The leader has then had time to send any false one."""
        (pool.directory / f"{name}.key").chmod(mode)
        pool.processes[name].process.send_signal(signal.SIGHUP)
        wait_for(lambda: sent(name) == expected, PATIENCE_S, f"{expected} for {name}")

        def is_recorded():
            notices = pool.get("alpha", "/v1/notices")["notices"]
            return all(notice["told"] for notice in notices if f"{name}.key" in notice["text"])

        wait_for(is_recorded, PATIENCE_S, "the leader has recorded it")

    pool.start("alpha", "beta", run=released)
    pool.start("gamma")
    pool.wait_ready(within_s=PATIENCE_S)
    set_mode("beta", 0o644, ["begun"])
    restart_alpha(None)
    set_mode("gamma", 0o644, ["begun"])
    restart_alpha(released)
    set_mode("beta", 0o600, ["begun", "over"])
    pool.stop("beta")
    pool.start("beta")
    pool.wait_ready(within_s=PATIENCE_S)
    restart_alpha(None)
    set_mode("beta", 0o644, ["begun", "over", "begun"])
    assert sent("gamma") == ["begun"]
    set_mode("gamma", 0o600, ["begun", "over"])
