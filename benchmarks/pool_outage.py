"""Benchmark how soon the holders of a full pool resume after all its servers were gone.

All three servers are killed, and started again when every seat has expired. After a "power
failure", they also see a new boot ID, so they trust neither their ledgers nor the length of the
outage. That needs `unshare` and the right to use it. The exit status is 1 if a holder did not
resume, or if a waiter got a seat.

Thousands of Python clients would need several cores just to retry. Most clients are therefore the
Go program in `support/holders`, each with its own connections, and 36 holders are real Python
clients. If the Go clients lagged by more than a second, the run has measured them too.

Usage: python -m benchmarks.pool_outage [--holders 5000] [--waiters 1000] [--ttl 60] [--runs 3]
"""

import argparse
import logging
import statistics
import sys
import time
import uuid
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from itertools import product

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.seat_holders import App, run_go_holders, run_python_holders
from benchmarks.support.systems import FEATURE, Cluster, PoolSetup, poll_until, run_licraft_pool

_KINDS = ("killed", "power failure")
_SCHEMES = ("http", "https")
_PYTHON_CLIENTS = 36
_GRACE_S = 3600.0
_STARTS_PER_S = 1000
_SETTLE_S = 8.0
"""Longer than the clients' longest pause between attempts, and than a server's periodic work."""
_GIVE_UP_AFTER_TTL_S = 45.0
_POLL_S = 0.25
_WITH_BOOT_ID = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'


@dataclass(frozen=True, slots=True)
class OutageResult:
    """Who has a seat in the end, and the seconds from the servers' start until holders resumed."""

    not_resumed: int
    waiters_served: int
    median_s: float
    last_s: float
    hedges: int
    """How often a holder took a server for hung, and asked another too."""
    surplus_grants: int
    lag_s: float
    problems: dict[str, int]


def _restart_servers(pool: Cluster, kind: str) -> None:
    prefix: list[str] = []
    if kind == "power failure":
        boot_id = pool.folder / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        prefix = ["unshare", "--mount", "sh", "-c", _WITH_BOOT_ID, str(boot_id)]
    for node in pool.nodes.values():
        node.start(prefix)


def _time_resumptions(count_held: Callable[[], int], holders: int, limit_s: float) -> list[float]:
    began_s = time.monotonic()
    times: list[float] = []
    while len(times) < holders and time.monotonic() < began_s + limit_s:
        time.sleep(_POLL_S)  # The clients can only be polled.
        times += [time.monotonic() - began_s] * (count_held() - len(times))
    return times + [limit_s] * (holders - len(times))


def _list_apps(pool: Cluster, role: str, count: int) -> list[App]:
    urls = list(pool.urls.values())
    return [
        App(urls[n % 3 :] + urls[: n % 3], FEATURE, f"{role}{n}", n / _STARTS_PER_S)
        for n in range(count)
    ]


def measure(kind: str, scheme: str, options: argparse.Namespace) -> OutageResult:
    """Run the benchmark once, in a new pool. With HTTPS, every grant has a license proof."""
    setup = PoolSetup(https=scheme == "https", proofs=scheme == "https")
    environ = {"LICRAFT_TTL": f"{options.ttl}s"}
    in_go = options.holders - _PYTHON_CLIENTS
    run_in_go = partial(run_go_holders, waits=True, released=options.released)
    with (
        run_licraft_pool(3, {FEATURE: options.holders}, environ, setup=setup) as pool,
        run_python_holders(pool, pool.urls["alpha"], FEATURE, _PYTHON_CLIENTS, _GRACE_S) as python,
        run_in_go(pool, _list_apps(pool, "holder", in_go)) as holders,
    ):

        def count_held() -> int:
            return holders.report().held + sum(seat.valid for seat in python.seats)

        poll_until("all holders have a seat", lambda: count_held() == options.holders)
        apps = _list_apps(pool, "waiter", options.waiters)
        with run_in_go(pool, apps) as waiters:
            time.sleep(_SETTLE_S)  # The waiters join the queues, and the servers save their usage.
            for node in pool.nodes.values():
                node.kill()
            time.sleep(options.ttl + _SETTLE_S)  # The outage, during which every seat expires.
            if count_held():
                raise RuntimeError("a seat has outlasted its ttl")
            holders.report(reset=True)
            _restart_servers(pool, kind)
            times = _time_resumptions(
                count_held, options.holders, options.ttl + _GIVE_UP_AFTER_TTL_S
            )
            time.sleep(_SETTLE_S)  # A waiter could still get a seat that was freed twice.
            seen = holders.report()
            return OutageResult(
                options.holders - count_held() + sum(seen.lost.values()),
                waiters.report().grants,
                statistics.median(times),
                max(times),
                seen.hedges,
                seen.orphans,
                seen.worst_lag_s,
                seen.problems,
            )


def _summarize(runs: list[OutageResult]) -> list[str]:
    return [
        str(sum(run.not_resumed for run in runs)),
        str(sum(run.waiters_served for run in runs)),
        f"{statistics.median(run.median_s for run in runs):.1f}",
        f"{statistics.median(run.last_s for run in runs):.1f}",
        f"{statistics.median(run.surplus_grants for run in runs):,.0f}",
        f"{max(run.lag_s for run in runs):.2f}",
    ]


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--holders", type=int, default=5000)
    parser.add_argument("--waiters", type=int, default=1000)
    parser.add_argument("--ttl", type=int, default=60, help="seconds; at least 12")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--only", choices=_KINDS, nargs="+", default=_KINDS)
    parser.add_argument("--schemes", choices=_SCHEMES, nargs="+", default=_SCHEMES)
    parser.add_argument("--released", action="store_true", help="imitate the clients of 0.6")
    options = parser.parse_args()
    if options.holders <= _PYTHON_CLIENTS:
        parser.error(f"--holders must be more than {_PYTHON_CLIENTS}")
    logging.getLogger("licraft").setLevel(logging.ERROR)
    found = {
        f"{kind}, {scheme}": [measure(kind, scheme, options) for _ in range(options.runs)]
        for kind, scheme in product(options.only, options.schemes)
    }
    what = (
        f"{options.holders:,} holders, {options.waiters:,} waiters, ttl {options.ttl} s; totals "
        f"and medians of {options.runs} runs:"
    )
    heads = ["servers", "not resumed", "waiters served", "half resumed, s", "last resumed, s"]
    heads += ["duplicate grants", "clients' worst lag, s"]
    rows = [[name, *_summarize(runs)] for name, runs in found.items()]
    report_results(
        options, what, heads, rows, {name: list(map(asdict, found[name])) for name in found}
    )
    if any(run.not_resumed or run.waiters_served for runs in found.values() for run in runs):
        sys.exit("a holder did not resume, or a waiter got a seat")


if __name__ == "__main__":
    main()
