"""The runs of the table, the limits of its rows, and how a run is played."""

import random
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, ExitStack, chdir
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from unittest.mock import patch

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from failover.duplicates import Duplicate, DuplicateMonitor
from failover.faults import FAULTS, OUTAGE_KINDS, SHORT_STALLS_S
from failover.stories import Sample, Story
from failover.variants import VARIANTS
from licraft.client.network import liveness, transport
from licraft.system.dns import DnsCache
from licraft.testing.loop import run_virtual
from licraft.testing.pool import InProcessPool, scratch

PATHS = ("direct", "nginx", "haproxy", "service")
LIMITS_S = {
    "holder": 0.0,  # the time without a valid seat
    "newcomer": 10.0,  # seats are free, and the request has no `wait`
    "newcomer-wait": 10.0,  # the same with `wait`
    "waiter": 10.0,  # from a holder's checkin, 5 s after the fault, until the waiter has the seat
    "waiter-early": 10.0,  # the same after 1 s, before the pool has noticed the fault
    "waiter-stranded": 10.0,  # the same after 5 s, if the holder's server is the one that failed
    "woken": 10.0,  # the pause of a laptop that wakes with an expired seat, while seats are free
    "paused": 30.0,  # the pause after an outage of the pool, as the manual promises
    "paused-stranded": 90.0,  # the same plus the `ttl`, if the holder's server fails again
}
_FAULTS_AFTER_OUTAGE = ("none", "kill", "freeze", "unplug", "cut_clients")
_FAULTS_BEFORE_OUTAGE = ("kill-follower", "freeze-follower", "freeze-two_of_five")
_FAULTS_OF_VARIANTS = (
    "kill-follower",
    "freeze-follower",
    "freeze-leader",
    "address",
    *SHORT_STALLS_S,
)


@dataclass(frozen=True)
class Run:
    """One pool and one fault. Fewer `paths` or `rows` make a cheaper run with other timing."""

    variant: str
    fault: str
    story: str = "steady"
    paths: tuple[str, ...] = PATHS
    rows: tuple[str, ...] = tuple(LIMITS_S)

    def __str__(self):
        return f"{self.variant} | {self.fault} | {self.story}"

    @property
    def group(self):
        """Its line in the summary. The 821 plain cells stay comparable with release 1.0."""
        is_extra = self.variant == "plain" and self.fault in SHORT_STALLS_S
        return "short stalls" if is_extra else self.variant

    def includes_row(self, row):
        return row in self.rows


@dataclass(frozen=True)
class Cell:
    """The samples of one row and one path in a run."""

    run: Run
    row: str
    path: str
    samples: tuple[Sample, ...]
    duplicates: tuple[Duplicate, ...] = ()

    def __str__(self):
        failures = Counter(each.outcome for each in self.samples if each.outcome != "ok")
        counts = "".join(f", {n} of {len(self.samples)} {name}" for name, n in failures.items())
        if self.duplicates:
            longest_s = max(each.seconds for each in self.duplicates)
            counts += f", {len(self.duplicates)} leftover seats for up to {longest_s:.0f} s"
        return f"{self.run} | {self.path} | {self.row}: {self.worst_s:.0f} s{counts}"

    @property
    def worst_s(self):
        return max(each.seconds for each in self.samples)

    @property
    def bad_samples(self):
        limit_s = LIMITS_S[self.row]
        return [s for s in self.samples if s.outcome != "ok" or round(s.seconds) > limit_s]

    @property
    def verdict(self):
        if any(each.outcome != "ok" for each in self.samples):
            return "failed"
        return "slow" if self.bad_samples else "ok"


@dataclass(frozen=True)
class Result:
    run: Run
    cells: list[Cell]
    duplicates: list[Duplicate]


def list_runs():
    """Yield the runs of the whole table, beginning with those of the variant `plain`."""
    for name, fault in FAULTS.items():
        paths = PATHS if fault.servers > 1 else PATHS[:1]
        yield Run("plain", name, "steady", paths)
        if name.partition("-")[0] in _FAULTS_AFTER_OUTAGE and fault.allows_grants:
            yield Run("plain", name, "after", paths)
        if name in _FAULTS_BEFORE_OUTAGE:
            yield Run("plain", name, "before", paths)
        if name in OUTAGE_KINDS:
            yield Run("plain", name, "long", paths)
    for variant in VARIANTS:
        # The old checkout of a woken application would use up its limit: see `App.wake_late`.
        rows = tuple(row for row in LIMITS_S if (variant, row) != ("limit", "woken"))
        if variant != "plain":
            yield from (Run(variant, name, rows=rows) for name in _FAULTS_OF_VARIANTS)
    # After an outage, every client needs a new handshake.
    yield Run("https", "freeze-follower", "after")
    yield Run("https", "freeze-two_of_five", "before")


def play(run, seed):
    """Play a run. With the same PYTHONHASHSEED, the result is always the same."""
    draw, draw_key = random.Random(seed).randbytes, random.Random(f"keys {seed}").randbytes
    replacements = [
        patch("os.urandom", draw),
        patch("random._urandom", draw),
        patch.object(
            Ed25519PrivateKey,
            "generate",
            lambda: Ed25519PrivateKey.from_private_bytes(draw_key(32)),
        ),
        patch.object(DnsCache, "resolve", _resolve_any_host),
        patch.object(liveness, "_has_unacked_retransmission", attrgetter("is_unacked")),
    ]
    with ExitStack() as stack:
        stack.callback(random.setstate, random.getstate())
        random.seed(f"{run.fault} {run.story} {seed}")
        stack.enter_context(chdir(stack.enter_context(scratch())))
        for replacement in replacements:
            stack.enter_context(replacement)
        return run_virtual(_simulate(run, seed))


async def _resolve_any_host(*_):
    return ""


async def _simulate(run, seed):
    fault = FAULTS[run.fault]
    settings = {"ttl_s": fault.ttl_s, "tick_s": 0.25, "seed": seed, "data_dir": Path()}
    async with AsyncExitStack() as stack:
        pool = await stack.enter_async_context(InProcessPool(fault.servers, raft=True, **settings))
        world = VARIANTS[run.variant](pool, run.paths, stack)
        with patch.object(transport, "connect", world.connect):
            try:
                monitor = DuplicateMonitor(world)
                samples = await Story(world, run, seed).play()
                duplicates = await monitor.finish()
            finally:
                await world.close()
    by_cell = defaultdict(list)
    for sample in samples:
        by_cell[sample.row, sample.path].append(sample)
    cells = []
    for (row, path), own in sorted(by_cell.items()):
        apps = {sample.app for sample in own}
        leftovers = tuple(each for each in duplicates if each.app in apps)
        cells.append(Cell(run, row, path, tuple(own), leftovers))
    return Result(run, cells, duplicates)
