"""The HTTP server handles the less common forms of HTTP/1.x as RFC 9110 and RFC 9112 require."""

import asyncio
import json

import pytest
from integration.helpers.api_fakes import (
    ADMIN,
    TOKENS,
    FakeLicenseServer,
    RawConnection,
    checkout,
    feature_view,
    request,
    run,
    serving,
)
from support.polling import until

from licraft.api.protocol import ConnectionLimits
from licraft.schema.features import FeatureList

pytestmark = pytest.mark.real_time

EXPECT = ("Expect: 100-continue",)


class SlowServer(FakeLicenseServer):
    """A fake server that delays queue responses and the second half of each stream until `proceed`
    is set.
    """

    def __init__(self):
        super().__init__()
        self.started, self.proceed = asyncio.Event(), asyncio.Event()

    async def queue(self, feature, id, limit):
        self.started.set()
        await self.proceed.wait()
        return await super().queue(feature, id, limit)

    async def _events(self, last):
        yield b"first\n"
        self.started.set()
        await self.proceed.wait()
        yield b"second\n"


def http_1_0(data):
    return data.replace(b"HTTP/1.1", b"HTTP/1.0")


async def response_to(data, service=None):
    async with serving(service or FakeLicenseServer()) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(data)
        return await wire.answer()


@pytest.mark.parametrize(
    ("path", "token", "size", "status"),
    [
        ("/v1/authorizations", "wrong", 17, 401),
        ("/v1/nothing", ADMIN, 17, 404),
        ("/v1/authorizations", ADMIN, 300_000, 413),
    ],
)
async def test_a_refusal_before_100_continue_closes_the_connection(path, token, size, status):
    """Otherwise the client's next request would be read as the body that it never sent."""
    head = request("POST", path, b" " * size, token=token, headers=EXPECT)[:-size]
    async with serving(FakeLicenseServer(), tokens=TOKENS) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(head)
        refusal = await wire.answer()
        assert (refusal.status, refusal.headers["connection"]) == (status, "close")
        assert await wire.closed() == b""


def test_a_client_that_is_still_sending_can_read_its_408():
    async def scenario():
        limits = ConnectionLimits(receive_s=0.1)
        async with serving(FakeLicenseServer(), limits=limits) as server:
            wire = await RawConnection.to(server.port)
            await wire.send(request("PUT", "/v1/license", b"a" * 1000)[:-990])
            await until(lambda: server._open_connections())
            (connection,) = server._open_connections()
            await until(connection._is_receiving_request)
            connection.check_timeouts(asyncio.get_running_loop().time() + 1)
            for _ in range(10):
                await wire.send(b"a")  # Raises once a closed socket has answered with a reset.
                await asyncio.sleep(0.005)
            timeout = await wire.answer()
            assert (timeout.status, timeout.headers["connection"]) == (408, "close")
            assert "still incomplete" in json.loads(timeout.body)["detail"]
            await until(lambda: connection.check_timeouts(1e12) or not server._open_connections())
            wire.close()

    run(scenario())


@pytest.mark.parametrize(("elapsed_s", "status"), [(16, 200), (90, 408)])
async def test_a_large_upload_gets_more_time(elapsed_s, status):
    """2 MB take 16 s at 1 Mbit/s."""
    async with serving(FakeLicenseServer(), tokens=TOKENS) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(request("PUT", "/v1/license", b"a" * 2_000_001, token=ADMIN)[:-1])
        await until(lambda: server._open_connections())
        (connection,) = server._open_connections()
        await until(lambda: [len(each.body) for each in connection._requests] == [2_000_000])
        connection.check_timeouts(connection._receiving_since + elapsed_s)
        await wire.send(b"a")
        assert (await wire.answer()).status == status


@pytest.mark.parametrize("path", ["/v1/queue", "/v1/usage"])
def test_a_client_that_half_closes_gets_its_document(path):
    """`nc -N` and `socat` close their sending side after the request."""

    async def scenario():
        service = SlowServer()
        async with serving(service) as server:
            wire = await RawConnection.to(server.port)
            await wire.send(request("GET", path))
            wire.writer.write_eof()
            await service.started.wait()
            await until(lambda: all(each._half_closed for each in server._open_connections()))
            service.proceed.set()
            received = await wire.closed()
            wire.close()
        assert received.startswith(b"HTTP/1.1 200")
        assert received.endswith((b"}", b"second\n\r\n0\r\n\r\n"))

    run(scenario())


@pytest.mark.parametrize(
    "sent",
    [
        request("GET", "/v1/events"),
        checkout("wait"),
        request("GET", "/v1/queue") + checkout("wait"),
    ],
    ids=["events", "waiting", "waiting behind a document"],
)
async def test_half_close_cancels_waiting_checkouts_and_event_streams(sent):
    service = FakeLicenseServer() if sent.count(b"HTTP/1.1") > 1 else SlowServer()
    async with serving(service) as server:
        wire = await RawConnection.to(server.port)
        await wire.send(sent)
        wire.writer.write_eof()
        await wire.closed()
        await until(lambda: not server._shared.tasks)
        assert all(waiting.cancelled() for waiting in service.waiting)


async def test_http_1_0_gets_no_100_continue():
    assert (await response_to(http_1_0(checkout(headers=EXPECT)))).status == 201


def test_http_1_0_gets_a_stream_without_chunks():
    async def scenario():
        service = SlowServer()
        service.proceed.set()
        async with serving(service) as server:
            wire = await RawConnection.to(server.port)
            await wire.send(http_1_0(request("GET", "/v1/usage")))
            assert "transfer-encoding" not in (await wire.answer()).headers
            assert await wire.reader.read() == b"first\nsecond\n"
            wire.close()

    run(scenario())


def test_a_broken_stream_does_not_look_complete_to_http_1_0():
    async def scenario():
        service = SlowServer()
        async with serving(service) as server:
            wire = await RawConnection.to(server.port)
            await wire.send(http_1_0(request("GET", "/v1/usage")))
            await wire.reader.readuntil(b"first\n")
            server._open_connections()[0].transport.abort()
            with pytest.raises(ConnectionResetError):
                await wire.reader.read()
            wire.close()

    run(scenario())


@pytest.mark.parametrize(
    ("hosts", "status"),
    [
        (b"Host: localhost\r\nHost: 127.0.0.1\r\n", 400),
        # Clients and health checks that send these have always been served.
        (b"Host: localhost\r\nHost: localhost \r\n", 200),
        (b"", 200),
    ],
)
async def test_only_contradictory_host_headers_are_refused(hosts, status):
    assert (await response_to(b"GET /healthz HTTP/1.1\r\n%b\r\n" % hosts)).status == status


async def test_an_absolute_url_without_a_path_means_the_root():
    root = await response_to(request("GET", "/"))
    assert (await response_to(request("GET", "http://localhost"))).comparable() == root.comparable()


@pytest.mark.parametrize("url", ["/v1/authorizations?user=müller", "/v1/features/größe"])
async def test_a_url_that_is_not_encoded_gets_a_hint(url):
    refusal = await response_to(request("GET", url))
    assert refusal.status == 400
    assert "percent-encode" in json.loads(refusal.body)["detail"]


@pytest.mark.parametrize("path", ["/v1/features", "/v1/usage"])
@pytest.mark.parametrize("headers", [(), ("Accept-Encoding: gzip",)])
async def test_compressible_response_always_has_a_vary_header(path, headers):
    service = FakeLicenseServer()
    service.list_features = lambda: FeatureList([feature_view(f"f{n}") for n in range(10)])
    response = await response_to(request("GET", path, headers=headers), service)
    assert response.headers["vary"] == "accept-encoding"
