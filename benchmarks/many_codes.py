"""Benchmark checkouts with a proof of a feature that was bought in many orders.

Each order is a license code with its own last day, and the codes are spread over five versions. A
pool of three has a feature for each number of codes. It has a second one with a *displaced* holder:
a program that still runs an edition which the latest license has withdrawn.

The first table has the CPU time of all servers for one checkout, and its ratio to a feature with 2
codes and no displaced holder. New users check out one after another, and keep their seats until the
end of the run. `support/controls.py` interleaves the runs.

The second table is for a burst of simultaneous checkouts at the leader of a new pool. Meanwhile,
each server gets one health check after another. A *stall* is the CPU time that a server used before
it responded to one, which does not depend on the machine's load.

`--against DIR` also measures another build, such as an earlier release. So does
`make bench BENCH_AGAINST=DIR`. The exit status is 1 if this build misses a goal.

Usage: python -m benchmarks.many_codes [--codes 50 500] [--burst-codes 50] [--burst 500]
       [--versions 5] [--runs 11] [--against DIR] [--json FILE]
"""

import argparse
import asyncio
import json
import os
import secrets
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import asdict, dataclass
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from statistics import median
from threading import Event
from typing import NamedTuple

import httpx

from benchmarks.support.controls import compare, control_name, run_interleaved
from benchmarks.support.reporting import format_table, make_argument_parser, report_results
from benchmarks.support.systems import (
    POOL,
    Cluster,
    pin_leader,
    read_pool_key,
    run_licraft_pool,
    wait_until_deployed,
)
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.license_file import write_license_file

_SEATS = 1000
_CHECKOUTS_PER_RUN = 40
_GOAL_CODES = 50
_GOAL_RATIO = 2.5
_TIMEOUT_S = 120.0
_THIS_BUILD = "this build"


class Feature(NamedTuple):
    """A feature with this many codes. `suffix` distinguishes a control from its baseline."""

    codes: int
    is_displaced: bool = False
    suffix: str = ""

    @property
    def name(self) -> str:
        """Its name in the license."""
        return f"cad-{self.codes}{'-displaced' if self.is_displaced else ''}{self.suffix}"

    @property
    def label(self) -> str:
        """Its name in a table."""
        return f"{self.codes} codes{', displaced holder' if self.is_displaced else ''}"

    @property
    def seats_per_code(self) -> int:
        """The seats of each order."""
        return max(1, _SEATS // self.codes)


_BASELINE = Feature(2)
_CONTROL = Feature(2, suffix="-control")


@dataclass(frozen=True, slots=True)
class BurstResult:
    """What a burst of checkouts did to a pool."""

    granted: int
    wall_s: float
    stall_ms: float
    elections: int


class _Customer:
    """Installs the orders in a pool, and checks seats out at its leader."""

    def __init__(self, pool: Cluster, features: Sequence[Feature], versions: int) -> None:
        self._pool = pool
        self._leader = pin_leader(pool)
        self._versions = versions
        self._install(1, features, has_old_edition=True)
        with self._connect() as client:
            for feature in features:
                if feature.is_displaced:
                    body = self._describe_checkout(feature) | {"options": ["edition=old"]}
                    client.post("/v1/authorizations", json=body).raise_for_status()
        self._install(2, features, has_old_edition=False)

    def _install(self, number: int, features: Sequence[Feature], *, has_old_edition: bool) -> None:
        key = self._pool.vendor
        assert key is not None
        sell = partial(make_code, key, pool_key=read_pool_key(self._pool.folder))
        codes = []
        seats = {}
        for feature in features:
            seats[feature.name] = feature.codes * feature.seats_per_code
            for order in range(feature.codes):
                is_old = has_old_edition and feature.is_displaced and not order
                code = sell(
                    feature=feature.name,
                    count=feature.seats_per_code,
                    version=f"{2020 + order % self._versions}.0",
                    expires=date.today() + timedelta(days=100 + order),
                    options={"edition": "old" if is_old else "new"} if feature.is_displaced else {},
                )
                codes.append(read_code(code, [key.public]))
        text = write_license_file(POOL, number, codes)
        with self._connect(self._pool.admin_token) as client:
            client.put("/v1/license", content=text.encode()).raise_for_status()
        wait_until_deployed(self._pool, seats)

    def _connect(self, token: str = "") -> httpx.Client:
        client = self._pool.open_http_client(token)
        client.base_url = httpx.URL(f"http://{self._leader.address}")
        client.timeout = httpx.Timeout(_TIMEOUT_S)
        return client

    def _describe_checkout(self, feature: Feature) -> dict[str, object]:
        id = secrets.token_hex(16)
        return {
            "feature": feature.name,
            "id": id,
            "wait": 60,
            "client": {"id": id, "user": f"user-{id[:8]}", "host": f"node-{id[:8]}"},
            "nonce": f"4.{id[:22]}.{self._leader.vendor}",
        }

    def measure_checkout_ms(self, feature: Feature) -> float:
        """Return the servers' CPU time for one checkout."""
        with self._connect() as client:
            before_ms = sum(map(_read_cpu_ms, self._leader.pids))
            grants = [
                client.post("/v1/authorizations", json=self._describe_checkout(feature))
                for _ in range(_CHECKOUTS_PER_RUN)
            ]
            used_ms = sum(map(_read_cpu_ms, self._leader.pids)) - before_ms
            tokens = [grant.raise_for_status().json()["token"] for grant in grants]
            client.post("/v1/checkins", json={"tokens": tokens}).raise_for_status()
        time.sleep(0.1)  # Keep the commit of the checkins out of the next run.
        return used_ms / _CHECKOUTS_PER_RUN

    def measure_burst(self, feature: Feature, count: int) -> BurstResult:
        """Send `count` checkouts at once, each over a connection of its own."""

        async def check_out_all() -> list[bool]:
            return await asyncio.gather(*(self._check_out(feature) for _ in range(count)))

        term = self._read_term()
        done = Event()
        with ThreadPoolExecutor(len(self._pool.urls)) as threads:
            stalls = [threads.submit(self._watch_stalls, name, done) for name in self._pool.urls]
            began_s = time.monotonic()
            try:
                granted = sum(asyncio.run(check_out_all()))
            finally:
                done.set()
            wall_s = time.monotonic() - began_s
        stall_ms = max(stall.result() for stall in stalls)
        return BurstResult(granted, wall_s, stall_ms, self._read_term() - term)

    async def _check_out(self, feature: Feature) -> bool:
        """Return whether a seat was granted. httpx would spread the burst over seconds."""
        host, _, port = self._leader.address.partition(":")
        body = json.dumps(self._describe_checkout(feature))
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(
            f"POST /v1/authorizations HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n"
            f"Authorization: Bearer {self._leader.token}\r\n\r\n{body}".encode()
        )
        try:
            return b" 201 " in await asyncio.wait_for(reader.readline(), _TIMEOUT_S)
        except TimeoutError, ConnectionError:
            return False
        finally:
            writer.close()

    def _watch_stalls(self, server: str, done: Event) -> float:
        pid = self._pool.nodes[server].pid
        longest_ms = 0.0
        with self._connect() as client:
            while not done.wait(0.005):
                before_ms = _read_cpu_ms(pid)
                client.get(f"{self._pool.urls[server]}/healthz")
                longest_ms = max(longest_ms, _read_cpu_ms(pid) - before_ms)
        return longest_ms

    def _read_term(self) -> int:
        with self._connect() as client:
            views = [client.get(f"{url}/v1/pool") for url in self._pool.urls.values()]
        return max(int(view.raise_for_status().json()["term"]) for view in views)


def _read_cpu_ms(pid: int) -> float:
    """Return the CPU time of a process's main thread, more finely than in clock ticks."""
    return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e6


@contextmanager
def _run_customer(
    build: Path | None, features: Sequence[Feature], versions: int
) -> Iterator[_Customer]:
    environ = {"LICRAFT_LEASE": "15s", "LICRAFT_TTL": "1h"}  # Nobody sends heartbeats.
    if build is not None:
        environ |= {"PYTHONPATH": str(build.resolve()), "PYTHONSAFEPATH": "1"}
    with run_licraft_pool(3, {}, environ) as pool:
        yield _Customer(pool, features, versions)


def _measure_costs(
    builds: Mapping[str, Path | None], features: Sequence[Feature], versions: int, runs: int
) -> dict[str, list[float]]:
    trials: dict[str, Callable[[], float]] = {}
    with ExitStack() as running:
        for name, build in builds.items():
            customer = running.enter_context(_run_customer(build, [*features, _CONTROL], versions))
            measure = partial(partial, customer.measure_checkout_ms)
            trials |= {f"{name}: {each.label}": measure(each) for each in features}
            trials[control_name(f"{name}: {_BASELINE.label}")] = measure(_CONTROL)
        for warm_up in trials.values():
            warm_up()
        return run_interleaved(trials, runs)


def _parse_options() -> argparse.Namespace:
    parser = make_argument_parser(__doc__)
    parser.add_argument("--codes", type=int, nargs="*", default=[_GOAL_CODES, 500])
    parser.add_argument("--burst-codes", type=int, nargs="*", default=[_GOAL_CODES])
    parser.add_argument("--burst", type=int, default=500, help="simultaneous checkouts")
    parser.add_argument("--versions", type=int, default=5)
    parser.add_argument("--runs", type=int, default=11)
    parser.add_argument(
        "--against",
        type=Path,
        default=os.environ.get("BENCH_AGAINST") or None,
        help="directory of another build",
    )
    options = parser.parse_args()
    if options.against and not (options.against / "licraft").is_dir():
        parser.error(f"--against: {options.against} contains no licraft package")
    return options


def _list_features(sizes: Sequence[int]) -> list[Feature]:
    return [Feature(codes, is_displaced) for is_displaced in (False, True) for codes in sizes]


def main() -> None:
    """Run the benchmark, print the tables, and write the JSON results."""
    options = _parse_options()
    builds = {_THIS_BUILD: None} | ({"other build": options.against} if options.against else {})
    features = _list_features(sorted({_BASELINE.codes, *options.codes})) if options.codes else []
    costs = _measure_costs(builds, features, options.versions, options.runs) if features else {}
    missed = []
    rows = []
    for feature in features:
        rows.append([feature.label])
        for name in builds:
            trial = f"{name}: {feature.label}"
            ratio = compare(costs, trial, f"{name}: {_BASELINE.label}")
            rows[-1] += [f"{median(costs[trial]):.1f}", str(ratio)]
            has_goal = name == _THIS_BUILD and feature == Feature(_GOAL_CODES)
            if has_goal and (ratio.value or 0) > _GOAL_RATIO:
                missed.append(f"{feature.label} cost more than {_GOAL_RATIO} times as much as 2")
    bursts = {}
    for feature in _list_features(options.burst_codes):
        for name, build in builds.items():
            with _run_customer(build, [feature], options.versions) as customer:
                burst = customer.measure_burst(feature, options.burst)
            bursts[f"{feature.label}, {name}"] = burst
            if name == _THIS_BUILD and (burst.elections or burst.granted < options.burst):
                missed.append(f"the burst at {feature.label} caused an election or a failure")
    what = f"Pool of 3, codes over {options.versions} versions, medians of {options.runs} runs:"
    heads = ["Checkout", *(head for name in builds for head in (f"CPU ms, {name}", "Ratio"))]
    results = {"cpu_ms": costs, "bursts": {name: asdict(each) for name, each in bursts.items()}}
    report_results(options, what, heads, rows, results)
    heads = [f"Burst of {options.burst}", "Granted", "Wall s", "Longest stall, ms", "Elections"]
    rows = [
        [name, str(each.granted), f"{each.wall_s:.1f}", f"{each.stall_ms:.0f}", str(each.elections)]
        for name, each in bursts.items()
    ]
    print(f"\n{format_table(heads, rows)}")
    if missed:
        sys.exit("\n".join(["missed:", *missed]))


if __name__ == "__main__":
    main()
