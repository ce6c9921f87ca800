"""Connections: replaced, half open, never made, out of descriptors; large commands (S7, L5-L8)."""

import contextlib
import pickle
import random
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pysyncobj.tcp_connection
import pysyncobj.transport
import pytest
from exposed import guarded_exposed, intruder, stock_exposed, stock_frame
from pysyncobj.tcp_connection import CONNECTION_STATE
from stock_bench import GUARDED, StockBench, bench_for, deliver_messages, submit
from support.network.loopback import free_ports
from support.polling import until, wait_for
from sync_bench import Bench

from licraft.replication import peer_transport
from licraft.replication.engine import MAX_COMMAND_BYTES
from licraft.replication.peer_messages import (
    BATCH_BYTES,
    RAFT,
    Message,
    decode_message,
    encode_message,
)
from licraft.replication.peer_transport import PeerTransport

pytestmark = pytest.mark.real_time

FORGED: Message = {"type": "timeout_now", "term": 3}


# A connection that was replaced.


def test_s7_a_replaced_connection_still_delivers():
    (other,) = free_ports(1)
    with (
        contextlib.ExitStack() as closing,
        stock_exposed([other]) as exposed,
        contextlib.ExitStack() as callers,
    ):
        (address,) = exposed.others
        node = exposed.transport._nodeAddrToNode[address]
        first, second = (callers.enter_context(intruder(exposed.port)) for _ in range(2))
        first.send(stock_frame(address))
        wait_for(lambda: exposed.transport._connections.get(node))
        before = exposed.transport._connections[node]
        closing.callback(before._TcpConnection__socket.close)  # PySyncObj forgets it.
        second.send(stock_frame(address))
        wait_for(lambda: exposed.transport._connections[node] is not before)
        overtaken = {"type": "request_vote", "term": 77, "last_log_index": 9, "last_log_term": 9}
        first.send(stock_frame(overtaken))
        wait_for(lambda: exposed.term == 77)


async def test_s7_a_replaced_connection_delivers_nothing(monkeypatch):
    """Gamma reconnects, and then a message arrives on its old connection."""
    monkeypatch.setattr(peer_transport, "RETRY_S", (60.0, 60.0))
    monkeypatch.setattr(peer_transport, "CONNECT_S", 60.0)  # A failed attempt is not repeated.
    received = []

    async def nobody(server: str, body: bytes) -> bytes:
        raise AssertionError("nobody asks")

    names = ("beta", "gamma", "gamma")
    ports = free_ports(3)
    members = {name: f"127.0.0.1:{port}" for name, port in zip(names, ports, strict=True)}
    beta, first, second = (
        PeerTransport("pool", name, members, None, nobody, time.monotonic, random.Random(1))
        for name in names
    )
    beta.setOnMessageReceivedCallback(lambda node, message: received.append(message))
    try:
        await beta.start(members["beta"])
        await first.start(f"127.0.0.1:{ports[1]}")
        await until(lambda: beta.connected and first.connected)
        replaced = beta._connections["gamma"]
        await second.start(f"127.0.0.1:{ports[2]}")
        await until(lambda: beta._connections.get("gamma") not in (None, replaced))
        body = encode_message(FORGED)
        replaced.data_received((len(body) + 1).to_bytes(4, "big") + bytes([RAFT]) + body)
        assert received == []
        await until(lambda: not first.connected)
    finally:
        for peers in (beta, first, second):
            peers.destroy()


# Out of descriptors.

_OUT_OF_DESCRIPTORS = """
import sys
sys.path[:0] = [sys.argv[1], sys.argv[1] + "/.."]
from descriptor_exhaustion import run_out_of_descriptors
run_out_of_descriptors(sys.argv[2], sys.argv[3])
"""


@pytest.mark.parametrize("case", ["bare", "guarded", "uvloop"])
def test_l5_a_failed_accept_does_not_close_the_listener(tmp_path, case):
    here = str(Path(__file__).parent)
    run = [sys.executable, "-c", _OUT_OF_DESCRIPTORS, here, case, str(tmp_path)]
    ended = subprocess.run(run, capture_output=True, text=True, timeout=60, check=False)
    assert ended.stdout == ("refused\n" if case == "bare" else "served\n"), ended.stderr


# Unresponsive peers.


def long_after(clock: Callable[[], float]) -> Callable[[], float]:
    return lambda: clock() + 1e6


@GUARDED
def test_l6_a_silent_connection_is_closed(tmp_path, guarded, monkeypatch):
    if guarded:
        monkeypatch.setattr(peer_transport, "CONNECT_S", 0.2)
        monkeypatch.setattr(peer_transport, "PING_S", 0.05)
        with guarded_exposed(tmp_path) as ours, intruder(ours.port) as caller:
            assert caller.is_shut_out()
        return
    with stock_exposed() as exposed, intruder(exposed.port) as caller:
        wait_for(lambda: exposed.transport._unknownConnections)
        exposed.tick(3)  # A new connection is writable once, and then it looks at its clock.
        monkeypatch.setattr(pysyncobj.tcp_connection, "monotonicTime", long_after(time.monotonic))
        exposed.tick(20)
        (kept,) = exposed.transport._unknownConnections
        assert kept.state == CONNECTION_STATE.CONNECTED


@contextmanager
def black_hole() -> Iterator[int]:
    """A port where a connection is neither made nor refused: its listener's queue is full."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(4):
            filler = stack.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(listener.getsockname())
        yield listener.getsockname()[1]


@GUARDED
def test_l7_connection_attempt_times_out(tmp_path, guarded, monkeypatch, caplog):
    with black_hole() as port:
        if guarded:
            monkeypatch.setattr(peer_transport, "CONNECT_S", 0.2)
            with guarded_exposed(tmp_path, first=port):
                wait_for(lambda: f"cannot connect to alpha at 127.0.0.1:{port}" in caplog.text)
            return
        with stock_exposed([port], dials=True, connectionRetryTime=0.01) as exposed:
            (node,) = exposed.transport._nodes
            connection = exposed.transport._connections[node]
            wait_for(lambda: connection.state == CONNECTION_STATE.CONNECTING)
            tried_at = exposed.transport._lastConnectAttempt[node]
            for module in (pysyncobj.tcp_connection, pysyncobj.transport):
                monkeypatch.setattr(module, "monotonicTime", long_after(time.monotonic))
            exposed.tick(20)
            assert connection.state == CONNECTION_STATE.CONNECTING
            assert exposed.transport._lastConnectAttempt[node] == tried_at


# Commands that are larger than a batch.


def replicate_large_command(guarded: bool, directory: Path, size: int) -> tuple[list[int], int]:
    """Send a command to a follower. Return the terms in its log and the number of failures."""
    follower = bench_for(guarded, directory / "beta")
    if guarded:
        leader = Bench(directory / "alpha", server="alpha", batch_bytes=BATCH_BYTES)
    else:
        leader = StockBench(directory / "alpha", server="alpha")
    leader.lead()
    submit(leader, bytes(size), lambda result, reason: None)
    failures = 0
    for _ in range(12):
        leader.now += 0.2
        leader.turn()
        if guarded:
            leader.wire.sent = [
                (to, decode_message(encode_message(sent))) for to, sent in leader.wire.sent
            ]
        try:
            deliver_messages(leader, follower)
        except EOFError, TypeError, ValueError, pickle.UnpicklingError:
            failures += 1
        deliver_messages(follower, leader)
    return follower.terms, failures


@GUARDED
@pytest.mark.parametrize("size", [2**17, 2**20])
def test_l8_a_command_of_the_size_of_some_batches(tmp_path, guarded, size):
    """PySyncObj pickles an entry, cuts that, and counts the pieces by the entry's length."""
    overhead = len(StockBench.command(bytes(1000))) - 1000
    terms, failures = replicate_large_command(guarded, tmp_path, size - overhead)
    assert terms == ([0, 1, 1] if guarded else [0, 1])
    assert (failures == 0) == guarded


@pytest.mark.parametrize("size", [0, 2**16 - 1, 2**16, MAX_COMMAND_BYTES])
def test_l8_commands_of_other_sizes(tmp_path, size):
    assert replicate_large_command(True, tmp_path, size) == ([0, 1, 1], 0)
