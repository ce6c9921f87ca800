"""Raft members without an HTTP API, run as child processes and controlled through pipes.

Each member runs a benchmark function in its own process, and handles commands until it receives
`stop`. All members exit with the context manager that started them.
"""

import asyncio
import contextlib
import logging
import multiprocessing
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import uvloop

from licraft.provisioning.pool_files import PlannedPool, PlannedServer, write_new_pool_files
from licraft.replication.pysyncobj_engine import (
    EngineConfig,
    PeerCredentials,
    PySyncObjEngine,
    start_engine,
)

NAMES = ("alpha", "beta", "gamma")
_POOL = "bench"
_LEADER_S = 30.0
_STOP_S = 15.0
_SWITCH_S = 0.0005

type CommandHandlers = Mapping[str, Callable[[], Awaitable[Any]]]


@dataclass(frozen=True, slots=True)
class MemberConfig:
    """A member's configuration: its name, the addresses of all members, and its data directory."""

    name: str
    members: Mapping[str, str]
    directory: Path


type MemberMain = Callable[..., None]
"""A member's entry point, called with its `MemberConfig`, its pipe and any extra arguments."""


class MemberGroup:
    """The running member processes, addressed by name."""

    def __init__(self, pipes: Mapping[str, Connection], pids: Mapping[str, int]) -> None:
        self._pipes = pipes
        self.pids = pids

    def send_command(self, name: str, order: str) -> None:
        """Send a command to a member without waiting for the reply."""
        self._pipes[name].send(order)

    def receive_reply(self, name: str, within_s: float) -> Any:
        """Return the reply to the last command. Raises SystemExit if none arrives in time."""
        if not self._pipes[name].poll(within_s):
            sys.exit(f"{name} did not answer within {within_s:.0f} s")
        try:
            return self._pipes[name].recv()
        except EOFError:
            sys.exit(f"{name} exited before it replied")

    def call(self, name: str, order: str, within_s: float = 10.0) -> Any:
        """Send a command to a member and return its reply."""
        self.send_command(name, order)
        return self.receive_reply(name, within_s)

    def wait_for_leader(self) -> str:
        """Wait until all members agree on a leader, and return its name."""
        deadline = time.monotonic() + _LEADER_S
        while time.monotonic() < deadline:
            said = {self.call(name, "leader") for name in self._pipes}
            if len(said) == 1 and (leader := said.pop()) is not None:
                return str(leader)
            time.sleep(0.05)
        sys.exit(f"no leader within {_LEADER_S:.0f} s")


@contextlib.contextmanager
def start_members(main: MemberMain, directory: Path, *arguments: object) -> Iterator[MemberGroup]:
    """Run three members. `main` receives its config, its pipe and the picklable `arguments`."""
    addresses = free_addresses()
    context = multiprocessing.get_context("spawn")
    pipes: dict[str, Connection] = {}
    processes = {}
    for name in NAMES:
        pipes[name], theirs = context.Pipe()
        place = MemberConfig(name, addresses, directory)
        processes[name] = context.Process(
            target=main, args=(place, theirs, *arguments), daemon=True
        )
        processes[name].start()
        theirs.close()
    try:
        yield MemberGroup(pipes, {name: process.pid or 0 for name, process in processes.items()})
    finally:
        for pipe in pipes.values():
            with contextlib.suppress(OSError):
                pipe.send("stop")
        for process in processes.values():
            process.join(_STOP_S)
            if process.is_alive():
                process.kill()
                process.join()


def free_addresses() -> dict[str, str]:
    """Return a currently unused loopback address for each member."""
    held = [socket.create_server(("127.0.0.1", 0)) for _ in NAMES]
    ports = [s.getsockname()[1] for s in held]
    for s in held:
        s.close()
    return {name: f"127.0.0.1:{port}" for name, port in zip(NAMES, ports, strict=True)}


# --- Members that run licraft's engine ---


def write_certificates(directory: Path) -> Path:
    """Write a pool's certificates as `licraft init` does, and return their directory."""
    planned = tuple(
        PlannedServer(n, "127.0.0.1", 2 * i + 1, 2 * i + 2) for i, n in enumerate(NAMES)
    )
    folder = directory / "certificates"
    write_new_pool_files(folder, PlannedPool(_POOL, planned), datetime.now(UTC))
    return folder


async def start_member_engine(
    place: MemberConfig, machine: Any, certificates: Path
) -> PySyncObjEngine:
    """Start a Raft engine as a real server does: default settings, peer TLS and fsync."""
    tls = PeerCredentials(
        certificates / "ca.crt",
        certificates / f"{place.name}.crt",
        certificates / f"{place.name}.key",
    )
    config = EngineConfig(_POOL, place.name, place.members, place.directory / place.name, tls)
    return await start_engine(config, machine, _ignore_peer_request, _ignore_leader_change)


def run_with_server_settings(main: Coroutine[Any, Any, None]) -> None:
    """Run a coroutine with the same event loop and interpreter settings as `licraft run`."""
    logging.getLogger("licraft").setLevel(logging.ERROR)  # Hide warnings about absent peers.
    sys.setswitchinterval(_SWITCH_S)
    uvloop.run(main)


async def serve_commands(pipe: Connection, orders: CommandHandlers) -> None:
    """Handle commands from the pipe until `stop` arrives or the parent closes it."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            order = await loop.run_in_executor(None, pipe.recv)
        except EOFError:
            return
        if order == "stop":
            return
        pipe.send(await orders[order]())


async def _ignore_peer_request(server: str, body: bytes) -> bytes:
    return b""


def _ignore_leader_change() -> None:
    """Do nothing, because the benchmarks do not react to elections."""
