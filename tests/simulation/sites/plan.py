"""Derives from a seed what a run simulates: its pools, timing, license and kinds of faults."""

import random
from dataclasses import dataclass, replace
from typing import Any

LINK_FAULTS = ("cut link", "one-way link", "flapping link", "lossy link", "outage past the lease")
SERVER_FAULTS = (
    "leader change",
    "pause",
    "crash",
    "reboot",
    "reboot of all servers",
    "partition",
    "late commits",
    "wall clock jump",
    "lossy LAN",
)
DISASTERS = ("restore of the parent", "restore of a site", "lost site")
CHANGES = ("license change", "limit change")
FAULTS = (*LINK_FAULTS, *SERVER_FAULTS, *DISASTERS, *CHANGES)


@dataclass(frozen=True)
class Timing:
    """The servers' settings, the choices for a site's lease, and for how long faults are injected.

    The CPU time of a run depends on its number of ticks, so longer periods make an hour cheaper.
    """

    name: str
    lease_s: float
    ttl_s: float
    tick_s: float
    site_leases_s: tuple[int, ...]
    duration_s: float


DEFAULT = Timing("default", 3.0, 60.0, 0.05, (40, 90, 150), 600.0)
SHORT = Timing("short", 10.0, 50.0, 1.0, (60, 120, 240), 1200.0)
MEDIUM = Timing("medium", 30.0, 150.0, 3.0, (200, 400, 600), 3600.0)
LONG = Timing("long", 120.0, 600.0, 12.0, (900, 1800, 2400), 12_000.0)
_TIMINGS = (DEFAULT, *[SHORT] * 3, *[MEDIUM] * 4, *[LONG] * 12)


@dataclass(frozen=True)
class Plan:
    """One run. `servers` has the size of each pool, the parent's first.

    With `has_classes`, the license has several versions and options. If the pools `trust_clocks`,
    they believe a wall clock as soon as it jumps. Nobody then takes seats offline or books them,
    because docs/limits.rst rules that out.
    """

    seed: int
    timing: Timing
    servers: tuple[int, ...]
    drift: float
    has_classes: bool
    trust_clocks: bool
    raft: bool
    clients: int
    """The number of clients at each pool."""
    faults: tuple[str, ...]
    calm_s: float
    """The mean time between the starts of two faults."""


SITE_SCENARIOS: dict[str, dict[str, Any]] = {
    "sites": {},
    "sites-short": {"timing": SHORT},
}
"""The changes to a seed's plan for each value of `--scenario`."""


def make_plan(seed: int, **changes: Any) -> Plan:
    """Return the plan for a seed. Half of the plans concentrate on a few kinds of faults."""
    rng = random.Random(f"sites {seed}")
    timing = changes.get("timing", _TIMINGS[seed % len(_TIMINGS)])
    plan = Plan(
        seed,
        timing,
        servers=tuple(rng.choice((1, 1, 2, 3, 3)) for _ in range(rng.choice((3, 3, 4)))),
        drift=rng.choice((0.01, 0.01, 0.05)),
        has_classes=rng.random() < 0.5,
        trust_clocks=rng.random() < 0.25,
        raft=timing is DEFAULT and seed // len(_TIMINGS) % 2 == 1,
        clients=rng.randint(4, 6),
        faults=FAULTS if rng.random() < 0.5 else tuple(rng.sample(FAULTS, 7)),
        calm_s=timing.duration_s / rng.choice((25, 50, 80)),
    )
    return replace(plan, **changes)
