"""The demo and `licraft exec` on an imitation of macOS (see support/macos)."""

import json
import os
import signal
import subprocess
import sys

import pytest
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.exec_jobs import (
    EXEC,
    ROOT,
    alive,
    job,
    process_tree_pids,
    revoke_seats,
    stat_of,
    wait_for_exit,
    wait_for_line,
)
from support.polling import wait_for
from support.real.processes import free_demo_port

pytestmark = pytest.mark.gate

IMITATION = f"{ROOT}/tests/support/macos:{ROOT}"
MAC_EXEC = f"exec env PYTHONPATH={IMITATION} {EXEC}"
ORPHAN = "sh -c 'echo orphan $$; exec sleep 1000'"
WITH_DEFAULT_PORT = """
import sys
from licraft.__main__ import main
from licraft.cli.common.connection import connection_settings
connection_settings.DEFAULT_API_PORT = int(sys.argv.pop(1))
connection_settings.DEFAULT_URL = f"http://127.0.0.1:{connection_settings.DEFAULT_API_PORT}"
main()
"""


def test_demo_serves_exec_after_a_kill_and_takes_its_servers_along(tmp_path):
    port = str(free_demo_port())
    environ = {name: value for name, value in os.environ.items() if "LICRAFT" not in name}
    environ["PYTHONPATH"] = IMITATION
    licraft = [sys.executable, "-c", WITH_DEFAULT_PORT, port]

    def run(*words):
        return subprocess.run([*licraft, *words], env=environ, capture_output=True, text=True)

    start = [*licraft, "demo", "--json", "--port", port, "--dir", tmp_path]
    with subprocess.Popen(start, env=environ, stdout=subprocess.PIPE) as demo:
        try:
            assert len(json.loads(demo.stdout.readline())["servers"]) == 3
            servers = process_tree_pids(demo.pid)[1:]
            (alpha,) = (pid for pid in servers if b"alpha.yaml" in read_command_line(pid))
            os.kill(alpha, signal.SIGKILL)
            done = run("exec", "cad", "--wait", "60", "--", "sh", "-c", "echo works; exit 7")
            assert (done.returncode, done.stdout) == (7, "works\n"), done.stderr
        finally:
            demo.kill()
    wait_for(lambda: not any(map(alive, servers)))
    for number in range(3):
        os.unlink(f"/tmp/.licraft-demo-{os.getuid()}-{int(port) + number}")
    log = (tmp_path / "beta.log").read_text()
    assert (log.count("for evaluation only"), log.count("Traceback")) == (1, 0)
    refused = run("run", "--config", tmp_path / "beta.yaml", "--processes", "2")
    assert (refused.returncode, refused.stderr.count("\n")) == (2, 1)
    assert "need Linux" in refused.stderr


def read_command_line(pid):
    with open(f"/proc/{pid}/cmdline", "rb") as file:
        return file.read()


def test_daemon_keeps_the_seat_and_is_terminated_when_it_is_lost(pool):
    pool.ttl = 4.0
    with job(pool, f'{MAC_EXEC} -- sh -c "$PROGRAM"', f"setsid {ORPHAN} &") as process:
        orphan = int(wait_for_line(process, "orphan"))
        try:
            assert any("still held for sleep (" in line for line in process.stderr)
            assert pool.members[0].granted
            revoke_seats(pool)
            assert wait_for_exit(process)[0] == 1
            assert not alive(orphan)
        finally:
            if alive(orphan):
                os.kill(orphan, signal.SIGKILL)


def test_job_is_suspended_without_a_seat_and_then_gets_signals_again(pool):
    pool.ttl = 2.0
    program = f'({ORPHAN} &); trap "exit 5" TERM; echo shell $$ >&2; sleep 1000 & wait'
    with job(pool, f'{MAC_EXEC} --grace 60 -- sh -c "$PROGRAM"', program) as process:
        pids = int(wait_for_line(process, "orphan")), int(process.stderr.readline().split()[1])
        for server in pool.members:
            server.stop()
        wait_for(lambda: all(stat_of(pid)[0] == "T" for pid in pids))
        pool.ttl = 60.0
        for server in pool.members:
            pool.run(server.start())
        wait_for(lambda: all(stat_of(pid)[0] != "T" for pid in pids))
        process.send_signal(signal.SIGTERM)
        assert wait_for_exit(process)[0] == 5
        assert not any(map(alive, pids))


@pytest.mark.parametrize("victim", [0, 1], ids=["exec", "supervisor"])
def test_command_is_terminated_if_a_process_that_watches_it_is_killed(pool, victim):
    with job(pool, f"{MAC_EXEC} -- {ORPHAN}") as process:
        command = int(wait_for_line(process, "orphan"))
        os.kill((process.pid, int(stat_of(command)[1]))[victim], signal.SIGKILL)
        wait_for(lambda: not alive(command))
