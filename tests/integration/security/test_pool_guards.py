"""One caller's input cannot corrupt what others see, and callers see only what their token
allows.
"""

import json
import re
import socket
from contextlib import ExitStack
from urllib.parse import quote

import httpx
import pytest
from support.real.processes import ServerPool

from licraft.server.admin.views.event_subscriptions import MAX_SUBSCRIBERS

pytest_plugins = ["support.real.pool_fixtures"]

HOSTILE_TEXT = "x\n\x1b[2J\x85\u2028\u202e=?utf-8?q?a=0D=0A?="
UNSAFE = re.compile("[\x00-\x1f\x7f-\x9f\u2028\u202e]|=\\?utf")
LISTS = (
    *("authorizations", "offline", "bookings", "denials", "queue", "asks", "audit", "features"),
    *("administrators", "pool"),
)


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    pool = ServerPool(tmp_path_factory.mktemp("guards") / "pool", 1, lease_s=3.0, ttl_s=120.0)
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 20})
        yield pool
    finally:
        pool.close()


def send(pool, method, path, body=None, token=None):
    return pool.ask("alpha", method, f"/v1/{path}", body, token=token)


def past_events(pool, token):
    url, found = f"{pool.urls['alpha']}/v1/events?last=9999", []
    headers = {"authorization": f"Bearer {token}"}
    with httpx.stream("GET", url, headers=headers, trust_env=False, timeout=30) as answer:
        for line in answer.iter_lines():
            if line.startswith("data:"):
                found.append(json.loads(line[5:]))
            elif line.startswith("id:") and found:
                break
    return found


def texts_in(value):
    if isinstance(value, dict):
        value = [*value, *value.values()]
    if isinstance(value, list):
        return [text for each in value for text in texts_in(each)]
    return [value] if isinstance(value, str) else []


def test_line_breaks_escape_sequences_and_encoded_words_in_names_are_sanitized(pool):
    client = dict.fromkeys(("user", "host", "app", "project", "display"), HOSTILE_TEXT)
    seat = send(pool, "POST", "authorizations", {"feature": "cad", "client": client})
    offline = {"feature": "cad", "id": "odd", "machine": ["aaaa"], "client": client}
    answers = [
        send(pool, "POST", "offline", offline),
        send(pool, "POST", "offline", offline),
        send(pool, "POST", "bookings", {"id": "odd", "features": {"cad": 1}, "client": client}),
        send(pool, "POST", "bookings/odd/end", {"client": {"user": "x"}}),
        send(
            pool, "POST", "asks", {"checkout": seat["id"], "by": HOSTILE_TEXT, "note": HOSTILE_TEXT}
        ),
        send(
            pool,
            "POST",
            "authorizations",
            {"feature": HOSTILE_TEXT, "version": HOSTILE_TEXT, "client": client},
        ),
        send(pool, "POST", "checkouts", {"features": {HOSTILE_TEXT: 1}}),
        send(
            pool,
            "PUT",
            "pool",
            {"contact": HOSTILE_TEXT, "contacts": {"cad": HOSTILE_TEXT}, "shown_as": HOSTILE_TEXT},
        ),
        send(pool, "POST", "administrators", {"name": HOSTILE_TEXT, "role": "reads"}),
        send(pool, "DELETE", f"administrators/{quote(HOSTILE_TEXT)}"),
        send(pool, "PUT", f"features/{quote(HOSTILE_TEXT)}/borrowing", {"enabled": True}),
    ]
    statuses = [201, 200, 201, 403, 201, 404, 404, 200, 400, 404, 404]
    assert [answer.status for answer in answers] == statuses
    (holder,) = send(pool, "GET", f"authorizations?user={quote(HOSTILE_TEXT)}")["authorizations"]
    assert len(holder["client"]["user"]) == len(HOSTILE_TEXT)
    seen = [*answers, *(send(pool, "GET", path) for path in LISTS)]
    assert send(pool, "DELETE", "offline/odd").status == 204
    assert send(pool, "DELETE", f"authorizations/{seat['id']}").status == 204
    assert send(pool, "POST", "bookings/odd/end", {"client": client}).status == 204
    seen += [send(pool, "GET", path) for path in LISTS]
    texts = texts_in([[answer.body for answer in seen], past_events(pool, pool.admin)])
    assert [text for text in texts if UNSAFE.search(text)] == []


@pytest.mark.parametrize(
    "user", ["ACME\\ann", "J\u00fcrgen\u00a0M.", "\u0645\u06cc\u200c\u0631", "=?"]
)
def test_other_names_stay_as_they_are(pool, user):
    seat = send(pool, "POST", "authorizations", {"feature": "cad", "client": {"user": user}})
    assert user in [holder["client"]["user"] for holder in pool.holders("alpha")]
    pool.checkin("alpha", seat["token"])


@pytest.mark.parametrize("words", ["holders --user", "pool set --contact", "checkout"])
def test_a_name_that_is_not_utf8_is_a_usage_error(pool, words):
    done = pool.licraft(*words.split(), "M\udcfcller")
    assert (done.returncode, "not valid UTF-8" in done.stderr) == (2, True)
    body = b'{"feature": "cad", "client": {"user": "M\\udcfcller"}}'
    assert pool.ask("alpha", "POST", "/v1/authorizations", content=body).status == 400


def test_only_those_who_may_read_the_audit_log_see_it_in_the_events(pool):
    reader = send(pool, "POST", "administrators", {"name": "uwe", "role": "reads"})["token"]
    assert send(pool, "PUT", "pool", {"mail_to": ["oncall@example.com"]}).status == 200
    assert send(pool, "PUT", "features/cad/borrowing", {"enabled": True}).status == 200
    secrets = re.compile(r"uwe|mail_to|admin token")
    for token in (pool.admin, reader):
        assert len(set(secrets.findall(json.dumps(past_events(pool, token))))) == 3
    seen = past_events(pool, pool.client)
    assert {"administration", "distribution"} <= {event["kind"] for event in seen}
    assert secrets.findall(json.dumps(seen)) == []


def test_error_for_a_forbidden_get_does_not_call_it_a_change(pool):
    details = [send(pool, "GET", path, token=pool.client)["detail"] for path in ("audit", "saved")]
    assert details == [
        "this request needs the admin token, or the token of a reader",
        "this request needs the admin token",
    ]


def test_an_administrator_has_a_full_name_and_one_token_however_it_is_capitalized(pool):
    assert pool.licraft("admin", "add", "Erika M\u00fcller", "--role", "reads").returncode == 0
    again = send(pool, "POST", "administrators", {"name": "erika mu\u0308ller", "role": "reads"})
    assert (again.status, "remove 'Erika M\u00fcller'" in again["detail"]) == (409, True)
    for name in ("a/b", "ann (IT)", "..", " ", "x" * 65):
        refused = send(pool, "POST", "administrators", {"name": name, "role": "reads"})
        assert (refused.status, refused["detail"][:7]) == (400, "a name ")
    assert pool.licraft("admin", "remove", "ERIKA M\u00dcLLER").returncode == 0
    assert "Erika" not in pool.licraft("admin", "list").stdout


def test_the_list_of_offline_seats_has_a_limit(pool):
    for id, seconds in (("late", 7200), ("soon", 3600)):
        body = {"feature": "cad", "id": id, "machine": ["aaaa"], "seconds": seconds}
        assert send(pool, "POST", "offline", body).status == 201
    first = send(pool, "GET", "offline?limit=1")
    assert ([seats["id"] for seats in first["seats"]], first["truncated"]) == (["soon"], True)
    assert "truncated" not in send(pool, "GET", "offline?limit=3").body


def test_guests_and_clients_cannot_exhaust_the_streams_of_administrators(pool):
    assert send(pool, "PUT", "pool", {"public": True}).status == 200
    address = "127.0.0.1", int(pool.urls["alpha"].rpartition(":")[2])
    with ExitStack() as streams:

        def watch(token):
            stream = streams.enter_context(socket.create_connection(address, timeout=30))
            header = f"authorization: Bearer {token}\r\n" if token else ""
            stream.sendall(f"GET /v1/events HTTP/1.1\r\nhost: alpha\r\n{header}\r\n".encode())
            return int(stream.recv(4096).split()[1])

        for token in ("", pool.client):
            statuses = [watch(token) for _ in range(MAX_SUBSCRIBERS + 2)]
            assert (statuses[MAX_SUBSCRIBERS - 1], statuses[-1]) == (200, 429)
        assert watch(pool.admin) == 200
