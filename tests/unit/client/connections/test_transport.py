"""One request to one server: whatever the server does, the outcome is a value, not an exception."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from support.network.loopback import free_ports

from licraft.client.network import connecting, transport
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
    tls_context,
)
from licraft.errors import InvalidRequest

pytestmark = pytest.mark.real_time

ROOT = Path(__file__).parents[4]
OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}"
HANG_UP = b""


class Server:
    """Answers each request with the next of some texts, and the later ones with the last.

    Instead of HANG_UP it closes the connection. `requests` are those of each connection.
    """

    def __init__(self, *answers: bytes):
        self.answers = list(answers)
        self.requests: list[list[bytes]] = []
        self.asked: asyncio.Queue[None] = asyncio.Queue()
        self.ended: asyncio.Queue[None] = asyncio.Queue()
        self.url = ""
        self._writers: list[asyncio.StreamWriter] = []

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        self._writers.append(writer)
        received: list[bytes] = []
        self.requests.append(received)
        while data := await reader.read(4096):
            received.append(data)
            self.asked.put_nowait(None)
            answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
            if answer == HANG_UP:
                break
            writer.write(answer)
        self.ended.put_nowait(None)
        writer.close()

    def end_at_once(self):
        """End the connections before the event loop runs again."""
        for writer in self._writers:
            with socket.socket(fileno=os.dup(writer.get_extra_info("socket").fileno())) as wire:
                wire.shutdown(socket.SHUT_RDWR)

    def hang_up(self):
        for writer in self._writers:
            writer.close()


@asynccontextmanager
async def serving(*answers: bytes) -> AsyncIterator[Server]:
    server = Server(*answers)
    listening = await asyncio.start_server(server.serve, "127.0.0.1", 0)
    server.url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
    yield server
    listening.close()
    server.hang_up()


@pytest.fixture(name="client")
def client_fixture():
    times = iter(range(100))
    return Transport(None, None, 60.0, lambda: float(next(times)))


async def get(client: Transport, url: str, **options) -> ReceivedResponse | NoResponse:
    return await client.request("GET", url, "/v1/pool", read_timeout_s=60.0, **options)


@pytest.mark.parametrize(
    ("answer", "detail", "broken"),
    [
        (
            HANG_UP,
            "connection broken: the server has stopped, expects https, or uses this port",
            True,
        ),
        (b"RFB 003.008\n\r\n\r\n", "connection broken: illegal status line", True),
        (OK[:-1], "no answer in time", False),
        (
            b"HTTP/1.1 200 OK\r\ncontent-encoding: br\r\ncontent-length: 0\r\n\r\n",
            "responded with a content encoding that was not requested",
            False,
        ),
    ],
)
async def test_invalid_responses_are_reported(client, answer, detail, broken):
    timeout_s = 0.2 if detail == "no answer in time" else 60.0
    async with serving(answer) as server:
        outcome = await client.request("GET", server.url, "/", read_timeout_s=timeout_s)
    assert isinstance(outcome, NoResponse)
    assert outcome.detail.startswith(detail)
    assert (outcome.may_have_arrived, outcome.broken) == (True, broken)
    assert outcome.late == (detail == "no answer in time")


async def test_request_to_an_unreachable_server_is_known_not_to_have_arrived(client):
    url = f"http://127.0.0.1:{free_ports(1)[0]}"
    assert await get(client, url) == NoResponse(
        url, 0.0, "cannot connect: Connection refused", may_have_arrived=False
    )


@pytest.mark.parametrize("error", [OSError(24, "Too many open files"), RuntimeError("shutdown")])
async def test_os_errors_are_reported_as_no_response(client, monkeypatch, error):
    async def refuse(*_):
        raise error

    monkeypatch.setattr(connecting, "_connect_socket", refuse)
    outcome = await get(client, "http://127.0.0.1:1")
    assert isinstance(outcome, NoResponse)
    assert not outcome.may_have_arrived


async def test_connections_are_used_again(client):
    async with serving(OK) as server:
        for _ in range(3):
            assert isinstance(await get(client, server.url), ReceivedResponse)
        assert [len(requests) for requests in server.requests] == [3]
    await client.close()


async def test_a_connection_that_the_server_has_closed_is_not_used(client):
    """Also by a program that was too busy to see its end."""
    async with serving(OK) as server:
        await get(client, server.url)
        server.end_at_once()
        assert isinstance(await get(client, server.url), ReceivedResponse)
        assert len(server.requests) == 2
    await client.close()


async def test_idle_connections_are_limited_in_number_and_age(client, monkeypatch):
    async with serving(OK) as server, serving(OK) as other:
        await asyncio.gather(*(get(client, server.url) for _ in range(3)))
        monkeypatch.setattr(transport, "KEEPALIVE_CONNECTIONS", 2)
        await get(client, other.url)
        assert len(client._idle._entries) == 2
        monkeypatch.setattr(transport, "KEEPALIVE_S", -1.0)
        await get(client, other.url)
        assert len(other.requests) == 2


@pytest.mark.parametrize("repeat", [True, False])
async def test_a_kept_alive_connection_that_breaks_is_replaced_if_the_call_may_be_repeated(
    client, repeat
):
    async with serving(OK, HANG_UP, OK) as server:
        await get(client, server.url)
        outcome = await get(client, server.url, repeat=repeat)
        assert isinstance(outcome, ReceivedResponse if repeat else NoResponse)
        assert outcome.sent_at == 1.0  # counted from the first sending
    await client.close()


async def test_a_new_connection_that_broke_is_not_tried_again(client):
    """A new connection was not closed for being idle, so the server may be refusing clients."""
    async with serving(HANG_UP) as server:
        outcome = await get(client, server.url, repeat=True)
        assert isinstance(outcome, NoResponse)
        assert outcome.broken
        assert len(server.requests) == 1


@pytest.mark.parametrize("mine", [True, False])
async def test_gate_is_checked_before_the_first_byte_is_sent(client, mine):
    gate = SingleServerLatch()
    if not mine:
        gate.try_claim("http://beta:1")
    async with serving(OK) as server:
        for _ in range(2):
            outcome = await get(client, server.url, gate=gate, repeat=True)
            assert isinstance(outcome, ReceivedResponse) == mine
            assert mine or not outcome.may_have_arrived
        for _ in range(0 if mine else 2):
            await server.ended.get()
        assert [len(requests) for requests in server.requests] == ([2] if mine else [0, 0])
    await client.close()


async def test_a_cancelled_request_closes_its_connection(client):
    async with serving(OK[:-1]) as server:
        asking = asyncio.create_task(get(client, server.url))
        await server.asked.get()
        asking.cancel()
        await server.ended.get()
        assert not client._idle._entries


def test_a_stream_may_last_but_not_be_silent(client):
    """Each part comes well within the time that the whole takes. The test sets the loop's clock."""
    parts: list[bytes] = []
    taken = asyncio.Semaphore(0)
    closed = asyncio.Event()
    now_s = 0.0

    async def take(part: bytes):
        parts.append(part)
        taken.release()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter):
        nonlocal now_s
        await reader.read(4096)
        writer.write(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
        for _ in range(6):
            writer.write(b"1\r\nx\r\n")
            await taken.acquire()
            now_s += 0.1
        now_s += 0.4
        await reader.read()
        writer.close()
        closed.set()

    async def follow():
        asyncio.get_running_loop().time = lambda: now_s
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as listening:
            url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
            outcome = await client.stream(url, "/v1/events", {}, take, quiet_s=0.4)
            await closed.wait()
            return outcome

    outcome = asyncio.run(follow())
    assert isinstance(outcome, NoResponse)
    assert outcome.late
    assert b"".join(parts) == b"x" * 6


async def test_the_system_probes_connections_that_are_silent(client):
    async with serving(OK) as server:
        await get(client, server.url)
        wire = client._idle._entries[0][2].sock
        assert wire.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert wire.getsockopt(6, socket.TCP_KEEPIDLE) == 20
    await client.close()


@pytest.mark.parametrize("token", ["a b", "a\rb", "\u00e4"])
def test_a_token_that_would_break_the_header_is_refused(token):
    with pytest.raises(InvalidRequest) as refused:
        Transport(token, None, 1.0, lambda: 0.0)
    assert token not in str(refused.value)


def test_certificate_authorities_that_cannot_be_read_are_named(tmp_path):
    with pytest.raises(InvalidRequest, match=r"none\.pem"):
        tls_context(tmp_path / "none.pem")
    with pytest.raises(InvalidRequest, match=r"none\.pem"):
        Transport(None, tmp_path / "none.pem", 1.0, lambda: 0.0)
    (tmp_path / "bad.pem").write_text("no certificate")
    with pytest.raises(InvalidRequest, match=r"bad\.pem"):
        tls_context(tmp_path / "bad.pem")


def test_importing_the_client_loads_nothing_of_the_server():
    text = "import licraft.client, sys; print('\\n'.join(sys.modules))"
    loaded = subprocess.run(
        [sys.executable, "-c", text], cwd=ROOT, check=True, capture_output=True, text=True
    ).stdout.split()
    assert "licraft.client" in loaded
    packages = {name.split(".")[1] for name in loaded if name.startswith("licraft.")}
    assert packages == {"client", "core", "errors", "offline", "schema", "system", "util"}
    assert {name for name in loaded if name.startswith("licraft.core.")} == {
        "licraft.core.product_version",
        "licraft.core.seat_counts",
    }
    utilities = {name.split(".")[2] for name in loaded if name.startswith("licraft.util.")}
    assert utilities == {
        *("base64url", "clock", "conventions", "job_environment", "outgoing_tls", "portable"),
        *("pasted_codes", "process_identity", "saved_email", "text_input", "value_parsing"),
    }
    assert [name for name in loaded if name.startswith("licraft.system.")] == ["licraft.system.dns"]
    assert not {"licraft.schema.bookings", "licraft.schema.offline"} & {*loaded}
    # A program whose machine has no offline seat needs only to look whether it has one.
    assert sorted(name for name in loaded if name.startswith("licraft.offline.")) == [
        "licraft.offline.checkout_records",
        "licraft.offline.connection_file",
        "licraft.offline.license_files",
        "licraft.offline.saved_servers",
        "licraft.offline.storage_directory",
    ]
    foreign = {"pysyncobj", "uvicorn", "cryptography", "pydantic", "starlette", "yaml"}
    assert not foreign & {name.split(".")[0] for name in loaded}
