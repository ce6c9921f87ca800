"""Clients and commands read responses in every framing that a proxy may choose (RFC 9112, 6.3)."""

import json

import pytest
from integration.helpers.c_programs import begin_fixture as begin_fixture
from integration.helpers.c_programs import commands_fixture as commands_fixture
from integration.helpers.client_fakes import Reply
from integration.helpers.client_responses import CHECKIN, GRANT
from integration.helpers.client_responses import pool_fixture as pool_fixture
from support.real.short_commands import run

from licraft.cli.common.connection import fast_http
from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.cli.report import usage_logs
from licraft.client import Client, PoolUnavailable

OK = b"HTTP/1.1 %(status)d X\r\n"
SIZED = b"Content-Length: %(size)d\r\n"
BODY = b"\r\n%(body)b"
CHUNKED = b"Transfer-Encoding: chunked\r\n"
CHUNKS = b"\r\n1;a=b\r\n%(first)b\r\n%(rest_size)x\r\n%(rest)b\r\n0\r\nTrailing: field\r\n\r\n"

VALID = {
    "chunked": OK + CHUNKED + CHUNKS,
    "chunked despite a length": OK + b"Content-Length: 3\r\n" + CHUNKED + CHUNKS,
    "ended by close": OK + b"Connection: close\r\n" + BODY,
    "HTTP/1.0": b"HTTP/1.0 %(status)d X\r\n" + BODY,
    "after 100 and 103": b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Early Hints\r\n"
    + (b"Link: </a.css>\r\n\r\n" + OK + SIZED + BODY),
    "length twice": OK + SIZED + SIZED + BODY,
    "odd headers": OK + b"X-Content-Length: 1\r\nX: \xe4\r\nCONTENT-LENGTH:\t%(size)d \r\n" + BODY,
    "no reason phrase": b"HTTP/1.1 %(status)d\r\n" + SIZED + BODY,
    "bare line feeds": b"HTTP/1.1 %(status)d X\nContent-Length: %(size)d\n\n%(body)b",
}
UNUSABLE = {
    "a proxy's 503": b"HTTP/1.0 503 Unavailable\r\nContent-Type: text/html\r\n\r\n<h1>503</h1>",
    "a login page": b"HTTP/1.1 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>Sign in</h1>",
    "a redirect": b"HTTP/1.1 302 Found\r\nLocation: /login\r\n\r\n",
    "only a 1xx": b"HTTP/1.1 100 Continue\r\n\r\n",
    "no status": b"HTTP/1.1\r\n\r\n",
    "another protocol": b"SSH-2.0-OpenSSH_9.2\r\n\r\n",
    "negative length": OK + b"Content-Length: -1\r\n\r\n{",
    "two lengths": OK + b"Content-Length: 1\r\nContent-Length: 2\r\n" + BODY,
    "cut short": OK + SIZED + b"\r\n%(first)b",
    "cut short in a chunk": OK + CHUNKED + b"\r\nff\r\n%(first)b",
    "deep nesting": OK + b"\r\n" + b"[" * 100_000,
}


def reframe(server, template):
    """Have a fake server act as usual, but respond in this form and then close the connection."""

    def write(writer, status, content, headers):
        body = json.dumps(content).encode()
        parts = {b"body": body, b"first": body[:1], b"rest": body[1:]}
        sizes = {b"size": len(body), b"rest_size": len(body) - 1}
        writer.write(template % {b"status": status, **parts, **sizes})
        writer.close()

    server._write = write


def for_each_template(table):
    return pytest.mark.parametrize("template", table.values(), ids=table)


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(fast_http, "CONNECT_TIMEOUT_S", 20.0)


def first_reply(pool):
    with fast_http.FastSession(PoolOptions(tuple(pool.urls), False, None)) as session:
        return session.get("/a", 20.0)


@for_each_template(VALID)
def test_the_first_request_of_a_command_reads_any_framing(pool, template):
    pool.members[0].always["/a"] = Reply(200, {"unused": 7})
    reframe(pool.members[0], template)
    assert first_reply(pool).json_body == {"unused": 7}


@for_each_template(UNUSABLE)
def test_the_first_request_of_a_command_survives_an_unusable_response(pool, template):
    pool.members[0].always["/a"] = Reply(200, {"unused": 7})
    reframe(pool.members[0], template)
    assert first_reply(pool).json_body == {}


@pytest.mark.parametrize("name", ["chunked", "ended by close"])
def test_exec_checks_its_seat_in_behind_a_proxy(pool, name):
    for server in pool.members:
        reframe(server, VALID[name])
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    assert pool.members[0].calls(CHECKIN)
    assert [server.granted for server in pool.members] == [{}, {}, {}]


def test_commands_try_the_next_server_after_the_503_of_a_proxy(pool):
    alpha, beta, _ = pool.members
    alpha.always[GRANT] = Reply()  # The request never reaches the server.
    reframe(alpha, UNUSABLE["a proxy's 503"])
    check = {"feature": "cad", "count": 1, "granted": True, "unused": 7, "waiting": 0}
    beta.always["/v1/features/cad/check"] = Reply(200, check)
    assert run(pool, "free", "cad")[0] == 0
    assert run(pool, "exec", "cad", "--", "true")[0] == 0
    assert [server.granted for server in pool.members] == [{}, {}, {}]


@for_each_template(VALID)
def test_the_python_client_reads_any_framing(pool, template):
    reframe(pool.members[0], template)
    with Client(pool.urls[:1]) as client, client.checkout("cad") as seat:
        assert seat.server == "alpha"


@for_each_template(UNUSABLE)
def test_python_client_tries_the_next_server_after_an_unusable_response(pool, template):
    reframe(pool.members[0], template)
    with Client(pool.urls) as client, client.checkout("cad") as seat:
        assert seat.server != "alpha"


@pytest.mark.gate
@for_each_template(VALID)
def test_the_c_client_reads_any_framing(pool, begin, template):
    reframe(pool.members[0], template)
    assert begin(pool.urls[:1]).do("checkout 0 cad 1 0") == "checkout 0"


@pytest.mark.gate
@for_each_template(UNUSABLE)
def test_c_client_tries_the_next_server_after_an_unusable_response(pool, begin, template):
    reframe(pool.members[0], template)
    assert begin().do("checkout 0 cad 1 0") == "checkout 0"
    assert any(server.calls(GRANT) for server in pool.members[1:])


@pytest.mark.parametrize(
    ("name", "error"),
    [("cut short", "closed before the end"), ("a login page", "sent an HTML page")],
)
def test_a_proxy_cannot_pass_off_something_else_as_the_usage_log(pool, name, error):
    alpha = pool.members[0]
    alpha.always["/v1/usage"] = Reply(200, {"kind": "leader"})
    reframe(alpha, UNUSABLE[name])
    with pytest.raises(PoolUnavailable, match=error):
        list(usage_logs._stream_log_lines(PoolOptions((alpha.url,), False, None), alpha.url, ""))
