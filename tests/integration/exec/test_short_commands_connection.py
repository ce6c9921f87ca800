"""A short command reuses its connection, and does not depend on that connection being alive."""

import socket
import ssl
import subprocess
import sys
from contextlib import closing

import pytest
from integration.helpers.c_programs import Authority
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply, drop_all
from integration.helpers.client_responses import CHECKIN, GRANT
from support.real.short_commands import run_with_variables
from support.runner.connection_files import install

from licraft.cli.common.connection import fast_http
from licraft.cli.common.connection.connection_settings import PoolOptions
from licraft.offline.connection_file import PoolConnection

PATIENCE_S = 20.0
TOKEN = "a|alpha|1"
CHECK = "/v1/features/cad/check"
FREE = {"feature": "cad", "count": 1, "granted": True, "unused": 7, "waiting": 0}


@pytest.fixture
def ca(tmp_path):
    return Authority(tmp_path / "ca.crt")


@pytest.fixture
def alpha(ca):
    """A scripted HTTPS server. Its `resumed` has an entry for each connection."""
    with closing(FakePool(1, ca.server_context("127.0.0.1"))) as pool:
        install(PoolConnection("acme", tuple(pool.urls), "token", ca.ca.cert))
        yield pool.members[0]


@pytest.fixture
def session(alpha, monkeypatch):
    """A session that has checked out the seat of `TOKEN`."""
    for name in ("CONNECT_TIMEOUT_S", "MAX_IDLE_S", "RESEND_AFTER_S"):
        monkeypatch.setattr(fast_http, name, PATIENCE_S)
    with fast_http.FastSession(PoolOptions((), False, None)) as session:
        assert session.post(GRANT, {"id": "a", "feature": "cad"}, PATIENCE_S).status == 201
        yield session


def drop_connections(server):
    """Act like a NAT that has forgotten the open connections."""
    for writer in list(server.writers):
        drop_all(writer.get_extra_info("socket").fileno())


def test_exec_connects_once_and_its_command_inherits_no_socket(alpha, tmp_path):
    script = (
        "import os, stat; sockets = 0\n"
        "for fd in range(3, 256):\n"
        "    try: sockets += stat.S_ISSOCK(os.fstat(fd).st_mode)\n"
        "    except OSError: pass\n"
        "raise SystemExit(sockets)"
    )
    state = {"XDG_STATE_HOME": str(tmp_path)}
    status, modules, _ = run_with_variables(
        state, "exec", "cad", "--", sys.executable, "-c", script
    )
    assert (status, len(alpha.resumed), len(alpha.calls(CHECKIN)), alpha.granted) == (0, 1, 1, {})
    assert not modules & {"licraft.client", "_strptime", "encodings.idna"}


@pytest.mark.parametrize("fault", ["closed", "dropped"])
def test_a_checkin_survives_a_dead_connection(session, alpha, fault, monkeypatch):
    if fault == "closed":
        alpha.disconnect()
    else:
        monkeypatch.setattr(fast_http, "RESEND_AFTER_S", 0.0)
        drop_connections(alpha)
    assert session.check_in(TOKEN, 3600.0).json_body["released"] == ["a"]
    assert (len(alpha.resumed), alpha.granted) == (2, {})
    # Newer versions of OpenSSL do not resume a session whose connection was closed abruptly.
    assert alpha.resumed[1] or (fault == "closed" and ssl.OPENSSL_VERSION_INFO >= (3, 1))


def test_a_slow_checkin_is_awaited_although_its_repetition_is_answered(session, alpha, monkeypatch):
    """A server delays its response until the next job can get the seats."""
    monkeypatch.setattr(fast_http, "RESEND_AFTER_S", 0.0)
    released = Reply(200, {"released": ["a"], "unknown": []}, after_s=0.5)
    alpha.plan(CHECKIN, released, Reply(200, {"released": [], "unknown": ["a"]}))
    assert session.check_in(TOKEN, PATIENCE_S).json_body == released.body


def test_an_unanswered_checkin_is_not_reported_as_undelivered(session, alpha, monkeypatch):
    monkeypatch.setattr(fast_http, "RESEND_AFTER_S", 0.0)
    alpha.always[CHECKIN] = Hang()
    assert session.check_in(TOKEN, 0.05).status == 0


def test_a_connection_is_not_reused_after_a_long_job(session, alpha, monkeypatch):
    now = fast_http.boottime
    monkeypatch.setattr(fast_http, "boottime", lambda: now() + 3600)
    assert session.check_in(TOKEN, PATIENCE_S).status == 200
    assert (len(alpha.resumed), len(alpha.calls(CHECKIN))) == (2, 1)


def test_a_connection_that_a_proxy_will_close_is_not_reused(session, alpha):
    alpha.always["/a"] = Reply(200, {}, headers="Connection: Close\r\n")
    assert [session.get("/a", PATIENCE_S).status for _ in range(2)] == [200, 200]
    assert len(alpha.resumed) == 2


def test_a_get_survives_a_closed_connection(session, alpha):
    alpha.always["/a"] = Reply(200, {})
    alpha.disconnect()
    assert session.get("/a", PATIENCE_S).status == 200


def test_a_checkout_is_sent_once(session, alpha):
    alpha.plan(GRANT, Lose())
    assert session.post(GRANT, {"id": "b", "feature": "cad"}, PATIENCE_S).status == 0
    assert [request["id"] for request in alpha.calls(GRANT)] == ["a", "b"]


def test_the_full_client_does_not_wait_again_for_a_frozen_server(alpha, ca, monkeypatch):
    monkeypatch.setattr(fast_http, "CONNECT_TIMEOUT_S", 0.05)
    alpha.always[CHECK] = Reply(200, FREE)
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        urls = (f"https://127.0.0.1:{frozen.getsockname()[1]}", alpha.url)
        install(PoolConnection("acme", urls, "token", ca.ca.cert))
        session = fast_http.FastSession(PoolOptions((), False, None))
        assert (session.get(CHECK), session.get(CHECK)) == (None, None)
        with session.create_client() as client:
            assert client.check("cad").unused == 7
        frozen.accept()[0].close()
        frozen.setblocking(False)
        with pytest.raises(BlockingIOError):
            frozen.accept()


COLLECTOR = """
import atexit, gc, sys
from licraft.__main__ import main
usual = gc.get_threshold()
def report():
    postponed = gc.get_threshold() != usual
    gc.collect()
    print(postponed, gc.get_threshold() == usual, file=sys.stderr)
atexit.register(report)
main()
"""


@pytest.mark.parametrize("command", ["free", "run"])
def test_only_the_first_garbage_collection_of_a_command_is_postponed(command):
    words = [sys.executable, "-c", COLLECTOR, command, "--help"]
    done = subprocess.run(words, capture_output=True, text=True, check=True)
    assert done.stderr == "True True\n"
