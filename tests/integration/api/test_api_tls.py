"""The server's TLS layer: closing, errors, flow control, and bursts of handshakes."""

import asyncio
import gc
import itertools
import logging
import re
import socket
import ssl
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest
from integration.helpers.api_fakes import (
    FakeLicenseServer,
    RawConnection,
    checkout,
    request,
    serving,
)
from support.polling import until

from licraft.api.http.request import RequestParser
from licraft.api.http.tls import TlsTransport
from licraft.api.protocol import ConnectionLimits
from licraft.provisioning.certificate_authority import create_ca, issue_certificate
from licraft.schema.problems import Problem

pytestmark = pytest.mark.real_time

ALERT = b"\x15"
"""The type of a TLS record that holds an unencrypted alert."""
VERSIONS = pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])


@pytest.fixture
def tls(tmp_path):
    """A server's certificate files, and a client context that trusts them."""
    now = datetime.now(UTC)
    authority = create_ca("acme", now)
    issued = issue_certificate(authority, "alpha", "127.0.0.1", now, https=True)
    files = tmp_path / "alpha.crt", tmp_path / "alpha.key"
    files[0].write_text(issued.cert)
    files[1].write_text(issued.key)
    trust = ssl.create_default_context(cadata=authority.cert)
    trust.set_ecdh_curve("prime256v1")  # Some machines default to a much slower curve.
    trust.options &= ~ssl.OP_IGNORE_UNEXPECTED_EOF  # Detect a missing close_notify.
    return SimpleNamespace(files=files, trust=trust)


class Client:
    """A TLS client whose encrypted bytes the test sends as it likes."""

    def __init__(self, trust: ssl.SSLContext):
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = trust.wrap_bio(self.incoming, self.outgoing, server_hostname="127.0.0.1")

    def hello(self) -> bytes:
        with suppress(ssl.SSLWantReadError):
            self.tls.do_handshake()
        return self.outgoing.read()

    async def connect(self, port: int) -> Client:
        """Complete the handshake. With TLS 1.3, its last message is not sent yet."""
        self.wire = await RawConnection.to(port)
        while True:
            try:
                self.tls.do_handshake()
            except ssl.SSLWantReadError:
                await self.wire.send(self.outgoing.read())
                await self._receive()
            else:
                return self

    def encrypt(self, data: bytes) -> bytes:
        self.tls.write(data)
        return self.outgoing.read()

    async def read(self) -> bytes:
        """Return a record, or b"" after close_notify. Raise SSLError if the stream just ends."""
        while True:
            try:
                return self.tls.read(65536)
            except ssl.SSLWantReadError:
                await self._receive()
            except ssl.SSLZeroReturnError:
                return b""

    async def _receive(self):
        if data := await asyncio.wait_for(self.wire.reader.read(65536), 20):
            self.incoming.write(data)
        else:
            self.incoming.write_eof()


class Talkative(FakeLicenseServer):
    parts = 0

    async def _events(self, last):
        while True:
            self.parts += 1
            yield b"x" * 100_000


@VERSIONS
async def test_the_last_response_is_followed_by_close_notify(tls, version):
    tls.trust.maximum_version = version
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        await client.wire.send(client.encrypt(checkout(headers=("Connection: close",))))
        assert (await client.read()).startswith(b"HTTP/1.1 201")
        assert await client.read() == b""
        assert client.tls.session.has_ticket


async def test_records_may_arrive_in_single_bytes(tls):
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        for byte in client.encrypt(checkout()[:9]) + client.encrypt(checkout()[9:]):
            await client.wire.send(bytes([byte]))
            await asyncio.sleep(0)
        assert (await client.read()).startswith(b"HTTP/1.1 201")


@VERSIONS
@pytest.mark.parametrize("how", ["close_notify", "half-close"])
async def test_a_client_that_stops_sending_ends_its_waiting_request(tls, version, how):
    tls.trust.maximum_version = version
    service = FakeLicenseServer()
    async with serving(service, tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        await client.wire.send(client.encrypt(checkout("wait")))
        await until(lambda: service.waiting)
        if how == "close_notify":
            with suppress(ssl.SSLWantReadError):
                client.tls.unwrap()
            await client.wire.send(client.outgoing.read())
        else:
            client.wire.writer.write_eof()
        assert await client.read() == b""
        await until(service.waiting[0].cancelled)


async def test_a_request_is_processed_if_the_client_leaves_right_after_it(tls):
    service = FakeLicenseServer()
    async with serving(service, tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        client.tls.write(checkout())
        with suppress(ssl.SSLWantReadError):
            client.tls.unwrap()
        client.wire.writer.write(client.outgoing.read())
        client.wire.close()
        await until(lambda: service.calls == 1)


async def test_a_corrupt_record_gets_an_alert_and_is_not_processed(tls, caplog):
    service = FakeLicenseServer()
    async with serving(service, tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        records = client.encrypt(checkout())
        await client.wire.send(records[:-1] + bytes([records[-1] ^ 1]))
        with pytest.raises(ssl.SSLError, match="BAD_RECORD_MAC"):
            await client.read()
        await until(lambda: not server._open_connections())
    assert service.calls == 0
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize(
    ("head", "expected"),
    [
        ("GET /?a=1 HTTP/1.1\r\nAccept: text/html", "307 .*location: https://office:7700/\\?a=1\r"),
        ("GET /v1/pool HTTP/1.1\r\nAccept: */*", "421 .*expects HTTPS: use https://office:7700,"),
        ("POST / HTTP/1.1\r\nAccept: text/html\r\nContent-Length: 2", "421 "),
    ],
)
async def test_plain_http_is_redirected_or_explained(tls, head, expected, caplog):
    service = FakeLicenseServer()
    async with serving(service, tls=tls.files) as server:
        wire = await RawConnection.to(server.port)
        for part in (head[:1], head[1:], "\r\nHost: office:7700\r\n\r\n", "{}"):
            await wire.send(part.encode())
            await asyncio.sleep(0)
        assert re.match(f"(?s)HTTP/1.1 {expected}", (await wire.closed()).decode())
    assert service.calls == 0
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


async def test_a_failed_handshake_gets_an_alert(tls):
    tls.trust.maximum_version = ssl.TLSVersion.TLSv1_2
    tls.trust.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")  # The server's key is not an RSA key.
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(Client(tls.trust).hello())
        assert (await wire.closed()).startswith(ALERT)


async def test_only_an_unfinished_handshake_times_out(tls):
    limits = ConnectionLimits(handshake_s=3600, sweep_s=0.05)
    async with serving(FakeLicenseServer(), tls=tls.files, limits=limits) as server:
        done = await RawConnection.to(server.port, ssl=tls.trust)
        await done.send(checkout())
        await done.answer()
        unfinished = await Client(tls.trust).connect(server.port)
        server._handshakes.abort_overdue(asyncio.get_running_loop().time() + 3601)
        assert await unfinished.wire.closed() == b""
        await done.send(checkout())
        assert (await done.answer()).status == 201


async def test_unfinished_handshakes_count_toward_the_limit_and_are_evicted(tls):
    limits = ConnectionLimits(connections=1, handshake_s=3600)
    async with serving(FakeLicenseServer(), tls=tls.files, limits=limits) as server:
        unfinished = await Client(tls.trust).connect(server.port)
        idle = await Client(tls.trust).connect(server.port)
        assert await unfinished.wire.closed() == b""
        await idle.wire.send(idle.encrypt(checkout()))
        assert (await idle.read()).startswith(b"HTTP/1.1 201")
        await RawConnection.to(server.port, ssl=tls.trust)
        assert await idle.read() == b""


async def test_a_stream_goes_at_the_pace_of_its_reader(tls):
    service = Talkative()
    async with serving(service, tls=tls.files) as server:
        wire = await RawConnection.to(server.port, ssl=tls.trust, limit=1024)
        await wire.send(request("GET", "/v1/events"))
        (connection,) = server._open_connections()
        await until(lambda: connection._stalled_since is not None)
        assert connection.transport.get_write_buffer_size() < 300_000
        await wire.answer()
        chunk = b"186a0\r\n" + b"x" * 100_000 + b"\r\n"
        for _ in range(service.parts + 2):
            assert await wire.reader.readexactly(len(chunk)) == chunk
        wire.writer.transport.abort()
        await until(lambda: not server._shared.tasks)


async def test_a_client_that_does_not_read_is_cut_off_without_close_notify(tls):
    service = Talkative()
    limits = ConnectionLimits(stalled_s=0.1, sweep_s=0.05)
    async with serving(service, tls=tls.files, limits=limits) as server:
        client = await Client(tls.trust).connect(server.port)
        await client.wire.send(client.encrypt(request("GET", "/v1/events")))
        await until(lambda: service.parts and not server._open_connections())

        async def read_to_the_end():
            while await client.read():
                pass

        with pytest.raises((ssl.SSLError, ConnectionResetError)):
            await read_to_the_end()


async def test_reading_pauses_behind_a_waiting_request(tls):
    service = FakeLicenseServer()
    async with serving(service, tls=tls.files) as server:
        wire = await RawConnection.to(server.port, ssl=tls.trust)
        upload = request("PUT", "/v1/license", b"#" * 3_000_000)
        sending = asyncio.ensure_future(wire.send(checkout("wait") + upload))
        (connection,) = server._open_connections()
        await until(lambda: not connection.transport._tcp.is_reading())
        assert len(connection._unread) < 1024 * 1024
        service.waiting[0].set_result((404, Problem(404, "unknown_feature", "gone")))
        assert [(await wire.answer()).status for _ in range(2)] == [404, 200]
        assert service.installed == ["#" * 3_000_000]
        await sending


async def test_a_burst_of_handshakes_is_spread_over_loop_iterations(tls):
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        with ExitStack() as stack:
            address = "127.0.0.1", server.port
            clients = [stack.enter_context(socket.create_connection(address)) for _ in range(100)]
            await until(lambda: len(server._open_connections()) == len(clients))
            hello = Client(tls.trust).hello()
            for client in clients:
                client.sendall(hello)  # The loop is blocked until all are sent.
            answered = [0]
            async with asyncio.timeout(20):
                while answered[-1] < len(clients):
                    await asyncio.sleep(0)
                    answered.append(sum(map(has_data, clients)))
    assert max(after - before for before, after in itertools.pairwise(answered)) <= 48


def has_data(client: socket.socket) -> bool:
    with suppress(BlockingIOError):
        return bool(client.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT))
    return False


async def test_no_handshake_is_computed_for_a_client_that_has_given_up(tls):
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        with socket.create_connection(("127.0.0.1", server.port)) as client:
            client.sendall(Client(tls.trust).hello())
            client.shutdown(socket.SHUT_WR)  # The loop is blocked until here.
            client.setblocking(False)
            assert await asyncio.get_running_loop().sock_recv(client, 1) == b""


async def test_a_closed_connection_is_freed_without_garbage_collection(tls):
    """A server scans its older objects only once an hour."""

    def count_objects() -> int:
        return sum(type(each) in (TlsTransport, RequestParser) for each in gc.get_objects(0))

    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        gc.disable()
        try:
            before = count_objects()
            client = await Client(tls.trust).connect(server.port)
            await client.wire.send(client.encrypt(checkout()))
            await client.read()
            assert count_objects() == before + 2
            client.wire.close()
            await until(lambda: count_objects() == before)
        finally:
            gc.enable()


async def test_a_closing_connection_is_cut_off_if_its_client_does_not_read(tls):
    service = Talkative()
    limits = ConnectionLimits(sweep_s=3600)
    async with serving(service, tls=tls.files, limits=limits) as server:
        wire = await RawConnection.to(server.port, ssl=tls.trust, limit=1024)
        await wire.send(request("GET", "/v1/events"))
        (connection,) = server._open_connections()
        await until(lambda: connection._stalled_since is not None)
        connection.transport.write(bytes(10_000_000))  # More than the kernel's buffers hold.
        connection.transport.close()
        connection.check_timeouts(asyncio.get_running_loop().time() + limits.stalled_s + 1)
        await until(lambda: not server._open_connections())
        wire.writer.transport.abort()


async def test_a_large_request_may_arrive_with_the_last_handshake_message(tls):
    async with serving(FakeLicenseServer(), tls=tls.files) as server:
        client = await Client(tls.trust).connect(server.port)
        await client.wire.send(client.encrypt(request("PUT", "/v1/license", b"#" * 200_000)))
        assert (await client.read()).startswith(b"HTTP/1.1 200")


async def test_an_oversized_handshake_is_not_buffered_until_its_timeout(tls):
    limits = ConnectionLimits(handshake_s=1000)
    hello = b"\x01" + (100_000).to_bytes(3, "big") + bytes(50_000)
    records = [hello[start : start + 10_000] for start in range(0, len(hello), 10_000)]
    async with serving(FakeLicenseServer(), tls=tls.files, limits=limits) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(b"".join(b"\x16\x03\x01" + len(r).to_bytes(2, "big") + r for r in records))
        assert await wire.closed() == b""
