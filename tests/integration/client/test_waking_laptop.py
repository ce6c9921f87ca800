"""The blocking Python client, the C client and `licraft exec` wake before the network does.

`tests/unit/client/heartbeats/test_waking.py` has the timing of the Python client.
"""

import os
import signal
import socket
import struct
import subprocess
import sys
import time
from contextlib import closing

import pytest
from integration.helpers import c_event_driver as c
from integration.helpers.c_programs import MEMORY, NO_CURL, SHIFTED, CProgram, build_once
from integration.helpers.client_fakes import FakePool, Hang, Reply
from integration.helpers.client_responses import BEAT, GRANT, problem
from support.polling import wait_for

from licraft.client import Client

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(sys.platform != "linux", reason="the clocks are moved by GNU ld's --wrap"),
]

NIGHT_S = 36_000
UNREACHABLE = ("refused", "no DNS")
"""Without DNS the server stops too, because the clients remember its address."""
EXEC = """
import os, runpy, struct, time
def read_clock(id, real=time.clock_gettime):
    with open(os.environ["TEST_CLOCKS"], "rb") as file:
        return real(id) + struct.unpack("4q", file.read())[1]
time.clock_gettime = read_clock
runpy.run_module("licraft", run_name="__main__")
"""


class Laptop:
    """The clocks and the network of a machine. See `clients/c/tests/shifted.c`."""

    def __init__(self, pool, path):
        self.pool, self.path, self.server = pool, path, pool.members[0]
        self.server.host = "localhost"
        self.environ = os.environ | {"TEST_CLOCKS": str(path), "LICRAFT_SERVERS": self.server.url}
        self.uptime_s = self.awake_s = 0
        self.network = "up"
        path.write_bytes(bytes(32))

    def let_pass(self, seconds, *, is_awake=False):
        self.uptime_s += seconds
        self.awake_s += seconds * is_awake
        with self.path.open("r+b") as file:
            file.write(struct.pack("4q", 0, self.uptime_s, self.awake_s, self.network == "no DNS"))

    def set_network(self, network):
        if self.network in UNREACHABLE:
            self.pool.run(self.server.start())
        self.network = network
        self.let_pass(0)
        step = {"hanging": Hang(), "login page": Reply(200, b"<html>")}.get(network)
        self.server.always = dict.fromkeys((GRANT, BEAT, "/healthz"), step) if step else {}
        if network in UNREACHABLE:
            self.server.stop()
        elif network != "up":
            self.server.disconnect()


@pytest.fixture(name="laptop")
def laptop_fixture(tmp_path):
    with closing(FakePool(1)) as pool:
        yield Laptop(pool, tmp_path / "clocks")


@pytest.fixture(name="program")
def program_fixture(laptop, tmp_path_factory):
    built = build_once(tmp_path_factory.getbasetemp(), "tests/claims.c", *MEMORY, NO_CURL, *SHIFTED)
    with closing(c.EventDriver([str(built)], laptop.environ)) as program:
        yield program


def assert_suspended(program, wait_ms=1200):
    assert program.held(wait_ms=wait_ms)[:3] == (c.WARNING, 0, 0)


@pytest.mark.parametrize("network", ["no DNS", "refused", "login page"])
def test_python_keeps_its_seat(laptop, network, monkeypatch):
    def resolve(*arguments, real=socket.getaddrinfo, **options):
        if laptop.network == "no DNS":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return real(*arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    lost = []
    with Client(laptop.server.url, clock=lambda: time.monotonic() + laptop.uptime_s) as client:
        seat = client.checkout("cad", on_lost=lost.append)
        laptop.set_network(network)
        laptop.let_pass(NIGHT_S)
        time.sleep(1.5)
        assert (seat.valid, lost) == (False, [])
        laptop.set_network("up")
        seat.wait_until_valid()


@pytest.mark.parametrize("network", ["no DNS", "refused", "login page", "hanging"])
def test_c_keeps_its_seat(laptop, program, network):
    assert program.take().held
    laptop.set_network(network)
    laptop.let_pass(NIGHT_S)
    assert_suspended(program, 4500 if network == "hanging" else 1200)
    laptop.set_network("up")
    assert program.held().held
    assert program.until(c.RESUMED) == [c.GRANTED, c.WARNING, c.RESUMED]


def test_c_keeps_all_features_of_a_checkout(laptop, program):
    def grant(body):
        wanted = [{"id": name, "feature": name, "count": 1} for name in body["features"]]
        return {"authorizations": [*map(laptop.server.authorization, wanted)]}

    laptop.server.plan("/v1/checkouts", Reply(201, grant))
    assert program.take("cad,sim").held
    laptop.set_network("refused")
    laptop.let_pass(NIGHT_S)
    assert_suspended(program)
    laptop.set_network("up")
    assert program.held().held


@pytest.mark.parametrize("grace", ["0", "20"])
def test_c_reports_the_loss_a_minute_after_the_last_sleep(laptop, program, grace):
    assert program.do("set", "grace", grace) == "0"
    assert program.take().held
    laptop.set_network("refused")
    for sleep_s in (NIGHT_S, 10):
        laptop.let_pass(sleep_s)
        assert_suspended(program, 1200)
        laptop.let_pass(55, is_awake=True)
        assert_suspended(program, 1200)
    laptop.let_pass(8, is_awake=True)
    assert "no license server could answer" in program.held().text


def test_c_stops_waiting_at_a_denial(laptop, program):
    assert program.take().held
    laptop.set_network("login page")
    laptop.let_pass(NIGHT_S)
    assert_suspended(program)
    laptop.server.always[GRANT] = problem(409, "no_seats")
    assert program.held(wait_ms=10_000).text.endswith("says no_seats")


@pytest.mark.parametrize("ending", ["checkin", "close"])
def test_c_application_can_end_the_wait(laptop, program, ending):
    assert program.take().held
    laptop.set_network("login page")
    laptop.let_pass(NIGHT_S)
    assert_suspended(program)
    program.do("checkin", 0) if ending == "checkin" else program.close()
    before = len(laptop.server.calls(GRANT))
    time.sleep(1.5)
    assert len(laptop.server.calls(GRANT)) <= before + 1  # One may have been on its way.


def test_c_gives_a_stopped_process_no_minute(laptop, program):
    assert program.take().held
    laptop.set_network("refused")
    laptop.let_pass(NIGHT_S, is_awake=True)
    assert program.held(wait_ms=10_000).code == c.LOST


@pytest.mark.parametrize("event", ["sleep", "denial", "stop"])
def test_c_calls_on_lost_only_if_the_seat_does_not_return_after_a_sleep(
    laptop, event, monkeypatch, tmp_path_factory
):
    base = tmp_path_factory.getbasetemp()
    built = build_once(base, "tests/commands.c", *MEMORY, NO_CURL, *SHIFTED)
    monkeypatch.setenv("TEST_CLOCKS", str(laptop.path))
    with closing(CProgram(built, [laptop.server.url])) as program:
        assert program.do("checkout 0 cad") == "checkout 0"
        laptop.set_network("login page")
        laptop.let_pass(NIGHT_S, is_awake=event == "stop")
        if event != "stop":
            time.sleep(1.5)  # Several attempts fail.
            assert program.do("valid 0") == "valid 0 0.0 the seat is being reacquired"
            assert not program.lost
            laptop.server.always = {GRANT: problem(409, "no_seats")} if event == "denial" else {}
        wait_for(lambda: program.do("valid 0").startswith("valid 1") or program.lost, 30)
        assert bool(program.lost) == (event != "sleep")


def test_exec_without_grace_resumes_its_command(laptop):
    command = [sys.executable, "-c", EXEC, "exec", "--grace", "0", "cad", "--", "cat"]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    laptop.pool.ttl = 6
    with subprocess.Popen(command, env=laptop.environ, text=True, **pipes) as job:
        try:
            wait_for(lambda: laptop.server.calls(BEAT), 30)
            laptop.set_network("refused")
            laptop.let_pass(NIGHT_S)
            message = next(line for line in job.stderr if "the command" in line)
            assert message.endswith("or about a minute if this machine has slept\n")
            laptop.set_network("up")
            assert any("resuming the command" in line for line in job.stderr)
            assert job.communicate("done", timeout=30)[0] == "done"
        finally:
            job.send_signal(signal.SIGTERM)
    assert job.returncode == 0
