"""Python and C applications with a vendor's activation service, behind the sample nginx file."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import timedelta
from http.client import HTTPConnection, HTTPSConnection
from urllib.parse import quote, urlsplit

import pytest
from integration.helpers import c_event_driver as c
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from msgspec.structs import replace
from support.external.mock_proxy import run_mock_proxy
from support.external.tinyproxy import run_tinyproxy
from support.polling import wait_for
from support.real.activation import ActivationVendor
from support.real.activation_nginx import behind_nginx
from support.real.bound_licenses import bound_code, license_request, vendor_key
from support.runner.dates import today

from licraft.activation.directory import ServiceDirectory
from licraft.client import Client, ClientError
from licraft.licensing.codes import make_code
from licraft.offline.saved_seats import SavedSeats
from licraft.offline.ticket import sign_ticket

pytest_plugins = ["support.real.pool_fixtures"]
pytestmark = pytest.mark.gate

DAY_S = 86_400


@pytest.fixture(name="kind")
def kind_fixture():
    return "memory"


class PythonApplication:
    """Each method is one run of the application, and returns the error's text or ""."""

    def __init__(self, vendor):
        self.key, self.url = vendor.public, vendor.url

    def _run(self, action):
        try:
            with Client(vendor_key=self.key) as client:
                action(client)
        except ClientError as error:
            return f"{error.code}: {error}"
        return ""

    def activate(self, key):
        return self._run(lambda client: client.activate("cad", key, self.url))

    def deactivate(self):
        return self._run(lambda client: client.deactivate("cad"))

    def use(self, feature="cad", until=lambda: True, **options):
        def hold(client):
            with client.checkout(feature, options=options or None):
                wait_for(until, 30, "the ticket changes")

        return self._run(hold)

    def count_days_left(self):
        with Client(vendor_key=self.key) as client, client.checkout("cad") as seat:
            return seat.expires_in_days


class CApplication:
    def __init__(self, vendor, claims):
        self.key, self.url, self._claims = vendor.public, vendor.url, claims

    def _start(self):
        servers = os.environ.get("LICRAFT_SERVERS", "").split()
        given = {"token": os.environ.get("LICRAFT_TOKEN", ""), "vendor_key": self.key}
        directory = os.environ["LICRAFT_OFFLINE"]
        return closing(self._claims(servers, LICRAFT_OFFLINE=directory, **given))

    def _run(self, *words):
        with self._start() as program:
            report = program.report(*words)
        return report.text if report.code else ""

    def activate(self, key):
        return self._run("activate", "cad", key, self.url)

    def deactivate(self):
        return self._run("deactivate", "cad")

    def use(self, feature="cad", until=lambda: True, **options):
        with self._start() as program:
            program.request(feature, options=" ".join(map("=".join, options.items())) or None)
            if (report := program.next()).event != c.GRANTED:
                return f"{'not_licensed' * (report.code == c.NOT_LICENSED)}: {report.text}"
            wait_for(until, 30, "the ticket changes")
        return ""

    def count_days_left(self):
        with self._start() as program:
            program.request("cad")
            days = program.next().license_days
        return None if days < 0 else days


@pytest.fixture
def vendor(tmp_path, monkeypatch):
    created = ActivationVendor(tmp_path / "vendor")
    monkeypatch.setenv("LICRAFT_OFFLINE", str(tmp_path / "offline"))
    monkeypatch.delenv("LICRAFT_SERVERS", raising=False)
    return created


@pytest.fixture(params=["python", "c"])
def make_application(request):
    if request.param == "python":
        return PythonApplication
    return lambda vendor: CApplication(vendor, request.getfixturevalue("claims"))


def read_ticket():
    """Return the only usable or expired ticket, or None."""
    return next((seat.saved.ticket for seat in SavedSeats().all()), None)


def age_ticket(days):
    store = SavedSeats()
    saved = store.read(read_ticket().id)
    saved.asked_s -= days * DAY_S
    saved.activation = replace(saved.activation, budget_s=0.0)
    store.save(saved)


def post(vendor, key, machine):
    body = {"key": key, "feature": "cad", "machine": [machine], "host": machine}
    with closing(HTTPConnection("127.0.0.1", vendor.port, timeout=60)) as connection:
        connection.request("POST", "/v1/activations", json.dumps(body))
        return connection.getresponse().status


@pytest.mark.parametrize("key_days", [None, 5, 300])
def test_an_application_sees_the_day_that_was_paid_for(vendor, make_application, key_days):
    vendor.init(f"--feature cad --expires {today() + timedelta(200)}")
    key = vendor.sell(f"1 --expires {today() + timedelta(key_days)}" if key_days else "1")
    application = make_application(vendor)
    with vendor.serve():
        assert application.activate(key) == ""
    assert application.count_days_left() == key_days


def test_the_life_of_a_key(vendor, make_application, tmp_path, monkeypatch):
    with behind_nginx(vendor, tmp_path / "nginx", monkeypatch):
        vendor.init("--feature cad --option edition=pro")
        application, key = make_application(vendor), vendor.sell("1")
        assert "no license for cad" in application.use()
        assert "activation service is not available" in application.activate(key)
        with vendor.serve():
            assert "group 6 is mistyped" in application.activate(f"{key[:-1]}U")
            for pasted in (key, f" {key.lower()} "):
                assert application.activate(pasted) == ""
        assert application.use(edition="pro") == ""
        assert application.use("sim").startswith("not_licensed: no license for sim")
        assert re.match(r"not_licensed: .*edition", application.use(edition="gold"))

        first = read_ticket()
        vendor.init("--feature cad --option edition=pro --expires 3y")
        age_ticket(10)
        with vendor.serve():
            assert application.use(until=lambda: read_ticket().code != first.code) == ""
        age_ticket(60)
        assert re.match(r"not_licensed: .*service is not available", application.use())
        with vendor.serve():
            assert application.use() == ""

            assert post(vendor, key, "laptop") == 409
            assert application.deactivate() == ""
            assert "not activated" in application.deactivate()
            assert post(vendor, key, "laptop") == 201
            assert "in use on 1 machine (laptop)" in application.activate(key)
            vendor.run("release 1 laptop")
            assert application.activate(key) == ""

            vendor.run("cancel 1")
            age_ticket(10)
            assert application.use(until=lambda: SavedSeats().all()[0].fault) == ""
            assert re.fullmatch("not_licensed: .*activation key was canceled", application.use())
            assert "was canceled" in application.activate(key)
            vendor.sell("2 --renews 1")
            age_ticket(1)
            assert application.use() == ""
    assert key[:11] not in (tmp_path / "nginx/access.log").read_text().upper()


def test_a_shop_replaces_a_key_behind_nginx(vendor, make_application, tmp_path, monkeypatch):
    def send(method, path, **fields):
        body = json.dumps({"order": order, **fields}) if fields else None
        with closing(HTTPSConnection(urlsplit(vendor.url).netloc, timeout=60)) as connection:
            connection.request(method, f"/v1/{path}", body, {"Authorization": f"Bearer {token}"})
            response = connection.getresponse()
            assert (response.status, response.headers["Cache-Control"]) == (200, "no-store")
            return json.load(response)["key"]

    with behind_nginx(vendor, tmp_path / "nginx", monkeypatch):
        vendor.init()
        application, order = make_application(vendor), "2027/#1 ü"
        token = vendor.run("token").stdout.strip()
        with vendor.serve():
            old = send("POST", "terms", time=time.time(), expires=str(today() + timedelta(99)))
            assert application.activate(old) == ""
            new = send("POST", "replacements", replacement=1)
            assert send("GET", f"orders/{quote(order, safe='')}") == new != old
            age_ticket(60)
            assert "key was replaced" in application.use()
            assert "key was replaced" in application.activate(old)
            assert application.activate(new) == ""
            assert application.use() == ""
            assert application.deactivate() == ""
            assert vendor.list_hosts() == {order: []}
    assert new[:11] not in (tmp_path / "nginx/access.log").read_text()


def test_a_pool_stays_and_no_checkout_waits_for_a_hung_service(
    vendor, make_application, make_pool, monkeypatch
):
    pool = make_pool(servers=1)
    code = bound_code(pool, license_request(pool, "alpha")["pool_key"], "sim")
    assert pool.licraft("license", "add-code", code).returncode == 0
    vendor.init()
    vendor.public += vendor_key(pool)
    monkeypatch.setenv("LICRAFT_SERVERS", pool.urls["alpha"])
    monkeypatch.setenv("LICRAFT_TOKEN", pool.client)
    application = make_application(vendor)
    with vendor.serve():
        assert application.activate(vendor.sell("1")) == ""
        age_ticket(60)
        assert [application.use(feature) for feature in ("cad", "sim")] == ["", ""]
    age_ticket(10)
    SavedSeats().remove(read_ticket().id, ".held")  # As after a restore of the machine.
    with socket.create_server(("127.0.0.1", vendor.port)) as hung, ExitStack() as stack:
        hung.settimeout(30)

        def is_renewal_pending():
            """The application has its seat, and its request has not timed out yet."""
            connection = stack.enter_context(hung.accept()[0])
            assert b"/renewal" in connection.recv(65536)
            time.sleep(0.2)  # A closed connection would be noticed by now.
            connection.setblocking(False)
            with pytest.raises(BlockingIOError):
                list(iter(lambda: connection.recv(65536), b""))
            return True

        assert application.use(until=is_renewal_pending) == ""


@pytest.mark.parametrize("ending", ["", "client.close()"])
def test_a_script_that_exits_at_once_renews_its_ticket(vendor, ending):
    vendor.url = vendor.url.replace("127.0.0.1", "localhost")
    vendor.init()
    script = (
        "import sys; from licraft.client import Client; client = Client(vendor_key=sys.argv[1])"
    )
    script += f"; seat = client.checkout('cad'); {ending}"
    with vendor.serve():
        assert PythonApplication(vendor).activate(vendor.sell("1")) == ""
        age_ticket(2)
        done = subprocess.run([sys.executable, "-c", script, vendor.public], capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")
    assert SavedSeats().all()[0].saved.left_s > 29 * DAY_S


def test_a_stolen_service_key_licenses_only_its_product(vendor, make_application):
    vendor.init("--feature cad --option edition=basic")
    application = make_application(vendor)
    with vendor.serve():
        assert application.activate(vendor.sell("1")) == ""
    key, store = ServiceDirectory(vendor.directory).key, SavedSeats()
    saved = store.read(read_ticket().id)

    def forge(**changes):
        ticket = replace(saved.ticket, **changes)
        store.save(replace(saved, ticket=ticket, signed=sign_ticket(ticket, key.sign)))

    forge(host="any")
    assert application.use(edition="basic") == ""
    forge(feature="sim")
    assert "cannot be used" in application.use("sim")
    forge(options={"edition": "pro"})
    assert "edition" in application.use(edition="pro")
    forge(until=saved.ticket.until + 300 * DAY_S)
    assert "cannot be used" in application.use()
    terms = {"feature": "cad", "count": 1, "pool_key": key.public}
    forge(code=make_code(vendor.private, **terms, expires=today().replace(year=2020, day=1)))
    assert "cannot be used" in application.use()


def test_the_systems_proxy_is_used(vendor, make_application, tmp_path, monkeypatch):
    with (
        behind_nginx(vendor, tmp_path / "nginx", monkeypatch, "127.0.77.1"),
        run_tinyproxy(tmp_path) as proxy,
    ):
        vendor.init()
        application, key = make_application(vendor), vendor.sell("1")
        monkeypatch.setenv("https_proxy", proxy.url)
        monkeypatch.setenv("LICRAFT_PROXY", "http://127.0.0.1:9")
        with vendor.serve():
            for exceptions, count in (("example.com, 127.0.77.1", 0), ("77.2", 1)):
                monkeypatch.setenv("no_proxy", exceptions)
                assert application.activate(key) == ""
                assert proxy.log.read_text().count(": CONNECT 127.0.77.1") == count


@pytest.mark.parametrize("make_application", ["python"], indirect=True)
def test_python_takes_any_password_and_networks(vendor, make_application, tmp_path, monkeypatch):
    with (
        behind_nginx(vendor, tmp_path / "nginx", monkeypatch, "127.0.77.1"),
        run_mock_proxy() as proxy,
    ):
        vendor.init()
        application, key = make_application(vendor), vendor.sell("1")
        monkeypatch.setenv("https_proxy", f"http://ann:Zq#/ ä@{proxy.address}")
        with vendor.serve():
            monkeypatch.setenv("no_proxy", "127.0.77.0/24")
            assert application.activate(key) == ""
            monkeypatch.setenv("no_proxy", "127.0.78.0/24")
            assert "Zq" not in application.activate(key)
    assert set(proxy.got) == {("CONNECT", "ann:Zq#/ ä")}


def test_two_of_sixty_machines_win_and_a_kill_loses_neither(vendor):
    vendor.init()
    key = vendor.sell("1 --machines 2")
    hosts = [f"machine{number}" for number in range(60)]
    with vendor.serve() as process, ThreadPoolExecutor(60) as threads:
        statuses = list(threads.map(lambda host: post(vendor, key, host), hosts))
        process.kill()
        assert process.stdout.read() == ""
    assert Counter(statuses) == {201: 2, 409: 58}
    winners = {host for host, status in zip(hosts, statuses, strict=True) if status == 201}
    assert set(vendor.list_hosts()["1"]) == winners


def test_bad_http_is_refused_and_nginx_limits_the_rate(vendor, tmp_path, monkeypatch):
    with behind_nginx(vendor, tmp_path / "nginx", monkeypatch):
        vendor.init()
        key = vendor.sell("1")
        with vendor.serve():
            large = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 32769\r\n\r\n" + b"x" * 32769
            for request, status in ((b"\x16\x03\x01\r\n\r\n", b"400"), (large, b"413")):
                with socket.create_connection(("127.0.0.1", vendor.port)) as connection:
                    connection.sendall(request)
                    assert connection.recv(100).split()[1] == status
            application = PythonApplication(vendor)
            errors = (application.activate(key[:5]) for _ in range(300))
            assert any("too many requests" in error for error in errors)
