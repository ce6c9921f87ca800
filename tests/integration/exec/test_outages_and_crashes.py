"""Jobs and applications survive an outage, and get their seats back after their own crash."""

import json
import os
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.exec_jobs import (
    EXEC,
    alive,
    job,
    process_tree_pids,
    session_pids,
    wait_for_exit,
    wait_for_line,
)
from support.real.processes import ServerPool, wait_for

from licraft.client import Client, NoSeatsAvailable, SeatLost

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

SLEEPER = "-- sh -c 'echo runs; sleep 600; :'"
APPLICATION = """
import time, licraft.client
seat = licraft.client.seat("cad")
print("runs", flush=True)
time.sleep(600)
"""


@pytest.fixture(autouse=True)
def _own_records(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))


def start(pool, script, first="alpha"):
    urls = sorted(pool.urls.values(), key=lambda url: url != pool.urls[first])
    script = f"export LICRAFT_TOKEN={pool.client}; {script}"
    return job(SimpleNamespace(urls=urls), script, APPLICATION)


def kill(*pids):
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            os.kill(pid, number)
    wait_for(lambda: not any(map(alive, pids)), 20, "the processes exit")


def test_restarted_application_gets_its_seat_back_before_the_queue(make_pool, commands, tmp_path):
    pool = make_pool({"cad": 1}, ttl_s=3600)
    under_exec = f"exec {EXEC} {SLEEPER}"
    in_python = f'exec {sys.executable} -c "$PROGRAM"'
    in_c = f"(echo checkout 0 cad 1 0; sleep 600) | {commands} | sed -u 's/^checkout 0/runs/'"
    with ThreadPoolExecutor() as threads, Client([*pool.urls.values()], pool.client) as client:
        waiter = None
        for turn, script in enumerate([under_exec, in_c, in_python, in_c, under_exec]):
            with start(pool, script, pool.names[turn % 3]) as process:
                wait_for_line(process, "runs")
                if waiter is None:
                    waiter = threads.submit(pool.checkout, "alpha", wait=50)
                    wait_for(lambda: client.queue("cad").waiting, 20, "a request waits")
                with pytest.raises(NoSeatsAvailable, match=r"in use by .+@"):
                    client.checkout("cad")
                kill(*session_pids(process.pid))
        assert not waiter.done()
        assert "released 1 checkout" in pool.licraft("release", "cad", token=pool.client).stdout
        assert waiter.result().status == 201
    assert list(tmp_path.glob("state/**/*.json")) == []


def test_seat_is_recovered_only_when_the_last_process_of_the_job_is_gone(
    make_pool, commands, tmp_path
):
    pool = make_pool({"cad": 1, "sim": 1}, servers=1, ttl_s=3600)
    with (
        start(pool, f"exec {EXEC} {SLEEPER}") as process,
        Client(pool.urls["alpha"], pool.client) as client,
    ):
        wait_for(lambda: len(process_tree_pids(process.pid)) == 4, 20, "the job runs")
        *parents, survivor = process_tree_pids(process.pid)
        kill(*reversed(parents))
        assert pool.licraft("release", "cad", token=pool.client).returncode == 2
        with start(pool, f"echo checkout 0 cad 1 0 | {commands}") as second:
            assert "none left" in wait_for_exit(second)[1]
        kill(survivor)
        (record,) = tmp_path.glob("state/**/*.json")
        assert record.stat().st_mode & 0o777 == 0o600
        own = record.read_text()
        for unusable in (own[:50], "[]", own.replace('"machine": "', '"machine": "other')):
            record.write_text(unusable)
            with pytest.raises(NoSeatsAvailable):
                client.checkout("cad")
        record.write_text(own)
        client.checkout_all({"cad": 1, "sim": 1}).checkin()
        assert list(record.parent.iterdir()) == []


def test_clone_of_a_running_machine_does_not_take_its_seat(make_pool, commands, tmp_path):
    pool = make_pool({"cad": 1}, servers=1, ttl_s=3600)
    with start(pool, f'exec {sys.executable} -c "$PROGRAM"') as original:
        wait_for_line(original, "runs")
        (record,) = tmp_path.glob("state/**/*.json")
        cloned = record.read_text().replace('"boot": "', '"boot": "other')
        record.unlink()
        record.write_text(cloned)
        with start(pool, f"echo checkout 0 cad 1 0 | {commands}") as in_c:
            assert "none left" in wait_for_exit(in_c)[1]
        assert "none left" in pool.licraft("exec", "cad", "--", "true").stderr
        kill(*session_pids(original.pid))
    assert "released 1 checkout" in pool.licraft("release", "cad", token=pool.client).stdout


def test_seat_that_a_clone_has_released_does_not_come_back(make_pool, tmp_path):
    pool = make_pool({"cad": 1}, ttl_s=3600)
    with start(pool, f"exec {EXEC} {SLEEPER}", "gamma") as original:
        wait_for_line(original, "runs")
        (record,) = tmp_path.glob("state/**/*.json")
        (seat,) = json.loads(record.read_text())["seats"]
        shutil.copy(record, record.with_name("clone.json"))
        assert "released 1 checkout" in pool.licraft("release", "cad", token=pool.client).stdout
        kill(*session_pids(original.pid))
    pool.kill(*pool.names)
    for name in pool.names:  # A power failure can lose the tombstones.
        pool.record_log(name).with_name("former.log").unlink(missing_ok=True)
    pool.start("alpha", "beta")
    pool.wait_ready("alpha", "beta")
    wait_for(lambda: pool.state_of("gamma", "alpha") == "down", 20, "gamma is down")
    assert pool.status_of("alpha", seat["token"]) == "lost"


def test_seat_of_a_down_server_is_recovered_when_it_returns(make_pool, commands):
    pool = make_pool({"cad": 1}, ttl_s=3600)
    with start(pool, f"exec {EXEC} {SLEEPER}", "gamma") as process:
        wait_for_line(process, "runs")
        kill(*session_pids(process.pid))
    pool.kill("gamma")
    with start(pool, f"echo checkout 0 cad 1 0 | {commands}") as in_c:
        assert "checkout 0" not in wait_for_exit(in_c)[1]
    assert pool.licraft("exec", "cad", "--", "true").returncode != 0
    assert pool.licraft("release", "cad").returncode != 0
    pool.start("gamma")
    pool.wait_ready()
    assert pool.licraft("exec", "cad", "--wait", "20", "--", "true").returncode == 0


def test_new_pool_gives_an_hour_before_its_last_server_has_started(tmp_path):
    with closing(ServerPool(tmp_path / "pool")) as pool:
        pool.start("alpha", "beta")
        pool.wait_ready("alpha", "beta")
        assert pool.get("alpha", "/v1/pool")["grace"] == 3600


def test_jobs_pause_for_the_latest_grace_of_the_pool(make_pool):
    pool = make_pool({"cad": 4}, servers=1, ttl_s=4)
    with (
        start(pool, f"exec {EXEC} {SLEEPER}") as fast,
        start(pool, f"exec {EXEC} --grace 2h {SLEEPER}") as explicit,
        Client(pool.urls["alpha"], pool.client) as client,
        client.checkout("cad") as plain,
        client.checkout("cad", grace=600) as patient,
    ):
        wait_for_line(fast, "runs")
        wait_for_line(explicit, "runs")
        assert "jobs: 5m" in pool.licraft("pool", "set", "--grace", "5m").stdout

        def heartbeats():
            return [each["last_heartbeat"] for each in pool.holders("alpha")]

        before = max(heartbeats())
        wait_for(lambda: min(heartbeats()) > before, 20, "all seats are renewed")
        pool.stop("alpha")
        assert "are granted, for up to 5m" in fast.stderr.readline()
        assert "are granted, for up to 2h" in explicit.stderr.readline()
        explicit.terminate()
        assert "received SIGTERM; terminating the suspended command" in explicit.stderr.readline()
        wait_for(lambda: not (plain.valid or patient.valid), 20, "the seats expire")
        with pytest.raises(SeatLost):
            plain.wait_until_valid()
        pool.start("alpha")
        patient.wait_until_valid()
        assert patient.valid
        assert any("resuming the command" in line for line in fast.stderr)
