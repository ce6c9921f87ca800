"""Benchmark 10,000 simultaneous checkouts: the total time and the number of commits.

Ten thousand clients connect to one of three real servers and request a seat at the same moment. The
seats are evenly distributed, so the server must borrow most of them. The clients need either all of
the pool's seats or two thirds. Lease renewals count as commits too.

Usage: python -m benchmarks.storm [--clients 10000] [--runs 3] [--json FILE]
"""

import json
import selectors
import socket
import sys
import time
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from urllib.parse import urlsplit

import httpx

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import Cluster, run_licraft_pool

_WITHIN_S = 60.0
_GRANTED = b"HTTP/1.1 201 "


@dataclass(frozen=True, slots=True)
class StormResult:
    """One run: the pool's seats, the grants, the time until the last response, and the commits."""

    seats: int
    granted: int
    seconds: float
    commits: int


def measure(clients: int, seats: int) -> StormResult:
    """Start a new pool, and send all clients' checkouts to one server at once."""
    with run_licraft_pool(3, {"cad": seats}) as pool, ExitStack() as connections:
        url = next(iter(pool.urls.values()))
        at = urlsplit(url)
        sockets = [
            connections.enter_context(socket.create_connection((at.hostname or "", at.port or 0)))
            for _ in range(clients)
        ]
        body = json.dumps({"feature": "cad"})
        head = f"POST /v1/authorizations HTTP/1.1\r\nHost: {at.netloc}\r\n"
        head += f"Authorization: Bearer {pool.client_token}\r\nContent-Length: {len(body)}\r\n\r\n"
        before = _applied_index(pool, url)
        began = time.perf_counter()
        for client in sockets:
            client.sendall((head + body).encode())
        granted = _count_grants(sockets)
        seconds = time.perf_counter() - began
        return StormResult(seats, granted, seconds, _applied_index(pool, url) - before)


def _count_grants(sockets: list[socket.socket]) -> int:
    """Wait for every client's response, and return how many were granted a seat."""
    granted = 0
    with selectors.DefaultSelector() as selector:
        for client in sockets:
            selector.register(client, selectors.EVENT_READ)
        while selector.get_map():
            ready = selector.select(_WITHIN_S)
            if not ready:
                sys.exit(f"{len(selector.get_map())} clients got no answer within {_WITHIN_S:g} s")
            for key, _ in ready:
                selector.unregister(key.fileobj)
                assert isinstance(key.fileobj, socket.socket)
                granted += key.fileobj.recv(65536).startswith(_GRANTED)
    return granted


def _applied_index(pool: Cluster, url: str) -> int:
    """Return the last log index that a server has applied."""
    headers = {"Authorization": f"Bearer {pool.client_token}"}
    answer = httpx.get(f"{url}/v1/pool", headers=headers, trust_env=False)
    return int(answer.raise_for_status().json()["applied_index"])


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    pools = [options.clients, options.clients * 3 // 2]
    found = [measure(options.clients, seats) for seats in pools for _ in range(options.runs)]
    rows = [[f"{s.seats:,}", f"{s.granted:,}", f"{s.seconds:.2f}", str(s.commits)] for s in found]
    what = f"{options.clients:,} clients ask one of three servers at once:"
    heads = ["seats", "granted", "seconds", "commits"]
    report_results(options, what, heads, rows, [asdict(storm) for storm in found])


if __name__ == "__main__":
    main()
