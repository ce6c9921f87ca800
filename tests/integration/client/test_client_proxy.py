"""The Python client and the commands behind a path prefix, and through a real HTTP proxy."""

import os
import shutil
import socket
import subprocess
import sys
from contextlib import suppress

import pytest
from integration.helpers.client_fakes import FakePool, Hang, Reply
from integration.helpers.client_responses import authority as authority
from integration.helpers.client_responses import tls_pool as tls_pool
from support.network.loopback import free_ports
from support.real.processes import READY_S, wait_for

from licraft.client import AsyncClient, Client, InvalidRequest, PoolUnavailable, server_urls

GRANT, CHECKIN = "/v1/authorizations", "/v1/checkins"
PASSWORD = "s3cret-word"

needs_tinyproxy = pytest.mark.skipif(not shutil.which("tinyproxy"), reason="needs tinyproxy")


@pytest.fixture
def pool():
    pool = FakePool(1)
    yield pool
    pool.close()


@pytest.fixture(params=["http", "https"])
def site(request, authority, monkeypatch):
    """A pool of one server, with or without TLS."""
    pool = request.getfixturevalue("pool" if request.param == "http" else "tls_pool")
    monkeypatch.setenv("LICRAFT_SERVERS", pool.urls[0])
    monkeypatch.setenv("LICRAFT_CA", str(authority))
    return pool


@pytest.fixture
def tinyproxy(tmp_path):
    """A function that starts tinyproxy with extra settings, and returns its `host:port`."""
    processes = []

    def start(*settings):
        (port,) = free_ports(1)
        config = tmp_path / "tinyproxy.conf"
        config.write_text("\n".join([f"Port {port}", "Listen 127.0.0.1", *settings, ""]))
        with (tmp_path / "tinyproxy.log").open("w") as log:
            processes.append(subprocess.Popen(["tinyproxy", "-d", "-c", config], stdout=log))

        def listens():
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                return True
            return False

        wait_for(listens, READY_S, "tinyproxy listens")
        return f"127.0.0.1:{port}"

    yield start
    for process in processes:
        process.kill()
        process.wait()


def licraft(*words, **variables):
    command = [sys.executable, "-m", "licraft", *words]
    return subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    )


@pytest.mark.gate
@needs_tinyproxy
@pytest.mark.parametrize("has_password", [False, True])
def test_client_goes_through_the_proxy(site, tinyproxy, has_password, monkeypatch, tmp_path):
    address = tinyproxy(f"BasicAuth ann {PASSWORD}") if has_password else tinyproxy()
    credentials = f"ann:{PASSWORD.replace('-', '%2D')}@" if has_password else ""
    monkeypatch.setenv("LICRAFT_PROXY", f"http://{credentials}{address}")
    with Client() as client:
        for _ in range(3):
            assert client.checkout("cad").checkin()
    url, (alpha,) = site.urls[0], site.members
    line = f"POST {url}{GRANT}" if url.startswith("http:") else f"CONNECT 127.0.0.1:{alpha.port}"
    assert line in (tmp_path / "tinyproxy.log").read_text()
    assert not any("proxy-authorization" in body["_head"].lower() for _, body in alpha.requests)


@pytest.mark.gate
@needs_tinyproxy
def test_errors_name_the_proxy_but_not_the_password(site, tinyproxy):
    address = tinyproxy(f"BasicAuth ann {PASSWORD}")

    def error_for(proxy):
        with Client(proxy=proxy) as client, pytest.raises(PoolUnavailable) as raised:
            client.remove("4711")
        assert PASSWORD not in str(raised.value)
        return raised.value

    missing = error_for(f"http://{address}")
    assert f"through the proxy http://{address}: the proxy requires a password" in str(missing)
    assert missing.code == "unreachable"
    assert "rejected the user name or password" in str(error_for(f"http://bo:{PASSWORD}@{address}"))
    assert not site.members[0].requests
    site.members[0].stop()
    assert "not reachable from there" in str(error_for(f"http://ann:{PASSWORD}@{address}"))


@pytest.mark.gate
@needs_tinyproxy
def test_exec_goes_through_the_proxy(pool, tinyproxy):
    variables = {"LICRAFT_SERVERS": pool.urls[0], "LICRAFT_PROXY": f"http://{tinyproxy()}"}
    assert licraft("exec", "cad", "--", "echo", "ran", **variables).stdout == "ran\n"
    requests = pool.members[0].requests
    assert {path for path, _ in requests} == {GRANT, CHECKIN}
    assert all("tinyproxy" in body["_head"] for _, body in requests)


def test_only_licraft_proxy_or_the_argument_selects_a_proxy(pool, monkeypatch):
    closed = f"http://127.0.0.1:{free_ports(1)[0]}"
    for name in ("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, closed)
    with Client(pool.urls) as client:
        assert client.checkout("cad").checkin()
    monkeypatch.setenv("LICRAFT_PROXY", closed)
    with Client(pool.urls, proxy="") as client:
        assert client.checkout("cad").checkin()
    with (
        Client(pool.urls) as client,
        pytest.raises(PoolUnavailable, match=f"cannot connect through the proxy {closed}"),
    ):
        client.checkout("cad")


@pytest.mark.parametrize(
    "value",
    [
        f"ann:{PASSWORD}@127.0.0.1:3128",
        f"https://ann:{PASSWORD}@127.0.0.1:3128",
        f"socks5://ann:{PASSWORD}@127.0.0.1:1080",
        f"http://ann:{PASSWORD}@127.0.0.1:0",
        f"http://ann:{PASSWORD}@127.0.0.1:99999",
        f"http://ann:{PASSWORD}@127.0.0.1:3128/proxy.pac",
        f"http://ann:a/{PASSWORD}@127.0.0.1:3128",
        f"http://ann:{PASSWORD}",
    ],
)
@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_invalid_proxy_is_rejected_without_showing_it(kind, value, monkeypatch):
    monkeypatch.setenv("LICRAFT_PROXY", value)
    with pytest.raises(InvalidRequest, match="LICRAFT_PROXY: expected http://host:port") as raised:
        kind("http://127.0.0.1:7700")
    assert PASSWORD not in str(raised.value)


def test_path_prefix_is_kept_in_urls_and_server_lists(pool):
    (alpha,) = pool.members
    assert server_urls(f"{alpha.url}/a/b/") == (f"{alpha.url}/a/b",)
    listed = {"name": "alpha", "url": f"{alpha.url}/listed", "role": "leader", "state": "up"}
    servers = {"servers": {"version": 2, "list": [listed]}}
    alpha.plan(
        f"/given{GRANT}", Reply(503, {"status": 503, "code": "draining", "detail": ""} | servers)
    )
    alpha.plan(f"/listed{GRANT}", Reply(201, alpha.authorization))
    alpha.plan(f"/listed{CHECKIN}", Reply(200, {"released": ["x"], "unknown": []}))
    with Client(f"{alpha.url}/given") as client:
        assert client.checkout("cad").checkin()


def test_exec_keeps_its_fast_path_below_a_path_prefix(pool):
    (alpha,) = pool.members
    alpha.always[f"/licenses{GRANT}"] = Reply(201, alpha.authorization)
    alpha.always[f"/licenses{CHECKIN}"] = Reply(200, {"released": ["x"], "unknown": []})
    done = licraft("exec", "cad", "--", "echo", "ran", LICRAFT_SERVERS=f"{alpha.url}/licenses")
    assert (done.stdout, done.stderr) == ("ran\n", "")
    assert alpha.requests[0][1]["_head"].splitlines()[2].startswith("user-agent"), "not fast_http"


@pytest.mark.parametrize("first", [Hang(), Reply(504, b"Gateway Timeout")], ids=["queued", "504"])
def test_exec_marks_the_request_after_its_fast_path_as_a_retry(pool, first):
    """Otherwise both requests could wait in the queue, at two servers."""
    (alpha,) = pool.members
    alpha.plan(GRANT, first)
    done = licraft("exec", "cad", "--wait", "30", "--", "true", LICRAFT_SERVERS=alpha.url)
    assert done.returncode == 0, done.stderr
    fast, full = alpha.calls(GRANT)[:2]
    assert ("retry" in fast, full["retry"]) == (False, True)
    assert (fast["id"], fast["client"]["id"]) == (full["id"], full["client"]["id"])
