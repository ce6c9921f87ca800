"""A seat whose checkin is unconfirmed is recovered, and one that was returned is never revived."""

import asyncio
import json
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from integration.helpers.c_programs import CProgram
from integration.helpers.c_programs import commands_fixture as commands_fixture
from released.upgrade_fixtures import install_release
from support.real.processes import ServerPool, wait_for
from support.runner.builds import build_shared

from licraft.client import AsyncClient, Client, Denied

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

RELEASE_1_1 = "3c3c8051"
ARRIVES = {
    "confirmed": True,
    "refused": False,
    "lost request": False,
    "lost response": True,
    "forwarded but unconfirmed": False,
}
"""What may become of a checkin, and whether the seat's server gets it."""


class Relay(ThreadingHTTPServer):
    """Stands between the clients and a server, and does to each checkin what `fate` says."""

    def __init__(self, pool):
        super().__init__(("127.0.0.1", 0), RelayedRequest)
        self.pool, self.url = pool, f"http://127.0.0.1:{self.server_port}"
        self.fate = "confirmed"
        self.exchanges = self.checkins = 0
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class RelayedRequest(BaseHTTPRequestHandler):
    def do_POST(self):
        relay, real = self.server, self.server.pool.urls["alpha"]
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fate = relay.fate if self.path == "/v1/checkins" else "confirmed"
        relay.exchanges += b"instead_of" in body
        relay.checkins += self.path == "/v1/checkins"
        if ARRIVES[fate]:
            with closing(HTTPConnection(real.removeprefix("http://"))) as server:
                server.request(self.command, self.path, body, dict(self.headers))
                response = server.getresponse()
                status, body = response.status, response.read()
        elif fate == "refused":
            status, body = 503, b'{"status": 503, "code": "overloaded", "detail": "too busy"}'
        else:
            status, body = 200, b'{"released": [], "unknown": ["alpha-1"]}'
        if not fate.startswith("lost"):
            body = body.replace(real.encode(), relay.url.encode())
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_GET = do_POST

    def log_message(self, *_):
        pass


class SyncApplication:
    id = None

    def __init__(self, url, token, _program):
        self._client = Client([url], token)

    def check_out(self):
        try:
            self._seat = self._client.checkout("cad", id=self.id)
        except Denied:
            return False
        return True

    def check_in(self):
        self._seat.checkin()

    def close(self):
        self._client.close()


class ApplicationWithIds(SyncApplication):
    @property
    def id(self):
        return os.urandom(8).hex()


class AsyncApplication:
    def __init__(self, url, token, _program):
        self._client = AsyncClient([url], token)
        self._loop = asyncio.new_event_loop()

    def check_out(self):
        async def check_out():
            self._seat = await self._client.checkout("cad")

        try:
            self._loop.run_until_complete(check_out())
        except Denied:
            return False
        return True

    def check_in(self):
        self._loop.run_until_complete(self._seat.checkin())

    def close(self):
        if not self._loop.is_closed():
            self._loop.run_until_complete(self._client.aclose())
            self._loop.close()


class CApplication:
    def __init__(self, url, token, program):
        self._program = CProgram(program, [url], token, by_hand=1)
        self.close = self._program.close

    def check_out(self):
        return self._program.do("checkout 0 cad 1 0") == "checkout 0"

    def check_in(self):
        self._program.do("checkin 0")


class ExecJob:
    def __init__(self, url, token, _program):
        self._environ = os.environ | {"LICRAFT_SERVERS": url, "LICRAFT_TOKEN": token}

    def check_out(self):
        command = [sys.executable, "-m", "licraft", "exec", "cad", "--", "sh", "-c", "echo; cat"]
        pipes = dict.fromkeys(("stdin", "stdout"), subprocess.PIPE)
        self._process = subprocess.Popen(command, env=self._environ, **pipes)
        return bool(self._process.stdout.readline()) or bool(self.close())

    def close(self):
        if self._process.returncode is None:
            self._process.communicate(timeout=60)

    check_in = close


class Office:
    """One seat, a user who starts applications, and a colleague."""

    def __init__(self, relay, state, create):
        self.relay, self.pool, self._state, self._create = relay, relay.pool, state, create
        self.running = ExitStack()

    def start(self):
        application = self._create(self.relay.url, self.pool.client)
        return self.running.enter_context(closing(application))

    def records(self):
        return [each for each in self._state.glob("**/*.json") if each.stat().st_size]

    def end_with(self, fate, end):
        self.relay.fate = fate
        end()
        self.relay.fate, self.relay.exchanges = "confirmed", 0

    def leave_seat(self, fate):
        application = self.start()
        assert application.check_out()
        self.end_with(fate, application.close)

    def edit_record(self, **fields):
        for record in self.records():
            record.write_text(json.dumps(json.loads(record.read_text()) | fields))

    def assert_only_unreturned_seat_is_recovered(self, fate, application):
        colleague = self.pool.checkout("alpha")
        assert (colleague.status == 201) == ARRIVES[fate]
        if ARRIVES[fate]:
            assert not application.check_out()
            assert self.pool.checkin("alpha", colleague["token"])["released"]
        assert application.check_out()
        assert len(self.pool.holders("alpha")) == 1


def start_at_once(office, fate):
    office.leave_seat(fate)
    assert len(office.records()) == (fate != "confirmed")
    office.assert_only_unreturned_seat_is_recovered(fate, office.start())
    assert bool(office.relay.exchanges) == (fate != "confirmed")


def start_after_the_ttl(office, fate):
    office.leave_seat(fate)
    for record in office.records():
        office.edit_record(exchange_until=json.loads(record.read_text())["exchange_until"] - 3602)
    office.assert_only_unreturned_seat_is_recovered(fate, office.start())
    assert not office.relay.exchanges


def start_after_a_reboot(office, fate):
    office.leave_seat(fate)
    office.edit_record(boot="another", booted=0)
    office.assert_only_unreturned_seat_is_recovered(fate, office.start())


def start_twice_together(office, fate):
    office.leave_seat(fate)
    with ThreadPoolExecutor() as threads:
        granted = threads.map(lambda each: each.check_out(), [office.start(), office.start()])
        assert sorted(granted) == [False, True]
    assert len(office.pool.holders("alpha")) == 1
    office.running.close()
    assert office.start().check_out()  # The winner may not have seen the record.


def release(office, fate):
    office.leave_seat(fate)
    state = {"XDG_STATE_HOME": os.environ["XDG_STATE_HOME"]}
    said = office.pool.licraft("release", "cad", token=office.pool.client, **state).stdout
    assert ("released 1 checkout that a closed application left" in said) != ARRIVES[fate]
    assert office.pool.holders("alpha") == []
    assert office.start().check_out()


def check_out_again(office, fate):
    application = office.start()
    assert application.check_out()
    office.end_with(fate, application.check_in)
    office.assert_only_unreturned_seat_is_recovered(fate, application)


@pytest.fixture(scope="module", params=["today", pytest.param(RELEASE_1_1, marks=pytest.mark.soak)])
def relay(request, tmp_path_factory):
    python = [sys.executable]
    if request.param != "today":
        install = partial(install_release, request.param)
        installed = build_shared(tmp_path_factory.getbasetemp(), request.param, install)
        python = ["env", f"PYTHONPATH={installed}", sys.executable, "-P"]
    with closing(ServerPool(tmp_path_factory.mktemp("one") / "pool", 1, ttl_s=3600)) as pool:
        pool.start(run=lambda config: [*python, "-m", "licraft", "run", "--config", str(config)])
        pool.wait_ready()
        pool.install({"cad": 1})
        with closing(Relay(pool)) as relay:
            yield relay


@pytest.fixture
def office(kind, relay, commands, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    office = Office(relay, tmp_path, lambda url, token: kind(url, token, commands))
    with office.running:
        yield office


def list_cells():
    kinds = SyncApplication, ApplicationWithIds, AsyncApplication, CApplication, ExecJob
    slow = start_after_the_ttl, start_after_a_reboot, start_twice_together, check_out_again, release
    for kind in kinds:
        for then in (start_at_once, *slow):
            is_slow = then in slow if kind is ExecJob else then is release
            is_soak = is_slow and kind is not SyncApplication
            yield pytest.param(kind, then, marks=[pytest.mark.soak] * is_soak)


@pytest.mark.parametrize(("kind", "then"), list(list_cells()))
def test_seat_is_recovered_unless_it_was_returned(office, then):
    for fate in ARRIVES:
        print(fate)
        then(office, fate)
        office.running.close()
        assert (office.pool.holders("alpha"), office.records()) == ([], [])


@pytest.mark.parametrize("kind", [SyncApplication, CApplication])
@pytest.mark.parametrize("fate", ["lost request", "lost response"])
def test_denied_jobs_do_not_each_repeat_an_old_checkin(office, fate, commands):
    def count_checkins_of_denied_jobs():
        office.relay.checkins = 0
        for job in (office.start(), *others):
            assert not job.check_out()
        return office.relay.checkins

    url, token = office.relay.url, office.pool.client
    others = [
        office.running.enter_context(closing(kind(url, token, commands)))
        for kind in (SyncApplication, CApplication)
    ]
    office.leave_seat(fate)
    office.edit_record(exchange_until=0)
    colleague = Client([office.pool.urls["alpha"]], token, clock=time.monotonic)  # Keeps no record
    with ThreadPoolExecutor() as threads, colleague:
        waiting = threads.submit(colleague.checkout, "cad", wait=30)
        wait_for(lambda: waiting.done() or colleague.queue().waiting)
        assert count_checkins_of_denied_jobs() == 1
        # The pool does not know a seat that is already back, but its server might be down.
        assert len(office.records()) == ARRIVES[fate]
        office.edit_record(checked_in=int(time.time()) - 20)
        assert count_checkins_of_denied_jobs() == ARRIVES[fate]
        waiting.result().checkin()
    assert office.start().check_out()
    office.running.close()
    assert office.records() == []


@pytest.mark.parametrize("kind", [SyncApplication, CApplication])
def test_seat_that_is_repeated_by_its_id_is_not_taken_by_another_process(office):
    with Client([office.relay.url], office.pool.client) as client:
        first = client.checkout("cad", id="job")
        office.end_with("lost request", first.checkin)
        assert not office.start().check_out()
        again = client.checkout("cad", id="job")
        with suppress(Denied):
            client.checkout("cad", id="other")
        assert not office.start().check_out()
        assert [each["id"] for each in office.pool.holders("alpha")] == [first.id] == [again.id]


@pytest.mark.parametrize("kind", [SyncApplication, CApplication, ExecJob])
def test_next_start_does_not_inherit_the_time_limit_of_a_returned_seat(office):
    def set_rules(rules):
        number = office.pool.get("alpha", "/v1/policy")["number"] + 1
        policy = {"text": f"number: {number}\nrules: [{rules}]\n", "anyway": True}
        assert office.pool.ask("alpha", "PUT", "/v1/policy", policy).status == 200

    set_rules("{max_time: cad, for: everyone, time: 4h}")
    try:
        for fate in ("lost response", "forwarded but unconfirmed"):
            office.leave_seat(fate)
            office.assert_only_unreturned_seat_is_recovered(fate, office.start())
            office.running.close()
            assert not office.relay.exchanges
    finally:
        set_rules("")


@pytest.mark.parametrize("kind", [SyncApplication, CApplication])
def test_seat_is_recovered_when_its_server_has_missed_a_forwarded_checkin(
    kind, make_pool, commands, tmp_path, monkeypatch
):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    pool = make_pool({"cad": 1}, ttl_s=3600)
    with closing(kind(pool.urls["gamma"], pool.client, commands)) as application:
        assert application.check_out()
        pool.kill("gamma")  # The client has learned the other servers, and checks in there.
    assert list(tmp_path.glob("state/**/*.json"))
    pool.start("gamma")
    pool.wait_ready()
    with closing(kind(pool.urls["gamma"], pool.client, commands)) as application:
        wait_for(application.check_out, 30, "the seat is granted")
        assert len(pool.holders("alpha")) == 1
