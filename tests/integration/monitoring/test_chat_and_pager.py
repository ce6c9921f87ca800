"""Apprise's real requests reach mocks on loopback that enforce each service's documented rules."""

import json
import re
import socketserver
import ssl
from importlib import metadata
from threading import Thread

import pytest
from support.external.notifications import alert, message, self_signed
from support.network.loopback import free_ports

from licraft.config.settings import NotifySettings
from licraft.errors import SettingsError
from licraft.server.health.channels import build_usable_channels
from licraft.system.notifications import (
    ChatChannel,
    PagerDutyChannel,
    WebhookChannel,
    deliver,
    make_test_notification,
)

pytest_plugins = ["support.external.recipients"]

KEY = "0123456789abcdef0123456789abcdef"
DOWN = alert("gamma is down", code="server_down", severity="critical", fix="licraft status")
HOSTILE = (
    "<!channel> @channel &#64;here <@U1> <at>ann</at> #general [pay](http://evil.example)"
    " <http://evil.example|pay> www.evil.example *bold* _slanted_ ~gone~ `code` :bomb: {{DATE()}}"
)
MARKUP = r"[<>*~]|[@#&]\w|&#|\]\(|://|\w\.[a-z]{2}|\b_|_\b|`code|:\w+:|\{\{"


def slack(request, body):
    """Mock a Slack webhook. Like the other mocks, return the response's status and body."""
    sent = json.loads(body)
    if not (sent.get("text") or any(each.get("text") for each in sent.get("attachments", []))):
        return 400, "no_text"
    return 200, "ok"


def read_slack_text(sent):
    (attachment,) = sent["attachments"]
    assert attachment["fallback"] == attachment["text"], "a push notification shows the fallback"
    return attachment["text"]


def mattermost(request, body):
    text = json.loads(body).get("text", "")
    return (200, "ok") if 0 < len(text) <= 16_383 else (400, "Unable to parse incoming data")


def teams(request, body):
    """Mock a Teams workflow. Unlike this mock, a real one accepts anything with 202 and fails
    later.
    """
    sent = json.loads(body)
    (card,) = sent["attachments"]
    kinds = sent["type"], card["contentType"], card["content"]["type"]
    is_card = kinds == ("message", "application/vnd.microsoft.card.adaptive", "AdaptiveCard")
    has_mentions = "entities" in card["content"].get("msteams", {})
    return (202, "") if is_card and not has_mentions and len(body) < 28_000 else (400, "")


class EventsApi:
    """A mock of PagerDuty's Events API v2 that tracks open incidents."""

    def __init__(self):
        self.open = {}

    def __call__(self, request, body):
        event = json.loads(body)
        payload, dedup_key = event.get("payload", {}), event["dedup_key"]
        if event["routing_key"] != KEY or len(dedup_key) > 255 or request.headers["authorization"]:
            return 400, f"Invalid routing key {event['routing_key']}"
        if event["event_action"] == "resolve":
            self.open.pop(dedup_key, None)
        elif (
            event["event_action"] == "trigger"
            and 0 < len(payload["summary"]) <= 1024
            and payload["source"]
            and payload["severity"] in ("critical", "error", "warning", "info")
        ):
            self.open.setdefault(dedup_key, payload)
        else:
            return 400, "Event object is invalid"
        return 202, '{"status": "success"}'


CHATS = {
    "slack": (slack, read_slack_text),
    "mattermost": (mattermost, lambda sent: sent["text"]),
    "teams": (teams, lambda sent: sent["attachments"][0]["content"]["body"][0]["text"]),
    "webhook": (slack, lambda sent: sent["text"]),
}


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")


@pytest.mark.parametrize("service", CHATS)
def test_chat_gets_one_post_with_markup_escaped(hook, tmp_path, service):
    rules, text_of = CHATS[service]
    paths = []
    hook.respond = lambda request, body: paths.append(request.path) or rules(request, body)
    (tmp_path / "url").write_text(f"{hook.url}?sp=%2Ftriggers&sig=x\n")
    notify = NotifySettings.model_validate(
        {service: {"url_file": "url"}}, context={"folder": tmp_path}
    )
    many = [alert(f"seats of cad_pro {n} {'x' * 200}") for n in range(150)]
    assert deliver(*build_usable_channels(notify), message(DOWN, alert(HOSTILE), *many)) is None
    ((headers, body),) = hook.got
    assert paths == ["/hooks/licraft?sp=%2Ftriggers&sig=x"]
    assert headers["User-Agent"].startswith("licraft/")
    assert headers["Content-Type"].startswith("application/json")
    text = text_of(json.loads(body))
    assert re.findall(MARKUP, text) == []
    for part in ("licraft acme", "gamma is down", "channel", "cad_pro", "Fix: `licraft status`"):
        assert part in text
    assert int(re.search(r"and (\d+) more", text)[1]) == 150 - text.count("cad_pro")


def test_each_alert_triggers_and_resolves_its_own_incident(hook):
    hook.respond = api = EventsApi()
    pager, other = PagerDutyChannel(KEY, hook.url), alert("x" * 2000, params={"days": 3})
    assert deliver(pager, message(DOWN, other, pool="p" * 64)) is None
    down, long = api.open.values()
    assert (down["severity"], down["class"]) == ("critical", "server_down")
    assert (down["custom_details"], long["custom_details"]) == ({"fix": DOWN.fix}, {"days": 3})
    assert deliver(pager, message(DOWN, state="over")) is None
    assert list(api.open.values()) == [long]


def test_test_notification_leaves_no_incident_open(hook):
    hook.respond = api = EventsApi()
    assert (
        deliver(PagerDutyChannel(KEY, hook.url), make_test_notification("acme", "alpha", "2026"))
        is None
    )
    assert [json.loads(body)["event_action"] for _, body in hook.got] == ["trigger", "resolve"]
    assert not api.open


def test_rejected_key_is_a_permanent_error_and_is_redacted(hook):
    hook.respond = EventsApi()
    error = deliver(PagerDutyChannel("s3cret" * 5, hook.url), message(DOWN))
    assert (str(error), error.is_permanent) == (
        "127.0.0.1: HTTP status 400: Invalid routing key ...",
        True,
    )


def test_a_rate_limit_is_reported_with_its_delay(hook):
    hook.answers, hook.headers = 429, {"Retry-After": "30"}
    error = deliver(ChatChannel("slack", hook.url), message(DOWN))
    assert (error.is_permanent, error.retry_after_s, len(hook.got)) == (False, 30, 1)


def test_a_redirect_is_not_followed(hook):
    hook.answers = 307
    assert deliver(ChatChannel("mattermost", hook.url), message(DOWN)).is_permanent
    assert len(hook.got) == 1


def test_a_connection_error_shows_only_the_host():
    error = deliver(
        ChatChannel("teams", f"http://127.0.0.1:{free_ports(1)[0]}/?sig=s3cret"), message(DOWN)
    )
    assert (str(error), error.is_permanent) == ("127.0.0.1: Connection refused", False)


@pytest.mark.parametrize(
    "make", [WebhookChannel, lambda url, **ca: ChatChannel("mattermost", url, **ca)]
)
def test_https_is_verified_and_may_use_a_private_ca(hook, tmp_path, make):
    cert, key = self_signed(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(cert, key)
    accept = hook.get_request

    def accept_with_tls():
        connection, address = accept()
        return context.wrap_socket(connection, server_side=True), address

    hook.get_request, hook.respond = accept_with_tls, mattermost
    url = hook.url.replace("http:", "https:")
    assert "certificate verify failed" in str(deliver(make(url), message(DOWN)))
    assert deliver(make(url, ca_file=cert), message(DOWN)) is None
    assert len(hook.got) == 1


def test_pagerduty_is_reached_at_its_own_host_through_the_proxy(monkeypatch):
    asked = []

    class RefusingProxy(socketserver.StreamRequestHandler):
        def handle(self):
            asked.append(self.rfile.readline().split()[:2])
            self.wfile.write(b"HTTP/1.1 503 Unavailable\r\n\r\n")

    with socketserver.TCPServer(("127.0.0.1", 0), RefusingProxy) as proxy:
        Thread(target=proxy.handle_request, daemon=True).start()
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.server_address[1]}")
        (pager,) = build_usable_channels(NotifySettings.model_validate({"pagerduty": {"key": KEY}}))
        assert not deliver(pager, message(DOWN)).is_permanent
    assert asked == [[b"CONNECT", b"events.pagerduty.com:443"]]


@pytest.mark.parametrize("version", [None, "1.2.0"])
def test_a_missing_or_old_apprise_is_a_configuration_error(monkeypatch, version):
    def installed(name):
        if version is None:
            raise metadata.PackageNotFoundError(name)
        return version

    monkeypatch.setattr(metadata, "version", installed)
    section = {"url": "http://127.0.0.1:1/"}
    with pytest.raises(SettingsError, match=r"notify\.teams: requires Apprise .* `notify` extra"):
        build_usable_channels(NotifySettings.model_validate({"teams": section}))
    assert build_usable_channels(NotifySettings.model_validate({"webhook": section}))
