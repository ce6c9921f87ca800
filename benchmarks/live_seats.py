"""Benchmark one server that holds 100,000 to a million checkouts.

The server runs at default settings, and each checkout belongs to a different client. The output is
the memory per checkout, the CPU time per heartbeat (without HTTP), the recovery time after `kill
-9`, and the longest event-loop pause (in thread CPU time) of each operation that scans many
checkouts.

With `--renewed N`, N seats are renewed every 20 s, in random order and without HTTP: first in
batches, as the client library sends them, and then one by one. The output is the CPU utilization.
Another client then checks seats out and in over HTTP during the renewals, and the output adds its
latencies and the longest pause.

Usage: python -m benchmarks.live_seats [--live 100000 300000] [--json FILE]
       python -m benchmarks.live_seats --renewed 1000000 [--seconds 10] [--json FILE]
"""

import asyncio
import gc
import os
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any, cast
from uuid import uuid4

import msgspec
import uvloop

from benchmarks.support.load_generator import run_load
from benchmarks.support.long_run_member import resident_bytes
from benchmarks.support.loop_lag import LagProbe
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, SEATS, Endpoint, run_licraft_pool
from licraft.api.http.encoding import build_response
from licraft.api.metrics.server_metrics import render_metrics
from licraft.api.routes import ROUTES
from licraft.cli.run import start_server_and_api
from licraft.client.checkouts.heartbeats import BATCH_TOKENS
from licraft.config.loading import load_settings
from licraft.schema.checkouts import (
    Authorization,
    CheckinRequest,
    CheckoutRequest,
    HeartbeatRequest,
)
from licraft.server.checkout.checkout_handler import CheckoutResult
from licraft.server.checkout.heartbeat import HeartbeatsResult
from licraft.server.license_server import LicenseServer
from licraft.util.clock import SystemClock, boottime

_AT_ONCE = 10
_APART_S = 0.1
"""The gap between operations, so that one operation's pauses are not attributed to the next."""
_SETTLE_S = 7.0
"""How long it takes until events have been emitted and reports to the leader have finished."""
_SOMEBODY = str(uuid4())
_SEATS = 1_000_000
_HELD = "sim"
"""The feature whose seats are renewed. A different feature is checked out and in."""
_RENEWED_EACH_S = 20.0
_BATCH_SIZES = {"in batches": BATCH_TOKENS, "one by one": 1}
_checkout = msgspec.json.Decoder(CheckoutRequest).decode
_heartbeat = msgspec.json.Decoder(HeartbeatRequest).decode


class _FutureClock(SystemClock):
    """A clock that runs more than an hour ahead, so that every checkout has expired."""

    now = staticmethod(lambda: boottime() + 4000)


class SimulatedHolders:
    """Simulated clients that hold seats by calling a server directly, without HTTP."""

    def __init__(self, server: LicenseServer, feature: str = FEATURE) -> None:
        self._server = server
        self._feature = feature

    async def check_out_seats(self, count: int) -> None:
        """Check out one seat for each of `count` new clients."""
        for number in range(count):
            self._check_out_one(number)
            await self._yield_periodically(number)

    async def renew(self) -> None:
        """Send a heartbeat for each seat, one at a time."""
        for number, held in enumerate(self._server.grants.ledger):
            self._send_heartbeat(_heartbeat_body([held.token]))
            await self._yield_periodically(number)

    async def renew_at_rate(self, bodies: Sequence[str], per_s: float, most: int) -> float:
        """Send `per_s` heartbeats per second, in bursts of at most `most`. Return the CPU
        seconds.
        """
        began_s = time.perf_counter()
        used_s = time.thread_time()
        sent = 0
        while sent < len(bodies):
            due = min(int((time.perf_counter() - began_s) * per_s), len(bodies)) - sent
            for body in bodies[sent : sent + min(due, most)]:
                self._send_heartbeat(body)
                sent += 1
            self._server.flush_ledger()
            await asyncio.sleep(0 if due > most else 0.001)
        return time.thread_time() - used_s

    def _send_heartbeat(self, body: str) -> None:
        # This server owns the checkouts, so the handler returns synchronously.
        status, answer = cast(HeartbeatsResult, self._server.heartbeat(_heartbeat(body)))
        msgspec.json.encode(answer)
        assert status == 200

    async def cycle_seats(self, count: int) -> None:
        """Check out a seat and check it in, `count` times."""
        for number in range(count):
            self._server.checkin(CheckinRequest([self._check_out_one(number)]))
            await self._yield_periodically(number)

    def _check_out_one(self, number: int) -> str:
        client = (
            f'{{"id":"{uuid4()}","user":"user{number % 5000}","host":"ws{number % 9000}.acme.com",'
            f'"pid":{1000 + number % 60000},"app":"cad.exe"}}'
        )
        body = f'{{"feature":"{self._feature}","id":"{uuid4()}","client":{client}}}'
        # Enough seats are free, so the handler returns synchronously.
        status, answer = cast(CheckoutResult, self._server.checkout(_checkout(body)))
        assert status == 201, answer
        assert isinstance(answer, Authorization)
        return answer.token

    async def _yield_periodically(self, number: int) -> None:
        if number % _AT_ONCE == 0:
            self._server.flush_ledger()
            await asyncio.sleep(0)


def _heartbeat_body(tokens: list[str]) -> str:
    """Build the JSON body of a heartbeat request."""
    listed = '","'.join(tokens)
    return f'{{"tokens":["{listed}"],"client":"{_SOMEBODY}"}}'


async def _measure_in_process(config: Path, live: int) -> None:
    """Run and measure a server in this process. If `live` is 0, measure recovery after a kill."""
    running, *_ = await start_server_and_api(config, load_settings(config, os.environ))
    server = running.server
    await _wait_until(server.may_grant)
    _print_metric("start_cpu_s", round(time.process_time(), 1))
    _print_metric("grants", len(server.grants.ledger))
    probe = LagProbe()

    async def longest(name: str, work: Callable[[], Awaitable[object]]) -> None:
        await asyncio.sleep(_APART_S)
        probe.clear()
        await work()
        await asyncio.sleep(_APART_S)
        _print_metric(name, round(max((pause.cpu_ms for pause in probe.pauses), default=0.0), 1))

    if not live:
        server.grants._clock = _FutureClock()
        await longest("expiry", lambda: _wait_until(lambda: not server.grants.ledger))
        return
    holders = SimulatedHolders(server)
    await holders.check_out_seats(100)
    before = resident_bytes(os.getpid())
    await longest("checkouts", lambda: holders.check_out_seats(live - 200))
    await asyncio.sleep(_SETTLE_S)
    _print_metric("bytes", round((resident_bytes(os.getpid()) - before) / (live - 200)))
    began_s = time.thread_time()
    await longest("heartbeats", holders.renew)
    _print_metric("heartbeat_us", round((time.thread_time() - began_s) / live * 1e6, 2))

    async def list_all(user: str | None) -> None:
        call = next(call for call in ROUTES if call.name == "list_authorizations")
        build_response(200, await call.handler(server, None, {"user": user} if user else {}))

    async def write_anew() -> None:
        """Compact the ledger file under load, as happens when most of its entries are obsolete."""
        record_log = server.seats.ledger_file
        grants = server.grants
        record_log.start_or_rewrite(
            grants.incarnation, grants.ledger.iter_batches(), grants.moved_index
        )
        while record_log.is_rewriting:
            await holders.cycle_seats(100)

    async def collect() -> None:
        gc.collect()

    await longest("listing", lambda: list_all(None))
    await longest("one user", lambda: list_all("user77"))
    await longest("metrics", lambda: render_metrics(server))
    await longest("garbage", collect)
    await longest("record.log", write_anew)
    _print_metric("done", 0)
    await asyncio.sleep(3600)


async def _serve_renewals(config: Path, live: int, seconds: float) -> None:
    """Run a server in this process, and renew its seats with each batch size in turn."""
    running, *_ = await start_server_and_api(config, load_settings(config, os.environ))
    server = running.server
    await _wait_until(server.may_grant)
    holders = SimulatedHolders(server, _HELD)
    await holders.check_out_seats(live)
    tokens = [held.token for held in server.grants.ledger]
    random.shuffle(tokens)
    await asyncio.sleep(_SETTLE_S)
    probe = LagProbe()
    renewed = round(live / _RENEWED_EACH_S * seconds)
    for at_once in _BATCH_SIZES.values():
        # Build the requests in advance, because that is the clients' work.
        firsts = range(0, renewed, at_once)
        bodies = [_heartbeat_body(tokens[first : first + at_once]) for first in firsts]
        rate = len(bodies) / seconds
        most = max(1, _AT_ONCE // at_once)
        used_s = await holders.renew_at_rate(bodies, rate, most)
        _print_metric("busy", round(used_s / seconds, 2))
        probe.clear()
        await holders.renew_at_rate(bodies, rate, most)
        _print_metric(
            "pause_ms", round(max((pause.cpu_ms for pause in probe.pauses), default=0.0), 1)
        )
    await asyncio.sleep(3600)


async def _wait_until(done: Callable[[], bool]) -> None:
    while not done():  # noqa: ASYNC110 - a server has no event for each of these
        await asyncio.sleep(0.01)


def _print_metric(name: str, value: float) -> None:
    print(name, value, flush=True)


def _collect_metrics(config: Path, live: int, last: str) -> dict[str, float]:
    """Run a server process and collect its metrics. Kill it once it prints the metric `last`."""
    command = [sys.executable, "-m", "benchmarks.live_seats", "--inside", str(config)]
    began_s = time.monotonic()
    found: dict[str, float] = {}
    with Popen([*command, "--live", str(live)], stdout=PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            name, _, value = line.rpartition(" ")
            found[name] = float(value)
            print(f"{live:,}: {line.strip()}", file=sys.stderr)
            if name == "grants":
                found["start_s"] = round(time.monotonic() - began_s, 1)
            if name == last:
                break
        process.kill()
    return found


def measure(live: int) -> dict[str, Any]:
    """Return the metrics of one server with `live` checkouts."""
    with run_licraft_pool(1, {FEATURE: _SEATS}, {"LICRAFT_TTL": "1h"}) as pool:
        node = next(iter(pool.nodes.values()))
        node.terminate()
        os.environ["LICRAFT_TTL"] = "1h"
        config = next(pool.folder.glob("*.yaml"))
        figures = _collect_metrics(config, live, "done")
        again = _collect_metrics(config, 0, "expiry")
        assert again["grants"] >= live - 200, again
    back = {"back_s": again["start_s"], "back_cpu_s": again["start_cpu_s"]}
    return figures | back | {"expiry": again["expiry"]}


def measure_renewals(live: int, seconds: float) -> dict[str, dict[str, float]]:
    """Return the checkout latencies and server metrics for each heartbeat batch size."""
    results = {}
    # No seat may expire before the first renewals.
    os.environ["LICRAFT_TTL"] = "5m"
    with run_licraft_pool(1, {FEATURE: SEATS, _HELD: live}) as pool:
        ((name, node),) = pool.nodes.items()
        node.terminate()
        command = [sys.executable, "-m", "benchmarks.live_seats", "--renewed", str(live)]
        command += ["--inside", str(pool.folder / f"{name}.yaml"), "--seconds", str(seconds + 1)]
        with Popen(command, stdout=PIPE, text=True) as process:
            assert process.stdout is not None
            served = Endpoint(
                pool.urls[name].partition("://")[2], (process.pid,), pool.client_token
            )
            for way in _BATCH_SIZES:
                told = [process.stdout.readline().split()]
                load = run_load("licraft", served, 1, seconds)
                told.append(process.stdout.readline().split())
                latencies = {"p50_ms": round(load.p50_ms, 2), "p99_ms": round(load.p99_ms, 2)}
                results[way] = {what: float(value) for what, value in told} | latencies
            process.kill()
    return results


def main() -> None:
    """Measure, print the table, write the JSON."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--renewed", type=int, help="seats that are renewed every 20 s")
    parser.add_argument("--seconds", type=float, default=10.0, help="duration per batch size")
    parser.add_argument("--live", type=int, nargs="+", default=[100_000, 300_000])
    parser.add_argument("--inside", type=Path, help="run and measure this configuration in-process")
    options = parser.parse_args()
    if options.renewed and options.inside:
        uvloop.run(_serve_renewals(options.inside, options.renewed, options.seconds))
        return
    if options.renewed:
        renewals = measure_renewals(options.renewed, options.seconds)
        rows = [[way, *(f"{value:g}" for value in row.values())] for way, row in renewals.items()]
        what = f"Checkouts while {options.renewed:,} seats are renewed every {_RENEWED_EACH_S:g} s"
        report_results(options, what, ["renewed", *next(iter(renewals.values()))], rows, renewals)
        return
    if options.inside:
        uvloop.run(_measure_in_process(options.inside, options.live[0]))
        return
    results = {live: measure(live) for live in options.live}
    names = [name for name in next(iter(results.values())) if name not in ("grants", "done")]
    rows = [[name, *(str(found[name]) for found in results.values())] for name in names]
    what = "Rows named bytes, _us or _s use that unit; the others are the longest pause in ms."
    report_results(options, what, ["", *(f"{live:,}" for live in results)], rows, results)


if __name__ == "__main__":
    main()
