"""The shipped receiver on real sockets: its webhook, its health check and its mail."""

import hmac
import json
import shutil
import socket
import ssl
import subprocess
import sys
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from support.external.notifications import RecordingMailHandler, self_signed
from support.external.paddle import API_KEY, History, Paddle, item
from support.network.loopback import free_ports
from support.polling import wait_for
from support.real.paddle_receiver import RECEIVER, SETTINGS, World, create_vendor

pytestmark = pytest.mark.gate
pytest_plugins = ["support.external.recipients"]

SECRET = SETTINGS["PADDLE_SECRET"]
COMMAND = [sys.executable, "-BEsS", RECEIVER]  # It needs only the standard library.


def sign(body, age_s=0):
    now = int(time.time()) - age_s
    return f"ts={now};h1={hmac.digest(SECRET.encode(), b'%d:%b' % (now, body), 'sha256').hex()}"


class Receiver:
    def __init__(self, directory, paddle, vendor, settings):
        (self.port,) = free_ports(1)
        self.paddle, self.vendor, self.log = paddle, vendor, directory / "receiver.log"
        self.settings = settings | {"PORT": str(self.port), "STATE_DIRECTORY": str(directory)}

    @contextmanager
    def run(self, **settings):
        def is_listening():
            assert process.poll() is None, self.log.read_text()
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        with (
            self.log.open("a") as log,
            subprocess.Popen(COMMAND, stderr=log, env=self.settings | settings) as process,
        ):
            try:
                wait_for(is_listening, what="the receiver listens")
                yield
            finally:
                process.kill()

    def request(self, method, path, *more):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request(method, path, *more)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def post(self, event, make_signature=sign, headers=None):
        body = json.dumps(event).encode()
        headers = {"Paddle-Signature": make_signature(body)} | (headers or {})
        return self.request("POST", "/webhook", body, headers)[0]

    def sell(self, name, bought=None):
        """The retries are for signatures that get too old on a busy machine."""
        (event,) = History(name).bill(1, -1, [bought or item()]).events
        self.paddle.apply(event)
        assert any(self.post(event) == 200 for _ in range(3))
        return event["data"]["id"]

    def wait_for_log(self, text):
        wait_for(lambda: text in self.log.read_text(), what=f"the log has {text!r}")

    def wait_for_health(self, status, text=""):
        def is_reported():
            found, body = self.request("GET", "/healthz")
            return found == status and text in body

        wait_for(is_reported, what=f"the health check gives {status} {text}")


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    vendor = create_vendor(tmp_path_factory.mktemp("paddle") / "vendor")
    with vendor.serve():
        yield vendor


@pytest.fixture
def receiver(vendor, box, tmp_path):
    paddle = Paddle(time.time)

    class Api(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body, _ = paddle.respond(self.path, self.headers["Authorization"])
            self.send_response_only(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        settings = {
            "SERVICE_URL": vendor.url,
            "SHOP_TOKEN": vendor.token,
            "SMTP_PORT": str(box.port),
        }
        settings["PADDLE_API_URL"] = f"http://127.0.0.1:{server.server_port}"
        receiver = Receiver(tmp_path, paddle, vendor, SETTINGS | settings)
        yield receiver
        server.shutdown()
    log = receiver.log.read_text()
    keys = [mail.get_content().split()[-1] for _, mail in box.mails]
    assert not [each for each in (SECRET, API_KEY, vendor.token, "\x1b", *keys) if each in log]


@pytest.fixture
def world(tmp_path, monkeypatch):
    with closing(World(tmp_path, monkeypatch)) as world:
        yield world


def test_a_purchase_is_mailed_once_despite_failures_and_restarts(receiver, box):
    with receiver.run(PADDLE_API_KEY="expired"):
        first = receiver.sell("first")
        receiver.wait_for_health(503, f"{first}: OSError")
        assert receiver.request("GET", "/webhook") == (404, "")
    with receiver.run():  # It retries at once, and not after five minutes.
        receiver.wait_for_health(200)
        receiver.wait_for_log(f"{first} was mailed")
        second = receiver.sell("second")
        receiver.wait_for_log(f"{second} was mailed")
        (address,) = box.mails[0][0]
        subprocess.run([*COMMAND, "--resend", address], env=receiver.settings, check=True)
    sales = [
        json.loads(receiver.vendor.run(f"list {id} --json").stdout) for id in (first, second, first)
    ]
    keys = [mail.get_content().split()[-1] for _, mail in box.mails]
    assert keys == [each["sales"][0]["key"] for each in sales]


def test_a_silent_mail_server_delays_no_key(receiver):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(30)
        with receiver.run(SMTP_PORT=str(silent.getsockname()[1])):
            receiver.sell("silent")
            with silent.accept()[0]:
                receiver.wait_for_log(f"{receiver.sell('not delayed')}: sell cad")
                assert "mail" not in receiver.log.read_text()


def test_a_bad_webhook_is_refused_and_logged(receiver):
    def expect(status, reason, event, **options):
        assert receiver.post(event, **options) == status
        assert reason in receiver.log.read_text().splitlines()[-1]

    good = {"event_type": "customer.updated", "data": {"id": "ctm_1"}}
    with receiver.run():
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: "")
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: "ts=é;h1=é")
        expect(401, "PADDLE_SECRET", good, make_signature=lambda body: sign(body + b" "))
        expect(401, "clock", good, make_signature=lambda body: sign(body, age_s=60))
        expect(401, "clock", good, make_signature=lambda body: sign(body, age_s=-60))
        expect(413, "1 MiB", {}, headers={"Content-Length": str(2**20 + 1)})
        expect(503, "data", {})
        # While a secret is rotated, there is a signature for each of them.
        assert receiver.post(good, lambda body: sign(body).replace(";", ";h1=00;")) == 200
        receiver.sell("unknown product", item("cadd\x1b[2J\nforged"))
        receiver.wait_for_health(503, "cadd")


def test_rejected_webhooks_are_reported_only_if_a_sale_has_had_none(world):
    def post(secret):
        body, now = b"{}", int(world.time())
        h1 = hmac.digest(secret.encode(), b"%d:%b" % (now, body), "sha256").hex()
        with suppress(PermissionError):
            world.receiver.accept_webhook(f"ts={now};h1={h1}", body)

    world.start()
    world.sleep(100)
    post(SECRET)
    world.send(*History(1).bill(1, 0, [item()]).events)
    requests = len(world.paddle.request_times)
    for _ in range(90):  # A stranger raises no alert, and cannot use up the API's rate limit.
        post("a stranger's guess")
        world.wait(60)
    assert (world.list_alerts(), world.receiver.describe_problems()) == ([], "")
    assert len(world.paddle.request_times) - requests < 30

    world.paddle.apply(*History(2).bill(1, 0.05, [item()]).events)
    post("the secret of another destination")
    world.wait(400)
    assert "check PADDLE_SECRET" in world.receiver.describe_problems()
    assert len(world.list_mailed_keys()) == 2, "the buyer does not wait for the daily run"
    world.wait(3600)
    (alert,) = world.list_alerts()
    assert "check PADDLE_SECRET" in alert
    post(SECRET)
    world.wait(400)
    assert (world.receiver.describe_problems(), len(world.list_mailed_keys())) == ("", 2)


@pytest.mark.parametrize(
    ("name", "value"), [("SELL_SINCE", None), ("SELL_SINCE", "yesterday"), ("ALERT_TO", None)]
)
def test_a_missing_or_bad_setting_is_named(name, value, tmp_path):
    settings = {k: v for k, v in (SETTINGS | {"SHOP_TOKEN": "t", name: value}).items() if v}
    done = subprocess.run([*COMMAND, "--help"], env=settings, capture_output=True, text=True)
    (line,) = done.stderr.splitlines()
    assert (done.returncode, name in line) == (1, True)


@pytest.mark.parametrize("option", ["tls_context", "ssl_context"], ids=["STARTTLS", "implicit TLS"])
def test_a_login_needs_a_trusted_certificate(world, tmp_path, option):
    cert, key = self_signed(tmp_path)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(cert, key)
    handler, (port,), passwords = RecordingMailHandler(), free_ports(1), []

    def authenticate(*given):
        passwords.append(given[-1].password)
        return AuthResult(success=True)

    options = {option: context, "auth_require_tls": option == "tls_context"}
    server = Controller(
        handler, hostname="127.0.0.1", port=port, authenticator=authenticate, **options
    )
    world.start(SMTP_PORT=str(port), SMTP_USER="shop", SMTP_PASSWORD="sesame")
    if option == "ssl_context":  # Only root can listen on port 465.
        assert 465 in world.receiver.IMPLICIT_TLS_PORTS
        world.receiver.IMPLICIT_TLS_PORTS = (port,)
    server.start()
    try:
        world.send(*History(1).bill(1, -1, [item()]).events)
        assert "CERTIFICATE_VERIFY_FAILED" in world.receiver.describe_problems()
        world.monkeypatch.setenv("SSL_CERT_FILE", str(cert))
        world.wait(400)
    finally:
        server.stop()
    assert (len(handler.mails), passwords) == (1, [b"sesame"])


def test_every_session_ends_with_quit_and_its_failure_repeats_no_mail(world):
    class Handler(RecordingMailHandler):
        async def handle_QUIT(self, *_):
            quits.append(len(self.mails))
            return "421 closing"

    history, quits, handler, (port,) = (
        History(1).bill(1, -1, [item()]),
        [],
        Handler(),
        free_ports(1),
    )
    server = Controller(handler, hostname="127.0.0.1", port=port)
    handler.replies[history.address] = "451 try again later"
    world.start(SMTP_PORT=str(port))
    server.start()
    try:
        world.send(*history.events)
        assert "try again later" in world.receiver.describe_problems()
        handler.replies.clear()
        world.wait(1000)
    finally:
        server.stop()
    assert quits == [0, 1]


@pytest.mark.parametrize(
    ("address", "recipients"),
    [
        ("ann@müller.example", ["ann@xn--mller-kva.example"]),
        ("jürgen@example.com", ["jürgen@example.com"]),
        ("ann@straße.example", ["ann@straße.example"]),
        ("a@example.com\r\nBcc: b@example.com", []),
    ],
)
def test_a_key_goes_only_to_the_buyers_address(world, box, address, recipients):
    history = History(1).bill(1, -1, [item()])
    world.paddle.entities[history.customer] = {"email": address}
    world.start(SMTP_PORT=str(box.port))
    world.send(*history.events)
    assert [to for each, _ in box.mails for to in each] == recipients
    assert bool(world.receiver.describe_problems()) == (not recipients)


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit():
    unit = RECEIVER.with_name("licraft-paddle.service")
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stderr
