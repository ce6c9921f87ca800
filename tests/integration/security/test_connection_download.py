"""`GET /v1/connection`: who gets the connection file, and that its contents reach the pool."""

import ssl
from contextlib import closing
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from support.network.company_ca import CompanyCa
from support.real.processes import ServerPool, wait_for

from licraft.api.connection_file import _list_client_urls
from licraft.client import Client
from licraft.offline.connection_file import PoolConnection, parse_connection
from licraft.provisioning.certificate_authority import create_ca
from licraft.system.certificates import find_handshake_error
from licraft.system.client_trust import select_client_cas
from licraft.util.outgoing_tls import create_outgoing_context

pytest_plugins = ["support.real.pool_fixtures"]


def download(pool):
    return parse_connection(pool.ask("alpha", "GET", "/v1/connection")["text"].encode(), "it")


@pytest.mark.gate
def test_administrators_get_the_newest_client_token_and_the_ca(tmp_path):
    with closing(ServerPool(tmp_path / "pool", 1)) as pool:
        trust = pool.enable_https()
        pool.start()
        pool.wait_ready()
        url = pool.urls["alpha"]
        with Client(url, pool.admin, verify=trust) as admin:
            file = admin.connection_file()
            reader = admin.add_administrator("rita", "reads").token
            admin.set_pool(public=True, public_names=True)
        assert file.file_name == "acme.licraft"
        assert "BEGIN" not in repr(file)
        ca = (pool.directory / "ca.crt").read_text()
        alias = url.replace("127.0.0.1", "alpha")
        expected = PoolConnection("acme", (url,), pool.client, ca, aliases=(alias,))
        assert parse_connection(file.text.encode(), "it") == expected
        assert pool.ask("alpha", "GET", "/v1/connection").headers["cache-control"] == "no-store"
        for token, status in ("", 401), (pool.client, 403), (reader, 403):
            assert pool.ask("alpha", "GET", "/v1/connection", token=token).status == status

        new = "z9Y" * 15
        (pool.directory / "client.token").write_text(f"{new}\n{pool.client}\n")
        wait_for(lambda: download(pool).token == new, 60, "the new token")


@pytest.mark.gate
def test_pool_without_tokens_and_https_has_only_addresses(make_pool):
    pool = make_pool({"cad": 1}, servers=1, tokens=False)
    assert download(pool) == PoolConnection("acme", (pool.urls["alpha"],))


def test_each_machine_with_seats_is_listed_once():
    states = {"a": "up", "a.2": "up", "b": "down", "c": "removing", "w": "up", "rack.2": "up"}
    servers = [
        SimpleNamespace(name=name, url=f"http://{name}", state=state, witness=name == "w")
        for name, state in states.items()
    ]
    pool = SimpleNamespace(servers=servers, public_url="", server="a")
    assert _list_client_urls(pool, []) == ("http://a", "http://b", "http://rack.2")
    pool.public_url = "https://gateway/licenses"
    assert _list_client_urls(pool, []) == (pool.public_url,)


@pytest.mark.parametrize("issuer_in", ["chain", "peer_tls.ca", "SSL_CERT_FILE", "LICRAFT_CA", ""])
def test_company_certificate_is_verified(tmp_path, monkeypatch, issuer_in):
    company = CompanyCa(tmp_path)
    own = company.issue("alpha", "127.0.0.1", chain=issuer_in == "chain")
    other = company.issue("beta", "127.0.0.1", chain=False)
    peer_ca = create_ca("acme", datetime.now(UTC)).cert
    if issuer_in == "peer_tls.ca":
        peer_ca = (tmp_path / "issuing.crt").read_text()
    elif issuer_in.isupper():
        monkeypatch.setenv(issuer_in, str(tmp_path / "issuing.crt"))
    ca = select_client_cas(own.key.read_text() + own.cert.read_text(), peer_ca)
    assert "PRIVATE" not in ca
    dialing = create_outgoing_context(ca, system_cas=False)
    dialing.check_hostname = False
    for files in [own, other] if issuer_in else [own]:
        accepting = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        accepting.load_cert_chain(files.cert, files.key)
        assert find_handshake_error(dialing, accepting) == ""
