"""Benchmark what proofs, prices and per-user limits cost, relative to a plain checkout.

64 clients repeatedly check a seat out and in on a pool of three, on behalf of 2,000 users. Runs
alternate between the kinds of checkout. No user holds two seats at once, so the exit status is 1
if any request is denied or fails. `--against` adds another licraft build to the same run, such as
an earlier commit's `build/installed`. A build without price codes has no rows for them.

Usage: python -m benchmarks.checkout_kinds [--only proof limit-random] [--https] [--limit 2]
       [--seconds 2] [--runs 5] [--against DIR] [--json FILE]
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.load_generator import LoadResult, Workload, median_load, run_load, warm_up
from benchmarks.reporting import make_argument_parser, report_results
from benchmarks.systems import (
    FIXED_PRICE_PRODUCT,
    LEVELED_PRODUCT,
    LIMITED_FEATURE,
    USER_LIMIT,
    Endpoint,
    PoolSetup,
    run_pinned_licraft,
)

_CLIENTS = 64
_USERS = 2000
_COOL_DOWN_S = 4.0
_unlimited = partial(Workload, users=_USERS)
_limited = partial(Workload, LIMITED_FEATURE, _USERS)
_HEADS = [
    "Checkout",
    "Cycles/s",
    "Ratio",
    "CPU µs",
    "CPU ratio",
    "Clients busy",
    "Denied",
    "Errors",
]


@dataclass(frozen=True, slots=True)
class CheckoutKind:
    """One row of the table: its label, its load, and whether the pool has a policy or prices."""

    label: str
    workload: Workload
    has_policy: bool = True
    is_cold: bool = False
    has_prices: bool = False

    def adapt_setup(self, setup: PoolSetup) -> PoolSetup:
        """Return the setup of the pool on which this row is measured."""
        limit = setup.user_limit if self.has_policy else 0
        return replace(setup, user_limit=limit, prices=self.has_prices)


_priced = partial(CheckoutKind, has_policy=False, has_prices=True)

KINDS = {
    "plain": CheckoutKind("plain", _unlimited(), has_policy=False),
    "plain-spread": CheckoutKind("plain, all servers", _unlimited(servers="all"), has_policy=False),
    "no-rule": CheckoutKind("policy, no rule for the feature", _unlimited()),
    "proof": CheckoutKind("proof", _unlimited(proofs=True), has_policy=False),
    "fixed-price": _priced("fixed price", _unlimited(FIXED_PRICE_PRODUCT)),
    "leveled": _priced("leveled", _unlimited(LEVELED_PRODUCT)),
    "leveled-new": _priced("leveled, new users", _unlimited(LEVELED_PRODUCT, pattern="new")),
    "limit-cold": CheckoutKind("limit, leader, no warm-up", _limited(), is_cold=True),
    "limit-leader": CheckoutKind("limit, leader", _limited()),
    "limit-follower": CheckoutKind("limit, follower", _limited(servers="follower")),
    "limit-sticky": CheckoutKind("limit, all servers, sticky users", _limited("sticky", "all")),
    "limit-random": CheckoutKind("limit, all servers, roaming users", _limited("random", "all")),
    "limit-new": CheckoutKind("limit, follower, new users", _limited("new", "follower")),
    "limit-proof": CheckoutKind(
        "limit and proof, follower", _limited(servers="follower", proofs=True)
    ),
}

Results = dict[str, dict[str, LoadResult]]
"""The median of all runs, by build and by kind of checkout."""


def measure(
    kinds: Sequence[str],
    builds: Mapping[str, Mapping[str, str]],
    setup: PoolSetup,
    seconds: float,
    runs: int,
) -> Results:
    """Measure each kind of checkout on each build. `builds` has each build's environment."""
    loads: dict[str, dict[str, list[LoadResult]]] = {
        build: {name: [] for name in kinds if _can_run(environ, KINDS[name])}
        for build, environ in builds.items()
    }
    setups = {name: KINDS[name].adapt_setup(setup) for name in kinds}
    with ExitStack() as stack:
        pools = {
            (build, each): stack.enter_context(run_pinned_licraft(3, environ=environ, setup=each))
            for build, environ in builds.items()
            for each in {setups[name] for name in loads[build]}
        }
        for run in range(1, runs + 1):
            print(f"run {run} of {runs}", file=sys.stderr)
            for name in kinds:
                for build in builds:
                    if name in loads[build]:
                        served = pools[build, setups[name]]
                        loads[build][name].append(_run_kind(served, KINDS[name], seconds))
    return {
        build: {name: median_load(each) for name, each in found.items()}
        for build, found in loads.items()
    }


def _can_run(environ: Mapping[str, str], kind: CheckoutKind) -> bool:
    """Return whether the build with this environment supports a kind of checkout."""
    if not kind.has_prices or "PYTHONPATH" not in environ:
        return True
    return Path(environ["PYTHONPATH"], "licraft/core/prices.py").exists()


def _run_kind(served: Endpoint, kind: CheckoutKind, seconds: float) -> LoadResult:
    """Measure a workload, usually after a warm-up whose denials and errors also count."""
    workload = kind.workload
    if kind.is_cold:
        time.sleep(_COOL_DOWN_S)  # Until the servers have returned their shares of the limits.
        return run_load("licraft", served, _CLIENTS, seconds, workload=workload)
    warm = warm_up("licraft", served, _CLIENTS, workload)
    return run_load("licraft", served, _CLIENTS, seconds, workload=workload).add_failures(warm)


def format_rows(results: Results) -> list[list[str]]:
    """Return the table's rows. Ratios are to the same build's plain checkout; higher is better."""
    return [
        [
            f"{build}: {KINDS[name].label}" if len(results) > 1 else KINDS[name].label,
            f"{load.per_s:,.0f}",
            f"{load.per_s / loads['plain'].per_s:.2f}",
            f"{load.server_us:,.0f}",
            f"{loads['plain'].server_us / load.server_us:.2f}",
            f"{load.client_busy:.0%}",
            str(load.refused),
            str(load.errors),
        ]
        for build, loads in results.items()
        for name, load in loads.items()
    ]


def _parse_options() -> argparse.Namespace:
    parser = make_argument_parser(__doc__)
    parser.add_argument("--only", nargs="+", choices=list(KINDS), default=list(KINDS))
    parser.add_argument("--https", action="store_true")
    parser.add_argument("--limit", type=int, default=USER_LIMIT, help="seats per user")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each run")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--against", type=Path, help="directory of another build")
    options = parser.parse_args()
    if options.limit < 1:
        parser.error("--limit must be at least 1")
    if options.against and not (options.against / "licraft").is_dir():
        parser.error(f"--against: {options.against} contains no licraft package")
    return options


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    options = _parse_options()
    builds: dict[str, dict[str, str]] = {"this build": {}}
    if options.against:
        other = {"PYTHONPATH": str(options.against.resolve()), "PYTHONSAFEPATH": "1"}
        builds = {"other build": other, **builds}
    kinds = [name for name in KINDS if name in ("plain", *options.only)]
    setup = PoolSetup(options.https, proofs=True, user_limit=options.limit)
    results = measure(kinds, builds, setup, options.seconds, options.runs)
    what = (
        f"Pool of 3 over {'https' if options.https else 'http'}, {_CLIENTS} clients, {_USERS:,} "
        f"users, a limit of {options.limit} seats each, medians of {options.runs} runs:"
    )
    found = {
        build: {name: {"per_s": load.per_s} | asdict(load) for name, load in loads.items()}
        for build, loads in results.items()
    }
    report_results(options, what, _HEADS, format_rows(results), found)
    if any(load.refused or load.errors for loads in results.values() for load in loads.values()):
        sys.exit("requests were denied or failed, so these results are not valid")


if __name__ == "__main__":
    main()
