"""Administrators sign in as themselves, and guests see only what the pool has made public."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import httpx
import msgspec
import pytest
from support.real.processes import ServerPool, wait_for

from licraft.api.openapi.document import EXAMPLES
from licraft.api.routes import ROUTES
from licraft.licensing.codes import make_code

pytest_plugins = ["support.real.pool_fixtures"]

POLICY = """number: 1
groups: {secret-group: [secret-denied]}
rules:
- deny: sim
  for: group secret-group
  say: ask secret-boss
- deny: cam
  for: everyone
  say: ask secret-boss
"""
BY_NAME = ("user", "host", "project", "search", "id")


def client_named(name):
    secret = f"secret-{name}"
    return {"id": secret, "user": secret, "host": f"{secret}-pc", "app": f"{secret}.exe"}


def example_requests():
    """Yield each API route with its example path and body."""
    for call in ROUTES:
        given = {each.name: each.example for each in call.parameters if each.location == "path"}
        body = b"" if call.request is None else b"codes: []"
        if call.request not in (None, str):
            body = msgspec.json.encode(EXAMPLES[call.request.__name__])
        yield call, call.path.format(**given), body


def make_public(pool, what):
    assert pool.licraft("pool", "set", "--public", what, at="alpha").returncode == 0


def bearer(token):
    return {"authorization": f"Bearer {token}"} if token else {}


def stream(pool, query="", token=""):
    url = f"{pool.urls['alpha']}/v1/events{query}"
    return httpx.stream("GET", url, headers=bearer(token), trust_env=False, timeout=30)


def past_events(pool, token=""):
    """Return the retained events. The stream has replayed them all once it sends an event ID."""
    with stream(pool, "?last=9999", token) as answer:
        lines = []
        for line in answer.iter_lines():
            if line.startswith("data:"):
                lines.append(json.loads(line[5:]))
            elif line.startswith("id:") and lines:
                return lines
    raise AssertionError(answer.status_code)


@pytest.fixture(scope="module")
def busy(enduring):
    """A pool in which people with secret names hold, wait, are denied, book and are offline."""
    pool = enduring

    def ask(method, path, body, status):
        answer = pool.ask("alpha", method, path, body, timeout_s=60)
        assert answer.status == status, answer.body
        return answer

    ask("PUT", "/v1/pool", {"ttl": 3600, "contact": "the help desk"}, 200)
    ask("PUT", "/v1/policy", {"text": POLICY, "anyway": True}, 200)
    ask("POST", "/v1/administrators", {"name": "secret-admin", "role": "reads"}, 201)
    brief = ask(
        "POST", "/v1/authorizations", {"feature": "cad", "client": client_named("brief")}, 201
    )
    pool.checkin("alpha", brief["token"])
    seats = {
        "feature": "cad",
        "count": 98,
        "id": "secret-id",
        "client": client_named("holder"),
        "wait": 30,
    }
    held = ask("POST", "/v1/authorizations", seats, 201)
    away = {
        "feature": "cad",
        "id": "secret-laptop",
        "machine": ["a" * 16],
        "client": client_named("away"),
    }
    ask("POST", "/v1/offline", away, 201)
    job = {"id": "secret-job", "features": {"cad": 1}, "client": client_named("job"), "wait": 30}
    ask("POST", "/v1/bookings", job, 201)
    ask("POST", "/v1/asks", {"checkout": held["id"], "by": "secret-asker", "note": "secret"}, 201)
    for feature, status in (("sim", 403), ("cad", 409), ("secret-feature", 404)):
        ask(
            "POST",
            "/v1/authorizations",
            {"feature": feature, "client": client_named("denied")},
            status,
        )
    with ThreadPoolExecutor() as threads:
        waits = {"feature": "cad", "wait": 600, "client": client_named("waiter")}
        threads.submit(pool.ask, "beta", "POST", "/v1/authorizations", waits, timeout_s=600)
        wait_for(lambda: pool.get("alpha", "/v1/queue")["total"], 30, "somebody waits")
        wait_for(lambda: len(pool.get("alpha", "/v1/denials")["events"]) > 2, 30, "denials")
        try:
            yield pool
        finally:
            pool.checkin("alpha", held["token"])


def allowed_responses(pool, token):
    """Return the response of every route that accepts `token`, by route name."""
    found = {}
    for call, path, body in example_requests():
        if call.name in ("usage", "usage_summaries", "usage_sites", "personal_data"):
            query = "?user=ann" if call.name == "personal_data" else ""
            url, headers = pool.urls["alpha"] + path + query, bearer(token)
            if httpx.get(url, headers=headers, trust_env=False, timeout=30).status_code == 200:
                found[call.name] = None
        elif call.name != "events":
            answer = pool.ask("alpha", call.method, path, content=body, token=token)
            assert answer.status, call.name
            if answer.status not in (401, 403):
                found[call.name] = answer
    return found


def test_guests_see_nothing_by_default(busy):
    make_public(busy, "nothing")
    found = allowed_responses(busy, "")
    assert found.keys() == {"healthz", "readyz", "me"}
    assert found["me"].body == {
        **{"role": "guest", "name": "", "contact": "the help desk"},
        **{"sees": False, "sees_names": False},
    }
    assert busy.ask("alpha", "GET", "/v1/events", token="").status == 401


def test_no_route_reveals_a_name_to_guests_when_only_seats_are_public(busy):
    make_public(busy, "seats")
    found = allowed_responses(busy, "")
    assert found.keys() - {"healthz", "readyz", "me"} == {
        *("pool", "features", "feature", "feature_changes", "history"),
        *("check", "list_authorizations", "queue", "denials", "failovers", "transfers"),
    }
    assert all(answer.status == 200 for answer in found.values())
    lists = found["list_authorizations"]["authorizations"], found["queue"]["waiting"]
    assert [len(each) for each in lists] == [1, 1]
    assert busy.ask("alpha", "GET", "/v1/queue?feature=cad", token="")["held"]
    events = past_events(busy)
    assert {"granted", "denied", "waiting", "offline"} <= {event["kind"] for event in events}
    paths = "/v1/features/cam/check", "/v1/features/nothing", "/v1/authorizations?server=none"
    more = [busy.ask("alpha", "GET", path, token="").body for path in paths]
    seen = json.dumps([[answer.body for answer in found.values()], events, more])
    assert "secret" not in seen
    assert "127.0.0.1" not in re.sub(r'"url": "[^"]*"', "", seen)
    # The same routes do show names to callers with permission.
    assert "secret-boss" in busy.get("alpha", paths[0])["detail"]
    assert "secret-admin" in json.dumps(past_events(busy, busy.admin))

    for call, path, _ in example_requests():
        for name in {each.name for each in call.parameters if each.location == "query"} & {
            *BY_NAME
        }:
            asked = busy.ask("alpha", "GET", f"{path}?{name}=secret-holder", token="")
            assert (call.name, name, asked.status) == (call.name, name, 401)


def test_public_names_show_users_but_not_administrator_activity(busy):
    make_public(busy, "names")
    found = allowed_responses(busy, "")
    assert found.keys() - {"healthz", "readyz", "me"} == {
        *("pool", "features", "feature", "feature_changes", "history"),
        *("check", "list_authorizations", "queue", "denials", "failovers", "transfers"),
        *("rules", "reservations", "offline", "bookings", "asks", "ask", "named_users"),
    }
    assert found["queue"]["waiting"][0]["client"]["user"] == "secret-waiter"
    for token in ("", busy.client):  # Of the past, they see only who has just been denied.
        names = set(
            re.findall(r"secret-(brief|holder|admin|denied)", str(past_events(busy, token)))
        )
        assert names == {"denied"}
    assert busy.ask("alpha", "GET", "/v1/pool", token="wrong").status == 401
    url, foreign = f"{busy.urls['alpha']}/v1/asks", {"sec-fetch-site": "cross-site"}
    assert httpx.post(url, json={}, headers=foreign, trust_env=False).status_code == 403
    with stream(busy, "?user=secret-holder") as watching:
        assert watching.status_code == 200
        make_public(busy, "seats")
        watching.read()  # It ends.


def test_desktops_can_be_given_the_view_of_a_guest(busy):
    def run(*arguments):
        done = busy.licraft(*arguments, token=busy.client, at="alpha")
        return done.stdout + done.stderr

    lmstat = "lmstat", "-f", "cad"
    named = run(*lmstat)
    assert "secret-holder" in named
    assert "no names" in busy.licraft("pool", "set", "--desktops", "seats", at="alpha").stdout
    try:
        hidden, why = run(*lmstat), run("why", "cad")
        for text in (named, hidden):
            assert "Total of 100 licenses in use" in text
        assert "100 of 100" in why
        paths = [path for call, path, _ in example_requests() if call.method == "GET"]
        paths = [path for path in paths if path not in ("/v1/events", "/metrics")]
        bodies = [busy.ask("alpha", "GET", path, token=busy.client).body for path in paths]
        assert "secret" not in str([hidden, why, bodies, past_events(busy, busy.client)])
    finally:
        busy.licraft("pool", "set", "--desktops", "names", at="alpha")


def test_lmstat_counts_every_checkout_of_a_product_without_names(tmp_path):
    with closing(ServerPool(tmp_path / "pool", servers=1, ttl_s=600.0)) as pool:
        pool.start()
        pool.wait_ready()
        for code in (
            make_code(pool.vendor, feature="units", count=100),
            make_code(pool.vendor, feature="sim", paid_with="units", price=25),
        ):
            assert pool.ask("alpha", "POST", "/v1/license/codes", {"code": code}).status == 200
        for name in ("ann", "bob", "cy"):
            pool.grant("alpha", "sim", client=client_named(name))
        assert pool.ask("alpha", "PUT", "/v1/pool", {"client_names": False}).status == 200
        for feature, in_use in (("units", 75), ("sim", 3)):
            report = pool.licraft("lmstat", "-f", feature, token=pool.client).stdout
            assert f"Total of {in_use} licenses in use" in report
            assert (report.count(", start "), "secret" in report) == (3, False)


def test_read_only_role_changes_nothing(busy):
    token = busy.licraft("admin", "add", "rita", "--role", "reads", at="alpha").stdout.strip()
    found = allowed_responses(busy, token)
    looks = {call.name for call in ROUTES if call.method == "GET"} - {
        "events",
        "saved",
        "server_log",
        "preview_change",
    }
    assert found.keys() == looks | {"preview_license", "preview_policy", "ask", "verify_statement"}
    assert (found["me"]["role"], found["me"]["name"]) == ("reads", "rita")
    roles = [busy.ask("alpha", "GET", "/v1/me", token=t)["role"] for t in (busy.client, busy.admin)]
    assert roles == ["client", "administers"]


def test_administrator_is_named_in_the_audit_log_until_the_token_is_revoked(busy):
    add = "admin", "add", "jürgen", "--role", "administers"
    token = busy.licraft(*add, at="beta").stdout.strip()
    assert "already has a token" in busy.licraft(*add).stderr
    assert "jürgen" in busy.licraft("admin", "list", at="beta").stdout
    wait_for(
        lambda: busy.ask("alpha", "GET", "/v1/me", token=token).status == 200, 30, "it is valid"
    )
    assert busy.ask("alpha", "PUT", "/v1/pool", {"shown_as": "Acme"}, token=token).status == 200
    audit = busy.get("alpha", "/v1/audit")
    assert audit["records"][-1]["who"].startswith("jürgen (administers ")
    assert token not in json.dumps([audit.body, busy.get("alpha", "/v1/saved").body])

    def check_in():  # The server caches the headers of such requests.
        return busy.ask("alpha", "POST", "/v1/checkins", {"tokens": []}, token=token).status

    assert [check_in() for _ in range(5)] == [200] * 5
    with stream(busy, token=token) as watching:
        assert busy.licraft("admin", "remove", "jürgen", at="gamma").returncode == 0
        watching.read()  # It ends.
    assert check_in() == 401


def test_a_token_that_expires_ends_its_stream_and_its_repeated_requests(busy):
    add = "admin", "add", "tim", "--role", "administers", "--expires", "4s"
    token = busy.licraft(*add, at="alpha").stdout.strip()

    def check_in():
        return busy.ask("alpha", "POST", "/v1/checkins", {"tokens": []}, token=token).status

    assert [check_in() for _ in range(5)] == [200] * 5
    with stream(busy, token=token) as watching:
        assert watching.status_code == 200
        watching.read()  # It ends.
    assert check_in() == 401
    assert re.search(r"tim +administers +20\S+ +20", busy.licraft("admin", "list").stdout)
    assert busy.licraft("admin", "remove", "jürgen").returncode == 1
