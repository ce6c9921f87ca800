"""Benchmark what rules, proofs and per-user limits cost, relative to a plain checkout.

64 clients repeatedly check a seat out and in on a pool of three, on behalf of 2,000 users, with the
same request fields as the Python client. All servers share one core, and the clients use another.
No user holds two seats at once, so the exit status is 1 if any request is denied or fails.

Each row has two ratios to its baseline: of cycles per second, and of cycles per CPU second of the
pool's servers. A goal is met only if both reach it. `support/controls.py` interleaves the runs. The
control of a baseline is a second pool of the same kind.

* `everything`: the other features use every rule and license model, and such seats are held (see
  `support/full_pool.py`).
* `limit-cold`: a limit of 2 seats per user. The run follows a pause in which the servers return
  their cached claims on the limits, so each user's first checkout waits for a commit. It is twice
  as long as the other runs. A faster machine gets past those commits sooner, and so has a higher
  ratio.
* `limit-leader`: the same after a warm-up in which every user has had a seat.
* `limit-nginx`, `limit-haproxy`: behind the shipped proxy files (see `support/proxies.py`). Each
  user has a TLS connection from a loopback address of their own. The baseline is a feature without
  a limit, behind the same proxy.

`--only` selects other rows. With *sticky* users, each user always uses the same server, as
licraft's clients do. *Roaming* users reach a random server each time, and *new* users have never
been seen before.

`--against DIR` compares plain, proved and limited checkouts with those of another build, such as an
old commit's `build/installed`. So does `make bench BENCH_AGAINST=DIR`. Builds differ by a few
percent, whereas consecutive runs of one build can differ by half. These rows therefore load three
pools at the same time on the same core: this build, the other build, and its control. Each pool
gets about a third of the core, so only the ratios are meaningful. It also has a third of the users,
so that each user returns as soon as in the other rows, before the cached claim expires. Runs with a
warm-up are three times as long. Every round starts new pools.

If DIR is a virtual environment or an unpacked archive, the other build runs on the Python in it.
`--compare` selects the rows. `--archive DIR` puts an unpacked archive (`make archive`) in the place
of this build, and by default compares only plain checkouts.

`--instructions` counts the server's instructions for a plain and a proved cycle instead, which also
works on a busy machine. It needs Valgrind (see `support/instruction_counts.py`).

Usage: python -m benchmarks.checkout_kinds [--only proof leveled] [--https] [--seconds 1] [--runs 7]
       [--against DIR [--compare plain proof] [--archive DIR]] [--instructions] [--json FILE]
"""

import argparse
import math
import os
import random
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from functools import partial
from pathlib import Path
from threading import Barrier

from benchmarks.support.controls import Ratio, compare, control_name, run_interleaved
from benchmarks.support.full_pool import SHARED_FEATURE, hold_every_kind_of_seat, install_everything
from benchmarks.support.instruction_counts import count_instructions
from benchmarks.support.load_generator import (
    LoadResult,
    Workload,
    connect_clients,
    median_load,
    run_load,
)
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
_COOL_DOWN_S = 4.0
"""Until the servers have returned their cached claims on the limits."""
_unlimited = partial(Workload, users=_USERS)
_limited = partial(Workload, LIMITED_FEATURE, _USERS)
_COMPARED_WITH_OTHER_BUILD = ("plain", "proof", "limit-cold", "limit-leader", "limit-new")
_WARM_UP_TIMEOUT_S = 120.0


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
    is_other_build: bool = False
    is_control: bool = False


def _proxy_kinds(proxy: str, name: str) -> dict[str, CheckoutKind]:
    plain = f"plain-{proxy}"
    behind = partial(CheckoutKind, proxy=proxy)
    return {
        plain: behind(f"plain behind {name}", _unlimited(pattern="machines"), "bare", baseline=""),
        f"limit-{proxy}": behind(
            f"limit behind {name}", _limited("machines"), baseline=plain, goal=0.3
        ),
    }


KINDS = {
    "plain": CheckoutKind("plain", _unlimited(), "bare", baseline=""),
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

type Results = dict[str, list[LoadResult]]
"""The runs of each kind and each control."""


class _Testbed:
    """Starts the pools and proxies that the kinds need, and runs loads on them."""

    def __init__(
        self,
        running: ExitStack,
        https: bool,
        against: Path | None = None,
        archive: Path | None = None,
    ) -> None:
        self._archive = archive
        self._running = running
        self._https = https
        self._against = against
        self._endpoints: dict[tuple[str, bool, bool], Endpoint] = {}
        self._used_at: dict[Endpoint, float] = {}

    def _start_pool(self, kind: CheckoutKind) -> Endpoint:
        """Return the endpoint of a kind's pool, which is started if necessary."""
        key = kind.pool, kind.is_other_build, kind.is_control
        if key not in self._endpoints:
            self._endpoints[key] = self._running.enter_context(self._run_pool(kind))
        return self._endpoints[key]

    def prepare(self, kind: CheckoutKind, seconds: float) -> Callable[[], LoadResult]:
        """Start what a kind of checkout needs, and return a function that measures one run."""
        start = self._running.enter_context
        served = self._start_pool(kind)
        if not kind.proxy:
            return partial(self._run, kind, served, seconds)
        proxy = start(run_proxy(kind.proxy, served))
        # Thousands of connections that open or close would disturb the neighboring runs.
        return start(
            connect_clients(
                "licraft", proxy, _CLIENTS, seconds, workload=kind.workload, warm_up=True
            )
        )

    def run_together(
        self, kinds: Mapping[str, CheckoutKind], seconds: float
    ) -> dict[str, LoadResult]:
        """Measure one run of each kind at the same time."""
        pools = [self._start_pool(kind) for kind in kinds.values()]
        start = Barrier(len(kinds), timeout=_WARM_UP_TIMEOUT_S)
        run = partial(self._run, seconds=seconds, start=start)
        with ThreadPoolExecutor(len(kinds)) as threads:
            return dict(zip(kinds, threads.map(run, kinds.values(), pools), strict=True))

    def _run(
        self, kind: CheckoutKind, served: Endpoint, seconds: float, start: Barrier | None = None
    ) -> LoadResult:
        if kind.is_cold:
            seconds = 2 * seconds
            used_at = self._used_at.get(served, -math.inf)
            # A cold run must find no cached claims from an earlier run.
            time.sleep(max(0.0, used_at + _COOL_DOWN_S - time.monotonic()))
        load = run_load(
            "licraft",
            served,
            _CLIENTS,
            seconds,
            workload=kind.workload,
            warm_up=not kind.is_cold,
            start=start,
        )
        self._used_at[served] = time.monotonic()
        return load

    @contextmanager
    def _run_pool(self, kind: CheckoutKind) -> Iterator[Endpoint]:
        setup = PoolSetup(
            self._https,
            proofs=True,
            user_limit=USER_LIMIT if kind.pool == "limited" else 0,
            prices=kind.pool == "priced",
            is_proxied=bool(kind.proxy),
        )
        if kind.pool == "full":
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
        if kind.is_other_build and self._against:
            other = self._against.resolve()
            environ = {"PYTHONPATH": str(other), "PYTHONSAFEPATH": "1"}
            if (program := other / "bin/licraft").exists() and not (other / "licraft").is_dir():
                environ["PYTHONPATH"] = ""
                setup = replace(setup, program=(str(program),))
        elif self._archive:
            setup = replace(setup, program=(str(self._archive.resolve() / "bin/licraft"),))
        with run_pinned_licraft(3, environ=environ, setup=setup) as served:
            yield served


def plan_trials(names: Sequence[str]) -> dict[str, CheckoutKind]:
    """Return the kinds with these names, their baselines, and a control for each baseline."""
    baselines = {base: KINDS[base] for name in names if (base := KINDS[name].baseline)}
    trials = {name: KINDS[name] for name in names} | baselines
    for name, kind in baselines.items():
        # Two pools of the same build can differ, so a comparison of pools needs a second pool.
        trials[control_name(name)] = replace(kind, is_control=True)
    return trials


def plan_build_comparison(name: str) -> dict[str, CheckoutKind]:
    """Return the trials that run at the same time: this build, the other one, and its control."""
    kind = KINDS[name]
    baseline = f"{name}, other build"
    kind = replace(kind, workload=replace(kind.workload, users=_USERS // 3))
    other = replace(kind, is_other_build=True)
    label = f"{kind.label}, against the other build"
    return {
        f"{name}, this build": replace(kind, label=label, baseline=baseline, goal=None),
        baseline: other,
        control_name(baseline): replace(other, is_control=True),
    }


def measure(names: Sequence[str], seconds: float, runs: int, *, https: bool = False) -> Results:
    """Measure the kinds of checkout with these names in interleaved runs."""
    trials = plan_trials(names)
    results: Results = {}
    for is_proxied in (False, True):  # Idle pools and proxies take CPU time from the others.
        with ExitStack() as running:
            testbed = _Testbed(running, https)
            kinds = {name: kind for name, kind in trials.items() if bool(kind.proxy) == is_proxied}
            prepared = {name: testbed.prepare(kind, seconds) for name, kind in kinds.items()}
            results |= run_interleaved(prepared, runs) if prepared else {}
    return results


def compare_builds(
    against: Path,
    seconds: float,
    runs: int,
    *,
    names: Sequence[str] = _COMPARED_WITH_OTHER_BUILD,
    https: bool = False,
    archive: Path | None = None,
) -> Results:
    """Measure this build and another at the same time, on new pools in every round."""
    results: Results = {}
    shuffler = random.Random(0)
    for number in range(1, runs + 1):
        print(f"comparing builds, round {number} of {runs}", file=sys.stderr)
        with ExitStack() as running:
            testbed = _Testbed(running, https, against, archive)
            for name in names:
                trials = list(plan_build_comparison(name).items())
                shuffler.shuffle(trials)
                run_s = seconds if KINDS[name].is_cold else seconds * len(trials)
                for trial, load in testbed.run_together(dict(trials), run_s).items():
                    results.setdefault(trial, []).append(load)
    return results


def format_rows(results: Mapping[str, Sequence[LoadResult]]) -> list[list[str]]:
    """Return the table's rows. Higher ratios are better. Failed trials are left out."""
    results = {name: loads for name, loads in results.items() if not any(x.errors for x in loads)}
    rates = {name: [load.per_s for load in loads] for name, loads in results.items()}
    per_cpu = {name: [1 / load.server_us for load in loads] for name, loads in results.items()}
    kinds = list(KINDS.items())
    rows = []
    for name in _COMPARED_WITH_OTHER_BUILD:
        kinds += (
            each for each in plan_build_comparison(name).items() if not each[1].is_other_build
        )
    for name, kind in kinds:
        if name in results:
            load = median_load(results[name])
            ratios = []
            if {kind.baseline, control_name(kind.baseline)} <= results.keys():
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
    return f"{goal}: {'met' if 0 < len(values) == len(ratios) else 'unknown'}"


def _parse_options() -> argparse.Namespace:
    parser = make_argument_parser(__doc__)
    names = [name for name, kind in KINDS.items() if kind.baseline]
    with_goals = [name for name in names if KINDS[name].goal]
    parser.add_argument("--only", nargs="*", choices=names, default=[*with_goals, "limit-leader"])
    parser.add_argument("--https", action="store_true", help="for the rows without a proxy")
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each run")
    parser.add_argument("--runs", type=int, default=7)
    parser.add_argument(
        "--against",
        type=Path,
        default=os.environ.get("BENCH_AGAINST") or None,
        help="directory of another build",
    )
    parser.add_argument(
        "--compare", nargs="+", choices=_COMPARED_WITH_OTHER_BUILD, help="rows for --against"
    )
    parser.add_argument("--archive", type=Path, help="unpacked archive to compare with --against")
    parser.add_argument("--instructions", action="store_true", help="count instructions instead")
    options = parser.parse_args()
    if options.archive and not (options.against and (options.archive / "bin/licraft").exists()):
        parser.error("--archive needs an unpacked archive, and --against")
    other = options.against
    if other and not ((other / "licraft").is_dir() or (other / "bin/licraft").exists()):
        parser.error(f"--against: {other} contains neither a licraft package nor bin/licraft")
    options.compare = options.compare or (
        ["plain"] if options.archive else _COMPARED_WITH_OTHER_BUILD
    )
    for name in list(options.only):
        if (proxy := KINDS[name].proxy) and (options.https or not shutil.which(proxy)):
            print(f"left out: {name} needs {proxy}, and no --https", file=sys.stderr)
            options.only.remove(name)
    if not (options.only or options.against):
        parser.error("nothing to measure: give --only or --against")
    return options


def _report_instructions(options: argparse.Namespace) -> None:
    own = count_instructions(None)
    other = count_instructions(options.against) if options.against else {}
    rows = [
        [kind, f"{used:,.0f}", f"{own['plain'] / used:.2f}"]
        + ([f"{other[kind]:,.0f}", f"{used / other[kind]:.3f}"] if other else ["", ""])
        for kind, used in own.items()
    ]
    heads = ["Checkout", "Instructions", "Rate ratio", "The other build's", "Ratio to that"]
    what = "One server's instructions for a checkout and its checkin:"
    report_results(options, what, heads, rows, {"this build": own, "other build": other})


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    options = _parse_options()
    if options.instructions:
        _report_instructions(options)
        return
    results = measure(options.only, options.seconds, options.runs, https=options.https)
    if options.against:
        results |= compare_builds(
            options.against,
            options.seconds,
            options.runs,
            names=options.compare,
            https=options.https,
            archive=options.archive,
        )
    what = (
        f"Pool of 3 over {'https' if options.https else 'http'}, {_CLIENTS} clients, {_USERS:,} "
        f"users, medians of {options.runs} interleaved runs of {options.seconds:g} s "
        f"({2 * options.seconds:g} s without a warm-up"
        f"{'; against the other build, three pools run at once' if options.against else ''}):"
    )
    heads = ["Checkout", "Cycles/s", "CPU µs", "Rate ratio", "CPU ratio", "Goal", "Clients busy"]
    found = {name: [asdict(load) for load in loads] for name, loads in results.items()}
    report_results(options, what, heads, format_rows(results), found)
    if any(load.refused or load.errors for loads in results.values() for load in loads):
        sys.exit("requests were denied or failed, so these results are not valid")


if __name__ == "__main__":
    main()
