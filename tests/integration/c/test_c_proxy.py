"""The C client through an HTTP proxy, in each of its transports.

The `memory` build uses its own sockets for HTTP and loads libcurl for HTTPS. The `threads` build is
linked with libcurl. The Windows build uses its own sockets and Schannel.
"""

from contextlib import closing

import pytest
from integration.helpers.c_event_driver import INVALID, UNAVAILABLE, take
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import kind_fixture as kind_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import Authority
from integration.helpers.client_fakes import FakePool
from integration.helpers.client_responses import BEAT, GRANT
from support.external.tinyproxy import PASSWORD, run_tinyproxy
from support.network.loopback import free_ports
from support.polling import wait_for

pytestmark = pytest.mark.gate

BOTH_SCHEMES = pytest.mark.parametrize("scheme", ["http", "https"])


@pytest.fixture(scope="module", name="proxy")
def proxy_fixture(tmp_path_factory):
    with run_tinyproxy(tmp_path_factory.mktemp("proxy")) as proxy:
        yield proxy


@pytest.fixture(scope="module", name="authority")
def authority_fixture(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority") / "ca.crt")


@pytest.fixture(name="pool")
def pool_fixture(scheme, authority):
    tls = authority.server_context("127.0.0.1") if scheme == "https" else None
    with closing(FakePool(1, tls)) as pool:
        yield pool


def check_refusal(program, text):
    """A slow machine may time out before the real reason is known, so try until it is."""
    refusals = (program.take() for _ in range(20))
    refused = next((each for each in refusals if text in each.text), None) or program.held()
    assert (refused.code, text in refused.text) == (UNAVAILABLE, True), refused
    assert PASSWORD[-5:] not in refused.text


@BOTH_SCHEMES
def test_seat_is_held_through_a_proxy(claims, pool, proxy, authority, scheme):
    (server,) = pool.members
    pool.ttl = 20
    grant = server.authorization
    server.authorization = lambda body: grant(body) | {"heartbeat": 1}
    settings = {"LICRAFT_PROXY": proxy.url, "NO_PROXY": "*", "ca_file": str(authority.file)}
    logged = len(proxy.log.read_text())
    with closing(claims(pool.urls, token="SECRET", **settings)) as program:
        assert take(program).held
        wait_for(lambda: server.calls(BEAT))
    assert server.granted == {}
    line = f"POST {server.url}{GRANT}" if scheme == "http" else f"CONNECT 127.0.0.1:{server.port}"
    assert f"{line} HTTP/1.1" in proxy.log.read_text()[logged:]
    for _, request in server.requests:
        assert "Bearer SECRET" in request["_head"]
        assert "proxy-authorization" not in request["_head"].lower()
        assert ("tinyproxy" in request["_head"]) == (scheme == "http")


@BOTH_SCHEMES
def test_proxy_errors_are_explained(claims, pool, proxy, authority):
    unused = f"127.0.0.1:{free_ports(1)[0]}"
    for url, text in {
        f"http://{proxy.address}": "the proxy requires a password",
        proxy.url.replace("ann:", "bob:"): "the proxy rejected the user name or password",
        proxy.url.replace(proxy.address, unused): f"through the proxy http://{unused}: ",
    }.items():
        with closing(claims(pool.urls, proxy=url, ca_file=str(authority.file))) as program:
            check_refusal(program, text)
    assert pool.members[0].requests == []


@pytest.mark.parametrize("scheme", ["https"])
def test_certificate_is_verified_inside_the_tunnel(claims, pool, proxy, authority):
    check_refusal(claims(pool.urls, proxy=proxy.url, LICRAFT_CA=""), "certificate")
    other_name = pool.urls[0].replace("127.0.0.1", "localhost")
    check_refusal(claims([other_name], proxy=proxy.url, ca_file=str(authority.file)), "certificate")
    assert pool.members[0].requests == []


@pytest.mark.parametrize("scheme", ["http"])
def test_other_variables_are_ignored_and_the_setting_wins(claims, pool, proxy):
    refusing = f"http://{proxy.address}"
    assert take(claims(pool.urls, ALL_PROXY=refusing)).held
    program = claims(pool.urls, LICRAFT_PROXY=refusing, proxy="")
    assert take(program).held
    program.close()
    refused = claims(pool.urls, LICRAFT_PROXY=f"http://ann:{PASSWORD}@proxy:0").take()
    assert refused.code == INVALID
    assert refused.text.startswith("LICRAFT_PROXY: expected http://host:port")
    assert PASSWORD not in refused.text
