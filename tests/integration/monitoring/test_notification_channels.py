"""Notifications are delivered to a real SMTP server, a real HTTP server and an external command."""

import base64
import hmac
import json
import os
import select
import signal
import ssl
import time
from dataclasses import replace
from email.utils import formatdate

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult
from support.external.notifications import RecordingMailHandler, alert, message, self_signed
from support.network.loopback import free_ports

from licraft.config.settings import NotifySettings
from licraft.server.health.channels import build_usable_channels
from licraft.system.notifications import (
    CommandChannel,
    MailChannel,
    WebhookChannel,
    command_channel,
    deliver,
    mail,
)

pytest_plugins = ["support.external.recipients"]

DOWN = message(alert("server gâmma is down", code="server_down", subject="gâmma", fix="start it"))
HOSTILE_NAMES = [
    "ann\r\nBcc: eve@example.com",
    "ann\x1b[2J\u2028\x85\x00",
    "=?utf-8?q?bob=0D=0AX-Extra:_1?=",
    "==??utf-8?b?DQpYOiAx?=",
]


def mail_to(box, *to, security="none", **more):
    return MailChannel(to, "licraft@example.com", "127.0.0.1", box.port, security, **more)


def script(tmp_path, text):
    path = tmp_path / "tell"
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return CommandChannel(path)


def test_mail(box):
    assert deliver(mail_to(box, "ann@example.com", "bob@example.com"), DOWN) is None
    ((to, got),) = box.mails
    assert to == ["ann@example.com", "bob@example.com"]
    assert got["subject"] == "licraft acme: server gâmma is down"
    assert got["message-id"] == f"<{DOWN.id}@licraft>"
    assert got.get_content().splitlines()[:2] == ["server gâmma is down", "Fix: start it"]


def test_mail_and_chat_link_to_the_public_url(box):
    linked = replace(DOWN, public_url="https://gateway.example/licenses")
    assert deliver(mail_to(box, "ann@example.com"), linked) is None
    assert "or open https://gateway.example/licenses/ for" in box.mails[0][1].get_content()
    assert linked.chat_text(1000).endswith("\n\nhttps://gateway.example/licenses/")


def test_related_alerts_share_a_mail_that_names_their_fix_once(box):
    expiring = [alert(f"{name} expires", fix="licraft renew") for name in ("a", "b")]
    alerts = message(*expiring, alert("c has expired", severity="critical", fix="licraft renew"))
    assert deliver(mail_to(box, "ann@example.com"), alerts) is None
    ((_, got),) = box.mails
    assert got["subject"] == "licraft acme: c has expired (and 2 more)"
    lines = ["c has expired", "a expires", "b expires", "Fix: licraft renew", ""]
    assert got.get_content().splitlines()[:5] == lines


def test_a_relay_without_starttls_gets_no_mail_and_the_error_names_the_setting(box):
    error = deliver(mail_to(box, "ann@example.com", security="starttls"), DOWN)
    assert "security: none" in str(error)
    assert box.mails == []


@pytest.mark.parametrize(
    ("to", "delivered", "retry_to"),
    [
        (("ann", "gone"), ["ann"], ()),
        (("ann", "gone", "grey"), ["ann"], ("grey",)),
        (("gone", "grey"), [], ("grey",)),
        (("gone",), [], ()),
        (("ann", "closing", "bob"), [], ("ann", "closing", "bob")),
    ],
)
def test_refused_recipients_are_named_and_only_deferred_ones_are_retried(
    box, to, delivered, retry_to
):
    box.replies = {"gone@x": "550 no such user", "grey@x": "450 later", "closing@x": "421 bye"}
    error = deliver(mail_to(box, *(f"{name}@x" for name in to)), DOWN)
    assert [each for got, _ in box.mails for each in got] == [f"{name}@x" for name in delivered]
    assert error.retry_to == tuple(f"{name}@x" for name in retry_to)
    assert error.is_permanent == (not retry_to)
    assert ("gone@x was refused (550 no such user)" in str(error)) == ("gone" in to)
    assert "ann@x" not in str(error)


@pytest.mark.parametrize(("reply", "final"), [("554 spam", True), ("451 try later", False)])
def test_only_a_5xx_reply_is_final(box, reply, final):
    box.data_reply = reply
    error = deliver(mail_to(box, "ann@example.com"), DOWN)
    assert (reply in str(error), error.is_permanent) == (True, final)


def test_accepted_mail_succeeds_despite_a_slow_scan_and_an_error_on_quit(box, monkeypatch):
    box.scan_s, box.quit_reply = 0.5, "421 go away"
    original = mail._LongTimeoutSmtp.data

    def data(smtp, text):  # Until here a loaded machine may take its time.
        smtp.sock.settimeout(0.1)
        return original(smtp, text)

    monkeypatch.setattr(mail._LongTimeoutSmtp, "data", data)
    assert deliver(mail_to(box, "ann@example.com"), DOWN) is None


@pytest.mark.filterwarnings("ignore:Session.login_data", "ignore:Requiring AUTH")
@pytest.mark.parametrize(
    ("security", "excluded"), [("starttls", []), ("starttls", ["PLAIN"]), ("tls", [])]
)
def test_mail_with_a_private_ca_and_a_password_in_utf_8(tmp_path, security, excluded):
    cert, key = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    password = tmp_path / "password"
    password.write_text("Grüße\n")
    box = RecordingMailHandler()
    (box.port,) = free_ports(1)
    server = Controller(
        box,
        hostname="127.0.0.1",
        port=box.port,
        authenticator=lambda *a: AuthResult(
            success=a[-1] == (b"ann", "Grüße".encode()), handled=False
        ),
        auth_required=True,
        auth_require_tls=False,
        auth_exclude_mechanism=excluded,
        **{"ssl_context" if security == "tls" else "tls_context": context},
    )
    server.start()
    try:
        login = {"security": security, "user": "ann", "password_file": password}
        assert "certificate verify failed" in str(deliver(mail_to(box, "a@x", **login), DOWN))
        trusting = mail_to(box, "a@x", ca_file=cert, **login)
        assert deliver(trusting, DOWN) is None
        password.write_text("Grüsse\n")
        assert deliver(trusting, DOWN).is_permanent
    finally:
        server.stop()
    assert len(box.mails) == 1


@pytest.mark.parametrize(
    ("server", "security"), [("mx:465", "tls"), ("mx:587", "starttls"), ("localhost:25", "none")]
)
def test_the_default_security_suits_the_server(server, security):
    notify = NotifySettings.model_validate(
        {"mail": {"to": ["a@x"], "from": "b@x", "server": server}}
    )
    assert build_usable_channels(notify)[0].security == security


@pytest.mark.parametrize("name", HOSTILE_NAMES)
def test_a_name_stays_one_line_of_text_in_every_channel(box, hook, tmp_path, name):
    odd = message(alert(f"{name} left", subject=name, params={"who": name}, fix=name), pool=name)
    program = script(tmp_path, '{ cat; echo "$LICRAFT_POOL"; } > "$0.got"')
    for channel in (mail_to(box, "ann@example.com"), WebhookChannel(hook.url), program):
        assert deliver(channel, odd) is None
    ((to, got),) = box.mails
    assert to == ["ann@example.com"]
    assert not {"bcc", "x-extra", "x"} & {header.lower() for header in got}
    data = json.loads(hook.got[0][1])["data"]
    lines = (tmp_path / "tell.got").read_text().removesuffix("\n").split("\n")
    assert len(lines) == 3
    (sent,) = data["alerts"]
    posted = data["text"], data["pool"], sent["subject"], sent["params"]["who"], sent["fix"]
    for text in (str(got["subject"]), *posted, *lines):
        assert text.isprintable()
        assert "=?" not in text


def test_a_webhook_is_signed_as_its_libraries_expect(hook, tmp_path):
    key, secret = b"a secret of 24 bytes ...", tmp_path / "webhook.secret"
    secret.write_text(f"whsec_{base64.b64encode(key).decode()}\n")
    over = message(alert("gamma is down", time="2026-12-24T21:00:00Z"), state="over")
    assert deliver(WebhookChannel(hook.url, secret), over) is None
    ((headers, body),) = hook.got
    signed = f"{headers['Webhook-Id']}.{headers['Webhook-Timestamp']}.".encode() + body
    signature = base64.b64encode(hmac.digest(key, signed, "sha256")).decode()
    assert headers["Webhook-Signature"] == f"v1,{signature}"
    assert "." not in headers["Webhook-Id"]
    assert headers["User-Agent"].startswith("licraft/")
    sent = json.loads(body)
    assert (sent["type"], sent["timestamp"]) == ("trouble.over", "2026-12-24T21:00:00Z")
    assert sent["data"]["text"] == "gamma is down"
    assert "RESOLVED: gamma is down" in sent["text"]


def test_a_webhook_gets_the_structured_alert_from_a_url_in_a_file(hook, tmp_path):
    (tmp_path / "url").write_text(hook.url.replace("//", "//ann:s3%40cret@") + "\n")
    assert deliver(WebhookChannel(tmp_path / "url"), DOWN) is None
    ((headers, body),) = hook.got
    assert headers["Authorization"] == f"Basic {base64.b64encode(b'ann:s3@cret').decode()}"
    (sent,) = json.loads(body)["data"]["alerts"]
    assert (sent["code"], sent["subject"], sent["fix"]) == ("server_down", "gâmma", "start it")


@pytest.mark.parametrize(
    ("status", "final"), [(302, True), (400, True), (410, True), (429, False), (500, False)]
)
def test_which_http_statuses_are_retried(hook, status, final):
    hook.answers = status
    error = deliver(WebhookChannel(hook.url), DOWN)
    assert str(error).startswith(f"127.0.0.1: HTTP status {status}")
    assert (error.is_permanent, len(hook.got)) == (final, 1)


@pytest.mark.parametrize(
    ("header", "seconds"),
    [("120", 120), ("9" * 400, 3600), ("-1", 0), ("soon", 0), (formatdate(0, usegmt=True), 0)],
)
def test_retry_after(hook, header, seconds):
    hook.answers, hook.headers = 429, {"Retry-After": header}
    assert deliver(WebhookChannel(hook.url), DOWN).retry_after_s == seconds


def test_retry_after_may_be_a_date(hook):
    hook.answers, hook.headers = 503, {"Retry-After": formatdate(time.time() + 9000, usegmt=True)}
    assert deliver(WebhookChannel(hook.url), DOWN).retry_after_s == 3600


def test_an_error_has_the_receivers_reason_but_no_secret_of_the_url(hook):
    hook.respond = lambda request, _: (404, f"no_service\n{request.path} {request.headers}")
    url = hook.url.replace("//", "//ann:s3cret@") + "/T0KEN?sig=s1gn%2Fature"
    error = str(deliver(WebhookChannel(url), DOWN))
    assert "no_service" in error
    assert not any(secret in error for secret in ("s3cret", "T0KEN", "s1gn", "ature", "YW5u"))


@pytest.mark.parametrize(
    "url", ["http://127.0.0.1:{}/s3cret", "http://ann:s3cret/x@127.0.0.1:{}/", "http://[s3cret/{}"]
)
def test_a_url_that_cannot_be_used_is_not_quoted(url):
    channel = WebhookChannel(url.format(*free_ports(1)))
    assert "s3cret" not in f"{deliver(channel, DOWN).args} {channel}"


def test_a_secret_that_was_pasted_as_a_path_is_not_quoted(hook, tmp_path):
    error = deliver(WebhookChannel(hook.url, tmp_path / "s3cret"), DOWN)
    assert str(error) == "`secret_file`: cannot be read: No such file or directory"


def test_command_channel_receives_the_message(tmp_path):
    variables = "$LICRAFT_NOTICE_STATE $LICRAFT_POOL $LICRAFT_NOTICE_SEVERITY $LICRAFT_NOTICE_CODES"
    program = script(tmp_path, f'{{ echo "{variables}"; cat; }} > "$0.got"')
    assert deliver(program, DOWN) is None
    got = (tmp_path / "tell.got").read_text()
    assert got == "begun acme warning server_down\nserver gâmma is down\nFix: start it\n"
    script(tmp_path, "echo no paper >&2; exit 3")
    assert str(deliver(program, DOWN)) == f"{program.path} exited with status 3: no paper"
    program.path.unlink()
    assert "No such file" in str(deliver(program, DOWN))


def test_command_need_not_read_a_long_message(tmp_path):
    long = message(*(alert(f"{n} {'x' * 900}") for n in range(200)))
    assert deliver(script(tmp_path, "exit 0"), long) is None


def test_command_that_leaves_a_child_running_succeeds(tmp_path):
    assert deliver(script(tmp_path, 'sleep 600 & echo $! > "$0.pid"'), DOWN) is None
    os.kill(int((tmp_path / "tell.pid").read_text()), signal.SIGKILL)


def test_timeout_also_kills_the_children_of_the_command(tmp_path, monkeypatch):
    os.mkfifo(fifo := tmp_path / "tell.fifo")
    program = script(tmp_path, '(echo started; exec sleep 600) > "$0.fifo" & wait')
    with open(os.open(fifo, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0) as child:
        original = command_channel.subprocess.Popen.wait

        def wait(process, timeout=None):  # The timeout starts once the child runs.
            select.select([child], [], [], 60)
            return original(process, timeout and 0.1)

        monkeypatch.setattr(command_channel.subprocess.Popen, "wait", wait)
        assert "was killed" in str(deliver(program, DOWN))
        assert child.read() == b"started\n"
        assert select.select([child], [], [], 60)[0], "the child still holds the FIFO open"
        assert child.read() == b""
