"""Hostile traffic at the peer port is never executed, applied or admitted, and the pool keeps
working.

Three engines run in one process with peer TLS, real files and real sockets, so the tests can count
every applied command. `test_engine_floods.py` tests resource usage under floods.
"""

import asyncio
import itertools
import random
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec
import pytest
from support.network.attackers import (
    AT_ONCE_S,
    CanaryPickle,
    CertificateDirectory,
    caller_context,
    frame,
    frames_of,
    send_until_closed,
)
from support.network.relays import Network
from support.polling import until
from support.real.loopback_engines import NAMES, Pool

from licraft.replication.peer_connection import PeerConnection
from licraft.replication.peer_messages import (
    ANSWER,
    ANSWER_ERROR,
    ASK,
    HELLO,
    MAX_FRAME_BYTES,
    RAFT,
)
from licraft.replication.peer_transport import PeerTransport
from licraft.replication.pysyncobj_engine import EngineConfig

pytestmark = [pytest.mark.gate, pytest.mark.real_time]

ENOUGH_COMMITS = 30

MAX_RESPONSE_BYTES = 4096
"""Enough for a rejection or the server's half of a TLS handshake, but not for pool data."""


@dataclass(slots=True)
class Tap:
    """A recording of the decrypted bytes that peer connections received, and of the admitted
    peers.
    """

    heard: dict[PeerConnection, bytearray] = field(default_factory=dict)
    admitted: list[str] = field(default_factory=list)

    def recording(self, hub: PeerTransport, server: str) -> bytes:
        """Return the first bytes that `server` sent to the transport `hub`."""
        for link, heard in self.heard.items():
            if link._owner is hub and link.server == server:
                return bytes(heard)
        raise AssertionError(f"{hub.server} never heard {server}")


@pytest.fixture
def tap(monkeypatch):
    tap = Tap()
    receive, admit = PeerConnection.data_received, PeerTransport.connection_ready

    def data_received(link: PeerConnection, data: bytes):
        heard = tap.heard.setdefault(link, bytearray())
        if len(heard) < 100_000:
            heard += data
        receive(link, data)

    def connection_ready(peers: PeerTransport, link: PeerConnection, server: str):
        tap.admitted.append(server)
        admit(peers, link, server)

    monkeypatch.setattr(PeerConnection, "data_received", data_received)
    monkeypatch.setattr(PeerTransport, "connection_ready", connection_ready)
    return tap


class SecurePool(Pool):
    """A pool with peer certificates, plus the material that an attacker might have obtained."""

    def __init__(self, directory: Path, tap: Tap):
        super().__init__(directory / "data")
        self.tap = tap
        self.papers = CertificateDirectory(directory / "papers")
        self.others_papers = CertificateDirectory(directory / "others")
        self.program = CanaryPickle(directory / "executed")
        self.session: list[bytes] = []

    def config(self, name: str) -> EngineConfig:
        # A stall of a busy machine must not cause an election, which would be blamed on the attack.
        patient = {"election_timeout_s": (2.0, 3.0), "leader_fallback_s": 2.7}
        return replace(super().config(name), tls=self.papers.of(name), **patient)

    @property
    def port(self) -> int:
        """The peer port of alpha, which the other servers dial."""
        return int(self._members["alpha"].rpartition(":")[2])

    def recording(self, server: str) -> bytes:
        """Return the plaintext that a server sent to alpha: a hello frame, then Raft frames."""
        return self.tap.recording(self.engines["alpha"]._peers, server)

    def hello(self, server: str) -> bytes:
        """Return the hello frame that a server sent to alpha."""
        kind, body = next(frames_of(self.recording(server)))
        assert kind == HELLO
        return frame(kind, body)

    def with_papers_of(self, server: str) -> ssl.SSLContext:
        """Return a client TLS context with a valid pool certificate for `server`."""
        return caller_context(self.papers.of(server))

    async def work(self, over: asyncio.Event) -> int:
        """Commit at each server in turn until `over` is set, and return the number of commits."""
        for number in itertools.count():
            if over.is_set() and number >= ENOUGH_COMMITS:
                return number
            engine = self.engines[list(self.engines)[number % len(self.engines)]]
            await engine.propose(b"work %d" % number, 20.0)
            await asyncio.sleep(0.002)
        raise AssertionError("there are always more numbers")

    @asynccontextmanager
    async def at_work(self) -> AsyncIterator[None]:
        """Keep committing during the block, then check that the term is unchanged and nothing else
        was applied.
        """
        terms = {engine.status().term for engine in self.engines.values()}
        counts = {machine.count for machine in self.machines.values()}
        over = asyncio.Event()
        work = asyncio.create_task(self.work(over))
        try:
            yield
        finally:
            over.set()
            commits = await work
        await self.same_everywhere()
        assert not self.program.was_executed()
        assert {engine.status().term for engine in self.engines.values()} == terms
        (count,) = counts
        assert {m.count for m in self.machines.values()} == {count + commits}


@asynccontextmanager
async def secure_pool(directory: Path, tap: Tap) -> AsyncIterator[SecurePool]:
    """Yield a fully connected pool that has already committed some commands."""
    pool = SecurePool(directory, tap)
    async with pool:
        await pool.elected()
        await until(lambda: all(len(e.status().connected) == 2 for e in pool.engines.values()))
        for name in NAMES:
            await pool.commit(name, b"before")
        await pool.same_everywhere()
        yield pool


# Attackers outside the pool.

Attack = Callable[[SecurePool], Awaitable[list[bytes]]]
"""A function that attacks a pool and returns the response to each attempt."""


async def random_bytes(pool: SecurePool) -> list[bytes]:
    rng = random.Random(1)
    lengths = [1, 5, 100, 1024, 20_000, 300_000] * 5
    return await asyncio.gather(
        *(send_until_closed(pool.port, [rng.randbytes(n)]) for n in lengths)
    )


async def plain_text(pool: SecurePool) -> list[bytes]:
    # The second item is real peer traffic, but unencrypted.
    said = [b"GET / HTTP/1.1\r\nHost: alpha\r\n\r\n", pool.recording("beta"), b"\n" * 5000]
    return [await send_until_closed(pool.port, [text]) for text in said]


async def broken_tls(pool: SecurePool) -> list[bytes]:
    """Send TLS records with excessive lengths, alerts, and a truncated ClientHello followed by
    garbage.
    """
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    greeting = pool.with_papers_of("beta").wrap_bio(incoming, outgoing)
    with pytest.raises(ssl.SSLWantReadError):
        greeting.do_handshake()
    hello = outgoing.read()
    said = [
        b"\x16\x03\x01\xff\xff" + bytes(70_000),
        b"\x15\x03\x03\x00\x02\x01\x00" * 100,
        hello + b"\x17\x03\x03\x40\x00" + bytes(0x4000),
        hello[: len(hello) // 2] + bytes(1000),
        hello * 20,
    ]
    return [await send_until_closed(pool.port, [text]) for text in said]


def callers(*names: str) -> Attack:
    """Return an attack that replays recorded peer traffic with invalid credentials."""

    async def attack(pool: SecurePool) -> list[bytes]:
        contexts = {
            "no certificate": caller_context(None),
            "another authority": caller_context(pool.others_papers.of("beta")),
            "expired": caller_context(pool.papers.of("beta", expired=True)),
            "tls 1.2": caller_context(pool.papers.of("beta"), newest=ssl.TLSVersion.TLSv1_2),
            "another member": caller_context(pool.papers.of("gamma")),
            "no member": caller_context(pool.papers.of("delta")),
        }
        said = pool.recording("beta")
        return [await send_until_closed(pool.port, [said], contexts[name]) for name in names]

    return attack


@pytest.mark.parametrize(
    "attack",
    [
        random_bytes,
        plain_text,
        broken_tls,
        callers("no certificate", "another authority", "expired"),
        callers("tls 1.2"),
        callers("another member", "no member"),
    ],
    ids=["random bytes", "plain text", "broken TLS", "bad papers", "TLS 1.2", "another name"],
)
async def test_outsider_gets_no_hello_and_changes_nothing(tmp_path, tap, attack):
    async with secure_pool(tmp_path, tap) as pool:
        admitted = list(tap.admitted)
        async with pool.at_work():
            for answer in await attack(pool):
                assert not _is_hello(answer)
                assert len(answer) < MAX_RESPONSE_BYTES
        assert tap.admitted == admitted
        assert all(len(e.status().connected) == 2 for e in pool.engines.values())


def _is_hello(answer: bytes) -> bool:
    return any(kind == HELLO for kind, _ in frames_of(answer))


async def test_valid_certificate_gets_a_hello(tmp_path, tap):
    """A control for the tests above: a caller with a valid certificate is admitted."""

    async with secure_pool(tmp_path, tap) as pool:
        pool.kill("gamma")
        said = pool.hello("gamma") + frame(0xEE, b"")
        answer = await send_until_closed(pool.port, [said], pool.with_papers_of("gamma"))
        assert _is_hello(answer)
        assert tap.admitted[-1] == "gamma"


async def test_recorded_session_cannot_be_replayed(tmp_path, tap):
    """Replay a server's whole encrypted stream, as an eavesdropper would have captured it."""

    with Network(*NAMES) as network:
        pool = SecurePool(tmp_path, tap)
        async with pool:
            await pool.elected()
            direct = pool._members["alpha"]
            await pool.stop("beta")
            relayed = await asyncio.to_thread(network.relay, "alpha", pool.port, lambda _: "beta")
            pool._members["alpha"] = f"127.0.0.1:{relayed}"
            await pool.start("beta")
            pool._members["alpha"] = direct
            await pool.commit("beta", b"recorded")
            await pool.same_everywhere()
            await until(lambda: all(len(e.status().connected) == 2 for e in pool.engines.values()))
            recorded = list(network.recording("beta", "alpha"))
            assert sum(map(len, recorded)) > 1000
            admitted = list(tap.admitted)
            async with pool.at_work():
                for said in (recorded, [b"".join(recorded)], recorded[:1] * 2 + recorded[1:]):
                    await send_until_closed(pool.port, said)
            assert tap.admitted == admitted


# Attackers with a member's stolen certificate and key.


def nested(levels: int) -> bytes:
    """Return msgpack arrays nested `levels` deep."""
    return b"\x91" * levels + b"\xc0"


def tagged(kind: int, body: bytes) -> bytes:
    """Return a Raft message with a valid type and an arbitrary body."""
    return msgspec.msgpack.encode([kind, 1])[:2] + body


BOMBS = {
    "nested": nested(200_000),
    "nested in a message": tagged(1, nested(100_000)),
    "a list of 4 thousand million": tagged(1, b"\xdd\xff\xff\xff\xff"),
    "bytes of 4 GB": tagged(9, b"\xc6\xff\xff\xff\xff"),
    "many entries": msgspec.msgpack.encode([1, 9, 1, 0, 0, 0, [[b"\x00", 1, 1]] * 300_000]),
    "a map": msgspec.msgpack.encode({str(n): n for n in range(200_000)}),
    "a long number": msgspec.msgpack.encode([1, 2**64 - 1, 1, 0, 0, 0, []]),
    "not text": b"\xa4\xff\xfe\xfd\xfc",
    "nothing": b"",
}


async def send_as_gamma(pool: SecurePool, *frames: bytes) -> list[bytes]:
    """Send each frame on its own connection, with gamma's certificate.

    The server must close each connection because of its content, not because of an idle timeout.
    """
    tls = pool.with_papers_of("gamma")
    return [await send_until_closed(pool.port, [one], tls, within_s=AT_ONCE_S) for one in frames]


@pytest.mark.parametrize("case", ["kinds", "lengths", "bombs", "programs", "another pool"])
async def test_no_frame_is_accepted_before_a_valid_hello(tmp_path, tap, case):
    async with secure_pool(tmp_path, tap) as pool:
        # Followers send Raft frames only to the leader.
        others = b"".join(map(pool.recording, ("beta", "gamma")))
        raft = next(body for kind, body in frames_of(others) if kind == RAFT)
        hello = pool.hello("gamma")
        frames = {
            # Each frame kind, with a body that is valid in a Raft frame.
            "kinds": [frame(kind, raft) for kind in [*range(1, 20), 255]],
            "lengths": [
                length.to_bytes(4, "big") + bytes(2000)
                for length in (0, 1026, 0xFFFF, MAX_FRAME_BYTES, 2**31 - 1, 2**32 - 1)
            ],
            "bombs": [frame(HELLO, bomb[:1000]) for bomb in BOMBS.values()],
            "programs": [frame(kind, pool.program.bytes_) for kind in (HELLO, RAFT, ASK)],
            "another pool": [
                hello.replace(b"\xa4pool", b"\xa4loop"),
                hello.replace(b"\xa5alpha", b"\xa5omega"),
                hello.replace(b"\xa5gamma", b"\xa5alpha"),
            ],
        }[case]
        assert hello not in frames
        admitted = list(tap.admitted)
        async with pool.at_work():
            for answer in await send_as_gamma(pool, *frames):
                assert not _is_hello(answer)
        assert tap.admitted == admitted
        assert all(len(e.status().connected) == 2 for e in pool.engines.values())


@pytest.mark.parametrize("case", ["lengths", "bombs", "programs"])
async def test_invalid_frame_from_a_member_closes_its_connection(tmp_path, tap, case):
    async with secure_pool(tmp_path, tap) as pool:
        hello, program = pool.hello("gamma"), pool.program.bytes_
        pool.kill("gamma")
        frames = {
            "lengths": [
                length.to_bytes(4, "big") + bytes(2000)
                for length in (0, MAX_FRAME_BYTES + 1, 2**31 - 1, 2**32 - 1)
            ],
            "bombs": [frame(RAFT, bomb) for bomb in BOMBS.values()],
            "programs": [
                frame(RAFT, program),
                # An RPC frame may contain any bytes, so add an invalid frame.
                frame(ASK, bytes(8) + program) + frame(0xEE, b""),
                frame(ANSWER, bytes(8) + program) + frame(0xEE, b""),
                frame(ANSWER_ERROR, bytes(8) + program) + frame(0xEE, b""),
                # A forwarded command, and an entry, of a type that PySyncObj unpickles.
                *(
                    frame(RAFT, msgspec.msgpack.encode([9, bytes([kind]) + program, 1]))
                    for kind in (2, 3, 5, 255)
                ),
                *(
                    frame(
                        RAFT,
                        msgspec.msgpack.encode(
                            [1, 1, 1, 9, 0, 0, [[bytes([kind]) + program, 1, 1]]]
                        ),
                    )
                    for kind in (2, 3, 5, 255)
                ),
            ],
        }[case]
        async with pool.at_work():
            for answer in await send_as_gamma(pool, *(hello + one for one in frames)):
                assert _is_hello(answer), "the connection was not admitted"
        # The real member reconnects and catches up.
        await pool.start("gamma")
        await until(lambda: "gamma" in pool.engines["alpha"].status().connected, 20.0)
        await pool.same_everywhere()
