"""A released server can connect to a current server, because the frames are unchanged.

A frame consists of a length, a kind and a body. The released server is simulated byte by byte.
"""

import asyncio
import hashlib
import random
import time
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest
from support.network.loopback import free_ports

from licraft.errors import PeerUnreachable
from licraft.replication.peer_transport import PeerTransport

HELLO, RAFT, ASK, ANSWER, ANSWER_ERROR, PING, MEMBERS, REFUSED, DISMISSED = range(9)
FOUNDERS = hashlib.sha256(b"alpha\nbeta").hexdigest()

pack = msgspec.msgpack.encode
unpack = msgspec.msgpack.decode


class Released:
    """The released server's side of a connection."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    def say(self, kind: int, body: bytes) -> None:
        """Send a frame."""
        self._writer.write((len(body) + 1).to_bytes(4, "big") + bytes([kind]) + body)

    async def hear(self) -> tuple[int, bytes]:
        """Return the next frame that is not a ping."""
        async with asyncio.timeout(10):
            while True:
                length = int.from_bytes(await self._reader.readexactly(4), "big")
                frame = await self._reader.readexactly(length)
                if frame[0] != PING:
                    return frame[0], frame[1:]

    async def greet(self, server: str = "beta", *more: str, check: bool = False) -> tuple[int, Any]:
        """Send a hello to alpha and return its reply. `more` has the fields added in the second
        release.
        """
        self.say(HELLO, pack([1, 1, "acme", server, FOUNDERS, "alpha", check, None, *more]))
        return await self.hear()


def connected(
    play: Callable[[PeerTransport, Callable[[], Awaitable[Released]]], Awaitable[None]],
) -> None:
    """Run a scenario with a current server, alpha, and a function that connects to it."""

    async def shout(server: str, question: bytes) -> bytes:
        return server.encode() + b": " + question.upper()

    async def program() -> None:
        port, other = free_ports(2)
        addresses = {"alpha": f"127.0.0.1:{port}", "beta": f"127.0.0.1:{other}"}
        alpha = PeerTransport(
            "acme", "alpha", addresses, None, shout, time.monotonic, random.Random(1)
        )
        alpha.on_activity = alpha.flush
        await alpha.start(addresses["alpha"])

        writers: list[asyncio.StreamWriter] = []

        async def connect() -> Released:
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writers.append(writer)
            return Released(reader, writer)

        try:
            await play(alpha, connect)
        finally:
            alpha.destroy()
            for writer in writers:
                writer.close()
            await asyncio.gather(*(w.wait_closed() for w in writers), return_exceptions=True)

    asyncio.run(program())


def test_hello_rpcs_and_raft_messages() -> None:
    async def play(alpha: PeerTransport, connect: Callable[[], Awaitable[Released]]) -> None:
        received: asyncio.Queue[Any] = asyncio.Queue()
        alpha.setOnMessageReceivedCallback(lambda node, said: received.put_nowait((node.id, said)))
        beta = await connect()
        kind, hello = await beta.greet()
        assert kind == HELLO
        assert unpack(hello) == [1, 1, "acme", "alpha", FOUNDERS, "beta", False, None]

        beta.say(PING, b"")
        beta.say(ASK, bytes(7) + b"\x05who?")
        assert await beta.hear() == (ANSWER, bytes(7) + b"\x05beta: WHO?")

        vote = {"type": "request_vote", "term": 9, "last_log_index": 8, "last_log_term": 7}
        beta.say(RAFT, bytes.fromhex("9405090807"))
        assert await asyncio.wait_for(received.get(), 10) == ("beta", vote)

        asking = asyncio.ensure_future(alpha.call_peer("beta", b"and you?", 10))
        kind, question = await beta.hear()
        assert (kind, question[8:]) == (ASK, b"and you?")
        beta.say(ANSWER, question[:8] + b"fine")
        assert await asking == b"fine"
        asking = asyncio.ensure_future(alpha.call_peer("beta", b"and now?", 10))
        _, question = await beta.hear()
        beta.say(ANSWER_ERROR, question[:8] + b"KeyError")
        with pytest.raises(PeerUnreachable, match="KeyError"):
            await asking

        news = [12, [["alpha", "127.0.0.1:1"], ["beta", "127.0.0.1:2"], ["gamma", "127.0.0.1:3"]]]
        beta.say(MEMBERS, pack(news))
        kind, told = await beta.hear()
        assert (kind, unpack(told)) == (MEMBERS, news)
        assert alpha.is_known_peer("gamma")

    connected(play)


def test_a_probe_and_a_rejection() -> None:
    async def play(alpha: PeerTransport, connect: Callable[[], Awaitable[Released]]) -> None:
        alpha.leading_term = lambda: 7
        kind, hello = await (await connect()).greet(check=True)
        assert (kind, unpack(hello)[6:]) == (HELLO, [True, 7])
        kind, reason = await (await connect()).greet("delta")
        assert kind == REFUSED
        assert b"delta" in reason

    connected(play)


def test_a_server_of_the_second_release_identifies_its_pool() -> None:
    async def play(alpha: PeerTransport, connect: Callable[[], Awaitable[Released]]) -> None:
        alpha.pool_key = lambda: "the pool's key"
        alpha.exclusion_reason = lambda server, key: "" if key == "the pool's key" else f"not {key}"
        kind, hello = await (await connect()).greet("beta", "the pool's key")
        assert (kind, unpack(hello)[8:]) == (HELLO, ["the pool's key"])
        kind, hello = await (await connect()).greet("beta", "the pool's key", "beta:7", check=True)
        assert (kind, unpack(hello)[6:9]) == (HELLO, [True, None, "the pool's key"])
        assert await (await connect()).greet("beta", "another") == (DISMISSED, b"not another")
        assert await (await connect()).greet("beta") == (REFUSED, b"not None")

    connected(play)
