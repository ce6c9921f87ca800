"""Each server of a pool resumes the TLS sessions of the others, and no other sessions."""

import asyncio
import os
import ssl
import sys
from contextlib import closing

import pytest
from api_fakes import FakeLicenseServer, serving
from support import processes
from support.company_ca import CompanyCa
from support.processes import ServerPool, wait_for
from support.tls_sessions import connect, resumes
from test_processes import spaced_ports, start

from licraft.client import Client
from licraft.client._tls_sessions import TICKET_LIFETIME_S
from licraft.system import openssl_ticket_keys
from licraft.system.openssl_ticket_keys import KEY_BYTES

pytestmark = pytest.mark.real_time


@pytest.fixture(name="files")
def files_fixture(tmp_path):
    return CompanyCa(tmp_path).issue("alpha", "127.0.0.1")


async def test_only_the_current_key_resumes_even_after_a_certificate_reload(files):
    trust, key = ssl.create_default_context(cafile=files.ca), os.urandom(KEY_BYTES)
    async with (
        serving(FakeLicenseServer(), tls=(files.cert, files.key)) as alpha,
        serving(FakeLicenseServer(), tls=(files.cert, files.key)) as beta,
    ):

        def is_shared():
            return asyncio.to_thread(resumes, trust, alpha.port, beta.port)

        await alpha.ticket_key.use_key(key)
        assert not await is_shared()
        await beta.ticket_key.use_key(key)
        assert await is_shared()
        await beta.reload_certificate()
        assert await is_shared()
        await beta.ticket_key.use_key(os.urandom(KEY_BYTES))
        assert not await is_shared()
        session = (await asyncio.to_thread(connect, trust, alpha.port)).session
        assert session.ticket_lifetime_hint == TICKET_LIFETIME_S


@pytest.mark.parametrize(
    ("fault", "reason"),
    [
        ("crash", "exited with status -9"),
        ("no interpreter", "cannot run"),
        ("other OpenSSL", "was updated"),
        ("no effect", "did not resume"),
    ],
)
async def test_a_failed_self_test_leaves_the_server_with_its_own_key(
    files, tmp_path, monkeypatch, caplog, fault, reason
):
    if fault == "crash":
        (tmp_path / "probe.py").write_text("import os; os.kill(os.getpid(), 9)")
        monkeypatch.setattr(openssl_ticket_keys, "__file__", str(tmp_path / "probe.py"))
    elif fault == "no interpreter":
        monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    elif fault == "other OpenSSL":
        monkeypatch.setattr(ssl, "OPENSSL_VERSION", "OpenSSL 0.9.8")
    calls = []
    monkeypatch.setattr("licraft.api.ticket_key.set_ticket_key", lambda *args: calls.append(args))
    trust = ssl.create_default_context(cafile=files.ca)
    async with serving(FakeLicenseServer(), tls=(files.cert, files.key)) as server:
        for _ in range(2):
            await server.ticket_key.use_key(os.urandom(KEY_BYTES))
        assert await asyncio.to_thread(resumes, trust, server.port, server.port)
    assert len(calls) == (2 if fault == "no effect" else 0)
    (warning,) = caplog.messages
    assert reason in warning


def test_a_client_resumes_its_session_when_its_server_is_killed(tmp_path):
    with closing(ServerPool(tmp_path / "pool", ttl_s=15.0)) as pool:
        trust = pool.enable_https()
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 3})
        alpha, *others = (server.api_port for server in pool.planned.values())
        wait_for(lambda: all(resumes(trust, alpha, port) for port in others), 60, "a shared key")
        with Client([pool.urls["alpha"]], pool.client, verify=trust) as client:
            seat = client.checkout("cad", wait=30)
            before = trust.session_stats()
            pool.kill("alpha")
            wait_for(lambda: seat.server != "alpha", 60, "the failover")
            after = trust.session_stats()
            assert seat.valid
    assert after["hits"] - before["hits"] == after["connect_good"] - before["connect_good"] > 0


@pytest.mark.soak
def test_the_processes_of_a_machine_resume_each_others_sessions(tmp_path, monkeypatch):
    monkeypatch.setattr(processes, "free_ports", spaced_ports)
    with closing(ServerPool(tmp_path / "pool", 1)) as pool:
        trust, port = pool.enable_https(), pool.planned["alpha"].api_port
        start(pool, "alpha", 2)

        def is_shared():
            try:
                return resumes(trust, port + 1, port + 2) and resumes(trust, port + 2, port)
            except ConnectionRefusedError:
                return False

        try:
            wait_for(is_shared, 90, "a shared key")
        finally:
            pool.stop("alpha")
