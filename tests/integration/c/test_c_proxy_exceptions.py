"""For which activation services the C client bypasses the system's proxy. Nothing is sent."""

import os
import subprocess
from contextlib import closing

import pytest
from integration.helpers.c_event_driver import EventDriver
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import MEMORY, NO_CURL, SOURCES, STRICT, build_once

from licraft.licensing.keys import generate, public_text

pytestmark = pytest.mark.gate

# Each case has a list of exceptions, the hosts that it matches, and some that it does not.
NO_PROXY = [
    ("example.com", "example.com a.b.example.com:8443 example.com.", "anexample.com example.com.a"),
    (".example.com", "example.com www.example.com", "anexample.com"),
    ("*.example.com", "example.com www.example.com", "anexample.com"),
    (" a.test ,\tEXAMPLE.com. b.test,,", "a.test WWW.Example.com b.test", "test"),
    ("*", "example.com 192.0.2.1 [2001:db8::1]", ""),
    ("a.test,*", "example.com", ""),
    (".,*.,ex*.com", "localhost 127.0.0.1 [::1]", "example.com example.com."),
    ("192.0.2.1,2.7", "192.0.2.1:7790", "192.0.2.10 192.0.2.7"),
    ("192.0.2.70/26", "192.0.2.64 192.0.2.127", "192.0.2.63 192.0.2.128 [c000:246::] a.test"),
    ("0.0.0.0/0", "192.0.2.1", "[2001:db8::1] example.com"),
    ("192.0.2.1/33,192.0.2.1/,192.0.2.1/x,192.0.2.1/-1", "", "192.0.2.1"),
    ("2001:DB8:0::1,[2001:db8::2]", "[2001:db8::1]:7790 [2001:db8:0::2]", "[2001:db8::3]"),
    ("2001:db8::/33", "[2001:db8:7fff::1]", "[2001:db8:8000::1] 32.1.13.184"),
]
PROXY_OVERRIDE = [
    ("10.*;<LOCAL>", "10.0.0.11:7790 intranet intranet:7790", "110.0.0.1 a.test [2001:db8::1]"),
    ("a.test; *.Example.com b.test", "a.test www.example.com b.test", "www.a.test example.com"),
    ("192.*.2.*;*amp*.com;*90", "192.0.2.1 amamp.com.com", "192.0.3.1 ample.org a.test:7790"),
    ("a.test:7790;b.test:443", "a.test:7790 b.test b.test/licenses", "a.test b.test:7790"),
    ("https://*.a.test;http://b.test", "www.a.test:7790", "b.test"),
    ("[2001:db8::*]", "[2001:db8::1]:7790", "[2001:db9::1]"),
    ("long.example.com;" * 200 + "a.test", "a.test", "intranet"),
    ("*", "a.test", ""),
]
INTERNET_OPTIONS = r"HKCU\Software\Microsoft\Windows\CurrentVersion\Internet Settings"


@pytest.mark.parametrize(("exceptions", "direct", "proxied"), NO_PROXY)
def test_no_proxy_follows_the_rules_of_curl(tmp_path_factory, exceptions, direct, proxied):
    # This build cannot send HTTPS, and the proxy is invalid, so the error shows which was chosen.
    built = build_once(tmp_path_factory.getbasetemp(), "tests/claims.c", *MEMORY, NO_CURL)
    environ = {"https_proxy": "socks5://proxy.invalid:1080", "no_proxy": exceptions}
    environ["HOME"] = str(tmp_path_factory.mktemp("home"))
    with closing(EventDriver([str(built)], environ)) as program:
        program.do("set", "vendor_key", public_text(generate().public).replace("\n", " "))
        for hosts, text in (direct, "HTTPS needs libcurl"), (proxied, "the system's proxy"):
            for host in hosts.split():
                assert text in program.report("activate", "cad", "K", f"https://{host}").text, host


def test_a_proxy_without_a_port_has_port_80(tmp_path):
    program = tmp_path / "system_proxy"
    source = SOURCES / "tests/system_proxy.c"
    subprocess.run(["cc", source, NO_CURL, "-pthread", "-lm", "-o", program], check=True)
    for proxy, expected in {
        "proxy": "proxy:80",
        "http://ann:secret@proxy/": "proxy:80",
        "http://proxy:": "proxy:80",
        "http://[fd00::1]": "[fd00::1]:80",
        "http://[fd00::1]:3128/": "[fd00::1]:3128",
    }.items():
        printed = subprocess.check_output([program, "https://a.test"], env={"https_proxy": proxy})
        assert printed.decode() == f"http://{expected}\n"


@pytest.mark.soak
def test_the_exceptions_of_windows_apply_only_to_its_proxy(wine, tmp_path):
    program = tmp_path / "system_proxy.exe"
    flags = [*STRICT, "-DLICRAFT_WINHTTP", "-lwinhttp", "-lcrypt32", "-o", program]
    subprocess.run(["x86_64-w64-mingw32-gcc", SOURCES / "tests/system_proxy.c", *flags], check=True)
    environ = {name: value for name, value in os.environ.items() if "proxy" not in name.lower()}

    def run(*words, **variables):
        settings = {"env": environ | wine[1] | variables, "text": True}
        return subprocess.check_output(["wine", *words], **settings).split()

    def set_option(name, value, kind="REG_SZ"):
        run("reg", "add", INTERNET_OPTIONS, "/f", "/v", name, "/t", kind, "/d", value)

    def check(direct, proxied, **variables):
        expected = dict.fromkeys(direct.split(), "direct")
        expected |= dict.fromkeys(proxied.split(), "http://proxy.invalid:3128")
        chosen = run(program, *(f"https://{host.lower()}" for host in expected), **variables)
        assert dict(zip(expected, chosen, strict=True)) == expected

    set_option("ProxyEnable", "1", "REG_DWORD")
    set_option("ProxyServer", "proxy.invalid:3128")
    for exceptions, direct, proxied in NO_PROXY:
        check(direct, proxied, no_proxy=exceptions)
    for exceptions, direct, proxied in PROXY_OVERRIDE:
        set_option("ProxyOverride", exceptions)
        check(direct, proxied)
    check("", "a.test", https_proxy="proxy.invalid:3128")
