"""What happens to an activated C application later: each kind of key, crossed with each event.

The service runs in this process. Time is virtual: `clients/c/tests/shifted.c` moves the
application's clocks together with the service's.
"""

import json
import os
import re
import shutil
import signal
import struct
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from integration.helpers import c_event_driver as c
from integration.helpers.c_programs import MEMORY, NO_CURL, SHIFTED, THREADS, build_once
from support.polling import wait_for
from support.real.activation import ActivationVendor
from support.runner.dates import today

from licraft.activation.directory import ServiceDirectory
from licraft.activation.service import ActivationService
from licraft.activation.store import Store
from licraft.activation.web import respond
from licraft.client import Client, ClientError
from licraft.offline.fingerprint import machine_fingerprint

pytestmark = [
    pytest.mark.gate,
    pytest.mark.skipif(sys.platform != "linux", reason="the clocks are moved by GNU ld's --wrap"),
]

HOUR_S, DAY_S = 3600, 86_400
KEYS = ["lifetime", "subscription", "lapsed", "canceled", "two keys"]
UNPAID = {"lapsed": "key expired on", "canceled": "canceled"}
"""The cause that the error names for each key that does not work."""
DOWN = "the activation service is not available"


def day(number):
    return today() + timedelta(number)


class Handler(BaseHTTPRequestHandler):
    """The real service, unless the customer's `service` is "down", "hung" or "slow"."""

    def do_POST(self):
        customer = self.server.customer
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path.endswith("/renewal"):
            customer.renewals.append(json.loads(body))
        if customer.service == "hung":
            self.rfile.read()  # Returns when the client disconnects.
        if customer.service == "slow":
            time.sleep(1.5)  # It fails slowly, but too soon to count as hung.
        if customer.service in ("down", "hung", "slow"):
            return
        directory = ServiceDirectory(customer.vendor.directory)
        with closing(Store(customer.vendor.directory)) as store:
            service = ActivationService(directory, store, lambda: time.time() + customer.now_s)
            response = respond(service, "POST", self.path, body)
        reply = response.body
        self.send_response(response.status)
        self.send_header("content-length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_):
        pass


class Customer:
    """One machine with the application, and its vendor's service."""

    def __init__(self, program, home, name, stack):
        self.program, self.offline, self.clocks = program, home / "offline", home / "clocks"
        self.service, self.renewals, self.environ = "up", [], {}
        self.launcher = []
        self.now_s = self.awake_s = self.clock_error_s = 0
        self.clocks.write_bytes(bytes(32))
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        server.customer = self
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        stack.callback(server.shutdown)
        self.vendor = ActivationVendor(home / name, f"http://127.0.0.1:{server.server_port}")
        self.vendor.init("--feature cad --product basic --version 1 --option edition=basic")

    def wait(self, days=0.0, seconds=0):
        self.now_s += int(days * DAY_S) + seconds
        with self.clocks.open("r+b") as file:
            file.write(
                struct.pack("qqq", self.now_s + self.clock_error_s, self.now_s, self.awake_s)
            )

    def set_clock(self, days):
        self.clock_error_s = days * DAY_S
        self.wait()

    @contextmanager
    def start(self, **settings):
        known = {"LICRAFT_OFFLINE": str(self.offline), "TEST_CLOCKS": str(self.clocks)}
        environ = os.environ | known | {"LICRAFT_SERVERS": ""} | self.environ
        with closing(c.EventDriver([*self.launcher, str(self.program)], environ)) as program:
            for name, value in {"vendor_key": self.vendor.public, **settings}.items():
                assert not value or program.do("set", name, value.replace("\n", " ")) == "0"
            yield program

    @contextmanager
    def keep_running(self, **settings):
        with self.start(**settings) as program:
            program.request()
            assert program.next().event == c.GRANTED
            yield program

    @contextmanager
    def asleep(self, program):
        program.process.send_signal(signal.SIGSTOP)
        os.waitpid(program.process.pid, os.WUNTRACED)
        try:
            yield
        finally:
            program.process.send_signal(signal.SIGCONT)

    def stay_awake(self, program):
        """Let time pass without a sleep, until the seat is lost."""
        for _ in range(20):
            report = program.held(wait_ms=1200)
            assert not report.held
            if report.code:
                return report
            self.awake_s += 12
            self.wait(seconds=12)
        raise AssertionError("the seat is still paused")

    def call(self, *words):
        with self.start() as program:
            report = program.report(*words)
        return report.text if report.code else ""

    def buy(self, order, terms=""):
        self.key = self.vendor.sell(f"{order} --product basic {terms}")
        assert self.call("activate", "cad", self.key, self.vendor.url) == ""

    def run(self, **request):
        """Check out, check in and exit at once. Return the error's text, or ""."""
        with self.start() as program:
            report = program.take(**request)
            self.expires, self.problem = map(program.text, ("expires", "renewal_problem"))
            program.do("checkin", 0)
        assert report.code in (0, c.NOT_LICENSED), report
        return report.text if report.code else ""

    def read_file(self):
        (path,) = self.offline.glob("*.seat")
        return json.loads(path.read_text().partition("\n")[0])

    def write_file(self, saved):
        (path,) = self.offline.glob("*.seat")
        line = json.dumps(saved)
        path.write_text(f"{line}\n{sha256(line.encode()).hexdigest()}\n")

    def add_pro(self):
        self.vendor.init("--feature cad --product pro --version 2 --option edition=pro")


@pytest.fixture(name="flags")
def flags_fixture():
    """Without libcurl, the program starts faster, and OpenSSL is initialized later."""
    return (*MEMORY, NO_CURL)


@pytest.fixture(name="make_customer")
def make_customer_fixture(flags, tmp_path_factory, tmp_path):
    program = build_once(tmp_path_factory.getbasetemp(), "tests/claims.c", *flags, *SHIFTED)
    with ExitStack() as stack:
        yield lambda name: Customer(program, tmp_path, name, stack)


@pytest.fixture(name="customer")
def customer_fixture(make_customer):
    return make_customer("vendor")


with_thread_sanitizer = pytest.mark.parametrize("flags", [THREADS], ids=["threads"])


def prepare(customer, key):
    """Activate the order 1, and let the application learn of its end if it is not paid."""
    if key == "two keys":
        customer.buy(0)
    last_day = {"subscription": day(10), "lapsed": day(1)}.get(key)
    customer.buy(1, f"--expires {last_day}" if last_day else "")
    if key == "canceled":
        customer.vendor.run("cancel 1")
    if key in UNPAID:
        customer.wait(3)
        customer.run()


def renew(customer, key, up):
    customer.vendor.sell(f"2 --renews 1 --expires {day(300)}")
    customer.wait(40)
    return "" if up else UNPAID.get(key, DOWN), {}


def upgrade(customer, key, up):
    customer.add_pro()
    customer.vendor.sell(f"2 --renews 1 --product pro --expires {day(300)}")
    cause = UNPAID.get(key, f"this activation key is for version 1, not 2.*{DOWN}")
    return "" if up else cause, {"version": "2", "options": "edition=pro"}


def refund(customer, key, up):
    customer.vendor.run("refund 1")
    customer.wait(1.01)
    customer.run()
    if key == "two keys":
        return "", {}
    return "refunded|canceled" if up else UNPAID.get(key, ""), {}


def revive(customer, key, up):
    service, customer.service = customer.service, "up"
    customer.vendor.run("cancel 1")
    customer.wait(1.01)
    customer.run()
    customer.vendor.sell(f"2 --renews 1 --expires {day(300)}")
    customer.service = service
    return "" if up or key == "two keys" else "canceled", {}


def rename(customer, key, up):
    if len(machine_fingerprint()) < 2:
        pytest.skip("this machine has no identifier besides its name")
    customer.environ["TEST_HOST_NAME"] = "renamed"
    customer.wait(1.01)
    return UNPAID.get(key, ""), {}


def deactivate(customer, key, up):
    error = customer.call("deactivate", "cad")
    assert error == "" if up else DOWN in error
    assert len(customer.vendor.list_hosts()["1"]) == (not up)
    return "no license for cad" if up else UNPAID.get(key, ""), {}


def set_clock_behind(customer, key, up):
    customer.set_clock(-400)
    return UNPAID.get(key, ""), {}


def set_clock_ahead(customer, key, up):
    customer.set_clock(60)
    return UNPAID.get(key, "clock shows .* correct the clock" if up else DOWN), {}


EVENTS = [renew, upgrade, refund, revive, rename, deactivate, set_clock_behind, set_clock_ahead]


@pytest.mark.sweep(20)  # Each key, and each event with the service both up and down.
@pytest.mark.parametrize("service", ["up", "down"])
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("key", KEYS)
def test_a_short_program(customer, key, event, service):
    """Each event returns the cause that the next run must name, if any, and its request."""
    prepare(customer, key)
    customer.service = service
    cause, request = event(customer, key, service == "up")
    error = customer.run(**request)
    assert re.search(cause, error) if cause else error == ""
    if event is not deactivate:
        assert len(customer.vendor.list_hosts()["1"]) == 1


@with_thread_sanitizer
@pytest.mark.parametrize("key", ["lifetime", "subscription", "two keys"])
def test_a_program_sleeps_past_the_end_of_its_ticket(customer, key):
    prepare(customer, key)
    with customer.keep_running() as program:
        with customer.asleep(program):
            customer.vendor.sell(f"2 --renews 1 --expires {day(300)}")
            customer.wait(40)
        assert program.held().held
        assert program.text("expires") == str(day(300))


@with_thread_sanitizer
@pytest.mark.parametrize("ending", ["network returns", "grace ends", "key expired"])
def test_a_program_wakes_without_a_network(customer, ending):
    prepare(customer, "subscription" if ending == "key expired" else "lifetime")
    with customer.keep_running(grace="3600") as program:
        with customer.asleep(program):
            customer.service = "down"
            customer.wait(40)
        assert program.held(wait_ms=200)[:3] == (c.WARNING, 0, 0)
        wait_for(lambda: customer.read_file().get("activation", {}).get("problem"), 10)
        assert program.held(wait_ms=200)[:3] == (c.WARNING, 0, 0)
        assert len(customer.renewals) <= 2  # A refresh may have been starting when it fell asleep.
        customer.service = "down" if ending == "grace ends" else "up"
        customer.wait(seconds=HOUR_S if ending == "grace ends" else 15)
        if ending == "grace ends":  # That was another sleep, after which it tries for a minute.
            customer.stay_awake(program)
        report = program.held()
    assert report.held == (ending == "network returns")
    assert {"grace ends": DOWN, "key expired": "key expired on"}.get(ending, "") in report.text


@with_thread_sanitizer
@pytest.mark.parametrize(
    ("service", "grace", "ending"),
    [
        ("down", "0", "paid"),
        ("hung", "0", "paid"),
        ("hung", "3600", "paid"),
        ("down", "0", "refunded"),
        ("down", "0", DOWN),
    ],
)
def test_a_woken_program_keeps_asking_for_a_minute(customer, service, grace, ending):
    customer.buy(1)
    with customer.keep_running(grace=grace) as program:
        with customer.asleep(program):
            if ending == "refunded":
                customer.vendor.run("refund 1")
            customer.service = service
            customer.wait(40)
        wait_for(lambda: customer.read_file()["activation"]["budget_s"] > time.time() + DAY_S, 30)
        assert program.held(wait_ms=200)[:3] == (c.WARNING, 0, 0)
        if ending == DOWN:
            assert DOWN in customer.stay_awake(program).text
            return
        customer.service = "up"
        customer.wait(seconds=5)
        report = program.held()
    assert report.held if ending == "paid" else ending in report.text


@with_thread_sanitizer
@pytest.mark.parametrize("key", ["lifetime", "two keys"])
def test_a_running_program_learns_of_a_cancellation_within_a_day(customer, key):
    prepare(customer, key)
    with customer.keep_running(grace="3600") as program:
        first = program.text("id")
        customer.vendor.run("cancel 1")
        customer.wait(1.01)
        if key == "two keys":
            wait_for(lambda: program.text("id") != first, 10)
            assert program.held().held
        else:
            wait_for(lambda: program.held().code == c.LOST, 10)
            assert "canceled" in program.held().text


@with_thread_sanitizer
def test_a_running_program_follows_its_key(customer):
    prepare(customer, "subscription")
    with customer.keep_running() as program:
        customer.add_pro()
        customer.vendor.sell(f"2 --renews 1 --product pro --expires {day(300)}")
        customer.wait(1.01)
        wait_for(lambda: program.text("option.edition") == "pro", 10)
        assert (program.text("version"), program.text("expires")) == ("2", str(day(300)))

        customer.service = "down"
        customer.wait(8)
        assert DOWN in wait_for(lambda: program.text("renewal_problem"), 10)
        customer.service = "up"
        customer.wait(seconds=600)
        wait_for(lambda: program.text("renewal_problem") is None, 10)

        assert customer.call("deactivate", "cad") == ""
        customer.wait(seconds=600)
        assert program.until(c.ENDED) == [c.ENDED]
        assert "this machine was deactivated" in program.held().text


def test_a_running_program_gives_up_an_edition_that_was_refunded(customer):
    customer.add_pro()
    customer.buy(1)
    customer.vendor.sell("2 --renews 1 --product pro")
    with customer.start() as program:
        assert program.take(options="edition=pro").held
        customer.vendor.run("refund 2")
        customer.wait(1.01)
        wait_for(lambda: program.held().code == c.LOST, 10)
        assert "this activation key does not have edition=pro" in program.held().text
    assert customer.run() == ""


def test_a_subscription_warns_an_hour_before_its_last_midnight(customer):
    customer.buy(1, f"--expires {day(1)}")
    customer.wait(seconds=int(customer.read_file()["ticket"]["until"] - time.time() - HOUR_S + 60))
    assert customer.run() == ""
    with customer.keep_running() as program:
        assert program.next(5000).event == c.WARNING


def test_the_key_that_was_entered_last_is_used(customer):
    customer.add_pro()
    for order, edition in enumerate(["basic", "pro"] * 3):
        key = customer.vendor.sell(f"{order} --product {edition}")
        assert customer.call("activate", "cad", key, customer.vendor.url) == ""
        customer.set_clock(-order)
        with customer.keep_running() as program:
            assert program.text("option.edition") == edition


def test_a_ticket_is_refreshed_once_a_day_and_failures_are_reported(customer):
    customer.buy(1)
    for days, count in ((0.9, 0), (0.2, 1), (0.9, 1), (0.2, 2)):
        customer.wait(days)
        assert (customer.run(), len(customer.renewals), customer.expires) == ("", count, None)
    customer.service = "down"
    for days, is_reported in ((2, False), (5, False), (1, True)):
        customer.wait(days)
        assert (customer.run(), DOWN in (customer.problem or "")) == ("", is_reported)


def test_a_program_that_exits_without_closing_refreshes_its_ticket(customer):
    customer.buy(1)
    taken = customer.read_file()["ticket"]["taken"]
    customer.wait(2)
    with customer.keep_running() as program:
        program.do("exit")
    assert customer.read_file()["ticket"]["taken"] > taken


@with_thread_sanitizer
def test_a_ticket_that_cannot_be_saved_is_used_until_a_refund(customer):
    customer.buy(1)
    before = customer.read_file()
    customer.launcher = ["sh", "-c", "trap '' XFSZ; ulimit -f 0; exec \"$0\""]
    customer.wait(40)
    with customer.keep_running() as program:
        assert (customer.read_file(), len(customer.renewals)) == (before, 1)
        customer.service = "down"
        assert DOWN in customer.run()
        customer.service = "up"
        customer.wait(40)
        assert program.held().held
        customer.vendor.run("refund 1")
        customer.wait(1.01)
        wait_for(lambda: program.held().code == c.LOST, 10)
    assert customer.run()


def test_a_clock_that_was_reset_by_a_reboot_costs_one_request(customer):
    customer.buy(1)
    saved = customer.read_file()
    saved["moment"]["boot"] = "earlier"
    customer.write_file(saved)
    customer.set_clock(-400)
    assert [customer.run(), customer.run(), len(customer.renewals)] == ["", "", 1]


def test_denied_checkouts_are_rate_limited_across_processes(customer):
    customer.buy(1)
    for _ in range(7):
        assert "this activation key is for version 1, not 2" in customer.run(version="2")
    assert len(customer.renewals) == 5
    customer.wait(seconds=15)
    customer.run(version="2")
    assert len(customer.renewals) == 6


def test_many_programs_that_start_together_all_run(customer):
    customer.buy(1)
    customer.wait(40)
    with ExitStack() as stack:
        programs = [stack.enter_context(customer.start()) for _ in range(10)]
        for program in programs:
            program.request()
        assert [program.held().text for program in programs] == [""] * 10
    assert len(customer.renewals) == 1


def test_programs_share_one_retry_of_a_slow_failure(customer):
    customer.buy(1)
    customer.wait(40)
    customer.service = "slow"
    with ExitStack() as stack:
        programs = [stack.enter_context(customer.start()) for _ in range(6)]
        for program in programs:
            program.request()
        assert all(DOWN in program.held().text for program in programs)
    assert len(customer.renewals) <= 3  # On a busy machine, one program may start late.


@pytest.mark.parametrize("fate", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "stopped"])
def test_another_program_takes_over_a_renewal(customer, fate):
    customer.buy(1)
    customer.wait(40)
    with ExitStack() as stack:
        programs = [stack.enter_context(customer.start()) for _ in range(4)]
        first = programs.pop()
        customer.service = "hung"
        first.request()
        wait_for(lambda: customer.renewals, 10)
        first.process.send_signal(fate)
        stack.callback(first.process.communicate)
        stack.callback(first.process.kill)
        customer.service = "up"
        for program in programs:
            program.request()
        assert [program.held().text for program in programs] == [""] * 3
        assert len(customer.renewals) == 2


def test_deactivating_drops_a_ticket_that_the_service_does_not_know(customer):
    customer.buy(1)
    shutil.rmtree(customer.vendor.directory)
    customer.vendor.init("--feature cad --product basic")
    customer.buy(1)
    assert customer.call("deactivate", "cad") == ""
    assert "not activated" in customer.call("deactivate", "cad")
    assert customer.vendor.list_hosts()["1"] == []


def test_a_hung_service_is_left_alone_for_a_minute(customer):
    customer.buy(1)
    customer.service = "hung"
    customer.wait(40)
    for _ in range(2):
        assert re.search(f"expired on .*{DOWN}.*did not respond", customer.run())
    assert len(customer.renewals) == 1
    customer.service = "up"
    customer.wait(seconds=60)
    assert customer.run() == ""


@with_thread_sanitizer
def test_a_hung_service_delays_no_covered_checkout_and_closing_by_two_seconds_a_day(customer):
    customer.buy(1)
    customer.service = "hung"
    for _ in range(2):
        customer.wait(1.01)
        with customer.keep_running():
            wait_for(lambda: customer.renewals, 10)
            assert customer.read_file()["activation"].get("waited_since_s", 0) < (
                time.time() + customer.now_s - DAY_S
            )
        state = customer.read_file()["activation"]
        assert 1.9 < state["waited_s"] < 10  # The request's own timeout is 20 s.
        assert "did not respond" in state["problem"]
        assert customer.run() == ""
        assert customer.read_file()["activation"]["waited_s"] < state["waited_s"] + 1
        customer.renewals.clear()


def test_the_cause_follows_the_error_of_a_pool(customer):
    customer.buy(1, f"--expires {day(1)}")
    customer.wait(3)
    with customer.start(servers=f"http://127.0.0.1:{customer.vendor.port}") as program:
        report = program.take()
    assert report.code == c.UNAVAILABLE
    assert re.match("no license server could answer .*key expired on", report.text)
    assert len(customer.renewals) == 1


def test_another_vendors_activation_is_left_alone(customer, make_customer):
    other = make_customer("other")
    other.buy(1)
    customer.buy(1)
    assert customer.call("deactivate", "cad") == ""
    assert "not activated" in customer.call("deactivate", "cad")
    assert "not signed by the vendor" in customer.run()
    assert other.read_file()["activation"]["problem"] == ""
    assert (other.run(), len(other.vendor.list_hosts()["1"])) == ("", 1)


def test_another_machines_file_keeps_its_clock_reading_and_its_state(customer):
    customer.buy(1)
    saved = customer.read_file()
    saved["ticket"]["machine"] = ["000000"]
    customer.write_file(saved)
    customer.vendor.run("cancel 1")
    customer.wait(2)
    with customer.start(vendor_key="") as program:
        assert "canceled" in program.take().text
    now = customer.read_file()
    assert now["moment"]["seen_s"] == pytest.approx(saved["moment"]["seen_s"], abs=0.01)
    assert now["asked_s"] == pytest.approx(saved["asked_s"], abs=0.01)
    assert (now["activation"]["refusal"], len(customer.renewals)) == ("", 1)


def test_python_and_c_share_the_state_of_an_activation(customer, monkeypatch):
    monkeypatch.setenv("LICRAFT_OFFLINE", str(customer.offline))
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)

    def run_python(**request):
        try:
            with Client(vendor_key=customer.vendor.public) as client:
                client.checkout("cad", **request).checkin()
        except ClientError as error:
            return str(error)
        return ""

    customer.buy(1)
    entered_s = customer.read_file()["activation"]["entered_s"]
    for order, (first, second) in enumerate(
        [(customer.run, run_python), (run_python, customer.run)], 2
    ):
        customer.vendor.run("cancel 1 --yes")
        assert "canceled" in first(version="2")
        customer.service = "down"
        assert "canceled" in second()
        customer.service = "up"
        customer.vendor.sell(f"{order} --renews 1")
        saved = customer.read_file()
        saved["activation"]["budget_s"] = 0
        customer.write_file(saved)
        assert second() == ""
    assert customer.read_file()["activation"]["entered_s"] == pytest.approx(entered_s, abs=0.1)
