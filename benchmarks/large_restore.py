"""Benchmark `pool save` and `pool restore` at the size limit, and check that the servers stay up.

Three real servers at default settings hold 100,000 offline seats, each with a license proof. Each
run backs up the pool, kills the servers, deletes their data, and restores the backup with `--now`.
Meanwhile, every server's `/healthz` is polled every 10 ms; the slowest response gives the longest
event-loop stall. A higher incarnation afterward shows that a server was marked down.

Usage: python -m benchmarks.large_restore [--offline 100000] [--runs 3] [--json FILE]
"""

import shutil
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from http.client import HTTPConnection

import msgspec

from benchmarks.restore import run_pool_command
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, Cluster, run_licraft_pool, wait_until_deployed
from licraft.client import Client
from licraft.core.backup_parts import decode_backup, encode_backup
from licraft.core.client_identity import ClientIdentity
from licraft.core.seats.pool_held_seats import MAX_POOL_HELD, HoldPurpose, PoolHeldSeats
from licraft.core.seats.quota import QuotaClaim
from licraft.schema.pool import SavedPool

_POLL_S = 0.01
_WITHIN_S = 120.0
_AFTERMATH_S = 6.0
"""How long to keep watching (two leases): a later snapshot could still take a server down."""


@dataclass(frozen=True, slots=True)
class CommandResult:
    """One command: its duration, the longest stall, and how often a server was marked down."""

    seconds: float
    stall_ms: float
    downs: int


def _with_offline_seats(saved: SavedPool, count: int) -> SavedPool:
    """Add offline seats to a saved state; real checkouts would take much longer."""
    state = decode_backup(saved.state)
    now_s = state.time_s
    until_s = state.time_s + 7 * 86_400
    for number in range(count):
        id = f"{number:032x}"
        client = ClientIdentity(id, f"user{number}", f"laptop{number}.example.com", 10_000, "cad")
        machine = f"{number:0100x}"
        state.pool_held[id] = PoolHeldSeats(
            HoldPurpose.OFFLINE, FEATURE, 1, client, until_s, until_s, machine, since_s=now_s
        )
        state.quotas.add_claim(id, QuotaClaim(("",), FEATURE, 1, proved=True))
    return msgspec.structs.replace(saved, state=encode_backup(state))


def _restart_empty(pool: Cluster) -> None:
    """Kill all servers, and start them without data or a license."""
    for name, node in pool.nodes.items():
        node.kill()
        (pool.folder / f"{name}.lic").unlink(missing_ok=True)
    shutil.rmtree(pool.folder / "data")
    for marker in pool.folder.glob("*.formed"):
        marker.unlink()
    for node in pool.nodes.values():
        node.start()
    wait_until_deployed(pool, {})


def _longest_stall_ms(url: str, done: threading.Event) -> float:
    connection = HTTPConnection(url.partition("://")[2], timeout=_WITHIN_S)
    longest_s = 0.0
    try:
        while not done.wait(_POLL_S):
            began_s = time.perf_counter()
            connection.request("GET", "/healthz")
            connection.getresponse().read()
            longest_s = max(longest_s, time.perf_counter() - began_s)
    finally:
        connection.close()
    return longest_s * 1e3


def _sum_incarnations(admin: Client) -> int:
    """Wait until all servers are up, and return the sum of their incarnations."""
    deadline_s = time.monotonic() + _WITHIN_S
    while time.monotonic() < deadline_s:
        servers = admin.pool().servers
        if all(server.state == "up" for server in servers):
            return sum(server.incarnation for server in servers)
        time.sleep(10 * _POLL_S)  # Only polling shows that a server is up.
    sys.exit(f"the servers are not up within {_WITHIN_S:.0f} s")


def _measure(pool: Cluster, admin: Client, *words: object) -> CommandResult:
    """Run `licraft pool` with these arguments, and watch the servers."""
    before = _sum_incarnations(admin)
    done = threading.Event()
    with ThreadPoolExecutor(len(pool.urls)) as threads:
        stalls = [threads.submit(_longest_stall_ms, url, done) for url in pool.urls.values()]
        try:
            began_s = time.perf_counter()
            run_pool_command(*words, f"--server={pool.urls['alpha']}")
            seconds = time.perf_counter() - began_s
            time.sleep(_AFTERMATH_S)  # The servers are still being watched.
        finally:
            done.set()
    run = CommandResult(
        seconds, max(stall.result() for stall in stalls), _sum_incarnations(admin) - before
    )
    print(f"pool {words[0]}: {run}", file=sys.stderr)  # All runs together take minutes.
    return run


def measure(offline: int, runs: int) -> tuple[int, dict[str, list[CommandResult]]]:
    """Return the backup's state size in bytes, and the results for each command."""
    found: dict[str, list[CommandResult]] = {"pool save": [], "pool restore": []}
    seats = {FEATURE: offline + 1000}
    with (
        run_licraft_pool(3, seats) as pool,
        Client([pool.urls["alpha"]], pool.admin_token) as admin,
    ):
        saved = _with_offline_seats(admin.saved(), offline)
        license_text = admin.license().text
        _restart_empty(pool)
        admin.restore(saved)
        admin.install_license(license_text)
        time.sleep(_AFTERMATH_S)  # The setup must not disturb the first run.
        for number in range(runs):
            file = pool.folder.with_name(f"saved-{number}.tgz")
            found["pool save"].append(_measure(pool, admin, "save", file, "--dir", pool.folder))
            _restart_empty(pool)
            found["pool restore"].append(_measure(pool, admin, "restore", file, "--now"))
            wait_until_deployed(pool, seats)
    return len(saved.state), found


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--offline", type=int, default=MAX_POOL_HELD, help="offline seats")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    size, found = measure(options.offline, options.runs)
    rows = [
        [
            command,
            f"{statistics.median(run.seconds for run in runs):.1f}",
            f"{statistics.median(run.stall_ms for run in runs):.0f}",
            f"{max(run.stall_ms for run in runs):.0f}",
            str(sum(run.downs for run in runs)),
        ]
        for command, runs in found.items()
    ]
    what = f"{options.offline:,} offline seats, {size / 1e6:.0f} MB; {options.runs} runs:"
    heads = ["command", "median s", "median stall ms", "worst stall ms", "servers marked down"]
    report_results(
        options, what, heads, rows, {c: [asdict(run) for run in found[c]] for c in found}
    )


if __name__ == "__main__":
    main()
