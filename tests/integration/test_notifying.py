"""Messages reach a real SMTP server, a real HTTP server and a program."""

import base64
import hashlib
import hmac
import json
import os

import pytest
from support.processes import free_ports

from licraft.machine.notifying import Mail, Message, Program, Webhook, told

BEGUN = Message("acme.17.ab", "acme", "alpha", "server gâmma is down", "2026-12-24T20:00:00Z")
SECRET = base64.b64encode(b"a secret of 24 bytes ...")

pytest_plugins = ["support.recipients"]


def test_mail(box):
    people = ("ann@example.com", "bob@example.com")
    mail = Mail(people, "licraft@example.com", "127.0.0.1", box.port, "none")
    assert told(mail, BEGUN) == ""
    ((to, got),) = box.mails
    assert to == ["ann@example.com", "bob@example.com"]
    assert got["subject"] == "licraft acme: server gâmma is down"
    assert got["message-id"] == "<acme.17.ab@licraft>"
    first, _, second, *_ = got.get_content().splitlines()
    assert first == "server gâmma is down"
    assert second.startswith("since 2026-12-24T20:00:00Z, told by")


def test_a_mail_that_is_refused_is_a_fault(box):
    mail = Mail(("ann@example.com",), "licraft@example.com", "127.0.0.1", box.port, "starttls")
    assert "STARTTLS" in told(mail, BEGUN)
    assert box.mails == []


def test_a_line_break_in_a_trouble_adds_no_header(box):
    mail = Mail(("ann@example.com",), "licraft@example.com", "127.0.0.1", box.port, "none")
    odd = Message("1", "acme", "alpha", "odd\r\nBcc: eve@example.com", "today")
    assert told(mail, odd) == ""
    ((to, got),) = box.mails
    assert to == ["ann@example.com"]
    assert got["bcc"] is None


def test_a_webhook_is_signed_as_its_libraries_expect(hook, tmp_path):
    secret = tmp_path / "webhook.secret"
    secret.write_text(f"whsec_{SECRET.decode()}\n")
    over = Message("acme.17.ab.over", "acme", "alpha", "server gamma is down", "today", over=True)
    assert told(Webhook(hook.url, secret), over) == ""
    ((headers, body),) = hook.got
    signed = f"{headers['Webhook-Id']}.{headers['Webhook-Timestamp']}.".encode() + body
    expected = hmac.new(base64.b64decode(SECRET), signed, hashlib.sha256).digest()
    assert headers["Webhook-Signature"] == f"v1,{base64.b64encode(expected).decode()}"
    assert headers["Webhook-Id"] == "acme.17.ab.over"
    assert json.loads(body)["type"] == "trouble.over"
    assert json.loads(body)["data"]["text"] == "server gamma is down"


@pytest.mark.parametrize("status", [302, 404, 500])
def test_a_webhook_that_does_not_take_a_message_is_a_fault(hook, status):
    hook.answers = status
    assert told(Webhook(hook.url), BEGUN) == f"127.0.0.1: it answered with status {status}"
    assert len(hook.got) == 1


def test_a_program_gets_the_message(tmp_path):
    program = tmp_path / "tell"
    script = '{ echo "$LICRAFT_NOTICE_STATE $LICRAFT_POOL"; cat; } > "$0.got"'
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    assert told(Program(program), BEGUN) == ""
    assert (tmp_path / "tell.got").read_text() == "begun acme\nserver gâmma is down\n"
    program.write_text("#!/bin/sh\necho no paper >&2; exit 3\n")
    assert told(Program(program), BEGUN) == f"{program}: it ended with status 3: no paper"
    os.remove(program)
    assert "No such file" in told(Program(program), BEGUN)


def test_the_secret_part_of_a_webhooks_url_is_in_no_message():
    (port,) = free_ports(1)
    assert told(Webhook(f"http://127.0.0.1:{port}/hooks/s3cret"), BEGUN) == (
        "127.0.0.1: Connection refused"
    )
