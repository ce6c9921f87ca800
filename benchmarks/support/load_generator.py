"""Run many concurrent clients against a system, and measure the CPU time of its processes.

The clients are the Go program in `support/cycles`, a single process pinned to its own core.
"""

import fcntl
import json
import os
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from threading import Barrier
from typing import Literal

from benchmarks.support.systems import (
    FEATURE,
    LIMITED_FEATURE,
    Endpoint,
    pin_to_core,
)

CLIENTS_CORE = 1
_WARM_UP_S = 0.25
_VISITS = 2
"""A server takes shares only once it is busy, so the first users need a second cycle."""


@dataclass(frozen=True, slots=True)
class Workload:
    """What the clients request, for whom, and from which servers.

    With 0 `users`, one user sends minimal requests. Otherwise the requests have the same fields as
    those of the Python client, and `pattern` chooses each cycle's user: any of them (`random`), one
    of those who always use this server (`sticky`), or one who was never seen before (`new`).
    `machines` is like `random`, but each user has a connection from a loopback address of their
    own. No user is in two cycles at once. With `proofs`, a response without a proof is an error.
    The clients of Redis and etcd enforce `user_limit`; licraft has the limit in its policy.
    """

    feature: str = FEATURE
    users: int = 0
    pattern: Literal["random", "sticky", "new", "machines"] = "random"
    servers: Literal["leader", "follower", "all"] = "leader"
    proofs: bool = False
    user_limit: int = 0

    def build_flags(self, served: Endpoint) -> list[str]:
        """Return the load generator's flags for running this workload against `served`."""
        addresses = {
            "leader": (served.address,),
            "follower": served.followers[:1],
            "all": (served.address, *served.followers),
        }
        flags = ["-address", ",".join(addresses[self.servers]), "-feature", self.feature]
        flags += [
            "-users",
            str(self.users),
            "-pattern",
            self.pattern,
            "-limit",
            str(self.user_limit),
        ]
        flags += ["-ca", str(served.ca)] if served.ca else []
        return flags + (["-vendor", served.vendor] if self.proofs else [])


MINIMAL = Workload()


@dataclass(frozen=True, slots=True)
class LoadResult:
    """The result of one load run. Latencies are for checkouts, or for renewals.

    `server_us` is the CPU time of all server processes per completed operation. `client_busy` is
    the utilization of the clients' core; near 1, the clients are the bottleneck.
    """

    done: int
    refused: int
    errors: int
    seconds: float
    p50_ms: float
    p99_ms: float
    server_us: float
    client_busy: float

    @property
    def per_s(self) -> float:
        """Completed operations per second."""
        return self.done / self.seconds


def run_load(
    system: str,
    served: Endpoint,
    connections: int,
    seconds: float,
    *,
    renew: bool = False,
    workload: Workload = MINIMAL,
    warm_up: bool = False,
    start: Barrier | None = None,
) -> LoadResult:
    """Measure one run on new connections. See `connect_clients`.

    After any warm-up, the run waits at the barrier `start`, so that several can begin together.
    """
    with connect_clients(
        system, served, connections, seconds, renew=renew, workload=workload, warm_up=warm_up
    ) as run:
        return run(start)


@contextmanager
def connect_clients(
    system: str,
    served: Endpoint,
    connections: int,
    seconds: float,
    *,
    renew: bool = False,
    workload: Workload = MINIMAL,
    warm_up: bool = False,
) -> Iterator[Callable[..., LoadResult]]:
    """Yield a function that measures a run. The connections stay open between runs.

    Each client repeatedly checks a seat out and in, or with `renew`, renews one seat. Of a warm-up,
    only the denials and errors count. If licraft has to collect shares of a limit, the warm-up
    includes cycles by every user, however long that takes.
    """
    command = [str(build_go_program("cycles")), "-system", system, *workload.build_flags(served)]
    command += ["-connections", str(connections), "-seconds", str(seconds)]
    command += ["-renew"] if renew else []
    if warm_up:
        has_cached_claims = workload.feature == LIMITED_FEATURE and workload.pattern != "new"
        command += [
            "-warm-up",
            str(_WARM_UP_S),
            "-visits",
            str(_VISITS if has_cached_claims else 0),
        ]
    with subprocess.Popen(
        pin_to_core(CLIENTS_CORE, command),
        env=os.environ | {"CYCLES_TOKEN": served.token, "GOMAXPROCS": "1"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as clients:
        assert clients.stdout is not None
        if not clients.stdout.readline():
            sys.exit(f"{system}: the clients could not connect")
        yield partial(_measure_run, system, served, clients)


def _measure_run(
    system: str, served: Endpoint, clients: subprocess.Popen[str], start: Barrier | None = None
) -> LoadResult:
    def request(step: str) -> str:
        assert clients.stdout is not None
        print(step, file=clients.stdin, flush=True)
        line: str = clients.stdout.readline()
        return line or sys.exit(f"{system}: the load generator exited without a result")

    request("warm up")
    if start is not None:
        start.wait()
    before_s = cpu_time_s(served.pids)
    line = request("begin")
    used_s = cpu_time_s(served.pids) - before_s
    said = json.loads(line)
    for problem in filter(None, (said["denial"], said["error"])):
        print(f"{system}: {problem}", file=sys.stderr)
    return LoadResult(
        said["done"],
        said["refused"],
        said["errors"],
        said["seconds"],
        said["p50_ms"],
        said["p99_ms"],
        used_s / max(1, said["done"]) * 1e6,
        said["client_cpu_s"] / said["seconds"],
    )


def median_load(loads: Sequence[LoadResult]) -> LoadResult:
    """Combine runs: take the median rate and latencies, and sum the denials and errors."""
    ordered = sorted(loads, key=lambda load: load.per_s)
    middle = ordered[(len(ordered) - 1) // 2]
    return LoadResult(
        middle.done,
        sum(load.refused for load in loads),
        sum(load.errors for load in loads),
        middle.seconds,
        statistics.median(load.p50_ms for load in loads),
        statistics.median(load.p99_ms for load in loads),
        statistics.median(load.server_us for load in loads),
        max(load.client_busy for load in loads),
    )


def cpu_time_s(pids: Sequence[int]) -> float:
    """Return the CPU seconds used by the processes and their children, including exited ones."""
    return sum(user_and_system_cpu_s(pids))


def user_and_system_cpu_s(pids: Sequence[int]) -> tuple[float, float]:
    """Return the user and the system CPU seconds of the processes and their children."""
    parents: dict[int, int] = {}
    used: dict[int, tuple[int, int]] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            fields = stat.read_text("utf-8", "replace").rpartition(")")[2].split()
        except FileNotFoundError, ProcessLookupError:
            continue
        pid = int(stat.parent.name)
        own, kernel, own_of_ended, kernel_of_ended = map(int, fields[11:15])
        parents[pid] = int(fields[1])
        used[pid] = own + own_of_ended, kernel + kernel_of_ended
    theirs = [spent for pid, spent in used.items() if pid in pids or parents[pid] in pids]
    ticks = os.sysconf("SC_CLK_TCK")
    return sum(own for own, _ in theirs) / ticks, sum(kernel for _, kernel in theirs) / ticks


@cache
def build_go_program(name: str) -> Path:
    """Compile the Go program in the directory `benchmarks/support/NAME`, and return its path."""
    if shutil.which("go") is None:
        sys.exit("Go is needed for the clients (Debian: apt-get install golang-go)")
    program = Path("build", name).resolve()
    source = Path(__file__).resolve().parent / name
    with (source / "main.go").open() as lock:  # Not go.mod, which `go build` locks itself.
        # Parallel tests must not rewrite the program while one of them starts it.
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run(["go", "build", "-o", str(program), "."], cwd=source, check=True)
    return program
