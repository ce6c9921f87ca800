"""Benchmark the cost of queued requests, and whether 10,000 of them slow down other checkouts.

Requests queue on one of three real servers, waiting for seats, for a reservation, or for a per-user
limit. Like real clients, they repeat their request every 40 s, and ten per second poll for their
queue position. Meanwhile, another client checks out a different feature on the same server every 10
ms.

Usage: python -m benchmarks.long_queue [--waiting 10000] [--seconds 45] [--runs 3] [--json FILE]
"""

import asyncio
import json
import resource
import statistics
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import asdict, dataclass
from http.client import HTTPConnection

import uvloop

from benchmarks.support.load_generator import user_and_system_cpu_s
from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, Cluster, run_licraft_pool
from licraft.client import Client
from licraft.schema.fields import SLICE_S

_OTHER = "sim"
_SAMPLE = 1000
"""How many of the first and of the last requests are compared."""
_PER_SECOND = 500
_RULES = {
    "seats": "",
    "a reservation": f"reserve: {FEATURE}, for: artist, seats: 1",
    "a limit each": f"limit: {FEATURE}, for: everyone, each: 0, except: holder",
}


@dataclass(frozen=True, slots=True)
class QueueResult:
    """The server's CPU time per newly queued request, and the latency of other checkouts."""

    first_ms: float
    last_ms: float
    other_ms: SampleStats


async def _run_queued_client(url: str, token: str, path: str, bodies: bool, number: int) -> None:
    """Long-poll for a seat repeatedly, or poll for the queue position if `bodies` is false."""
    host, _, port = url.partition("://")[2].partition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    began_s = time.monotonic()
    client = {"id": f"task{number}", "user": f"user{number}"}
    try:
        while True:
            waited_s = round(time.monotonic() - began_s)
            asked = {"feature": FEATURE, "id": "1", "wait": SLICE_S, "client": client}
            body = json.dumps(asked | {"waited": waited_s}) if bodies else ""
            head = f"{'POST' if bodies else 'GET'} {path} HTTP/1.1\r\nHost: {host}\r\n"
            head += f"Authorization: Bearer {token}\r\nContent-Length: {len(body)}\r\n\r\n"
            writer.write((head + body).encode())
            fields = (await reader.readuntil(b"\r\n\r\n")).lower()
            status = int(fields.split()[1])
            length = fields.split(b"content-length:")[1].split()[0]
            answer = await reader.readexactly(int(length))
            if status not in ((403, 409) if bodies else (200,)):
                raise RuntimeError(answer.decode())
            if not bodies:
                await asyncio.sleep(0.1)  # Ten clients a second ask for their position.
    finally:
        writer.close()


def _time_other_checkouts(url: str, token: str, seconds: float) -> list[float]:
    """Check out the other feature repeatedly for `seconds`, and return each latency in ms."""
    connection = HTTPConnection(url.partition("://")[2], timeout=30)
    headers = {"Authorization": f"Bearer {token}"}
    until_s = time.monotonic() + seconds
    times = []
    while time.monotonic() < until_s:
        began_s = time.perf_counter()
        connection.request("POST", "/v1/authorizations", json.dumps({"feature": _OTHER}), headers)
        seat = json.load(connection.getresponse())
        times.append((time.perf_counter() - began_s) * 1e3)
        connection.request("POST", "/v1/checkins", json.dumps({"tokens": [seat["token"]]}), headers)
        connection.getresponse().read()
        time.sleep(0.01)  # The pace of the other program.
    return times


async def _run_queue_load(
    pool: Cluster, admin: Client, waiting: int, seconds: float
) -> QueueResult:
    url = pool.urls["alpha"]
    token = pool.client_token
    pid = pool.nodes["alpha"].pid
    tasks: list[asyncio.Task[None]] = []

    async def add(count: int) -> float:
        """Queue `count` more requests, and return the server's CPU milliseconds per request."""
        before_s = sum(user_and_system_cpu_s([pid]))
        for _ in range(count):
            call = _run_queued_client(url, token, "/v1/authorizations", True, len(tasks))
            tasks.append(asyncio.create_task(call))
            if not len(tasks) % 50:
                await asyncio.sleep(50 / _PER_SECOND)  # The pace of arrivals.
        while (await asyncio.to_thread(admin.feature, FEATURE)).waiting < len(tasks):
            for task in tasks:
                if task.done():
                    task.result()
            await asyncio.sleep(0.05)  # Only polling shows that all have arrived.
        return (sum(user_and_system_cpu_s([pid])) - before_s) * 1e3 / count

    try:
        first_ms, _, last_ms = [await add(n) for n in (_SAMPLE, waiting - 2 * _SAMPLE, _SAMPLE)]
        position = f"/v1/queue?feature={FEATURE}&id=task{waiting - 1}"
        tasks.append(asyncio.create_task(_run_queued_client(url, token, position, False, 0)))
        with ProcessPoolExecutor(1) as other:
            times = await asyncio.wrap_future(
                other.submit(_time_other_checkouts, url, token, seconds)
            )
        for task in tasks:
            if task.done():
                task.result()
        return QueueResult(first_ms, last_ms, SampleStats.from_values(times))
    finally:
        for task in tasks:
            task.cancel()


def measure(rule: str, waiting: int, seconds: float) -> QueueResult:
    """Run the benchmark once, in a new pool."""
    with (
        run_licraft_pool(3, {FEATURE: 3, _OTHER: 30}) as pool,
        Client([pool.urls["alpha"]], pool.admin_token, user="holder") as admin,
    ):
        if rule:
            admin.install_policy(f"number: 1\nrules:\n- {{{rule}}}\n", anyway=True)
        with admin.checkout(FEATURE, 2 if rule else 3, wait=5):
            return uvloop.run(_run_queue_load(pool, admin, waiting, seconds))


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--waiting", type=int, default=10_000)
    parser.add_argument("--seconds", type=float, default=45.0)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--only", choices=list(_RULES), nargs="+", default=list(_RULES))
    options = parser.parse_args()
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    found = {
        name: [measure(_RULES[name], options.waiting, options.seconds) for _ in range(options.runs)]
        for name in options.only
    }
    rows = []
    for name, runs in found.items():
        columns = zip(
            *(
                (r.first_ms, r.last_ms, r.other_ms.median, r.other_ms.p99, r.other_ms.worst)
                for r in runs
            ),
            strict=True,
        )
        rows.append([name, *(f"{statistics.median(column):.2f}" for column in columns)])
    what = f"{options.waiting:,} waiting; ms, medians of {options.runs} runs:"
    heads = ["waiting for", "first 1,000", "last 1,000", "other: median", "p99", "worst"]
    report_results(
        options, what, heads, rows, {name: list(map(asdict, found[name])) for name in found}
    )


if __name__ == "__main__":
    main()
