"""A client request gets the same response whether its headers are parsed or found in the cache."""

import json

import pytest
from integration.helpers.api_fakes import (
    ADMIN,
    CLIENT,
    TOKENS,
    FakeLicenseServer,
    RawConnection,
    RawResponse,
    request,
    run,
    serving,
)
from support.polling import until

from licraft.api.protocol import HttpServerConnection
from licraft.api.routes import CLIENT_ROUTES
from licraft.schema.fields import MAX_BODY_BYTES
from licraft.schema.problems import Problem

A, H, C = "/v1/authorizations", "/v1/heartbeats", "/v1/checkins"

FULL = {
    "feature": "cad",
    "count": 3,
    "wait": 1.5,
    "version": "2026.1",
    "nonce": "n",
    "id": "r-1",
    "client": {"id": "c", "user": "ann", "host": "ws", "pid": 4711, "app": "cad.exe"},
}

BODIES: list[tuple[str, bytes, int, str | None]] = [
    # path, body, status, field
    (A, b'{"feature":"cad"}', 201, None),
    (A, json.dumps(FULL).encode(), 201, None),
    (A, b' {\n"feature" : "cad" , "count":1}\n', 201, None),
    (A, '{"feature":"caf\u00e9 \U0001f512"}'.encode(), 201, None),
    (A, b'{"feature":"cad","client":{"user":"a:b \\"feature\\":"}}', 201, None),
    (A, b'{"feature":"repeated","id":"x"}', 200, None),
    (A, b'{"feature":"soon"}', 201, None),
    (A, b'{"feature":"busy"}', 409, None),
    (A, b'{"feature":"later"}', 503, None),
    (A, b'{"feature":"unknown"}', 404, None),
    (A, b'{"feature":"crash"}', 500, None),
    (A, b'{"feature":"crash-later"}', 500, None),
    (A, b'{"feature":"not-executed"}', 503, None),
    (A, b'{"feature":"outcome-unknown"}', 503, None),
    (A, b"", 400, None),
    (A, b"{", 400, None),
    (A, b"null", 400, None),
    (A, b"[]", 400, None),
    (A, b'"x"', 400, None),
    (A, b"feature=cad", 400, None),
    (A, b'{"feature":"cad"} x', 400, None),
    (A, b"\xef\xbb\xbf{}", 400, None),
    (A, b"{}", 400, "feature"),
    (A, b'{"feature":null}', 400, "feature"),
    (A, b'{"feature":7}', 400, "feature"),
    (A, b'{"feature":""}', 400, "feature"),
    (A, b'{"feature":"%b"}' % (b"x" * 129), 400, "feature"),
    (A, b'{"feature":"\xff"}', 400, None),
    (A, b'{"feature":"\xed\xa0\x80"}', 400, None),
    (A, b'{"feature":"\\ud800"}', 400, None),
    (A, b'{"feature":"cad","count":0}', 400, "count"),
    (A, b'{"feature":"cad","count":1000001}', 400, "count"),
    (A, b'{"feature":"cad","count":1.5}', 400, "count"),
    (A, b'{"feature":"cad","count":"1"}', 400, "count"),
    (A, b'{"feature":"cad","count":true}', 400, "count"),
    (A, b'{"feature":"cad","count":1%b}' % (b"0" * 100_000), 400, "count"),
    (A, b'{"feature":"cad","wait":-1}', 400, "wait"),
    (A, b'{"feature":"cad","wait":NaN}', 400, None),
    (A, b'{"feature":"cad","wait":Infinity}', 400, None),
    (A, b'{"feature":"cad","wait":1e999}', 400, "wait"),
    (A, b'{"feature":"cad","wait":3600.1}', 400, "wait"),
    (A, b'{"feature":"cad","id":"bad id"}', 400, "id"),
    (A, b'{"feature":"cad","extra":1}', 400, "extra"),
    (A, b'{"feature":"cad","client":{"extra":1}}', 400, "client.extra"),
    (A, b'{"feature":"cad","client":{"pid":-1}}', 400, "client.pid"),
    (A, b'{"feature":"cad","client":[]}', 400, "client"),
    (A, b'{"feature":"cad","feature":"cad"}', 400, "feature"),
    (A, b'{"feature":"cad","\\u0066eature":"busy"}', 400, "feature"),
    (A, b'{"feature":"cad","id":"a","id":"b"}', 400, "id"),
    (A, b'{"feature":"cad","client":{"user":"a","user":"b"}}', 400, "user"),
    (A, b'{"feature":' + b"[" * 100_000 + b"]" * 100_000 + b"}", 400, "feature"),
    (A, b'{"extra":' + b"[" * 100_000 + b"]" * 100_000 + b"}", 400, "extra"),
    (A, b'{"feature":"cad","client":' + b'{"id":' * 30_000, 400, "client.id"),
    (A, b"[" * 200_000, 400, None),
    (H, b'{"tokens":["abc","def"]}', 200, None),
    (H, b'{"tokens":[]}', 200, None),
    (H, b'{"tokens":["abc"],"client":"c","servers_version":3,"confirm":{"x":4}}', 200, None),
    (H, b'{"tokens":["abc"],"confirm":{"x":4,"x":5}}', 400, "x"),
    (H, b'{"tokens":["abc"],"confirm":{"x":"y"}}', 400, "confirm[...]"),
    (H, b'{"tokens":["abc"],"confirm":{"x":%b}}' % (b"9" * 6000), 400, "confirm[...]"),
    (H, b'{"tokens":["abc",""]}', 400, "tokens[1]"),
    (H, b'{"tokens":[%b]}' % b",".join([b'"t"'] * 1001), 400, "tokens"),
    (H, b'{"tokens":["%b"]}' % (b"t" * 2049), 400, "tokens[0]"),
    (H, b'{"tokens":"abc"}', 400, "tokens"),
    (H, b'{"tokens":["abc"],"servers_version":-1}', 400, "servers_version"),
    (C, b'{"tokens":["abc"]}', 200, None),
    (C, b"{}", 400, "tokens"),
    (C, b'{"tokens":["abc"],"force":true}', 400, "force"),
]


async def _send_each_twice(requests: list[bytes]) -> list[RawResponse]:
    """Send each request twice, and return all the responses."""
    service = FakeLicenseServer()
    answers = []
    async with serving(service, tokens=TOKENS) as server:
        wire = await RawConnection.to(server.port)
        for data in requests:
            server._shared.header_cache.clear()
            for _ in "12":
                await wire.send(data)
                answers.append(await wire.answer())
                assert service.settled == service.calls  # flushed before the response
        wire.close()
    assert service.requests[::2] == service.requests[1::2]
    return answers


def _compare_cached_and_parsed(requests: list[bytes]) -> list[RawResponse]:
    """Check that each request gets the same response with and without the cache, and return the
    responses.
    """
    answers: list[RawResponse] = run(_send_each_twice(requests))
    for data, first, second in zip(requests, answers[::2], answers[1::2], strict=True):
        assert first.comparable() == second.comparable(), data[:300]
    return answers[::2]


@pytest.fixture
def parsed(monkeypatch):
    """The list of byte strings that reached the HTTP parser."""
    seen = []
    parse = HttpServerConnection._parse_chunk

    def spy(self: HttpServerConnection, piece: bytes):
        seen.append(piece)
        parse(self, piece)

    monkeypatch.setattr(HttpServerConnection, "_parse_chunk", spy)
    return seen


def test_valid_and_invalid_bodies():
    answers = _compare_cached_and_parsed(
        [request("POST", path, body, token=CLIENT) for path, body, _, _ in BODIES]
    )
    for (path, body, status, field), answer in zip(BODIES, answers, strict=True):
        assert answer.status == status, (path, body[:200], answer)
        if status >= 400:
            assert answer.headers["content-type"] == "application/problem+json"
            problem = json.loads(answer.body)
            assert problem["status"] == status
            assert problem["title"]
            assert problem["detail"]
            assert problem["type"] == "urn:licraft:problem:" + problem["code"]
        else:
            assert answer.headers["content-type"] == "application/json"
        if status == 400:
            assert problem["code"] == "invalid_request"
            assert problem.get("field") == field, (body[:200], problem)
            assert len(problem["detail"]) < 1000


def test_repeated_headers_are_parsed_once(parsed):
    plain = [request("POST", path, body, token=CLIENT) for path, body, _, _ in BODIES[:4]]
    for header in ("Connection: Keep-Alive", "Upgrade: x"):
        plain.append(request("POST", C, b'{"tokens":[]}', token=CLIENT, headers=(header,)))
    _compare_cached_and_parsed(plain)
    assert parsed == plain


def test_only_post_requests_are_cached():
    """A cached request's method is not stored."""
    assert {route.method for route in CLIENT_ROUTES} == {"POST"}


@pytest.mark.real_time
async def test_a_cached_request_waits_without_parsing_and_keeps_its_place(parsed):
    # The bodies have the same length, so the headers are identical.
    granted, waiting = (request("POST", A, b'{"feature":"%b"}' % f) for f in (b"cads", b"wait"))
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(granted)
        assert (await wire.answer()).status == 201
        await wire.send(waiting)
        await until(lambda: service.waiting)
        assert parsed == [granted]

        await wire.send(granted)
        (connection,) = server._open_connections()
        await until(lambda: connection._unread)
        assert [each.feature for each in service.requests] == ["cads", "wait"]
        service.waiting[0].set_result((404, Problem(404, "unknown_feature", "gone")))
        assert [(await wire.answer()).status for _ in "12"] == [404, 201]

        await wire.send(waiting)
        await until(lambda: len(service.waiting) == 2)
        wire.close()
        await until(service.waiting[1].cancelled)


@pytest.mark.parametrize("header", ["Expect: x", "Transfer-Encoding: chunked"])
def test_expect_and_chunked_headers_are_never_cached(header, parsed):
    body = b'{"feature":"cad"}'
    sent = request("POST", A, token=CLIENT, headers=(header, f"Content-Length: {len(body)}"))
    sent = sent.replace(b"Content-Length: 0\r\n", b"")
    if "chunked" in header:
        sent = sent.replace(b"Content-Length: 17\r\n", b"")
        body = b"11\r\n%b\r\n0\r\n\r\n" % body
    (answer,) = _compare_cached_and_parsed([sent + body])
    assert answer.status == 201
    assert parsed == 2 * [sent + body]


def test_authorization_is_unaffected_by_the_cache():
    body = b'{"feature":"cad"}'
    cases = [
        (request("POST", A, body), 401),
        (request("POST", A, body, token=CLIENT), 201),
        (request("POST", A, body, token=ADMIN), 201),
        (request("POST", A, body, token=CLIENT + "x"), 401),
        (request("POST", A, body, token=""), 401),
        (request("POST", A, body, headers=("Authorization:",)), 401),
        (request("POST", A, body, headers=(f"Authorization: {CLIENT}",)), 401),
        (request("POST", A, body, headers=(f"aUTHORIZATION: bEARER  {CLIENT}  ",)), 201),
        (request("POST", A, body, headers=("Authorization: Basic eDp5",)), 401),
        (request("POST", A, body, headers=("Authorization: Bearer \xff\xfe",)), 401),
        (request("POST", A, body, token="x", headers=(f"Authorization: Bearer {CLIENT}",)), 401),
        # An unauthorized caller gets no validation errors for the body.
        (request("POST", A, b"{"), 401),
    ]
    answers = _compare_cached_and_parsed([data for data, _ in cases])
    for (data, status), answer in zip(cases, answers, strict=True):
        assert answer.status == status, data
        if status == 401:
            assert answer.headers["www-authenticate"] == 'bearer realm="licraft"'
            assert json.loads(answer.body)["code"] == "not_authorized"


def test_routing_is_unaffected_by_the_cache():
    body = b'{"feature":"cad"}'
    cases = [
        (request("POST", A + "?", body, token=CLIENT), 201),
        (request("POST", A + "?x=1", body, token=CLIENT), 400),
        (request("POST", "/v1/%61uthorizations", body, token=CLIENT), 201),
        (request("POST", A + "/", body, token=CLIENT), 405),
        (request("POST", "/v1/nothing", body, token=CLIENT), 404),
        (request("PUT", A, body, token=CLIENT), 405),
        (request("GET", H, token=CLIENT), 405),
    ]
    answers = _compare_cached_and_parsed([data for data, _ in cases])
    statuses = [answer.status for answer in answers]
    # "/v1/authorizations/" has an empty id, which matches no route.
    assert statuses == [201, 400, 201, 404, 404, 405, 405]


def test_bodies_at_and_over_the_size_limit():
    body = b'{"feature":"cad"}'
    exact = body + b" " * (MAX_BODY_BYTES - len(body))
    answers = _compare_cached_and_parsed(
        [
            request("POST", A, exact, token=CLIENT),
            request("POST", A, exact + b" ", token=CLIENT),
            request("POST", A, body, token=CLIENT),
        ]
    )
    assert [answer.status for answer in answers] == [201, 413, 201]
    assert json.loads(answers[1].body)["code"] == "too_large"


def test_retry_after_is_whole_seconds_rounded_up():
    (answer,) = _compare_cached_and_parsed(
        [request("POST", A, b'{"feature":"later"}', token=CLIENT)]
    )
    assert answer.headers["retry-after"] == "2"
    problem = json.loads(answer.body)
    assert problem["retry_after"] == 1.2
    assert problem["servers"]["list"][0]["name"] == "alpha"
