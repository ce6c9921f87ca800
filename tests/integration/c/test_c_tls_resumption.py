"""When the C client resumes a TLS session through libcurl, and when it must not."""

import ssl
from contextlib import closing

import pytest
from integration.helpers.c_event_driver import UNAVAILABLE
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.client_fakes import FakePool, Reply
from integration.helpers.client_responses import GRANT
from support.network.company_ca import CompanyCa

pytestmark = [pytest.mark.gate, pytest.mark.parametrize("kind", ["memory"])]


@pytest.fixture(name="pool")
def pool_fixture(tmp_path):
    """One server that resumes every session that it is offered."""
    files = CompanyCa(tmp_path).issue("alpha", "127.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    with closing(FakePool(1, context)) as pool:
        pool.ttl = 3600.0
        yield pool


def take(program, seat):
    program.request(seat=seat, wait_ms=20_000)
    return program.held(seat, wait_ms=-1)


def test_reconnects_resume_until_the_ca_file_changes(claims, pool, tmp_path):
    (server,) = pool.members
    program = claims(pool.urls, ca_file=str(tmp_path / "ca.crt"))
    for seat in range(8):
        assert take(program, seat).held
        server.disconnect()
    # Each of the client's threads may have its own connections and sessions.
    assert server.resumed.count(False) <= 4 <= server.resumed.count(True)

    (tmp_path / "other").mkdir()
    CompanyCa(tmp_path / "other")
    (tmp_path / "other/ca.crt").replace(tmp_path / "ca.crt")
    server.resumed.clear()
    assert program.take(seat=8).code == UNAVAILABLE
    assert server.resumed == []


def test_sessions_outlive_a_failure_behind_a_load_balancer(claims, pool, tmp_path):
    (server,) = pool.members
    server.plan(GRANT, Reply(502), Reply(502))
    assert take(claims(pool.urls, ca_file=str(tmp_path / "ca.crt")), 0).held
    assert len(server.resumed) >= 3
    assert server.resumed[-1]


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_session_does_not_hide_a_wrong_host_name(claims, pool, tmp_path, version):
    (server,) = pool.members
    server.host, pool.tls.maximum_version = "localhost", version
    program = claims(pool.urls, ca_file=str(tmp_path / "ca.crt"))
    for seat in range(4):
        assert program.take(seat=seat).code == UNAVAILABLE
    assert server.requests == []
