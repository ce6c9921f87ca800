"""Start the systems that licraft is compared with on loopback: Redis, PostgreSQL and ZooKeeper.

They use Debian's defaults, except where a function says otherwise. Each keeps its data in a
temporary directory, and all servers of a system share one core.
"""

import os
import re
import secrets
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.support.systems import (
    READY_WITHIN_S,
    SEATS,
    Endpoint,
    ServerProcess,
    pin_to_core,
    write_tls_files,
)

INSTALL_HINTS = {
    "etcd": "Debian: apt-get install etcd-server",
    "redis": "Debian: apt-get install redis-server",
    "postgresql": "Debian: apt-get install postgresql",
    "zookeeper": "Debian: apt-get install zookeeper",
}
"""How to install each system."""

_CORE = 0
_JAVA = ["java", "-Dzookeeper.admin.enableServer=false", "-cp", "/usr/share/java/zookeeper.jar"]
_SEATS_TABLE = f"""
CREATE TABLE seats (feature text, number int, holder text, ends timestamptz,
  PRIMARY KEY (feature, number)) WITH (fillfactor = 50);
INSERT INTO seats SELECT 'cad', n FROM generate_series(1, {SEATS}) n;
"""


@contextmanager
def run_redis(appendfsync: str, *, secure: bool = False) -> Iterator[Endpoint]:
    """Run one Redis server with an append-only file, synced `always` or `everysec`.

    With `secure`, it accepts only TLS connections and requires a password.
    """
    (port,) = _free_ports(1)
    with _temporary_directory() as folder:
        command = ["redis-server", "--bind", "127.0.0.1", "--save", "", "--dir", str(folder)]
        command += ["--appendonly", "yes", "--appendfsync", appendfsync]
        password = ""
        ca = None
        reply = b"+PONG"
        if secure:
            files = write_tls_files(folder)
            password = secrets.token_hex(32)
            ca = files.ca
            reply = b"-NOAUTH"
            command += ["--port", "0", "--tls-port", str(port), "--tls-auth-clients", "no"]
            command += ["--tls-cert-file", str(files.cert), "--tls-key-file", str(files.key)]
            command += ["--requirepass", password]
        else:
            command += ["--port", str(port)]
        with _run_processes(folder, [command]) as pids:
            _wait_until("Redis", partial(_replies_with, port, b"PING\r\n", reply, ca))
            yield Endpoint(f"127.0.0.1:{port}", pids, password, ca)


@contextmanager
def run_postgresql() -> Iterator[Endpoint]:
    """Run one PostgreSQL server with its defaults, so every transaction is synced to disk."""
    (port,) = _free_ports(1)
    with _temporary_directory() as folder:
        user = _drop_root_prefix(folder)
        data = str(folder / "data")
        psql = [_find_postgresql_program("psql"), "-qX", "-h", "127.0.0.1"]
        init = [
            _find_postgresql_program("initdb"),
            "-D",
            data,
            "-U",
            "postgres",
            "-A",
            "trust",
            "--no-sync",
        ]
        subprocess.run([*user, *init], check=True, stdout=subprocess.DEVNULL, cwd=folder)
        serve = [
            _find_postgresql_program("postgres"),
            "-D",
            data,
            "-p",
            str(port),
            "-k",
            str(folder),
        ]
        serve += ["-c", "listen_addresses=127.0.0.1", "-c", "max_connections=300"]
        with _run_processes(folder, [[*user, *serve]]) as pids:
            ask = [*psql, "-p", str(port), "-U", "postgres", "-c"]
            _wait_until("PostgreSQL", partial(_succeeds, [*ask, "SELECT 1"]))
            subprocess.run([*ask, _SEATS_TABLE], check=True)
            yield Endpoint(f"127.0.0.1:{port}", pids)


@contextmanager
def run_zookeeper(servers: int) -> Iterator[Endpoint]:
    """Run a ZooKeeper ensemble with no connection limit, and yield the leader's endpoint."""
    ports = _free_ports(3 * servers)
    clients = ports[:servers]
    peers = ports[servers:]
    ensemble = "".join(
        f"server.{n + 1}=127.0.0.1:{peers[2 * n]}:{peers[2 * n + 1]}\n" for n in range(servers)
    )
    commands = []
    with _temporary_directory() as folder:
        for number, port in enumerate(clients, 1):
            data = folder / str(number)
            data.mkdir()
            (data / "myid").write_text(str(number))
            (data / "zoo.cfg").write_text(
                "tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\n"
                f"dataDir={data}\nclientPort={port}\nclientPortAddress=127.0.0.1\n{ensemble}"
            )
            main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
            commands.append([*_JAVA, main, str(data / "zoo.cfg")])
        with _run_processes(folder, commands) as pids:
            leader = partial(_zookeeper_leader, clients)
            _wait_until("ZooKeeper", lambda: leader() is not None)
            yield Endpoint(f"127.0.0.1:{leader()}", pids)


def installed_versions() -> dict[str, str]:
    """Return the version of each installed system. Systems that are not installed are omitted."""
    found = {
        "etcd": _query_version(["etcd", "--version"]),
        "redis": _query_version(["redis-server", "--version"]),
        "postgresql": _query_version([_find_postgresql_program("postgres"), "--version"]),
        "zookeeper": _query_version([*_JAVA, "org.apache.zookeeper.version.VersionInfoMain"]),
    }
    return {system: version for system, version in found.items() if version}


def _query_version(command: Sequence[str]) -> str:
    if shutil.which(command[0]) is None:
        return ""
    said = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    number = re.search(r"\d+(\.\d+)+", said)
    return number[0] if number else ""


def _find_postgresql_program(program: str) -> str:
    """Locate a PostgreSQL program. Debian installs them in versioned directories outside PATH."""
    installed = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"))
    return shutil.which(program) or (str(installed[-1]) if installed else program)


def _drop_root_prefix(folder: Path) -> list[str]:
    """If running as root, give `folder` to `nobody` and return a prefix to run commands as that
    user.
    """
    if os.geteuid() != 0:
        return []
    shutil.chown(folder, "nobody", "nogroup")
    return ["setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"]


def _zookeeper_leader(ports: Sequence[int]) -> int | None:
    return next((port for port in ports if _replies_with(port, b"srvr", b"Mode: leader")), None)


@contextmanager
def _temporary_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="licraft-bench-") as place:
        yield Path(place)


@contextmanager
def _run_processes(folder: Path, commands: Sequence[Sequence[str]]) -> Iterator[tuple[int, ...]]:
    """Run processes until the block exits, and print their logs if it raises."""
    nodes = [
        ServerProcess(pin_to_core(_CORE, command), folder / f"{number}.log", os.environ)
        for number, command in enumerate(commands)
    ]
    with ExitStack() as ends:
        for node in nodes:
            ends.callback(node.terminate)
            node.start()
        try:
            yield tuple(node.pid for node in nodes)
        except BaseException:
            print("\n".join(node.log_tail() for node in nodes), file=sys.stderr)
            raise


def _replies_with(port: int, question: bytes, answer: bytes, ca: Path | None = None) -> bool:
    try:
        with ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port), 2))
            if ca is not None:
                context = ssl.create_default_context(cafile=ca)
                connection = stack.enter_context(
                    context.wrap_socket(connection, server_hostname="127.0.0.1")
                )
            connection.sendall(question)
            return answer in connection.recv(4096)
    except OSError:
        return False


def _succeeds(command: Sequence[str]) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def _wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + READY_WITHIN_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"not ready within {READY_WITHIN_S:.0f} s: {what}")
        time.sleep(0.1)  # These systems do not signal readiness, so poll.


def _free_ports(count: int) -> list[int]:
    """Return currently unused loopback ports."""
    with ExitStack() as held:
        sockets = [held.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [one.getsockname()[1] for one in sockets]
