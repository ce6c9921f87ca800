"""Benchmark how administrative changes affect client latency at a large site.

A pool of three real servers at default settings has 5,000 features, and 200 applications each hold
a seat through the client library. The steps are: install a policy of 5,000 rules, replace it,
replace the license file, and restart each server. No application may lose its seat.

Meanwhile, each server gets a checkout, a heartbeat and a checkin ten times per second over plain
HTTP, and one application checks seats out and in through the client library. The output is the
highest latency in each step. `counted` checkouts are subject to a limit or a reservation, so a
quorum must commit them first.

Time that a server's event loop spent waiting for a CPU is subtracted. The `all ms` column includes
it.

On a busy machine, use `--lease 15s` so that the servers keep their leases.

Usage: python -m benchmarks.large_site [--features 5000] [--rules 5000] [--programs 200]
       [--lease 3s] [--json FILE]
"""

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path

import httpx

from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, Cluster, run_licraft_pool, write_license
from licraft.client import AsyncClient
from licraft.errors import LicraftError

_SERVERS = 3
_SEATS = 30
_EACH_S = 0.1
_LOOK_S = 0.5
_QUIET_S = 5.0
_AFTER_S = 3.0
"""How long after a step its latencies are still recorded, to capture delayed effects."""
_WITHIN_S = 120.0
_LATE_MS = 500.0
_PATHS = {
    "checkout": "/v1/authorizations",
    "counted": "/v1/authorizations",
    "heartbeat": "/v1/heartbeats",
    "checkin": "/v1/checkins",
}
_SAMPLED_FEATURES = 20
"""How many features the load cycles through. The sample covers every kind of rule."""


@dataclass(slots=True)
class StepResult:
    """One administrative step, and the highest request latencies during it, in milliseconds."""

    name: str
    seconds: float = 0.0
    answers: int = 0
    refused: int = 0
    slowest_ms: dict[str, float] = field(default_factory=dict)
    late: list[str] = field(default_factory=list)
    """The requests that took longer than `_LATE_MS`."""

    def record_latency(self, kind: str, about: str, took_ms: float, waited_ms: float = 0.0) -> None:
        """Record a request's latency, of which `waited_ms` was spent waiting for a CPU."""
        self.answers += 1
        own_ms = took_ms - waited_ms
        for name, found_ms in ((kind, own_ms), ("all", took_ms)):
            self.slowest_ms[name] = max(self.slowest_ms.get(name, 0.0), found_ms)
        if own_ms > _LATE_MS:
            self.late.append(f"{kind} {about}: {own_ms:.0f} ms of {took_ms:.0f} ms")


class SimulatedSite:
    """Simulates the applications and administrators of a large site, and records their
    latencies.
    """

    def __init__(self, pool: Cluster, features: int, programs: int) -> None:
        self._pool = pool
        self._features = features
        self._programs = programs
        self.steps: list[StepResult] = []
        self.lost: list[str] = []
        self._admin = httpx.AsyncClient(
            headers={"Authorization": f"Bearer {pool.admin_token}"},
            timeout=_WITHIN_S,
            trust_env=False,
        )

    @asynccontextmanager
    async def running_load(self) -> AsyncIterator[None]:
        """Hold one seat per application and generate checkout load until the block exits."""
        async with AsyncExitStack() as seats:
            for number in range(self._programs):
                client = await seats.enter_async_context(self._make_client(f"user{number}"))
                feature = feature_name(number * self._features // self._programs)
                seat = await client.checkout(feature, on_lost=lambda s: self.lost.append(s.feature))
                seats.push_async_callback(seat.checkin)
            asking = [asyncio.create_task(self._run_http_load(name)) for name in self._pool.urls]
            asking.append(asyncio.create_task(self._run_client_load()))
            self.steps.append(StepResult("before"))
            try:
                yield
            finally:
                for task in asking:
                    task.cancel()
                await asyncio.gather(*asking, return_exceptions=True)
                await self._admin.aclose()

    @asynccontextmanager
    async def record_step(self, name: str) -> AsyncIterator[None]:
        """Record request latencies while the block runs, and for a short time afterward."""
        step = StepResult(name)
        self.steps.append(step)
        began_s = time.monotonic()
        yield
        step.seconds = time.monotonic() - began_s
        await asyncio.sleep(_AFTER_S)

    async def install(self, what: str, text: str, number: int) -> None:
        """Install a policy or a license file, and wait until all servers have it."""
        url = list(self._pool.urls.values())[-1]
        deadline_s = time.monotonic() + _WITHIN_S
        while time.monotonic() < deadline_s:
            if what == "policy":
                answer = await self._admin.put(f"{url}/v1/policy", json={"text": text})
            else:
                answer = await self._admin.put(f"{url}/v1/license", content=text.encode())
            if answer.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                break  # Retry only on 503: on a busy machine, the commit may time out.
        if not answer.is_success:
            sys.exit(f"the {what} was not installed: {answer.text[:300]}")
        for url in self._pool.urls.values():
            path = "policy" if what == "policy" else "pool"
            await self._poll_until(
                f"{url}/v1/{path}", lambda found: _installed_number(found) == number
            )

    async def restart(self, name: str) -> None:
        """Stop a server gracefully, start it again, and wait until it is ready."""
        node = self._pool.nodes[name]
        url = self._pool.urls[name]
        await asyncio.to_thread(node.terminate)
        node.start()
        await self._poll_until(f"{url}/readyz", lambda found: found.is_success)

    async def _poll_until(self, url: str, condition: Callable[[httpx.Response], bool]) -> None:
        deadline_s = time.monotonic() + _WITHIN_S
        while time.monotonic() < deadline_s:
            try:
                if condition(await self._admin.get(url)):
                    return
            except httpx.TransportError:
                pass  # The server is not up yet.
            await asyncio.sleep(_LOOK_S)
        sys.exit(f"not as expected within {_WITHIN_S:.0f} s: {url}")

    def _make_client(self, user: str) -> AsyncClient:
        return AsyncClient(list(self._pool.urls.values()), self._pool.client_token, user=user)

    async def _run_http_load(self, name: str) -> None:
        """Repeatedly check out, renew and check in a seat on one server."""
        headers = {"Authorization": f"Bearer {self._pool.client_token}"}
        base = self._pool.urls[name]
        async with httpx.AsyncClient(
            headers=headers, base_url=base, timeout=_WITHIN_S, trust_env=False
        ) as client:
            for feature in self._cycle_features():
                try:
                    wanted = {"feature": feature, "client": {"user": "ann", "host": "ws1"}}
                    kind = "counted" if _has_quota(feature) else "checkout"
                    answer = await self._timed_post(client, name, kind, wanted)
                    if answer.status_code == 201:
                        tokens = {"tokens": [answer.json()["token"]]}
                        await self._timed_post(client, name, "heartbeat", tokens)
                        await self._timed_post(client, name, "checkin", tokens)
                    else:
                        self.steps[-1].refused += 1
                except httpx.TransportError:
                    pass  # The server is restarting, so there is no latency to record.
                await asyncio.sleep(_EACH_S)

    async def _timed_post(
        self, client: httpx.AsyncClient, name: str, kind: str, body: Mapping[str, object]
    ) -> httpx.Response:
        asked = self._pool.nodes if kind == "counted" else (name,)
        pids = [os.getpid(), *(self._pool.nodes[each].pid for each in asked)]
        began_s = time.monotonic()
        before_ms = [_run_queue_wait_ms(pid) for pid in pids]
        answer = await client.post(_PATHS[kind], json=body)
        took_ms = (time.monotonic() - began_s) * 1e3
        # Use the maximum, not the sum, because the processes' waits may overlap.
        waited_ms = max(
            _run_queue_wait_ms(pid) - before for pid, before in zip(pids, before_ms, strict=True)
        )
        self.steps[-1].record_latency(kind, f"at {name}", took_ms, max(0.0, waited_ms))
        return answer

    async def _run_client_load(self) -> None:
        """Repeatedly check seats out and in through the client library, with failover."""
        async with self._make_client("bob") as client:
            for feature in self._cycle_features():
                began_s = time.monotonic()
                try:
                    async with client.checkout(feature):
                        took_ms = (time.monotonic() - began_s) * 1e3
                        self.steps[-1].record_latency("program", f"for {feature}", took_ms)
                except LicraftError as fault:
                    self.lost.append(f"no seat of {feature} for a program: {fault}")
                await asyncio.sleep(_EACH_S)

    def _cycle_features(self) -> Iterator[str]:
        while True:
            for number in range(_SAMPLED_FEATURES):
                yield feature_name(
                    number * self._features // _SAMPLED_FEATURES // 10 * 10 + number % 10
                )


def _run_queue_wait_ms(pid: int) -> float:
    """Return the total time that a process's main thread has waited for a CPU, or 0 if unknown."""
    try:
        return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[1]) / 1e6
    except OSError:
        return 0.0


def _installed_number(answer: httpx.Response) -> int:
    """Return the policy number or license sequence number from a response."""
    found = answer.json()
    return int(found["number"] if "number" in found else found["license"]["sequence"])


def feature_name(number: int) -> str:
    """Return the name of the feature with this number."""
    return f"feature-{number:04d}"


def _has_quota(feature: str) -> bool:
    """Return whether the generated policies have a limit or a reservation for a feature."""
    return feature[-1] in "01"


def generate_policy(number: int, rules: int, features: int) -> str:
    """Generate a policy that covers all features. Each `number` gives rules for different users."""
    lines = [f"number: {number}", "groups:", f"  g: {', '.join(f'g{n}' for n in range(200))}"]
    lines.append("rules:")
    for place in range(rules):
        feature = feature_name(place % features)
        match place % 10:
            case 0:
                lines += [f"- limit: {feature}", "  for: everyone", "  each: 20"]
            case 1:
                lines += [f"- reserve: {feature}", f"  for: lead{number}", "  seats: 1"]
            case 2:
                lines += [f"- deny: '{feature}*'", f"  for: host ws{number}x*"]
            case _:
                lines += [f"- deny: {feature}", f"  for: group g, x{number}y{place}"]
    return "\n".join(lines) + "\n"


async def _measure(pool: Cluster, rules: int, features: int, programs: int) -> SimulatedSite:
    assert pool.vendor is not None
    names = [feature_name(number) for number in range(features)]
    first, second = (
        write_license(pool.vendor, number, dict.fromkeys(names, _SEATS + number))
        for number in (2, 3)
    )
    site = SimulatedSite(pool, features, programs)
    await site.install("license", first, 2)
    async with site.running_load():
        async with site.record_step("nothing"):
            await asyncio.sleep(_QUIET_S)
        for number, what in ((1, "policy installed"), (2, "policy replaced")):
            text = generate_policy(number, rules, features)
            async with site.record_step(what):
                await site.install("policy", text, number)
        async with site.record_step("license replaced"):
            await site.install("license", second, 3)
        for name in pool.nodes:
            async with site.record_step(f"{name} restarted"):
                await site.restart(name)
    return site


def _format_row(step: StepResult) -> list[str]:
    slowest = [f"{step.slowest_ms.get(kind, 0.0):.0f}" for kind in (*_PATHS, "program", "all")]
    return [step.name, f"{step.seconds:.1f}", str(step.answers), str(step.refused), *slowest]


def main() -> None:
    """Run the benchmark and report the results. Exit with status 1 if a seat was lost."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--features", type=int, default=5_000)
    parser.add_argument("--rules", type=int, default=5_000)
    parser.add_argument("--programs", type=int, default=200)
    parser.add_argument("--lease", default="3s")
    options = parser.parse_args()
    with run_licraft_pool(_SERVERS, {FEATURE: _SEATS}, {"LICRAFT_LEASE": options.lease}) as pool:
        site = asyncio.run(_measure(pool, options.rules, options.features, options.programs))
    steps = site.steps[1:]
    heads = ["step", "seconds", "answers", "refused", *(f"{kind} ms" for kind in _PATHS)]
    what = f"Highest latencies; {len(site.lost)} seats were lost"
    rows = [_format_row(step) for step in steps]
    results = {"lost": site.lost, "steps": [asdict(step) for step in steps]}
    report_results(options, what, [*heads, "program ms", "all ms"], rows, results)
    if site.lost:
        sys.exit("\n".join(["lost:", *site.lost[:10]]))


if __name__ == "__main__":
    main()
