"""The C client's connections: whom it trusts with a secret, and how it handles servers and proxies.

With `ca_file`, the Windows build runs TLS on its own sockets. The `memory` build uses the same
socket code for plain HTTP.
"""

import json
import socket
import ssl
import threading
from asyncio import start_server
from contextlib import ExitStack, closing, suppress
from datetime import timedelta

import pytest
from integration.helpers.c_event_driver import INVALID, PATIENT_MS, UNAVAILABLE, take
from integration.helpers.c_event_driver import claims_fixture as claims_fixture
from integration.helpers.c_event_driver import wine_fixture as wine_fixture
from integration.helpers.c_programs import Authority
from integration.helpers.client_fakes import FakePool, Lose, Reply
from integration.helpers.client_responses import GRANT
from support.network.company_ca import CompanyCa
from support.polling import wait_for
from support.real.expiring_ca import ca_expiring

pytestmark = [
    pytest.mark.gate,
    pytest.mark.parametrize("kind", ["memory", pytest.param("windows", marks=pytest.mark.soak)]),
]


class Recorder:
    """An HTTPS server that records all that it receives after each handshake, and never replies."""

    def __init__(self, context: ssl.SSLContext):
        self.context, self.received = context, b""
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        self.threads = [threading.Thread(target=self._accept)]
        self.threads[0].start()

    def _accept(self):
        with suppress(OSError):
            while True:
                thread = threading.Thread(target=self._record, args=[self.listener.accept()[0]])
                self.threads.append(thread)
                thread.start()

    def _record(self, plain: socket.socket):
        plain.settimeout(60)
        with plain, suppress(OSError), self.context.wrap_socket(plain, server_side=True) as secure:
            while more := secure.recv(65536):
                self.received += more

    def close(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        for thread in self.threads:
            thread.join()
        self.listener.close()


@pytest.fixture(name="ours")
def ours_fixture(tmp_path):
    return Authority(tmp_path / "ours.crt")


@pytest.fixture(name="pool")
def pool_fixture(kind, ours):
    """One server that the client reaches through its own sockets."""
    tls = ours.server_context("127.0.0.1") if kind == "windows" else None
    with closing(FakePool(1, tls)) as pool:
        yield pool


@pytest.mark.parametrize(
    "case", ["other CA", "no CA", "other name", "other address", "expired", "expired CA"]
)
def test_nothing_is_sent_to_an_untrusted_server(claims, kind, ours, tmp_path, case):
    signer = Authority(tmp_path / "others.crt") if case == "other CA" else ours
    name = {"other name": "beta.example", "other address": "127.0.0.2"}.get(case, "localhost")
    host = "127.0.0.1" if case == "other address" else "localhost"
    if case == "expired CA":
        ours.file.write_text(ca_expiring(ours.ca, ours.now - timedelta(days=2)))
    trust = {"LICRAFT_CA": ""} if case == "no CA" else {"ca_file": str(ours.file)}
    with closing(Recorder(signer.server_context(name, 4000 * (case == "expired")))) as stranger:
        program = claims([f"https://{host}:{stranger.port}"], token="SECRET", **trust)
        wait_for(lambda: "did not respond" not in program.take().text or stranger.received, 90)
        refused = program.held()
        program.close()
    assert (stranger.received, refused.code) == (b"", UNAVAILABLE)
    assert "certificate" in refused.text
    if case in ("other CA", "no CA"):
        assert "set LICRAFT_CA" in refused.text or kind == "memory"
    assert ("has expired" in refused.text) == case.startswith("expired")


@pytest.mark.parametrize("case", ["right", "same names", "forged", "other name", "expired CA"])
def test_an_issuing_ca_is_trusted_without_its_root(claims, tmp_path, case):
    company = CompanyCa(tmp_path, issuing_days=-1 if case == "expired CA" else 900)
    issuing = (tmp_path / "issuing.crt").rename(tmp_path / "trusted.crt")
    if case in ("same names", "forged"):
        company = CompanyCa(tmp_path)
    name = "beta.example" if case == "other name" else "localhost"
    files = company.issue("alpha", name, chain=case != "forged")
    if case == "forged":
        files.cert.write_text(files.cert.read_text() + issuing.read_text())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.cert, files.key)
    with closing(Recorder(context)) as server:
        program = claims([f"https://localhost:{server.port}"], ca_file=str(issuing))
        program.request()
        wait_for(lambda: server.received or is_refused(program), 90)
        program.process.kill()  # It would wait for the response.
        program.process.communicate()
    assert bool(server.received) == (case == "right")


def is_refused(program):
    """Return whether a request has failed for another reason than a timeout, or else repeat it."""
    report = program.held(wait_ms=0)
    if report.code == UNAVAILABLE:
        if "did not respond" not in report.text:
            return True
        program.request()
    return False


def test_ca_variable_applies_unless_ca_file_is_set(claims, ours):
    with closing(FakePool(1, ours.server_context())) as pool:
        urls = [pool.urls[0].replace("127.0.0.1", "localhost")]
        for trust in (
            {"LICRAFT_CA": str(ours.file)},
            {"LICRAFT_CA": "none.crt", "ca_file": str(ours.file)},
        ):
            with closing(claims(urls, **trust)) as program:
                program.request(wait_ms=PATIENT_MS)
                assert program.held(wait_ms=-1).held
    refused = claims(urls, LICRAFT_CA="none.crt").take()
    assert refused.code == INVALID
    assert refused.text == "ca_file none.crt: cannot be read (it is set by LICRAFT_CA)"


def test_large_request_and_chunked_response_pass_through_a_proxy(claims, pool, ours):
    (server,) = pool.members

    def write_chunks(writer, status, body, _headers):
        data = json.dumps({"padding": "x" * 300_000} | body).encode()
        writer.write(f"HTTP/1.1 {status} X\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
        for chunk in [*(data[at : at + 7001] for at in range(0, len(data), 7001)), b""]:
            writer.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

    server._write = write_chunks
    server.always[f"/gate{GRANT}"] = Reply(201, server.authorization)
    token = "t" * 20_000  # More than one TLS record.
    with closing(claims([f"{server.url}/gate"], ca_file=str(ours.file), token=token)) as program:
        assert take(program).held
    head = server.calls(f"/gate{GRANT}")[0]["_head"]
    assert f"\r\nHost: 127.0.0.1:{server.port}\r\n" in head
    assert f"\r\nAuthorization: Bearer {token}\r\n" in head


def test_connection_is_reused_until_the_server_closes_it(claims, pool, ours):
    (server,) = pool.members
    program = claims(pool.urls, ca_file=str(ours.file))
    connections = set()
    for seat in range(10, 20):
        assert take(program, seat).held
        connections |= server.writers
    assert 0 < len(connections) < 10
    server.plan(GRANT, Lose())
    assert take(program, 2).held
    server.stop()
    pool.run(server.start())
    assert take(program, 3).held
    program.close()
    assert server.granted == {}


def test_oversized_response_is_rejected(claims, pool, ours):
    pool.members[0].always[GRANT] = Reply(201, b" " * ((4 << 20) + 1))
    program = claims(pool.urls, ca_file=str(ours.file))
    wait_for(lambda: "the response is too large" in program.take().text, 90)
    program.close()


def test_server_can_have_an_ipv6_address(claims, kind, ours):
    with ExitStack() as stack:
        try:
            listener = socket.create_server(("::1", 0), family=socket.AF_INET6)
        except OSError:
            pytest.skip("this machine has no IPv6 loopback address")
        pool = stack.enter_context(closing(FakePool(1)))
        tls = ours.server_context("::1") if kind == "windows" else None
        proxy = pool.run(start_server(pool.members[0]._serve, sock=listener, ssl=tls))
        stack.callback(pool.loop.call_soon_threadsafe, proxy.close)
        address = f"[::1]:{listener.getsockname()[1]}"
        url = f"{'https' if tls else 'http'}://{address}"
        assert take(stack.enter_context(closing(claims([url], ca_file=str(ours.file))))).held
        assert f"\r\nHost: {address}\r\n" in pool.members[0].calls(GRANT)[0]["_head"]
