"""Benchmark failover time after `kill -9` of the leader, and check that no commit is lost.

A pool of three real servers at default settings runs under load. Clients check seats out and in on
all servers, sometimes enough to force borrowing. A writer sequentially commits numbers on the
leader, as license files with increasing sequence numbers.

The leader is killed repeatedly. After each kill, both survivors get a no-op commit every 25 ms; the
failover time ends when one succeeds. Before any further number is committed, both survivors are
checked for every acknowledged number, and the old leader is restarted. At the end, all servers are
killed and their on-disk states are compared.

The kernel closes a killed process's connections, so its peers notice immediately. With --silent,
the leader is frozen with SIGSTOP instead, and killed only after the failover. This simulates a
machine that dies without closing its connections.

With --etcd, the same test runs on three etcd nodes at default settings. There the numbers are keys,
and the client load is puts and deletes. etcd commits every client operation, whereas licraft
commits only seat transfers and license files.

Usage: python -m benchmarks.leader_kill [--kills 100] [--clients 4] [--silent] [--etcd]
       [--seed N] [--json FILE]
"""

import asyncio
import contextlib
import itertools
import logging
import random
import shutil
import sys
import time
from collections.abc import AsyncIterator, Iterator
from dataclasses import asdict, dataclass, field

from benchmarks.support.disk_digests import last_common_digests, replay_digests
from benchmarks.support.kill_targets import SEATS, EtcdTarget, KillTarget, Leadership, LicraftTarget
from benchmarks.support.raft_members import free_addresses
from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from benchmarks.support.systems import POOL, Cluster, run_etcd_cluster, run_licraft_pool

_SERVERS = 3
_PROBE_EVERY_S = 0.025
_WRITE_EVERY_S = 0.01
_WORK_EVERY_S = 0.02
_CALM_S = (0.5, 1.5)
_COMMIT_WITHIN_S = 30.0
_WHOLE_WITHIN_S = 60.0
_KEPT_WITHIN_S = 5.0


@dataclass(slots=True)
class FailoverResult:
    """The results of one run.

    `lost` counts acknowledged numbers that a server was missing. `already_moved` counts kills of a
    server that was no longer the leader; their times are excluded.
    """

    outages_s: list[float] = field(default_factory=list)
    acknowledged: int = 0
    lost: int = 0
    rounds: int = 0
    refused: int = 0
    already_moved: int = 0
    digests: str = "not compared"


class BackgroundLoad:
    """The load during the test: a writer that commits numbers, and clients on all running
    servers.
    """

    def __init__(self, ledger: KillTarget, clients: int, course: FailoverResult) -> None:
        self._ledger = ledger
        self._clients = clients
        self._course = course
        self._numbers = itertools.count(2)  # The license that the pool started with is 1.
        self.running = set(ledger.cluster.nodes)
        self.leader: str | None = None
        """The server that the writer commits to, or None to pause the writer."""
        self.acknowledged: list[int] = []
        """The numbers acknowledged since the last check for lost commits."""

    @contextlib.asynccontextmanager
    async def generating(self) -> AsyncIterator[None]:
        """Generate load until the block exits."""
        works = [self._run_writer(), *(self._run_client(number) for number in range(self._clients))]
        tasks = [asyncio.ensure_future(work) for work in works]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _run_writer(self) -> None:
        """Commit increasing numbers sequentially on the leader."""
        while True:
            leader = self.leader
            number = next(self._numbers)
            if leader is not None and await self._ledger.commit_number(leader, number):
                self.acknowledged.append(number)
                self._course.acknowledged += 1
            await asyncio.sleep(_WRITE_EVERY_S)

    async def _run_client(self, client: int) -> None:
        """Run one client that rotates through the running servers."""
        for turn in itertools.count():
            names = sorted(self.running)
            name = names[(client + turn) % len(names)]
            if await self._ledger.run_client_round(name, turn * self._clients + client):
                self._course.rounds += 1
            else:
                self._course.refused += 1
            await asyncio.sleep(_WORK_EVERY_S)


async def kill_leader_repeatedly(
    ledger: KillTarget, kills: int, clients: int, silent: bool, rng: random.Random
) -> FailoverResult:
    """Kill the leader `kills` times under load, letting the pool recover fully between kills."""
    course = FailoverResult()
    load = BackgroundLoad(ledger, clients, course)
    async with load.generating():
        while len(course.outages_s) < kills:
            load.leader = (await _wait_until_healthy(ledger)).leader
            await asyncio.sleep(rng.uniform(*_CALM_S))
            before = await _wait_until_healthy(ledger)
            if before.leader != load.leader:
                continue
            await _kill_once(ledger, load, course, before, silent)
            done = len(course.outages_s)
            if done % 10 == 0:
                print(f"{done} kills, {course.lost} numbers lost", file=sys.stderr)
    await _wait_until_healthy(ledger)
    return course


async def _kill_once(
    ledger: KillTarget,
    load: BackgroundLoad,
    course: FailoverResult,
    before: Leadership,
    silent: bool,
) -> None:
    """Kill the leader, time the failover, check for lost commits, and restart the server."""
    victim = ledger.cluster.nodes[before.leader]
    load.running.discard(before.leader)
    load.leader = None
    killed_at = time.perf_counter()
    await asyncio.to_thread(victim.freeze if silent else victim.kill)
    term = await _wait_for_first_commit(ledger, load.running)
    outage_s = time.perf_counter() - killed_at
    after = await _wait_until_healthy(ledger, load.running)
    if after.term == before.term:
        # Leadership changed just before the kill, so the victim was a follower.
        course.already_moved += 1
    elif term == before.term:
        sys.exit(f"a survivor answered in term {term}, of the leader that was dead: no commit")
    else:
        course.outages_s.append(outage_s)
    course.lost += await _count_lost_numbers(ledger, load)
    await asyncio.to_thread(victim.kill)
    victim.start()
    load.running.add(before.leader)


async def _wait_for_first_commit(ledger: KillTarget, survivors: set[str]) -> int:
    """Probe the survivors until one commits, and return the term of that commit."""
    terms: asyncio.Queue[int] = asyncio.Queue()

    async def probe(name: str) -> None:
        term = await ledger.probe_commit(name)
        if term is not None:
            terms.put_nowait(term)

    probes: list[asyncio.Task[None]] = []
    deadline = time.monotonic() + _COMMIT_WITHIN_S
    try:
        while time.monotonic() < deadline:
            probes += [asyncio.create_task(probe(name)) for name in sorted(survivors)]
            with contextlib.suppress(TimeoutError):
                return await asyncio.wait_for(terms.get(), _PROBE_EVERY_S)
        sys.exit(f"no commit within {_COMMIT_WITHIN_S:.0f} s of the leader's death")
    finally:
        for task in probes:
            task.cancel()
        await asyncio.gather(*probes, return_exceptions=True)


async def _wait_until_healthy(ledger: KillTarget, names: set[str] | None = None) -> Leadership:
    """Wait until the named servers (default: all) are serving and agree on the leader."""
    wanted = sorted(names or ledger.cluster.nodes)
    deadline = time.monotonic() + _WHOLE_WITHIN_S
    while time.monotonic() < deadline:
        standing = await ledger.get_leadership(wanted)
        if standing is not None:
            return standing
        await asyncio.sleep(0.05)
    sys.exit(f"not healthy again within {_WHOLE_WITHIN_S:.0f} s: {', '.join(wanted)}")


async def _count_lost_numbers(ledger: KillTarget, load: BackgroundLoad) -> int:
    """Count the numbers acknowledged since the last check that a running server is missing."""
    numbers = load.acknowledged
    load.acknowledged = []
    deadline = time.monotonic() + _KEPT_WITHIN_S
    while True:
        lacking = [await ledger.count_missing(name, numbers) for name in sorted(load.running)]
        # A follower learns of a commit slightly later than the leader.
        if lacking == [0] * len(lacking):
            return 0
        if time.monotonic() > deadline:
            if None in lacking:
                sys.exit(f"a server did not report its numbers within {_KEPT_WITHIN_S:.0f} s")
            return max(count or 0 for count in lacking)
        await asyncio.sleep(0.05)


async def _compare_disk_states(cluster: Cluster) -> str:
    """Kill all servers, and compare the states on their disks."""
    for node in cluster.nodes.values():
        node.kill()
    logging.getLogger("licraft").setLevel(logging.ERROR)  # A lone engine warns about its peers.
    members = free_addresses()
    found = {
        name: await replay_digests(POOL, name, members, cluster.folder / "data" / name)
        for name in cluster.nodes
    }
    index, digests = last_common_digests(found)
    if not index:
        return "no log index in common"
    if len(digests) != 1:
        return f"DIFFERENT at log index {index}: {sorted(digests)}"
    return f"equal at log index {index}: {digests.pop()[:16]}"


@contextlib.contextmanager
def _start_licraft() -> Iterator[KillTarget]:
    with run_licraft_pool(_SERVERS, SEATS) as cluster:
        yield LicraftTarget(cluster)


@contextlib.contextmanager
def _start_etcd() -> Iterator[KillTarget]:
    with run_etcd_cluster(_SERVERS) as cluster:
        yield EtcdTarget(cluster)


async def _run_kills(
    ledger: KillTarget, kills: int, clients: int, silent: bool, rng: random.Random
) -> FailoverResult:
    try:
        return await kill_leader_repeatedly(ledger, kills, clients, silent, rng)
    finally:
        await ledger.close()


def _measure(
    system: str, kills: int, clients: int, silent: bool, rng: random.Random
) -> FailoverResult:
    print(f"{system}: {kills} kills", file=sys.stderr)
    with _start_licraft() if system == "licraft" else _start_etcd() as ledger:
        course = asyncio.run(_run_kills(ledger, kills, clients, silent, rng))
        if system == "licraft":
            course.digests = asyncio.run(_compare_disk_states(ledger.cluster))
    return course


def _format_row(system: str, course: FailoverResult) -> list[str]:
    spread = SampleStats.from_values(course.outages_s)
    times = [f"{seconds:.3f}" for seconds in (spread.median, spread.p99, spread.worst)]
    return [
        system,
        str(spread.count),
        *times,
        f"{course.acknowledged:,}",
        str(course.lost),
        f"{course.rounds:,}",
        course.digests,
    ]


def main() -> None:
    """Run the benchmark and report the results. Exit with status 1 if anything was lost."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--clients", type=int, default=4, help="number of load clients")
    parser.add_argument(
        "--silent", action="store_true", help="freeze the leader first, as in a power failure"
    )
    parser.add_argument("--etcd", action="store_true", help="also test three etcd nodes")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6))
    options = parser.parse_args()
    systems = ["licraft"]
    if options.etcd and shutil.which("etcd") is None:
        sys.exit("etcd is not installed (Debian: apt-get install etcd-server)")
    systems += ["etcd"] if options.etcd else []
    rng = random.Random(options.seed)
    courses = {
        name: _measure(name, options.kills, options.clients, options.silent, rng)
        for name in systems
    }
    what = f"Kills of the leader, seconds to the next commit, seed {options.seed}."
    heads = ["system", "kills", "median s", "p99 s", "worst s", "acknowledged", "lost", "rounds"]
    rows = [_format_row(name, course) for name, course in courses.items()]
    found = {
        name: asdict(SampleStats.from_values(course.outages_s)) | asdict(course)
        for name, course in courses.items()
    }
    report_results(options, what, [*heads, "states"], rows, found)
    licraft = courses["licraft"]
    if licraft.lost or not licraft.digests.startswith("equal"):
        sys.exit("licraft lost an acknowledged command, or its servers differ")


if __name__ == "__main__":
    main()
