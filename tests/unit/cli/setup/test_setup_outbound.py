"""The proxy and the CA that `licraft setup` saves."""

import io
import os

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, pkcs7
from support.external.notifications import self_signed

from licraft.cli.setup import outbound
from licraft.cli.setup.layout import read_own_server
from licraft.cli.setup.pool_contents import create_pool, set_config_key
from licraft.client.network.proxy import resolve_proxy
from licraft.provisioning.pool_files import PlannedServer
from licraft.system.outbound import Route


@pytest.fixture
def pool(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {})
    server = PlannedServer("alpha", "10.0.0.11", 7700, 7800, https=True)
    create_pool(tmp_path / "pool", "office", server, 600)
    return tmp_path / "pool"


def save(pool, proxy=None, password=None, ca_file=None):
    url = proxy and outbound.parse_proxy(proxy)
    choices = outbound.read_choices(url, password and io.BytesIO(password), None, ca_file)
    assert outbound.save_settings(read_own_server(pool), choices) == []
    return read_own_server(pool).settings.outbound


def test_only_the_given_settings_are_saved_and_then_kept(pool, tmp_path):
    ca, _ = self_signed(tmp_path)
    os.environ |= {"https_proxy": "other:1", "no_proxy": "a.example", "CURL_CA_BUNDLE": str(ca)}
    assert save(pool).proxy is None
    saved = save(pool, "ann:p#://w@proxy:3128")
    assert saved.proxy == "http://ann:p%23%3A%2F%2Fw@proxy:3128"
    assert not read_own_server(pool).config.stat().st_mode & 0o077
    assert (saved.no_proxy, saved.ca_file) == ("", None)
    assert save(pool, ca_file=ca) == save(pool)
    described = outbound.describe_proxy(save(pool))
    assert described == "http://proxy:3128, with the CAs in outbound-ca.crt"
    assert save(pool, "none").proxy == save(pool).proxy == ""


def test_a_new_password_replaces_the_configured_file(pool):
    section = {"proxy": "http://ann@old:3128", "proxy_password_file": "password"}
    set_config_key(read_own_server(pool), "outbound", section, "")
    assert save(pool, "ann@new:3128").proxy_password_file
    saved = save(pool, password="%41\r\n".encode("utf-16"))
    assert (saved.proxy, saved.proxy_password_file) == ("http://ann:%2541@new:3128", None)


def test_a_ca_may_have_any_common_format(pool, tmp_path):
    pem = self_signed(tmp_path)[0].read_text()
    (certificate,) = chain = x509.load_pem_x509_certificates(pem.encode())
    bundle = pkcs7.serialize_certificates(chain, Encoding.PEM)
    for data in (
        certificate.public_bytes(Encoding.DER),
        pkcs7.serialize_certificates(chain, Encoding.DER),
        bundle,
        bundle.replace(b"PKCS7", b"CERTIFICATE"),
        pem.encode("utf-16"),
    ):
        (tmp_path / "company.cer").write_bytes(data)
        saved = save(pool, ca_file=tmp_path / "company.cer").ca_file
        assert saved.read_text() == pem
        saved.unlink()


@pytest.mark.parametrize("url", ["http://proxy", "http://ann:s@proxy/", "http://[fd00::1]"])
def test_a_proxy_without_a_port_has_port_80_everywhere(pool, url):
    os.environ["https_proxy"] = url
    for route in (Route(url), Route()):
        assert route.find_proxy("https://vendor.example").address.endswith(":80")
    assert Route(url).make_variables()["https_proxy"].endswith(":80")
    assert save(pool, url).proxy.endswith(":80")
    assert resolve_proxy(url).port == 80


@pytest.mark.parametrize("password", [b"secret \n", b"secret\t", b" secret", b"se cret\r\n"])
def test_whitespace_around_a_password_gets_a_warning(pool, password):
    save(pool, "ann@proxy:3128", password)
    advice = "".join(outbound.advise_on_route(read_own_server(pool)))
    assert ("whitespace" in advice) == (b"se " not in password)
    assert "cret" not in advice


def test_an_unused_proxy_is_named(pool):
    assert outbound.advise_on_route(read_own_server(pool)) == []
    os.environ["https_proxy"] = "http://ann:secret@proxy:3128"
    (advice,) = outbound.advise_on_route(read_own_server(pool))
    assert "`--proxy http://ann@proxy:3128 --proxy-password-file FILE`" in advice
    save(pool, "none")
    assert outbound.advise_on_route(read_own_server(pool)) == []
