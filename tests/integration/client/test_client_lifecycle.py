"""The Python client against a scripted pool: TLS, lifecycle, and read and write requests."""

import asyncio
import gc
import signal
import subprocess
import sys
import textwrap
import threading
import traceback
import warnings
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pytest
from integration.helpers.client_fakes import FakePool, Hang, Lose, Reply
from integration.helpers.client_responses import CHECKIN, GRANT, ROOT, problem
from integration.helpers.client_responses import authority as authority
from integration.helpers.client_responses import pool_fixture as pool_fixture
from integration.helpers.client_responses import tls_pool as tls_pool
from support.network.loopback import open_connection
from support.polling import wait_for

from licraft.client import (
    Client,
    ClientError,
    Denied,
    InvalidRequest,
    LicenseError,
    PoolUnavailable,
    sync_client,
)
from licraft.client.network.transport import Transport

# TLS


def test_https_servers_are_verified_against_the_given_ca(tls_pool, authority):
    with Client(tls_pool.urls, verify=authority) as client, client.checkout("cad") as seat:
        assert seat.server == "alpha"
    with (
        Client(tls_pool.urls) as client,
        pytest.raises(PoolUnavailable, match="an untrusted CA"),
    ):
        client.checkout("cad")


@contextmanager
def delaying_proxy(pool: FakePool, away_s: float) -> Iterator[str]:
    """Yield the URL of a TCP proxy for the first server that accepts immediately but delays data by
    `away_s`.
    """

    async def carry(reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        while data := await reader.read(65536):
            await asyncio.sleep(away_s)
            writer.write(data)
        writer.close()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        with closing(writer), suppress(ConnectionError, asyncio.CancelledError):
            far_reader, far_writer = await open_connection("127.0.0.1", pool.members[0].port)
            await asyncio.gather(carry(reader, far_writer), carry(far_reader, writer))

    listening = pool.run(asyncio.start_server(serve, "127.0.0.1", 0))
    yield f"https://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
    pool.loop.call_soon_threadsafe(listening.close)


def test_tls_handshake_may_exceed_the_connect_timeout(tls_pool, authority):
    with (
        delaying_proxy(tls_pool, 0.15) as url,
        Client(url, verify=authority, connect_timeout_s=0.2) as client,
    ):
        assert client.checkout("cad").checkin()


def test_stalled_tls_handshake_times_out(tls_pool, authority):
    why = "no encrypted connection within 0.3 s"
    with (
        delaying_proxy(tls_pool, 60.0) as url,
        Client(url, verify=authority, connect_timeout_s=0.1) as client,
        pytest.raises(PoolUnavailable, match=why),
    ):
        client.checkout("cad")


def test_a_closed_client_leaves_no_connection_open(tls_pool, authority):
    """The client does not wait for the server's TLS close_notify."""
    gc.collect()
    with delaying_proxy(tls_pool, 0.1) as url, warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        with Client(url, verify=authority) as client, client.checkout("cad"):
            pass
        del client
        gc.collect()
    assert [str(each.message) for each in told] == []


# Lifecycle


def test_close_checks_in_all_seats(pool):
    with Client(pool.urls) as client:
        seats = [client.checkout("cad") for _ in range(3)]
    (checkin,) = pool.members[0].calls(CHECKIN)
    assert sorted(checkin["tokens"]) == sorted(seat.token for seat in seats)
    assert not any(seat.valid for seat in seats)


def test_all_clients_are_closed_concurrently(pool, monkeypatch):
    """All checkins are sent before any client is waited for, because a server may hang."""
    clients = [Client(pool.urls, close_timeout_s=20) for _ in range(6)]
    seats = [client.checkout("cad") for client in clients]
    close = Client.close

    def close_after_all_checkins(client):
        wait_for(lambda: not any(server.granted for server in pool.members))
        close(client)

    monkeypatch.setattr(Client, "close", close_after_all_checkins)
    sync_client._close_all_clients()
    assert not any(seat.valid for seat in seats)


def test_traceback_of_a_failed_checkout_is_short():
    """The traceback omits the frames of the client's thread, which are not the application's
    code.
    """
    with Client("http://127.0.0.1:1") as client, pytest.raises(PoolUnavailable) as refused:
        client.checkout("cad")
    assert len(refused.traceback) <= 5


def test_checkout_interrupted_by_close_raises_a_clean_error(pool):
    for server in pool.members:
        server.always[GRANT] = Hang()
    client = Client(pool.urls, close_timeout_s=0.2)
    client.start()

    def close():
        wait_for(lambda: pool.members[0].calls(GRANT))
        client.close()

    closing = threading.Thread(target=close)
    closing.start()
    with pytest.raises(ClientError, match="closed") as refused:
        client.checkout("cad", wait=60)
    closing.join()
    assert "CancelledError" not in "".join(traceback.format_exception(refused.value))


def test_closing_takes_a_bounded_time(pool):
    for server in pool.members:
        server.always[CHECKIN] = Hang()
    client = Client(pool.urls, read_timeout_s=3600, close_timeout_s=0.2)
    client.checkout("cad")
    runner = client._loop_thread
    assert runner is not None
    client.close()
    wait_for(lambda: not runner._thread.is_alive())


def test_checkin_fails_over_to_another_server(pool):
    alpha, beta = pool.members[:2]
    with Client(pool.urls) as client:
        seat = client.checkout("cad")
        alpha.stop()
        assert seat.checkin()
        assert beta.calls(CHECKIN)[0]["tokens"] == [seat.token]
        assert not seat.checkin()


def program(text: str, pool: FakePool) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(text), *pool.urls],
        cwd=ROOT,
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )


def test_seats_are_checked_in_at_exit(pool):
    process = program(
        """
        import sys
        from licraft.client import Client
        seat = Client(sys.argv[1:]).checkout("cad")
        print(seat.token)
        """,
        pool,
    )
    output, _ = process.communicate(timeout=20)
    assert process.returncode == 0
    assert pool.members[0].calls(CHECKIN)[0]["tokens"] == [output.strip()]


def test_seats_are_checked_in_at_exit_when_servers_have_host_names(pool):
    """The connection is too old to reuse, and DNS lookups no longer work during interpreter
    shutdown.
    """
    process = program(
        """
        import sys, time
        from licraft.client import Client
        from licraft.client.network import transport
        transport.KEEPALIVE_S = 0.1
        urls = [url.replace("127.0.0.1", "localhost") for url in sys.argv[1:]]
        seat = Client(urls).checkout("cad")
        time.sleep(0.3)
        """,
        pool,
    )
    process.communicate(timeout=20)
    assert len(pool.members[0].calls(CHECKIN)) == 1


def test_exit_does_not_wait_for_a_hanging_dns_lookup(pool):
    process = program(
        """
        import socket, sys, threading
        from licraft.client import Client, PoolUnavailable
        from licraft.system import dns
        dns.LOOKUP_TIMEOUT_S = 0.1
        socket.getaddrinfo = lambda *_, **__: threading.Event().wait()
        try:
            Client(["http://alpha.example:7700"]).checkout("cad")
        except PoolUnavailable as error:
            print(error)
        """,
        pool,
    )
    output, _ = process.communicate(timeout=20)
    assert "alpha.example cannot be looked up" in output


@pytest.mark.parametrize(
    ("fork", "runs_hooks"),
    [
        ("os.fork", True),
        ("os.fork", False),
        pytest.param("ctypes.PyDLL(None).fork", True, marks=pytest.mark.soak, id="C"),
    ],
)
def test_forked_child_holds_only_its_own_seats(pool, fork, runs_hooks):
    """A server written in C, such as uWSGI, forks without running Python's fork hooks.

    C's `fork` also leaves the interpreter's threads and locks undefined, so that case can crash.
    """
    process = program(
        f"""
        import ctypes, os, sys
        if not {runs_hooks}:
            os.register_at_fork = lambda **hooks: None
        from licraft.client import Client
        client = Client(sys.argv[1:])
        seat = client.checkout("cad")
        child = {fork}()
        if child == 0:
            told = [seat.valid, seat.lost_reason, seat.checkin()]
            with client.checkout("cad") as own:
                told += [own.valid, own.id != seat.id]
            client.close()
            os._exit(0 if told == [False, "forked", False, True, True] else 1)
        status = os.waitpid(child, 0)[1]
        print(status, seat.valid, seat.checkin())
        """,
        pool,
    )
    output, _ = process.communicate(timeout=20)
    assert output.split() == ["0", "True", "True"]
    assert len(pool.members[0].calls(CHECKIN)) == 2


def test_a_signal_handler_closes_a_client_that_is_just_starting(pool):
    process = program(
        """
        import signal, socket, sys
        from licraft.client import Client, ClientError
        client = Client(sys.argv[1:])
        signal.signal(signal.SIGUSR1, lambda *_: client.close())
        signal.alarm(10)
        socket.gethostname = lambda: signal.raise_signal(signal.SIGUSR1) or "ws12"
        try:
            client.checkout("cad")
        except ClientError as error:
            print(error.code)
        """,
        pool,
    )
    output, _ = process.communicate(timeout=20)
    assert output.split() == ["closed"]


def test_ctrl_c_interrupts_a_waiting_checkout_immediately(pool):
    pool.members[0].plan(GRANT, Hang())
    process = program(
        """
        import sys
        from licraft.client import Client
        try:
            with Client(sys.argv[1:]) as client:
                client.checkout("cad", wait=60)
        except KeyboardInterrupt:
            print("stopped")
        """,
        pool,
    )
    wait_for(lambda: pool.members[0].calls(GRANT), 20)
    process.send_signal(signal.SIGINT)
    output, _ = process.communicate(timeout=20)
    assert output.strip() == "stopped"


# Observation and administration


POOL_VIEW = {
    "pool": "acme",
    "server": "beta",
    "state": "serving",
    "leader": "beta",
    "term": 3,
    "applied_index": 9,
    "priority": ["beta"],
    "servers": [],
    "license": {"sequence": 7, "sha256": "00"},
    "trouble": [],
    "version": "1",
}


def test_reads_are_answered_by_any_server(pool):
    alpha, beta = pool.members[:2]
    alpha.always["/v1/pool"] = Lose()
    beta.always["/v1/pool"] = Reply(200, POOL_VIEW)
    beta.always["/v1/features"] = Reply(200, {"features": []})
    empty = {"authorizations": [], "truncated": False, "as_of": {}}
    beta.always[GRANT] = Reply(200, empty)
    with Client(pool.urls) as client:
        alpha.stop()
        assert client.pool().pool == "acme"
        assert client.features() == []
        assert client.authorizations(feature="a b", user="ann").authorizations == []
        with pytest.raises(Denied, match="no /v1/features/x"):
            client.feature("x/../y")
    assert beta.calls(GRANT)[0]["_target"] == "/v1/authorizations?feature=a+b&user=ann"
    assert beta.requests[-1][1]["_target"] == "/v1/features/x%2F..%2Fy"


def test_a_server_that_hangs_does_not_hold_up_a_read(pool):
    pool.members[0].always["/v1/pool"] = Hang()
    pool.members[1].always["/v1/pool"] = Reply(200, POOL_VIEW)
    with Client(pool.urls, read_timeout_s=3600) as client:
        assert client.pool().pool == "acme"


@pytest.mark.parametrize(
    ("method", "arguments", "timeout_s"),
    [
        ("install_policy", ["# ldap: later\ngroups: {ldap-admins: ann}"], 15),
        ("preview_policy", ["rules: []"], 15),
        ("install_policy", ["groups:\n  design:\n  - ldap: CAD"], 300),
        ("preview_policy", ['{"groups": {"c#": {"ldap": "C#"}}}'], 300),
        ("sync_ldap_groups", [], 300),
    ],
)
def test_only_requests_that_may_read_ldap_have_a_long_timeout(
    pool, monkeypatch, method, arguments, timeout_s
):
    request, timeouts = Transport.request, []

    def record(*args, **options):
        timeouts.append(options["read_timeout_s"])
        return request(*args, **options)

    monkeypatch.setattr(Transport, "request", record)
    for path in ("/v1/policy", "/v1/policy/preview", "/v1/policy/groups/sync"):
        pool.members[0].always[path] = problem(409, "invalid_request")
    with Client(pool.urls) as client, pytest.raises(InvalidRequest):
        getattr(client, method)(*arguments)
    assert timeouts == [timeout_s]


def test_change_with_an_unknown_outcome_is_not_retried(pool):
    alpha, beta = pool.members[:2]
    alpha.plan(
        "/v1/license", Lose(), problem(409, "stale_sequence"), problem(422, "invalid_license")
    )
    with Client(pool.urls) as client:
        with pytest.raises(PoolUnavailable, match="may or may not") as unknown:
            client.install_license("sequence: 8")
        assert unknown.value.code == "outcome_unknown"
        assert len(alpha.calls("/v1/license")) == 1
        assert not beta.requests
        for _ in range(2):
            with pytest.raises(LicenseError):
                Client([alpha.url]).install_license("sequence: 8")
        alpha.stop()
        beta.plan("/v1/license", Reply(200, {"sequence": 8, "index": 12}))
        assert client.install_license("sequence: 8").sequence == 8
    assert beta.calls("/v1/license")[0]["text"] == "sequence: 8"


@pytest.mark.parametrize(
    "answer",
    [
        *(Reply(status, b"<html>nginx") for status in (302, 404, 500, 502, 503, 504)),
        Reply(504, {"status": 504, "code": "gateway_timeout", "detail": "a proxy's own problem"}),
        Reply(200, b"<html>log in first"),
        problem(500, "internal"),
    ],
)
def test_change_that_a_proxy_may_have_forwarded_is_not_retried(pool, answer):
    alpha, beta = pool.members[:2]
    alpha.always["/v1/features/cad/allocations"] = answer
    with Client(pool.urls) as client, pytest.raises(PoolUnavailable, match="may or may") as unknown:
        client.add_allocations("cad", -1)
    assert unknown.value.code == "outcome_unknown"
    assert len(alpha.requests) == 1
    assert not beta.requests


def test_change_refused_by_one_server_is_retried_at_the_next(pool):
    for server, code in zip(pool.members, ("no_quorum", "draining", "overloaded"), strict=True):
        server.plan("/v1/license", problem(503, code, servers=pool.servers()))
    with Client(pool.urls) as client, pytest.raises(PoolUnavailable, match="overloaded"):
        client.install_license("sequence: 8")
    assert [len(server.requests) for server in pool.members] == [1, 1, 1]


def test_proxy_size_limit_is_named_in_the_error(pool):
    pool.members[0].plan("/v1/license", Reply(413, b"<html>Request Entity Too Large"))
    with Client(pool.urls) as client, pytest.raises(InvalidRequest, match="proxy") as refused:
        client.install_license("sequence: 8")
    assert refused.value.code == "too_large"


def test_checkout_is_revoked(pool):
    pool.members[0].plan("/v1/authorizations/7", Reply(204), problem(404, "not_found"))
    with Client(pool.urls) as client:
        client.remove("7")
        with pytest.raises(Denied):
            client.remove("7")


def test_oversized_response_is_cut_off(pool, monkeypatch):
    monkeypatch.setattr("licraft.client.network.connection.MAX_ANSWER_BYTES", 1000)
    for server in pool.members:
        server.always["/v1/pool"] = Reply(200, b"x" * 2000)
    with Client(pool.urls) as client, pytest.raises(PoolUnavailable, match="more than 1000 bytes"):
        client.pool()
