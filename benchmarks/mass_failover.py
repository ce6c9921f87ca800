"""Benchmark the failover of 25,000 clients whose server is killed.

Three real servers run at default settings with https. Every client holds a proved seat on the same
server, and no seat is free. That server is killed. The run continues until the pool has reclaimed
the server's seats, while a newcomer keeps requesting a seat. The exit status is 1 if a seat was
lost or expired, or if the newcomer got one, or if a proof is invalid.

Most of the clients are the Go program in `support/holders`, which imitates the Python client's
heartbeats, timeouts and order of servers. Change it when you change those. It always makes full
handshakes, and every tenth client verifies certificates and proofs. As a cross-check, 36 clients
are real Python clients. If the Go clients lagged by more than a second, the run has measured them
rather than the servers.

Real clients have their own machines, so the servers' niceness is raised by 2, and the Go clients
skip connection attempts that are bound to fail (see `holders/dial.go`). If a process may open fewer
files than there are clients, some of them reconnect for every heartbeat: use `--processes 2` then.

Usage: python -m benchmarks.mass_failover [--clients 25000] [--processes 2] [--silent] [--limit]
"""

import argparse
import os
import signal
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import httpx

from benchmarks.support.load_generator import cpu_time_s
from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.seat_holders import App, run_go_holders, run_python_holders
from benchmarks.support.systems import (
    FEATURE,
    LIMITED_FEATURE,
    Cluster,
    PoolSetup,
    run_licraft_pool,
)
from licraft.system.server_process_names import parse_machine_name

_PYTHON_CLIENTS = 36
_MAX_CLIENTS = 200_000
_WITHIN_S = 240.0
_POLL_S = 0.5
_NICENESS = 2
_RECLAIM_MARGIN_S = 10.0
"""How long after one `ttl` the failed server's seats have been reclaimed, and offered to others."""


@dataclass(slots=True)
class SurvivorLog:
    """What a newcomer and a monitor saw at the surviving servers."""

    newcomer: Counter[int] = field(default_factory=Counter)
    """The HTTP statuses of the newcomer's checkouts."""
    without_lease: set[str] = field(default_factory=set)
    leaders: dict[int, str] = field(default_factory=dict)
    """The leader of each Raft term."""


@dataclass(frozen=True, slots=True)
class FailoverResult:
    """The table of one run, and the guarantees that it broke."""

    figures: dict[str, str]
    violations: list[str]


def measure(options: argparse.Namespace) -> FailoverResult:
    """Start a pool and its clients, kill their server, and watch the failover."""
    feature = LIMITED_FEATURE if options.limit else FEATURE
    clients = options.clients
    in_go = clients - _PYTHON_CLIENTS
    start_s = 0.0 if options.mass_start else max(options.ttl / 3, clients / 1000)
    setup = PoolSetup(https=True, proofs=True, user_limit=int(options.limit))
    environ = {"LICRAFT_TTL": f"{options.ttl}s"}
    with run_licraft_pool(
        3, {feature: clients}, environ, None, options.processes, setup=setup
    ) as pool:
        # Whichever server is elected hands the leadership to the first one.
        first, second, _ = pool.nodes
        status = _wait_for(
            lambda: _fetch_status(pool, pool.urls[first]), lambda found: found["leader"] == first
        )
        victim = second if options.follower else first
        others = [s for s in status["servers"] if parse_machine_name(s["name"]) != victim]
        pids = {name: _server_pids(node.pid) for name, node in pool.nodes.items()}
        _lower_priority(pid for each in pids.values() for pid in each)
        survivors = [name for name in pool.nodes if name != victim]
        apps = [
            App([pool.urls[victim]], feature, f"user{number}", start_s * number / in_go)
            for number in range(in_go)
        ]
        with (
            run_python_holders(pool, pool.urls[victim], feature, _PYTHON_CLIENTS) as python,
            run_go_holders(pool, apps, released=options.released) as go,
        ):
            _wait_for(go.report, lambda r: r.held == in_go or bool(r.lost))
            started = _wait_for(go.report, lambda r: options.mass_start or r.settled == r.held)
            if started.lost:
                sys.exit(f"seats were lost before the server was killed: {started}")
            victim_bytes = sum(map(resident_bytes, pids[victim]))
            with _watch_survivors(pool, others, feature) as log:
                began_cpu_s = [cpu_time_s([pool.nodes[name].pid]) for name in survivors]
                before = go.report(reset=True)
                killed_at = time.monotonic()
                for pid in {pool.nodes[victim].pid, *pids[victim]}:
                    os.kill(pid, signal.SIGSTOP if options.silent else signal.SIGKILL)
                try:
                    _wait_for(go.report, lambda r: not _count_on(victim, r.owners))
                    cpu_s = [
                        cpu_time_s([pool.nodes[name].pid]) - began_s
                        for name, began_s in zip(survivors, began_cpu_s, strict=True)
                    ]
                    moved = go.report()
                    end_at = killed_at + options.ttl + _RECLAIM_MARGIN_S
                    after = _wait_for(go.report, lambda _: time.monotonic() > end_at)
                finally:
                    for pid in {pool.nodes[victim].pid, *pids[victim]} if options.silent else ():
                        with suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGKILL)
            memory = [sum(map(resident_bytes, pids[name])) for name in survivors]
            lost = sum(after.lost.values()) + python.count_lost()
            in_use = _count_seats_in_use(pool, others)
            python_move_s = python.last_move_at - killed_at

    failed_over = _count_on(victim, before.owners)
    figures = {
        "Go clients with a seat on the killed server": f"{failed_over:,} of {in_go:,}",
        "their open connections to it": f"{before.open.get(pool.urls[victim], 0):,}",
        "its memory": f"{victim_bytes / 1e6:,.0f} MB",
        "seats lost or expired": f"{lost:,}",
        "newcomer: granted, denied": f"{log.newcomer[201]}, {log.newcomer[409]}",
        "last seat taken over after": f"{moved.last_move_s:.1f} s",
        "  Python clients": f"{python_move_s:.1f} s",
        "least validity left": f"{after.least_valid_s:.1f} s",
        "  Python clients ": f"{python.least_valid_s:.1f} s",
        "slowest response, with its connection": f"{after.worst_request_s:.2f} s",
        "longest wait for a renewal": f"{after.worst_renewal_s:.2f} s",
        "handshakes until then: begun, completed": (f"{moved.dials:,}, {moved.handshakes:,}"),
        "survivors' seats": _join(f"{_count_on(name, after.owners):,}" for name in survivors),
        "survivors' CPU time until then": _join(f"{each:.1f} s" for each in cpu_s),
        "  per seat": f"{sum(cpu_s) / max(1, failed_over) * 1e6:,.0f} µs",
        "survivors' memory": _join(f"{each / 1e6:,.0f} MB" for each in memory),
        "open connections to the survivors": (
            f"{sum(after.open.get(server['url'], 0) for server in others):,}"
        ),
        "survivors that lost their lease": _join(sorted(log.without_lease)),
        "leaders, in order": _join(log.leaders[term] for term in sorted(log.leaders)),
        "error responses": _join(f"{n:,} {code}" for code, n in after.problems.items()),
        "longest lag of the Go clients themselves": f"{after.worst_lag_s:.2f} s",
        "proofs verified": f"{after.proofs:,}",
    }
    checks = {
        f"{lost:,} seats were lost: {after.lost}": lost > 0,
        "the seat of a Python client expired": python.least_valid_s <= 0,
        "the newcomer got a seat, although all were in use": log.newcomer[201] > 0,
        "the newcomer was never denied, so that check is void": not log.newcomer[409],
        f"the survivors have {in_use:,} seats in use, not {clients:,}": in_use != clients,
        f"{after.bad_proofs:,} proofs were missing or invalid": after.bad_proofs > 0,
    }
    return FailoverResult(figures, [text for text, is_broken in checks.items() if is_broken])


def _lower_priority(pids: Iterable[int]) -> None:
    """Let the clients run first. Real ones have their own machines, and their timers do not lag."""
    for pid in pids:
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, pid) + _NICENESS)


def _join(parts: Iterable[str]) -> str:
    return ", ".join(parts) or "none"


def _count_on(machine: str, owners: dict[str, int]) -> int:
    return sum(count for name, count in owners.items() if parse_machine_name(name) == machine)


def _wait_for[T](fetch: Callable[[], T], is_done: Callable[[T], bool]) -> T:
    deadline = time.monotonic() + _WITHIN_S
    while not is_done(found := fetch()):
        if time.monotonic() > deadline:
            sys.exit(f"gave up after {_WITHIN_S:.0f} s at {found}")
        time.sleep(_POLL_S)  # The clients and servers can only be polled.
    return found


def _fetch_status(pool: Cluster, url: str) -> Any:
    with pool.open_http_client() as client:
        return client.get(f"{url}/v1/pool", timeout=30).raise_for_status().json()


def _server_pids(pid: int) -> list[int]:
    """Return the IDs of a machine's server processes, given the ID of its `licraft run`."""
    children = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(FileNotFoundError, ProcessLookupError):  # The process has just exited.
            if int(stat.read_bytes().rpartition(b")")[2].split()[1]) == pid:
                children.append(int(stat.parent.name))
    return children or [pid]


def _count_seats_in_use(pool: Cluster, servers: list[Any]) -> int:
    """Return the number of seats in use on `servers`, which report them with their leases."""
    names = {server["name"] for server in servers}
    status = _fetch_status(pool, servers[0]["url"])
    return sum(server["in_use"] for server in status["servers"] if server["name"] in names)


@contextmanager
def _watch_survivors(pool: Cluster, servers: list[Any], feature: str) -> Iterator[SurvivorLog]:
    """Poll each server's status, and request a seat there, until the block exits."""
    log = SurvivorLog()
    stop = threading.Event()
    incarnations = {server["name"]: server["incarnation"] for server in servers}
    newcomer = {"feature": feature, "client": {"user": "newcomer"}}

    def watch(url: str) -> None:
        with pool.open_http_client() as client:
            while not stop.wait(_POLL_S):
                # An overloaded server may not accept this connection either.
                with suppress(httpx.TransportError):
                    status = client.get(f"{url}/v1/pool", timeout=30).json()
                    if status["leader"]:
                        log.leaders[status["term"]] = status["leader"]
                    if status["state"] != "serving":
                        log.without_lease.add(status["server"])
                    for server in status["servers"]:
                        name = server["name"]
                        incarnation = server["incarnation"]
                        if incarnations.get(name, incarnation) != incarnation:
                            log.without_lease.add(name)
                    response = client.post(f"{url}/v1/authorizations", json=newcomer, timeout=30)
                    log.newcomer[response.status_code] += 1

    with ThreadPoolExecutor(len(servers)) as threads:
        watchers = [threads.submit(watch, server["url"]) for server in servers]
        try:
            yield log
        finally:
            stop.set()
        for watcher in watchers:
            watcher.result()


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the benchmark's options."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--clients", type=int, default=25_000)
    parser.add_argument("--processes", type=int, default=1, help="server processes per machine")
    parser.add_argument("--ttl", type=int, default=60, help="seconds; at least 12")
    for flag, text in {
        "--silent": "freeze the server, so that its connections stay open",
        "--follower": "kill a follower instead of the leader",
        "--limit": "limit each user to one seat, so that every seat has a quota claim",
        "--mass-start": "start all clients as fast as possible, and kill the server at once",
        "--released": "imitate the Python clients of earlier releases",
    }.items():
        parser.add_argument(flag, action="store_true", help=text)
    return parser


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = build_parser()
    options = parser.parse_args()
    if not _PYTHON_CLIENTS < options.clients <= _MAX_CLIENTS:
        parser.error(f"--clients must be between {_PYTHON_CLIENTS + 1} and {_MAX_CLIENTS}")
    result = measure(options)
    what = f"{options.clients:,} clients, 3 machines, {options.processes} server processes on each:"
    report_results(options, what, ["", "result"], list(result.figures.items()), asdict(result))
    if result.violations:
        sys.exit("\n".join(result.violations))


if __name__ == "__main__":
    main()
