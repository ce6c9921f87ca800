"""Every channel takes the same route, with the same login, and never shows the password."""

import json
import os
import ssl
import sys
from datetime import UTC, datetime

import pytest
from click.testing import CliRunner
from support.external.empty_site import run_empty_site
from support.external.mock_proxy import run_mock_proxy
from support.external.notifications import self_signed
from support.external.tinyproxy import PASSWORD, USER, run_tinyproxy
from support.network.loopback import free_ports

from licraft.cli.main import cli
from licraft.errors import LicenseError
from licraft.provisioning.pool_files import (
    PlannedPool,
    PlannedServer,
    write_joining_server,
    write_new_pool_files,
)
from licraft.system.outbound import Route, use_route
from licraft.system.update_download import download_update
from licraft.util.outgoing_proxy import find_system_proxy

HOST = "127.0.77.1"
"""An address of this machine that is no built-in exception."""


@pytest.fixture(autouse=True)
def clean_route(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    yield
    use_route(Route())


@pytest.fixture
def proxy():
    with run_mock_proxy() as running:
        yield running


@pytest.fixture
def alpha(tmp_path):
    server = PlannedServer("alpha", "127.0.0.1", *free_ports(2))
    write_new_pool_files(tmp_path / "pool", PlannedPool("acme", (server,)), datetime.now(UTC))
    return server


@pytest.fixture
def run(alpha, tmp_path):
    """Return a function that runs a command for a stopped server with further settings."""
    config = tmp_path / "pool/alpha.yaml"
    text = config.read_text()

    def invoke(command, status, **sections):
        config.write_text(text + "".join(f"{k}: {json.dumps(v)}\n" for k, v in sections.items()))
        result = CliRunner().invoke(cli, [*command.split(), "--config", str(config)])
        assert result.exit_code == status or (status is None and result.exit_code), result.output
        return result.output + str(result.exception)

    return invoke


@pytest.mark.parametrize(
    ("no_proxy", "url", "is_direct"),
    [
        ("10.24.0.0/24", "http://10.24.0.11:81", True),
        ("10.24.0.7/24", "https://10.24.1.11", False),
        ("fd00::/8", "https://[fd12::1]:8443", True),
        ("fd00::/8,10.0.0.0/99,.", "https://10.0.0.1", False),
        ("FD00:0::1", "https://[fd00::1]", True),
        ("[fd00::1]:8443", "https://[fd00::1]:8443", True),
        ("fd00::1:443", "https://[fd00::1]", False),
        ("a.example, *", "https://b.example", True),
        ("*.example.com", "https://chat.example.com", True),
        (".example.com", "https://Example.com.", True),
        ("a.example example.com.", "https://a.b.example.com", True),
        ("ample.com", "https://example.com", False),
        ("chat:8065", "http://chat:8065", True),
        ("chat:8065", "http://chat:8066", False),
        ("2.7", "http://192.0.2.7", False),
    ],
)
def test_exceptions(no_proxy, url, is_direct, monkeypatch):
    assert (Route("http://proxy:3128", no_proxy).find_proxy(url) is None) == is_direct
    monkeypatch.setenv("https_proxy", "proxy:3128")
    monkeypatch.setenv("http_proxy", "proxy:3128")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert (find_system_proxy(url) is None) == is_direct


def test_the_exceptions_of_windows_and_macos_apply(monkeypatch):
    module = "urllib.request"
    monkeypatch.setattr(f"{module}.getproxies", lambda: {"https": "proxy:3128"})
    monkeypatch.setattr(f"{module}.proxy_bypass", lambda host: host == "intranet")
    assert find_system_proxy("https://intranet") is None
    assert find_system_proxy("https://vendor.example").url == "http://proxy:3128"


@pytest.mark.gate
@pytest.mark.parametrize("no_proxy", [["a.example", "127.0.77.0/24"], "*"])
def test_every_channel_honors_an_exception(no_proxy, proxy, run):
    url = {"url": f"http://{HOST}:{free_ports(1)[0]}/hook"}
    outbound = {"proxy": f"http://{proxy.address}", "no_proxy": no_proxy}
    printed = run("notify", 1, notify={"webhook": url, "slack": url}, outbound=outbound)
    assert printed.count("Connection refused; if it needs the proxy") == 2
    with pytest.raises(LicenseError, match="Connection refused"):
        download_update(url["url"].replace("http", "https"), 100)
    assert proxy.got == []


@pytest.mark.gate
@pytest.mark.parametrize(
    ("written", "password"),
    [
        ("Zq#/?@:% ä€ Zq", "Zq#/?@:% ä€ Zq"),
        ("Zq%23%2541%C3%A4", "Zq#%41ä"),
        (None, " Zq%41#€ "),
    ],
)
def test_any_password_arrives_and_is_never_shown(written, password, proxy, run, tmp_path):
    outbound = {"proxy": f"http://ann:{written}@{proxy.address}"}
    if written is None:
        (file := tmp_path / "password").write_bytes(f"{password}\r\n".encode())
        outbound = {"proxy": f"http://ann@{proxy.address}", "proxy_password_file": str(file)}
    url = f"http://{HOST}:{free_ports(1)[0]}/hook"
    (command := tmp_path / "command").write_text(
        f"#!{sys.executable}\nimport os, sys, urllib.request\n"
        f"print(os.environ['http_proxy'], file=sys.stderr)\nurllib.request.urlopen('{url}', b'')"
    )
    command.chmod(0o700)
    notify = {"webhook": {"url": url}, "mattermost": {"url": url}, "command": str(command)}
    notify["pagerduty"] = {"key": "k" * 32, "url": url.replace("http", "https")}
    printed = run("notify", 1, notify=notify, outbound=outbound)
    with pytest.raises(LicenseError) as failure:
        download_update(url.replace("http", "https"), 100)
    printed += str(failure.value)
    assert [login for _, login in proxy.got] == [f"ann:{password}"] * 5
    assert printed.count(f"through the proxy {proxy.address}") == 4
    assert "Zq" not in printed


@pytest.mark.gate
def test_a_real_proxy_accepts_the_login(run, tmp_path):
    cert, key = self_signed(tmp_path, HOST)
    (der := tmp_path / "company.cer").write_bytes(ssl.PEM_cert_to_DER_cert(cert.read_text()))
    with (
        run_empty_site(HOST, cert, key) as secure,
        run_empty_site(HOST) as plain,
        run_tinyproxy(tmp_path) as real,
    ):
        outbound = {"proxy": f"http://{USER}@{real.address}", "ca_file": str(der)}
        outbound["proxy_password_file"] = str(file := tmp_path / "password")
        for password, status in (("wrong", 1), (PASSWORD, 0)):
            file.write_text(password)
            for site in (secure, plain):
                notify = {"webhook": {"url": site.url}, "mattermost": {"url": site.url}}
                run("notify", status, notify=notify, outbound=outbound)
        assert download_update(secure.url, 100, der) is None
    for site, count in ((secure, 3), (plain, 2)):
        seen = [(headers["Host"], headers["Proxy-Authorization"]) for headers in site.got]
        assert seen == [(f"{HOST}:{site.server_port}", None)] * count


def test_an_impossible_port_is_reported_but_does_not_stop_the_server(run):
    notify = {"webhook": {"url": f"http://{HOST}/hook"}}
    for address in ("ann:Zq@127.0.0.1:99999999", "127.0.0.1:0", "ann:Zq"):
        for command, status in (("run --check", 0), ("notify", 1)):
            printed = run(command, status, notify=notify, outbound={"proxy": f"http://{address}"})
            assert "`outbound.proxy` is not valid: expected a host, and a port from 1" in printed
            assert "Zq" not in printed


@pytest.mark.parametrize(
    ("outbound", "message"),
    [
        ({"https_proxy": "http://ann:Zq@proxy"}, "expected `proxy`?"),
        ({"proxy": "http://ann:Zq@proxy/proxy.pac"}, "expected http://host:port"),
        ({"no_proxy": [10]}, "expected hosts, domains and networks"),
        ({"proxy": "http://proxy", "proxy_password_file": "Zq"}, "http://user@host:port"),
        ({"proxy": "http://ann:a", "Zq@proxy:3128": None}, "an unknown key"),
    ],
)
def test_a_mistake_is_explained(outbound, message, run):
    printed = run("run --check", None, outbound=outbound)
    assert message in printed
    assert "Zq" not in printed


def test_a_new_server_keeps_the_password_private(alpha, run, tmp_path):
    run("run --check", 0, outbound={"proxy": "http://ann:Zq@proxy:3128"})
    beta = PlannedServer("beta", "127.0.0.2", alpha.api_port, alpha.peer_port)
    pool = tmp_path / "pool"
    write_joining_server(pool, "acme", [alpha.server_list_entry], beta, datetime.now(UTC))
    assert "Zq" in (pool / "beta.yaml").read_text()
    assert not (pool / "beta.yaml").stat().st_mode & 0o077
