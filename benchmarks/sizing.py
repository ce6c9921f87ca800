"""Benchmark a server's cost per seat in CPU, memory, disk and network.

`docs/operate/sizing.rst` uses these results for capacity planning. The benchmark measures

* a server with many checkouts: memory and disk use, restart time, and the CPU time of a checkout
  with its checkin and of a heartbeat, with and without a license proof;
* the CPU time and memory of plain and TLS connections;
* the CPU time to adopt the checkouts of a failed server, with proofs but without new connections;
* the network traffic between the client library and its server.

Usage: python -m benchmarks.sizing [--held 200000] [--runs 5] [--json FILE]
"""

import asyncio
import json
import re
import secrets
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from statistics import median

from benchmarks.support.load_generator import MINIMAL, Workload, cpu_time_s, run_load
from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import (
    FEATURE,
    SEATS,
    Cluster,
    Endpoint,
    PoolSetup,
    preload_checkouts,
    run_licraft_pool,
)
from licraft.client import Client
from licraft.schema.fields import MAX_COUNT
from licraft.schema.license_proofs import build_proof_nonce

_CLIENTS = 64
_CONNECTIONS = 2000
_RUN_S = 2.0
_DOWN_S = 8.0
"""How long a pool needs to detect a failed server and elect a leader."""
_MOVED = 5000
_BOUND = PoolSetup(proofs=True)
_PROVED = Workload(users=2000, proofs=True)
_HEADERS = 52
"""The size in bytes of a packet's IP and TCP headers, with timestamps."""

type Costs = dict[str, float]


def measure_loaded_server(held: int, runs: int) -> Costs:
    """Measure the costs of one server that holds `held` checkouts."""
    costs: Costs = {}
    with run_licraft_pool(
        1, {FEATURE: MAX_COUNT}, {"LICRAFT_TTL": "1h"}, core=0, setup=_BOUND
    ) as pool:
        ((name, node),) = pool.nodes.items()
        served = _endpoint_for(pool, name, name)
        run_load("licraft", served, _CLIENTS, _RUN_S)  # warm
        memory = resident_bytes(node.pid)
        disk = _data_file_bytes(pool, "record.log")
        preload_checkouts(served, held)
        costs["a seat: memory, bytes"] = (resident_bytes(node.pid) - memory) / held
        costs["a seat: record, bytes"] = (_data_file_bytes(pool, "record.log") - disk) / held
        costs["checkout and checkin, µs"] = _median_cpu_us(served, runs)
        costs["heartbeat, µs"] = _median_cpu_us(served, runs, renew=True)
        costs["checkout and checkin with a proof, µs"] = _median_cpu_us(served, runs, _PROVED)
        costs["heartbeat with a proof, µs"] = _median_cpu_us(served, runs, _PROVED, renew=True)
        plain = _measure_connection_cost(node.pid, lambda: _open_connection(served))
        costs["new connection, µs"] = plain[0]
        costs["open connection, bytes"] = plain[1]
        node.terminate()
        _enable_https(pool)
        began = time.monotonic()
        node.start()
        context = ssl.create_default_context(cafile=str(pool.folder / "ca.crt"))
        context.set_ecdh_curve("prime256v1")  # Fix the curve, because defaults vary by machine.
        _wait_until_ready(served, context)
        costs["start with all its seats, s"] = time.monotonic() - began
        encrypted = _measure_connection_cost(node.pid, lambda: _open_connection(served, context))
        costs["new encrypted connection, µs"] = encrypted[0]
        costs["open encrypted connection, bytes"] = encrypted[1]
    return costs


def measure_failover(held: int) -> Costs:
    """Measure the cost of adopting a killed server's checkouts when no seat is free."""
    with run_licraft_pool(3, {FEATURE: held}, core=0, setup=_BOUND) as pool:
        lost, other, third = pool.nodes
        tokens = preload_checkouts(_endpoint_for(pool, lost), held)
        pool.nodes[lost].kill()
        time.sleep(_DOWN_S)  # Wait until the other servers have marked it down.
        served = _endpoint_for(pool, other, other, third)
        before_s = cpu_time_s(served.pids)
        asyncio.run(_fail_over_seats(served, tokens))
        used_s = cpu_time_s(served.pids) - before_s
        return {"a seat that moves from a lost server, µs": used_s / held * 1e6}


async def _fail_over_seats(served: Endpoint, tokens: list[str]) -> None:
    """Send the heartbeats that each seat's client would send after its server fails."""
    await asyncio.gather(*(_run_failover_worker(served, tokens) for _ in range(_CLIENTS)))


async def _run_failover_worker(served: Endpoint, tokens: list[str]) -> None:
    reader, writer = await asyncio.open_connection(*served.address.split(":"))
    while tokens:
        nonce = build_proof_nonce(secrets.token_urlsafe(16), [served.vendor])
        request: dict[str, object] = {"tokens": [tokens.pop()], "nonce": nonce}
        while True:
            body = json.dumps(request)
            head = f"POST /v1/heartbeats HTTP/1.1\r\nHost: {served.address}\r\n"
            head += f"Authorization: Bearer {served.token}\r\nContent-Length: {len(body)}\r\n\r\n"
            writer.write((head + body).encode())
            answer = (await reader.readuntil(b"\r\n\r\n")).decode().lower()
            length = int(answer.partition("content-length:")[2].split()[0])
            (result,) = json.loads(await reader.readexactly(length))["results"]
            if result["status"] == "confirm":
                request["confirm"] = {result["id"]: result["down_index"]}
            elif result["status"] == "pending":
                await asyncio.sleep(result["retry_after"])
            elif result["status"] == "adopted":
                break
            else:
                raise RuntimeError(f"a seat did not move: {result}")
    writer.close()


def measure_traffic() -> Costs:
    """Measure the bytes per client request and response, including packet headers."""
    costs: Costs = {}
    with (
        run_licraft_pool(1, {FEATURE: SEATS}, {"LICRAFT_TTL": "12s"}) as pool,
        Client(list(pool.urls.values()), pool.client_token) as client,
    ):
        (port,) = (int(url.rpartition(":")[2]) for url in pool.urls.values())
        seat = client.checkout(FEATURE)
        before = costs["checkout on the network, bytes"] = _bytes_exchanged(port)
        while _bytes_exchanged(port) == before:
            time.sleep(0.1)  # Only polling shows that a heartbeat was sent.
        time.sleep(0.1)  # Wait for the last TCP acknowledgment.
        beaten = _bytes_exchanged(port)
        costs["heartbeat on the network, bytes"] = beaten - before
        seat.checkin()
        costs["checkin on the network, bytes"] = _bytes_exchanged(port) - beaten
    return costs


def _endpoint_for(pool: Cluster, asked: str, *measured: str) -> Endpoint:
    """Return an endpoint that sends requests to server `asked` and measures the `measured`
    servers.
    """
    pids = tuple(pool.nodes[name].pid for name in measured)
    assert pool.vendor is not None
    address = pool.urls[asked].partition("://")[2]
    vendor = pool.vendor.public.fingerprint
    return Endpoint(address, pids, pool.client_token, vendor=vendor)


def _median_cpu_us(
    served: Endpoint, runs: int, workload: Workload = MINIMAL, *, renew: bool = False
) -> float:
    """Return the server's median CPU microseconds per operation under load from many clients."""
    loads = [
        run_load("licraft", served, _CLIENTS, _RUN_S, renew=renew, workload=workload)
        for _ in range(runs)
    ]
    return median(load.server_us for load in loads)


def _data_file_bytes(pool: Cluster, pattern: str) -> int:
    """Return the total size of the first server's data files that match `pattern`."""
    name = next(iter(pool.nodes))
    return sum(path.stat().st_size for path in pool.folder.glob(f"data/{name}/{pattern}"))


@contextmanager
def _open_connection(served: Endpoint, context: ssl.SSLContext | None = None) -> Iterator[None]:
    """Open a connection, complete one request on it, and keep it open during the block."""
    host, _, port = served.address.partition(":")
    with ExitStack() as open_:
        connection = open_.enter_context(socket.create_connection((host, int(port)), timeout=10))
        if context is not None:
            connection = open_.enter_context(context.wrap_socket(connection, server_hostname=host))
        connection.sendall(f"GET /readyz HTTP/1.1\r\nHost: {served.address}\r\n\r\n".encode())
        if b" 200 " not in connection.recv(4096):
            raise ConnectionError("not ready")
        yield


def _measure_connection_cost(
    pid: int, connect: Callable[[], AbstractContextManager[None]]
) -> tuple[float, float]:
    """Open many connections, and return the server's CPU time (µs) and memory (bytes) for each."""
    with ExitStack() as all_:
        before_s = cpu_time_s([pid])
        memory = resident_bytes(pid)
        for _ in range(_CONNECTIONS):
            all_.enter_context(connect())
        used_s = cpu_time_s([pid]) - before_s
        more = resident_bytes(pid) - memory
        return used_s / _CONNECTIONS * 1e6, more / _CONNECTIONS


def _enable_https(pool: Cluster) -> None:
    """Configure the first server to use HTTPS after its next start."""
    name = next(iter(pool.nodes))
    config = pool.folder / f"{name}.yaml"
    text = config.read_text().replace("api: http:", "api: https:")
    tls = f"tls: {{cert: {name}.crt, key: {name}.key}}"
    config.write_text(re.sub(r"(?m)^api: \{listen: (.*)\}", rf"api: {{listen: \1, {tls}}}", text))


def _wait_until_ready(served: Endpoint, context: ssl.SSLContext) -> None:
    for _ in range(1200):
        try:
            with _open_connection(served, context):
                return
        except OSError:
            time.sleep(0.05)  # Only polling shows that the port is open.
    sys.exit("the server did not start again within a minute")


def _bytes_exchanged(port: int) -> int:
    """Return the bytes, including packet headers, that local clients have exchanged with a port."""
    command = ["ss", "--tcp", "--info", "--no-header", "--numeric", f"dport = :{port}"]
    text = subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def total(name: str) -> int:
        return sum(int(value) for value in re.findall(rf"\b{name}:(\d+)", text))

    packets = total("segs_out") + total("segs_in")
    return total("bytes_sent") + total("bytes_received") + packets * _HEADERS


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--held", type=int, default=200_000, help="checkouts; at most 900,000")
    parser.add_argument(
        "--runs", type=int, default=5, help=("number of 2 s runs; the median is used")
    )
    options = parser.parse_args()
    costs = (
        measure_loaded_server(options.held, options.runs)
        | measure_failover(_MOVED)
        | measure_traffic()
    )
    rows = [[what, f"{cost:,.0f}" if cost >= 20 else f"{cost:.1f}"] for what, cost in costs.items()]
    report_results(
        options, f"A server with {options.held:,} checkouts", ["cost", "value"], rows, costs
    )


if __name__ == "__main__":
    main()
