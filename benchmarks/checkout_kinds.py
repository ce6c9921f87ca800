"""Benchmark what rules, proofs and per-user limits cost, relative to a plain checkout.

64 clients repeatedly check a seat out and in on a pool of three, on behalf of 2,000 users, with the
same request fields as the Python client. All servers share one core, and the clients use another.
No user holds two seats at once, so the exit status is 1 if any request is denied or fails.

Each row has two ratios to its baseline: of cycles per second, and of cycles per CPU second of the
pool's servers. A goal is met only if both reach it. `support/controls.py` interleaves the runs. The
control of the bare pool is a second bare pool.

* `everything`: the other features use every rule and license model, and such seats are held (see
  `support/full_pool.py`).
* `limit-cold`: a limit of 2 seats per user. The run follows a pause in which the servers return
  their shares of the limits, so each user's first checkout waits for a commit. Every other run
  follows a warm-up, which with a limit lasts 3 s, so that the servers collect shares.
* `limit-nginx`, `limit-haproxy`: behind the shipped proxy files (see `support/proxies.py`). Each
  user has a TLS connection from a loopback address of their own. The baseline is a feature without
  a limit, behind the same proxy.

`--only` selects other rows. With *sticky* users, each user always uses the same server, as
licraft's clients do. *Roaming* users reach a random server each time, and *new* users have never
been seen before. `--against` compares plain checkouts with those of another build, such as an
earlier commit's `build/installed`.

Usage: python -m benchmarks.checkout_kinds [--only proof leveled] [--https] [--seconds 2] [--runs 7]
       [--against DIR] [--json FILE]
"""

from __future__ import annotations

import argparse
import math
import shutil
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path

from benchmarks.support.controls import Ratio, compare, control_name, run_interleaved
from benchmarks.support.full_pool import SHARED_FEATURE, hold_every_kind_of_seat, install_everything
from benchmarks.support.load_generator import LoadResult, Workload, median_load, run_load, warm_up_s
from benchmarks.support.proxies import run_proxy
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import (
    FEATURE,
    FIXED_PRICE_PRODUCT,
    LEVELED_PRODUCT,
    LIMITED_FEATURE,
    SEATS,
    UNIT_COUNT,
    UNITS,
    USER_LIMIT,
    Endpoint,
    PoolSetup,
    pin_leader,
    run_licraft_pool,
    run_pinned_licraft,
)

_CLIENTS = 64
_USERS = 2000
_COOL_DOWN_S = 5.0
"""Until the servers have returned their shares of the limits."""
_unlimited = partial(Workload, users=_USERS)
_limited = partial(Workload, LIMITED_FEATURE, _USERS)
_OTHER_BUILD = "other build"


@dataclass(frozen=True, slots=True)
class CheckoutKind:
    """A load, the pool and the proxy that it runs on, and the kind that it is compared with."""

    label: str
    workload: Workload
    pool: str = "limited"
    proxy: str = ""
    baseline: str = "plain"
    goal: float | None = None
    is_cold: bool = False


def _proxy_kinds(proxy: str, name: str) -> dict[str, CheckoutKind]:
    plain, behind = f"plain-{proxy}", partial(CheckoutKind, proxy=proxy)
    return {
        plain: behind(f"plain behind {name}", _unlimited(pattern="machines"), baseline=""),
        f"limit-{proxy}": behind(
            f"limit behind {name}", _limited("machines"), baseline=plain, goal=0.3
        ),
    }


KINDS = {
    _OTHER_BUILD: CheckoutKind("plain, other build", _unlimited(), _OTHER_BUILD, baseline=""),
    "plain": CheckoutKind("plain", _unlimited(), "bare", baseline=_OTHER_BUILD),
    "everything": CheckoutKind("plain, beside every rule", _unlimited(), "full", goal=0.95),
    "proof": CheckoutKind("proof", _unlimited(proofs=True), "bare", goal=0.5),
    "limit-cold": CheckoutKind("limit, no warm-up", _limited(), goal=0.5, is_cold=True),
    "limit-leader": CheckoutKind("limit", _limited()),
    "limit-follower": CheckoutKind("limit, follower", _limited(servers="follower")),
    "limit-sticky": CheckoutKind("limit, sticky users", _limited("sticky", "all")),
    "limit-random": CheckoutKind("limit, roaming users", _limited("random", "all")),
    "limit-new": CheckoutKind("limit, follower, new users", _limited("new", "follower")),
    "limit-proof": CheckoutKind(
        "limit and proof, follower", _limited(servers="follower", proofs=True)
    ),
    "fixed-price": CheckoutKind("fixed price", _unlimited(FIXED_PRICE_PRODUCT), "priced"),
    "leveled": CheckoutKind("leveled", _unlimited(LEVELED_PRODUCT), "priced"),
    "leveled-new": CheckoutKind(
        "leveled, new users", _unlimited(LEVELED_PRODUCT, pattern="new"), "priced"
    ),
    **_proxy_kinds("nginx", "nginx"),
    **_proxy_kinds("haproxy", "HAProxy"),
}

Results = dict[str, list[LoadResult]]
"""The runs of each kind and each control."""


class _Testbed:
    """Starts the pools and proxies that the kinds need, and runs loads on them."""

    def __init__(self, running: ExitStack, https: bool, against: Path | None) -> None:
        self._running, self._https, self._against = running, https, against
        self._endpoints: dict[tuple[str, str], Endpoint] = {}
        self._used_at: dict[str, float] = {}

    def start(self, pool: str, proxy: str = "") -> Endpoint:
        """Return the endpoint of a pool or of its proxy, which is started if necessary."""
        if (pool, proxy) not in self._endpoints:
            started = run_proxy(proxy, self.start(pool)) if proxy else self._run_pool(pool)
            self._endpoints[pool, proxy] = self._running.enter_context(started)
        return self._endpoints[pool, proxy]

    def run(self, kind: CheckoutKind, seconds: float) -> LoadResult:
        """Measure one run of a kind of checkout."""
        if kind.is_cold:
            used_at = self._used_at.get(kind.pool, -math.inf)
            # A cold run must find no shares from an earlier run.
            time.sleep(max(0.0, used_at + _COOL_DOWN_S - time.monotonic()))
        load = run_load(
            "licraft",
            self.start(kind.pool, kind.proxy),
            _CLIENTS,
            seconds,
            workload=kind.workload,
            warm_up_s=0.0 if kind.is_cold else warm_up_s(kind.workload),
        )
        self._used_at[kind.pool] = time.monotonic()
        return load

    @contextmanager
    def _run_pool(self, name: str) -> Iterator[Endpoint]:
        setup = PoolSetup(self._https, proofs=True, prices=name == "priced")
        if name == "full":
            seats = dict.fromkeys((FEATURE, LIMITED_FEATURE, SHARED_FEATURE), SEATS)
            with run_licraft_pool(3, {FEATURE: SEATS}, core=0, setup=setup) as pool:
                install_everything(pool, seats | {UNITS: UNIT_COUNT})
                served = pin_leader(pool)
                url = next(url for url in pool.urls.values() if url.endswith(served.address))
                with hold_every_kind_of_seat(pool, url) as holders:
                    yield served
                    if holders.count_lost():
                        sys.exit("the other features' seats were not held to the end")
            return
        environ = {}
        if name.startswith(_OTHER_BUILD) and self._against:
            environ = {"PYTHONPATH": str(self._against.resolve()), "PYTHONSAFEPATH": "1"}
        if name == "limited":
            setup = replace(setup, user_limit=USER_LIMIT, is_proxied=True)
        with run_pinned_licraft(3, environ=environ, setup=setup) as served:
            yield served


def plan_trials(names: Sequence[str], *, has_other_build: bool) -> dict[str, CheckoutKind]:
    """Return the kinds with these names, their baselines, and a control for each baseline."""
    names = [*names, "plain"] if has_other_build else names
    baselines = {KINDS[name].baseline for name in names}
    trials = {name: kind for name, kind in KINDS.items() if name in {*names, *baselines}}
    for name in [name for name in trials if name in baselines]:
        kind = KINDS[name]
        # Two pools of the same build can differ, so a comparison of pools needs a second pool.
        trials[control_name(name)] = replace(kind, pool=kind.pool + ("" if kind.proxy else " 2"))
    return trials


def measure(
    names: Sequence[str],
    seconds: float,
    runs: int,
    *,
    https: bool = False,
    against: Path | None = None,
) -> Results:
    """Measure the kinds of checkout with these names in interleaved runs."""
    trials = plan_trials(names, has_other_build=against is not None)
    with ExitStack() as running:
        testbed = _Testbed(running, https, against)
        for kind in trials.values():
            testbed.start(kind.pool, kind.proxy)
        return run_interleaved(
            {name: partial(testbed.run, kind, seconds) for name, kind in trials.items()}, runs
        )


def format_rows(results: Mapping[str, Sequence[LoadResult]]) -> list[list[str]]:
    """Return the table's rows. Higher ratios are better."""
    rates = {name: [load.per_s for load in loads] for name, loads in results.items()}
    per_cpu = {name: [1 / load.server_us for load in loads] for name, loads in results.items()}
    rows = []
    for name, kind in KINDS.items():
        if name in results:
            load, ratios = median_load(results[name]), []
            if kind.baseline in results:
                ratios = [compare(samples, name, kind.baseline) for samples in (rates, per_cpu)]
            rows.append(
                [kind.label, f"{load.per_s:,.0f}", f"{load.server_us:,.0f}"]
                + ([str(ratio) for ratio in ratios] or ["", ""])
                + [_format_goal(kind.goal, ratios), f"{load.client_busy:.0%}"]
            )
    return rows


def _format_goal(goal: float | None, ratios: Sequence[Ratio]) -> str:
    if goal is None:
        return ""
    values = [ratio.value for ratio in ratios if ratio.value is not None]
    if any(value < goal for value in values):
        return f"{goal}: missed"
    return f"{goal}: {'met' if len(values) == len(ratios) else 'unknown'}"


def _parse_options() -> argparse.Namespace:
    parser = make_argument_parser(__doc__)
    names = [name for name, kind in KINDS.items() if kind.baseline and name != "plain"]
    with_goals = [name for name in names if KINDS[name].goal]
    parser.add_argument("--only", nargs="*", choices=names, default=with_goals)
    parser.add_argument("--https", action="store_true", help="for the rows without a proxy")
    parser.add_argument("--seconds", type=float, default=2.0, help="duration of each run")
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument("--against", type=Path, help="directory of another build")
    options = parser.parse_args()
    if options.against and not (options.against / "licraft").is_dir():
        parser.error(f"--against: {options.against} contains no licraft package")
    for name in list(options.only):
        if (proxy := KINDS[name].proxy) and (options.https or not shutil.which(proxy)):
            print(f"left out: {name} needs {proxy}, and no --https", file=sys.stderr)
            options.only.remove(name)
    if not (options.only or options.against):
        parser.error("nothing to measure: give --only or --against")
    return options


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    options = _parse_options()
    results = measure(
        options.only, options.seconds, options.runs, https=options.https, against=options.against
    )
    what = (
        f"Pool of 3 over {'https' if options.https else 'http'}, {_CLIENTS} clients, {_USERS:,} "
        f"users, medians of {options.runs} interleaved runs of {options.seconds:g} s:"
    )
    heads = ["Checkout", "Cycles/s", "CPU µs", "Rate ratio", "CPU ratio", "Goal", "Clients busy"]
    found = {name: [asdict(load) for load in loads] for name, loads in results.items()}
    report_results(options, what, heads, format_rows(results), found)
    if any(load.refused or load.errors for loads in results.values() for load in loads):
        sys.exit("requests were denied or failed, so these results are not valid")


if __name__ == "__main__":
    main()
