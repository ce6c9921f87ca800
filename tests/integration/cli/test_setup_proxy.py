"""`licraft setup` gives the server the proxy and the CA of its options, and no others."""

import subprocess
import sys
from contextlib import ExitStack

import pytest
from support.external.empty_site import run_empty_site
from support.external.mock_proxy import run_mock_proxy
from support.external.notifications import self_signed
from support.network.loopback import free_ports, is_free
from support.real.desktop import environment_with_home

from licraft.cli.setup.installers import stop_local_server
from licraft.cli.setup.layout import Layout, read_own_server, read_record
from licraft.cli.setup.pool_contents import read_config_key, set_config_key
from licraft.provisioning.pool_files import PEER_PORT_OFFSET

pytestmark = pytest.mark.gate

HOST = "127.0.77.1"


class Office:
    """A machine with a proxy that refuses alerts, and that reaches the vendor's web server."""

    def __init__(self, stack, home):
        self.home = home
        self.pool = Layout.in_home(home).pool
        self.tls = self_signed(home, HOST)
        self.web = stack.enter_context(run_empty_site("127.0.0.1", *self.tls))
        self.hook = stack.enter_context(run_empty_site(HOST))
        self.proxy = stack.enter_context(run_mock_proxy())
        self.proxy.tunnel_port = self.web.server_port
        self.shell = {"https_proxy": f"http://ann:Zq#@{self.proxy.address}"}
        self.shell["http_proxy"] = self.shell["https_proxy"]
        self.shell["REQUESTS_CA_BUNDLE"] = str(self.tls[0])
        stack.callback(stop_local_server, self.pool)

    def run(self, *words, status=0, stdin="", **variables):
        environ = environment_with_home(self.home) | {"XDG_RUNTIME_DIR": str(self.home)}
        environ |= {"https_proxy": "", "HTTPS_PROXY": "", "no_proxy": "", "NO_PROXY": ""}
        result = subprocess.run(
            [sys.executable, "-m", "licraft", *map(str, words)],
            cwd=self.home,
            env=environ | variables,
            input=stdin,
            capture_output=True,
            text=True,
        )
        printed = " ".join((result.stdout + result.stderr).split())
        assert result.returncode == status, printed
        assert "Zq" not in printed
        return printed

    def setup(self, *words, **options):
        return self.run("setup", "--user", "--yes", *words, **options)

    def create(self, url, *words, **options):
        self.run("vendor", "keygen", "vendor", "--updates-url", url)
        port = next(port for port in free_ports(20) if is_free(port + PEER_PORT_OFFSET))
        place = "--address", HOST, "--port", port, "--vendor-key", "vendor/vendor.pub"
        return self.setup(*place, *words, **options)

    def add_alerts(self):
        command = self.pool / "command"
        command.write_text('#!/bin/sh\ntest -z "$https_proxy"\n')
        command.chmod(0o700)
        url = {"url": self.hook.url}
        notify = {"webhook": url, "mattermost": url, "command": "command"}
        set_config_key(read_own_server(self.pool), "notify", notify, "")

    @property
    def outbound(self):
        return read_config_key(read_own_server(self.pool), "outbound")


@pytest.fixture
def office(tmp_path):
    with ExitStack() as stack:
        yield Office(stack, tmp_path)


@pytest.fixture
def blocked_url():
    """The vendor's address, which only the proxy reaches."""
    return f"https://{HOST}:{free_ports(1)[0]}"


@pytest.mark.soak
def test_the_proxy_of_the_shell_is_only_mentioned(office, blocked_url):
    printed = office.create(blocked_url, "--license-updates", **office.shell)
    assert "gets no updates" in printed
    assert f"`--proxy http://ann@{office.proxy.address} --proxy-password-file FILE`" in printed
    assert (office.outbound, office.proxy.got) == (None, [])

    words = "--proxy", f"http://ann@{office.proxy.address}", "--proxy-password-file", "-"
    assert "--ca-file" in office.setup(*words, stdin="Zq%41 ä\n", **office.shell)
    printed = office.setup("--ca-file", office.tls[0], **office.shell)
    assert "gets no updates" not in printed
    assert "not configured to use" not in printed
    assert office.web.got
    assert set(office.proxy.got) == {("CONNECT", "ann:Zq%41 ä")}
    assert "Zq" not in office.pool.with_suffix(".log").read_text()


@pytest.mark.soak
def test_alerts_keep_their_route_until_the_exception_is_removed(office, blocked_url):
    office.create(blocked_url)
    office.add_alerts()
    words = "--proxy", office.shell["https_proxy"], "--no-proxy", "<notifications>"
    assert f"{office.proxy.address}, only for license updates" in office.setup(*words)
    office.run("notify")
    assert office.proxy.got == []

    assert "Notifications now use the proxy" in office.setup("--no-proxy", "a.example")
    assert f"through the proxy {office.proxy.address}" in office.run("notify", status=1)
    assert ("POST", "ann:Zq#") in office.proxy.got


def test_a_replaced_process_does_not_inherit_the_proxy_of_the_shell(office, blocked_url):
    office.create(blocked_url)
    office.add_alerts()
    record = read_record(office.pool)
    record.program = [str(office.home / "deleted/bin/licraft")]
    record.save(office.pool)
    office.setup(**office.shell)
    office.run("notify")
    assert office.proxy.got == []
