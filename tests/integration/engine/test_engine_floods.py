"""Real servers keep working, with bounded resources, when their peer port is flooded."""

import itertools
import resource
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import msgspec
import pytest
from integration.helpers.connection_floods import (
    ConnectionFlood,
    DataFlood,
    PeakUsage,
    flooding,
    measured,
    repeat_handshakes,
)
from support.network.attackers import CertificateDirectory, caller_context, frame
from support.network.loopback import free_ports
from support.real.processes import ServerPool, wait_for

from licraft.core import state_version
from licraft.core.codec import encode_entry
from licraft.core.log.commands import LogEntry, PromoteServer
from licraft.replication.peer_listener import MAX_HANDSHAKES
from licraft.replication.peer_messages import ASK, PING, RAFT
from licraft.replication.peer_transport import MAX_UNIDENTIFIED, PeerCredentials

pytestmark = pytest.mark.gate

CROWD = 1000
MAX_SHOUT_MB = 150
MAX_PROPOSED_MB = 64
MIN_COMMITS = 5


@pytest.fixture(scope="module")
def calm(tmp_path_factory):
    """A pool of three with the default lease, and with leadership handback turned off."""
    pool = ServerPool(tmp_path_factory.mktemp("calm") / "pool", lease_s=3.0, ttl_s=12.0)
    pool.environ["LICRAFT_LEADER_HANDBACK"] = "false"
    try:
        pool.start()
        pool.wait_ready()
        pool.install({"cad": 100})
        yield pool
    finally:
        # Shown beside a failure only.
        print(pool.logs())
        pool.close()


@pytest.fixture(autouse=True)
def room_for_a_crowd():
    """Raise the test's file descriptor limit, so that the limit does not protect the server."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 4 * CROWD
    if hard != resource.RLIM_INFINITY and hard < wanted:
        pytest.skip(f"at most {hard} descriptors here")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


class CommitLoad:
    """Background load that commits at each server in turn. Every commit must succeed."""

    def __init__(self, pool: ServerPool, *names: str):
        self._pool = pool
        self._names = names
        self.commits = 0

    def go_on(self, over: threading.Event):
        """Commit until the event is set. Raise AssertionError if a commit fails."""
        sequence = self._pool.get(self._names[0], "/v1/license")["sequence"]
        for number in itertools.count():
            if over.wait(0.005):
                return
            name = self._names[number % len(self._names)]
            sequence += 1
            text = self._pool.license_text({"cad": 100 + number % 7}, sequence=sequence)
            answer = self._pool.ask(name, "PUT", "/v1/license", content=text.encode())
            assert answer.status == 200, answer
            self.commits += 1

    def sustain_for(self, seconds: float):
        """Keep the load running for at least `seconds`, and until several more commits succeed."""
        enough = self.commits + MIN_COMMITS
        time.sleep(seconds)
        wait_for(lambda: self.commits >= enough, 30, "commits succeed under load")


def try_commit(pool: ServerPool, name: str) -> bool:
    """Return whether a server commits a license file on the first attempt."""
    now = pool.get(name, "/v1/license")
    if now.status != 200:
        return False
    text = pool.license_text({"cad": 100}, sequence=now["sequence"] + 1)
    return pool.ask(name, "PUT", "/v1/license", content=text.encode()).status == 200


@contextmanager
def commit_load(pool: ServerPool, *names: str) -> Iterator[CommitLoad]:
    """Commit at the named servers (default: all) during the block, and assert no election."""
    running = [name for name in pool.names if pool.running(name)]
    terms = {pool.get(name, "/v1/pool")["term"] for name in running}
    leader = pool.leader()
    over = threading.Event()
    work = CommitLoad(pool, *(names or pool.names))
    with ThreadPoolExecutor(1) as worker:
        working = worker.submit(work.go_on, over)
        try:
            yield work
        finally:
            over.set()
            working.result(30)
    assert {pool.get(name, "/v1/pool")["term"] for name in running} == terms
    assert pool.leader() == leader


def print_costs(what: str, costs: PeakUsage):
    print(f"{what}: {costs.grown_mb:.1f} MB and {costs.grown_descriptors} descriptors more")


def restart(pool: ServerPool, name: str):
    """Kill a server and start it again; wait until it may grant."""
    pool.kill(name)
    pool.start(name)
    pool.wait_ready(name)


@pytest.mark.soak
def test_idle_and_slow_connections_use_bounded_resources(calm):
    pool = calm
    leader, (_, last) = pool.leader(), pool.followers()
    port = pool.planned[leader].peer_port
    crowds = [
        ConnectionFlood(port, CROWD // 2, b""),
        # A 16 KB TLS record that never completes.
        ConnectionFlood(port, CROWD // 4, b"\x16\x03\x01\x40\x00\x01", murmur=b"\x00" * 16),
        ConnectionFlood(port, CROWD // 4, b"GET / HTTP/1.1\r\n", murmur=b"a"),
    ]
    others = [name for name in pool.names if name != last]
    with measured(pool, leader) as costs, commit_load(pool, *others) as work, flooding(*crowds):
        wait_for(lambda: sum(c.came for c in crowds) > 2 * CROWD, 20, "they come again")
        restart(pool, last)
        # Longer than the time that a handshake may take.
        work.sustain_for(3.0)
    print_costs(f"{sum(crowd.came for crowd in crowds)} connections", costs)
    assert sum(crowd.at_once for crowd in crowds) > CROWD // 2
    assert costs.grown_mb < 32
    assert costs.grown_descriptors < MAX_HANDSHAKES + MAX_UNIDENTIFIED + 20
    wait_for(lambda: pool.ready(last), 20, f"{last} is ready")


@pytest.mark.soak
def test_failing_handshakes_do_not_stall_a_server(calm, tmp_path):
    pool = calm
    leader, (_, last) = pool.leader(), pool.followers()
    stranger = caller_context(CertificateDirectory(tmp_path / "others").of(last))
    times = 0
    with (
        measured(pool, leader) as costs,
        commit_load(pool) as work,
        ThreadPoolExecutor(4) as attackers,
    ):
        port = pool.planned[leader].peer_port
        while times <= 100:  # A slow machine needs more than one round.
            over = threading.Event()
            knocking = [attackers.submit(repeat_handshakes, port, stranger, over) for _ in range(4)]
            try:
                work.sustain_for(4.0)
            finally:
                over.set()
            times += sum(attempt.result(30) for attempt in knocking)
    print_costs(f"{times} handshakes", costs)
    assert costs.grown_mb < 16
    assert costs.grown_descriptors < MAX_HANDSHAKES + MAX_UNIDENTIFIED + 20


# A member's certificate and key have been stolen, and are used to flood the leader.


def peer_credentials(pool: ServerPool, name: str) -> PeerCredentials:
    folder = pool.directory
    return PeerCredentials(folder / "ca.crt", folder / f"{name}.crt", folder / f"{name}.key")


def capture_hello(pool: ServerPool, server: str, target: str) -> bytes:
    """Capture the hello frame that `server` sends to `target`, by listening with `target`'s
    credentials.

    `server` starts with an empty data directory, so that it uses the addresses in its
    configuration.
    """
    config = pool.directory / f"{server}.yaml"
    text = config.read_text(encoding="utf-8")
    (port,) = free_ports(1)
    true = f"127.0.0.1:{pool.planned[target].peer_port}"
    config.write_text(text.replace(true, f"127.0.0.1:{port}"), encoding="utf-8")
    assert pool.licraft("pool", "allow-empty", "--yes").returncode == 0
    pool.environ["LICRAFT_DATA_DIR"] = str(pool.directory / "data" / "empty")
    try:
        with socket.create_server(("127.0.0.1", port)) as listener:
            listener.settimeout(20)
            pool.start(server)
            context = peer_credentials(pool, target).create_ssl_context(accepts=True)
            heard = b""
            for _ in range(10):  # On a busy machine, the server may give up and dial again.
                with suppress(ssl.SSLError, ConnectionError), listener.accept()[0] as sock:
                    sock.settimeout(20)
                    with context.wrap_socket(sock, server_side=True) as secured:
                        heard = secured.recv(65536)
                if heard:
                    break
    finally:
        pool.stop(server, starting=True)
        del pool.environ["LICRAFT_DATA_DIR"]
        config.write_text(text, encoding="utf-8")
    assert len(heard) == 4 + int.from_bytes(heard[:4], "big")
    return heard


@pytest.fixture(scope="module")
def robbed(calm):
    """A pool whose last follower is down, with that follower's hello frame and TLS credentials."""
    leader, (_, thief) = calm.leader(), calm.followers()
    calm.stop(thief)
    hello = capture_hello(calm, thief, leader)
    yield calm, thief, hello, caller_context(peer_credentials(calm, thief))
    if not calm.running(thief):
        calm.start(thief)
        calm.wait_ready(thief)


def forwarded_frames(entry: LogEntry) -> bytes:
    """Return about 1 MB of frames that forward `entry` from a follower to the leader."""
    command = b"\x00" + encode_entry(entry, state_version.LATEST_STATE_VERSION)
    one = frame(RAFT, msgspec.msgpack.encode([9, command, 1]))
    return one * (1 + 1_000_000 // len(one))


# These have no effect: their serial was used long ago.
SMALL = LogEntry("gamma", 1, 1, (PromoteServer("gamma"),))
LARGE = LogEntry("gamma", 1, 1, (PromoteServer("gamma" * 200_000),))
COMMANDS = {"short": forwarded_frames(SMALL), "long": forwarded_frames(LARGE)}
FLOODS = {
    "pings": frame(PING, b"") * 10_000,
    "questions": frame(ASK, bytes(8) + b"what?") * 5_000,
    "long questions": frame(ASK, bytes(8) + bytes(4_000_000)),
    "frames without an end": (16_000_000).to_bytes(4, "big") + bytes(15_000_000),
}


@pytest.mark.sweep(1)
@pytest.mark.parametrize("what", list(FLOODS))
def test_flood_from_a_member_uses_bounded_memory(robbed, what):
    pool, thief, hello, tls = robbed
    leader = pool.leader()
    pour = DataFlood(pool.planned[leader].peer_port, tls, hello, FLOODS[what])
    others = [name for name in pool.names if name != thief]
    over = threading.Event()
    with (
        measured(pool, leader) as costs,
        commit_load(pool, *others) as work,
        ThreadPoolExecutor(1) as flooder,
    ):
        pouring = flooder.submit(pour.go_on, over)
        try:
            work.sustain_for(4.0)
            wait_for(lambda: pour.poured > 2**20, 30, "a megabyte is sent")
        finally:
            over.set()
        pouring.result(20)
    print_costs(f"{pour.poured / 2**20:.0f} MB of {what}, admitted {pour.admitted} times", costs)
    assert pour.admitted > 0
    assert costs.grown_mb < MAX_SHOUT_MB


@pytest.mark.parametrize("what", list(COMMANDS))
def test_proposal_flood_from_a_member_does_no_lasting_harm(robbed, what):
    """Any member may propose, and every server must then apply its proposals at that rate.

    The guarantee is therefore weaker: the proposals have only their normal effect (here, none), and
    the pool recovers when the flood ends.
    """
    pool, thief, hello, tls = robbed
    leader = pool.leader()
    others = [name for name in pool.names if name != thief]
    pour = DataFlood(
        pool.planned[leader].peer_port, tls, hello, COMMANDS[what], most=MAX_PROPOSED_MB * 2**20
    )
    over = threading.Event()
    with measured(pool, leader) as costs, ThreadPoolExecutor(1) as flooder:
        pouring = flooder.submit(pour.go_on, over)
        try:
            time.sleep(2.0)
            wait_for(lambda: pour.poured > 2**20, 30, "a megabyte is sent")
        finally:
            over.set()
        pouring.result(20)
        wait_for(lambda: all(try_commit(pool, name) for name in others), 60, "all commit")
    print_costs(f"{pour.poured / 2**20:.0f} MB of {what} commands", costs)
    assert pour.admitted > 0
    # The log, the replication buffers, and the entries that are being applied.
    assert costs.grown_mb < 6 * MAX_PROPOSED_MB
    assert all(pool.running(name) for name in others)
    assert pool.unbalanced(others) == []
