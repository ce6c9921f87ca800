"""The HTTP server limits how much it buffers for one client and how long it waits."""

import asyncio
import json
import socket
from dataclasses import replace

import pytest
from integration.helpers.api_fakes import (
    ADMIN,
    CLIENT,
    TOKENS,
    FakeLicenseServer,
    RawConnection,
    checkout,
    request,
    run,
    serving,
)
from support.polling import until

from licraft.api.protocol import ConnectionLimits
from licraft.schema.fields import MAX_BODY_BYTES, MAX_LICENSE_BYTES
from licraft.schema.problems import Problem

pytestmark = pytest.mark.real_time

A = "/v1/authorizations"
QUICK = ConnectionLimits(
    receive_s=0.2, upload_bytes_per_s=10**6, idle_s=0.4, stalled_s=0.3, sweep_s=0.05, stop_s=0.5
)
CHUNKED = "Transfer-Encoding: chunked"
_PROBLEM = Problem(404, "unknown_feature", "gone")


def _head(method: str, path: str, *lines: str) -> bytes:
    return "\r\n".join([f"{method} {path} HTTP/1.1", "Host: localhost", *lines, "", ""]).encode()


def _chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


async def test_content_length_over_the_limit_is_refused_before_the_body():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(_head("POST", A, f"Content-Length: {MAX_BODY_BYTES + 1}"))
        answer = await wire.answer()
        assert answer.status == 413
        assert json.loads(answer.body)["code"] == "too_large"
        await wire.send(b" " * (MAX_BODY_BYTES + 1))
        await wire.send(checkout())
        assert (await wire.answer()).status == 201
        assert service.calls == 1


async def test_chunked_body_over_the_limit_is_refused_before_it_ends():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(_head("POST", A, CHUNKED))
        for _ in range(MAX_BODY_BYTES // 65536 + 1):
            await wire.send(_chunk(b" " * 65536))
        assert (await wire.answer()).status == 413
        assert service.calls == 0


async def test_license_may_be_larger_than_other_bodies():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        exact = b"#" * MAX_LICENSE_BYTES
        await wire.send(request("PUT", "/v1/license", exact))
        assert (await wire.answer()).status == 200
        assert len(service.installed[0]) == MAX_LICENSE_BYTES
        await wire.send(_head("PUT", "/v1/license", CHUNKED))
        await wire.send(b"".join(_chunk(exact[i : i + 50_000]) for i in range(0, 3145728, 50_000)))
        await wire.send(b"0\r\n\r\n")
        assert (await wire.answer()).status == 200
        await wire.send(request("PUT", "/v1/license", exact + b"#"))
        assert (await wire.answer()).status == 413
        assert len(service.installed) == 2


async def test_endless_body_is_cut_off():
    async with serving(
        FakeLicenseServer(), limits=ConnectionLimits(message_bytes=1024 * 1024)
    ) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(_head("POST", A, CHUNKED))
        chunks = _chunk(b" " * 65536) * 200
        with pytest.raises(ConnectionError):
            await wire.send(chunks)


async def test_chunked_request_is_answered():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(_head("POST", A, CHUNKED))
        for byte in b'{"feature":"cad"}':
            await wire.send(_chunk(bytes([byte])))
        await wire.send(b"0\r\nX-Trailer: 1\r\n\r\n")
        assert (await wire.answer()).status == 201


async def test_body_in_single_bytes_is_answered():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        for byte in checkout():
            await wire.send(bytes([byte]))
            await asyncio.sleep(0)
        assert (await wire.answer()).status == 201


@pytest.mark.parametrize(
    "start",
    [
        _head("POST", A)[:-4] + b"\r\nX-Long: ",
        _head("POST", A)[:-4] + b"\r\nX-Long",
        b"POST /",
        _head("POST", A, CHUNKED) + b"0\r\nX-Trailer: ",
        _head("POST", A, CHUNKED) + b"5;extension=",
    ],
    ids=["value", "name", "url", "trailer", "extension"],
)
async def test_request_head_size_is_limited(start):
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(start)
        try:
            for _ in range(100):
                await wire.send(b"a" * 1024)
                await asyncio.sleep(0)
        except ConnectionError:
            pass
        assert b" 200 " not in await wire.closed()
        assert service.calls == 0


async def test_oversized_headers_get_431():
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(_head("POST", A, "X: " + "a" * 33 * 1024, "Content-Length: 0")[:-4])
        answer = await wire.answer()
        assert answer.status == 431
        assert json.loads(answer.body)["code"] == "too_large"
        assert answer.headers["connection"] == "close"


@pytest.mark.parametrize(
    "half",
    [
        b"PO",
        b"POST /v1/authorizations HTTP/1.1\r\nHo",
        checkout()[:-1],
        _head("POST", A, CHUNKED) + b"5\r\nab",
        _head("PUT", "/v1/license", "Content-Length: 100000") + b"a" * 70_000,
    ],
)
async def test_half_sent_requests_time_out(half):
    service = FakeLicenseServer()
    # Idle connections are not what is tested here.
    async with serving(service, limits=replace(QUICK, idle_s=3600)) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(half)
        assert (await wire.answer()).status == 408
        assert await wire.closed() == b""
        assert service.calls == 0


async def _drip(wire: RawConnection, data: bytes):
    for byte in data:
        await wire.send(bytes([byte]))
        await asyncio.sleep(0.01)


async def test_half_sent_request_times_out_however_slowly_it_drips():
    service = FakeLicenseServer()
    async with serving(service, limits=replace(QUICK, idle_s=3600)) as server:
        wire = await RawConnection.to(server.port)
        with pytest.raises(ConnectionError):
            await _drip(wire, checkout() * 100)
        assert service.calls == 0, "the connection was closed before the first request was complete"


async def test_idle_connections_are_closed_and_busy_ones_are_not():
    service = FakeLicenseServer()
    async with serving(service, limits=QUICK) as server:
        never, once, waits = [await RawConnection.to(server.port) for _ in range(3)]
        await once.send(checkout())
        await waits.send(checkout("wait"))
        assert (await once.answer()).status == 201
        assert await never.closed() == b""
        assert await once.closed() == b""
        await asyncio.sleep(0.6)
        service.waiting[0].set_result((404, _PROBLEM))
        assert (await waits.answer()).status == 404


async def test_idle_timeout_restarts_with_each_request():
    async with serving(FakeLicenseServer(), limits=QUICK) as server:
        wire = await RawConnection.to(server.port)
        for _ in range(8):
            await wire.send(checkout())
            assert (await wire.answer()).status == 201
            await asyncio.sleep(0.15)


async def test_an_idle_connection_frees_its_parser_and_stays_usable():
    async with serving(FakeLicenseServer(), limits=ConnectionLimits(sweep_s=0.01)) as server:
        wire = await RawConnection.to(server.port)
        for _ in range(2):
            await wire.send(request("GET", "/healthz"))
            assert (await wire.answer()).status == 200
            await until(lambda: server._open_connections()[0]._parser is None)


async def test_pipelined_responses_stay_in_order_when_one_request_waits():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(
            checkout("first")
            + checkout("wait")
            + checkout("third")
            + request("GET", "/healthz")
            + checkout("wait")
            + checkout("last")
        )
        assert json.loads((await wire.answer()).body)["feature"] == "first"
        await until(lambda: len(service.waiting) == 1)
        # Requests behind a waiting request have not been started.
        assert [r.feature for r in service.requests] == ["first", "wait"]
        service.waiting[0].set_result((404, _PROBLEM))
        assert (await wire.answer()).status == 404
        assert json.loads((await wire.answer()).body)["feature"] == "third"
        assert json.loads((await wire.answer()).body) == {"alive": True}
        await until(lambda: len(service.waiting) == 2)
        service.waiting[1].set_result((404, _PROBLEM))
        assert (await wire.answer()).status == 404
        assert json.loads((await wire.answer()).body)["feature"] == "last"
        # The connection is still usable.
        await wire.send(checkout())
        assert (await wire.answer()).status == 201


async def test_pipelined_read_ahead_is_limited():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        flood = checkout("wait") + checkout("cad") * 20_000
        sending = asyncio.ensure_future(wire.send(flood))
        await until(lambda: service.waiting)
        (connection,) = server._open_connections()
        await until(lambda: not connection.transport.is_reading())
        in_a_piece = ConnectionLimits().piece_bytes // len(checkout()) + 1
        assert len(connection._requests) <= in_a_piece
        assert len(connection._unread) < 1024 * 1024
        service.waiting[0].set_result((404, _PROBLEM))
        assert (await wire.answer()).status == 404
        for _ in range(20_000):
            assert (await wire.answer()).status == 201
        await sending


async def test_client_that_does_not_read_is_throttled_and_disconnected():
    service = FakeLicenseServer()
    async with serving(service, limits=QUICK) as server:
        wire = await RawConnection.to(server.port, limit=1024)
        await until(server._open_connections)
        (connection,) = server._open_connections()

        async def flood():
            while True:
                await wire.send(checkout() * 100)

        sending = asyncio.ensure_future(flood())
        await until(lambda: not connection.transport.is_reading())
        assert connection.transport.get_write_buffer_size() < 1024 * 1024
        await until(lambda: not server._shared.connections)
        sending.cancel()
        await asyncio.gather(sending, return_exceptions=True)


async def test_stream_applies_backpressure_to_a_slow_reader():
    class Talkative(FakeLicenseServer):
        parts = 0

        async def _events(self, last):
            while True:
                self.parts += 1
                yield b"x" * 65536

    service = Talkative()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port, limit=1024)
        await wire.send(request("GET", "/v1/events"))
        (connection,) = server._open_connections()
        await until(lambda: connection._stalled_since is not None)
        before = 0
        while before < service.parts < 1000:  # The kernel may accept more after the first stall.
            before = service.parts
            await asyncio.sleep(0.1)
        assert service.parts == before < 1000
        await wire.reader.readexactly(65536 * (before + 1))
        assert service.parts > before
        wire.close()
        await until(lambda: not server._shared.tasks)


async def test_busy_stream_stops_when_the_client_disconnects():
    class Talkative(FakeLicenseServer):
        parts = 0

        async def _events(self, last):
            reader.close()
            while self.parts < 10_000:
                self.parts += 1
                yield b"x" * 65536

    service = Talkative()
    async with serving(service) as server:
        reader = socket.create_connection(("127.0.0.1", server.port))
        reader.sendall(request("GET", "/v1/events"))
        await until(lambda: service.parts and not server._shared.tasks)
        assert service.parts < 1000


def test_client_disconnect_cancels_its_waiting_request():
    async def scenario(before: int, behind: bytes):
        service = FakeLicenseServer()
        async with serving(service) as server:
            wire = await RawConnection.to(server.port)
            for _ in range(before):
                await wire.send(checkout("cads"))  # Same length, so the headers are identical.
                await wire.answer()
            await wire.send(checkout("wait") + behind)
            await until(lambda: service.waiting)
            wire.close()
            await until(lambda: service.waiting[0].cancelled())
            await until(lambda: not server._shared.connections and not server._shared.tasks)
            assert service.calls == before + 1

    for before in (0, 1):
        run(scenario(before, b""))
        run(scenario(before, checkout()))


@pytest.mark.parametrize("method", ["POST", "PUT"])
async def test_expect_100_continue(method):
    body = b'{"feature":"cad"}'
    path = A if method == "POST" else "/v1/license"
    token = CLIENT if method == "POST" else ADMIN
    async with serving(FakeLicenseServer(), tokens=TOKENS) as server:
        wire = await RawConnection.to(server.port)
        head = request(
            method, path, body, token=token, headers=("Expect: 100-continue",)
        ).removesuffix(body)
        await wire.send(head)
        assert (await wire.answer()).status == 100
        await wire.send(body)
        assert (await wire.answer()).status == (201 if method == "POST" else 200)

        # An unauthorized client gets 401 without sending the body.
        await wire.send(head.replace(token.encode(), b"wrong"))
        assert (await wire.answer()).status == 401


@pytest.mark.parametrize(
    "data",
    [
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GARBAGE\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /healthz HTTP/1.1\r\nX : y\r\n\r\n",
        b"POST " + A.encode() + b" HTTP/1.1\r\nContent-Length: x\r\n\r\n",
        b"POST " + A.encode() + b" HTTP/1.1\r\nContent-Length: -1\r\n\r\n",
        b"POST " + A.encode() + b" HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
        b"POST " + A.encode() + b" HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        b"POST "
        + A.encode()
        + b" HTTP/1.1\r\nContent-Length: 1\r\n"
        + CHUNKED.encode()
        + b"\r\n\r\n",
        _head("POST", A, CHUNKED) + b"zz\r\n",
        b"GET \xff\xfe HTTP/1.1\r\n\r\n",
        b"GET http://[ HTTP/1.1\r\n\r\n",
    ],
)
async def test_bytes_that_are_not_http_are_refused(data):
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(data)
        answer = await wire.answer()
        assert answer.status == 400
        assert answer.headers["content-type"] == "application/problem+json"
        assert json.loads(answer.body)["code"] == "invalid_request"
        assert await wire.closed() == b""
        assert service.calls == 0
        again = await RawConnection.to(server.port)
        await again.send(checkout())
        assert (await again.answer()).status == 201


async def test_garbage_after_a_waiting_request_does_not_affect_its_response():
    service = FakeLicenseServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(checkout("wait") + b"GARBAGE\r\n\r\n")
        await until(lambda: service.waiting)
        service.waiting[0].set_result((404, _PROBLEM))
        assert (await wire.answer()).status == 404
        assert await wire.closed() == b""


async def test_connection_close_and_http_1_0_disable_keep_alive():
    async with serving(FakeLicenseServer()) as server:
        closing = await RawConnection.to(server.port)
        await closing.send(request("POST", A, b'{"feature":"cad"}', headers=("Connection: close",)))
        answer = await closing.answer()
        assert (answer.status, answer.headers["connection"]) == (201, "close")
        assert await closing.closed() == b""

        old = await RawConnection.to(server.port)
        await old.send(checkout().replace(b"HTTP/1.1", b"HTTP/1.0"))
        assert (await old.answer()).status == 201
        assert await old.closed() == b""


async def test_an_upgrade_is_ignored():
    upgrade = (
        "Connection: Upgrade, HTTP2-Settings",
        "Upgrade: h2c",
        "HTTP2-Settings: AAMAAABk",
    )
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(request("GET", "/healthz", headers=upgrade) + checkout())
        assert (await wire.answer()).status == 200
        assert (await wire.answer()).status == 201
        await wire.send(request("POST", A, b'{"feature":"cad"}', headers=upgrade) + checkout())
        assert (await wire.answer()).status == 201
        assert (await wire.answer()).status == 201


@pytest.mark.parametrize("piece_bytes", [1, 7, 10_000])
async def test_chunked_body_with_an_upgrade_header_is_read(piece_bytes):
    """Java's HttpClient sends such requests for a BodyPublisher without a length."""
    head = (
        f"POST {A} HTTP/1.1\r\nHost: localhost\r\n"
        "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\n"
        "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\nTrailer: Digest\r\n\r\n"
    )
    body = '9\r\n{"feature\r\n8;x=y\r\n":"cad"}\r\n0\r\nDigest: none\r\n\r\n'
    sent = (head + body).encode() + checkout()
    async with serving(FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        for start in range(0, len(sent), piece_bytes):
            await wire.send(sent[start : start + piece_bytes])
        assert [(await wire.answer()).status for _ in range(3)] == [100, 201, 201]
