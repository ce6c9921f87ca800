"""Applications that each hold one proved seat, for the benchmarks that kill a server.

`GoHolders` runs thousands of them with the Go program in `support/holders`, which imitates the
Python client. `PythonHolders` runs a few dozen real clients as a cross-check.
"""

import base64
import json
import math
import os
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import msgspec

from benchmarks.support.load_generator import build_go_program
from benchmarks.support.systems import Cluster
from licraft.client import Client, Seat

_CLIENTS_PER_PROCESS = 5000
"""A client can have a connection to each server, and a process may be limited to 20,000 files."""
_SAMPLE_S = 0.05


class App(msgspec.Struct, rename="pascal"):
    """An application that starts after `start_s`, and asks the first available one of `urls`.

    It holds its seat for `hold_s`, or to the end if that is 0. Every response must have a proof,
    but the Go program cannot verify those of products and sites, so `verifies` is false for them.
    """

    urls: list[str]
    feature: str
    user: str
    start_s: float
    hold_s: float = 0.0
    verifies: bool = True


class TimedCheckout(msgspec.Struct, rename="pascal"):
    """The outcome of a checkout. `Checkout` in `holders/main.go` describes the fields."""

    feature: str
    at_s: float
    took_ms: float
    connect_ms: float
    problem: str


class HolderReport(msgspec.Struct, rename="pascal"):
    """The state of many holders. `Report` in `holders/main.go` describes the fields."""

    held: int
    lost: dict[str, int]
    owners: dict[str, int]
    open: dict[str, int]
    settled: int
    moved: int
    last_move_s: float
    last_takeover_s: float
    least_valid_s: float
    worst_request_s: float
    worst_renewal_s: float
    worst_lag_s: float
    dials: int
    handshakes: int
    grants: int
    hedges: int
    orphans: int
    proofs: int
    bad_proofs: int
    problems: dict[str, int]
    checkouts: list[TimedCheckout]


@dataclass(frozen=True, slots=True)
class GoHolders:
    """The running processes of the Go program."""

    processes: list[subprocess.Popen[bytes]]

    def report(self, *, reset: bool = False) -> HolderReport:
        """Combine the reports of all processes. With `reset`, their statistics start again."""
        return self._request_report("mark" if reset else "report")

    def report_with_checkouts(self) -> HolderReport:
        """Return a report that lists all timed checkouts."""
        return self._request_report("checkouts")

    def _request_report(self, command: str) -> HolderReport:
        for process in self.processes:
            _send_line(process, command)
        reports = [_read_report(process) for process in self.processes]
        fields = zip(*map(msgspec.structs.astuple, reports), strict=True)
        named = zip(HolderReport.__struct_fields__, fields, strict=True)
        return HolderReport(*(_combine(name, values) for name, values in named))


def _combine(field: str, values: tuple[Any, ...]) -> Any:
    if isinstance(values[0], dict):
        return dict(sum(map(Counter, values), Counter[str]()))
    if isinstance(values[0], list):
        return [item for value in values for item in value]
    if field.endswith("_s"):
        return min(values) if field.startswith("least") else max(values)
    return sum(values)


def _send_line(process: subprocess.Popen[bytes], line: str) -> None:
    assert process.stdin is not None
    process.stdin.write(f"{line}\n".encode())
    process.stdin.flush()


def _read_report(process: subprocess.Popen[bytes]) -> HolderReport:
    assert process.stdout is not None
    if not (line := process.stdout.readline()):
        sys.exit("the Go clients exited without a report")
    return msgspec.json.decode(line, type=HolderReport)


@contextmanager
def run_go_holders(
    pool: Cluster,
    apps: Sequence[App],
    *,
    timed: bool = False,
    waits: bool = False,
    released: bool = False,
    victim: str = "",
) -> Iterator[GoHolders]:
    """Run applications, which insist on a seat. Over HTTPS, they also require license proofs.

    With `timed`, each makes only one checkout. With `waits`, it queues for its seat, and for
    another whenever that has expired.
    """
    assert pool.vendor is not None
    vendor_key = pool.vendor.public.key.public_bytes_raw() if pool.ca else b""
    program = build_go_program("holders")
    config = {
        "Token": pool.client_token,
        "CA": pool.ca.read_text() if pool.ca else "",
        "VendorKey": base64.b64encode(vendor_key).decode(),
        "Victim": victim,
        "Timed": timed,
        "Waits": waits,
        "Released": released,
    }
    # The clients share their cores with the servers, so they trade memory for CPU time.
    environ = os.environ | {"GOMAXPROCS": "1", "GOGC": "400"}
    pipe = subprocess.PIPE
    if timed:  # Their own garbage collection would count as latency.
        environ |= {"GOGC": "off", "GOMEMLIMIT": "1GiB"}
    with ExitStack() as running:
        processes = []
        size = _CLIENTS_PER_PROCESS // 2 if waits else _CLIENTS_PER_PROCESS  # Health checks, too.
        for first in range(0, max(1, len(apps)), size):
            process = subprocess.Popen([program], stdin=pipe, stdout=pipe, env=environ)
            processes.append(running.enter_context(process))
            own = msgspec.to_builtins(apps[first : first + size])
            _send_line(process, json.dumps(config | {"First": first, "Apps": own}))
        yield GoHolders(processes)


class PythonHolders:
    """The seats of real clients, and the least validity that any of them has had left."""

    def __init__(self, seats: list[Seat]) -> None:
        self.seats = seats
        self.least_valid_s = math.inf
        self.last_move_at = 0.0
        """When a seat last changed its server, by `time.monotonic`."""

    def watch(self, stop: threading.Event) -> None:
        """Sample the seats until `stop` is set."""
        servers = [seat.server for seat in self.seats]
        while not stop.wait(_SAMPLE_S):
            self.least_valid_s = min(self.least_valid_s, *(seat.remaining for seat in self.seats))
            before = servers
            servers = [seat.server for seat in self.seats]
            if servers != before:
                self.last_move_at = time.monotonic()

    def count_lost(self) -> int:
        """Return how many seats have been lost, or have expired and been reacquired."""
        return sum(not seat.valid or seat.last_gap is not None for seat in self.seats)


@contextmanager
def run_python_holders(
    pool: Cluster, url: str, feature: str, clients: int, grace_s: float = 0.0
) -> Iterator[PythonHolders]:
    """Have `clients` real clients check out one seat each at `url`."""
    with ExitStack() as running:
        seats = []
        for number in range(clients):
            client = Client(
                [url],
                pool.client_token,
                user=f"python{number}",
                verify=pool.ca,
                vendor_key=pool.folder / "vendor.pub" if pool.ca else None,
            )
            seats.append(running.enter_context(client).checkout(feature, wait=30, grace=grace_s))
        yield running.enter_context(watch_python_seats(seats))


@contextmanager
def watch_python_seats(seats: list[Seat]) -> Iterator[PythonHolders]:
    """Sample the validity of real clients' seats until the block exits."""
    holders = PythonHolders(seats)
    stop = threading.Event()
    watcher = threading.Thread(target=holders.watch, args=(stop,))
    watcher.start()
    try:
        yield holders
    finally:
        stop.set()
        watcher.join()
