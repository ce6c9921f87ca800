"""Derives from a seed what a run simulates: its pools, timing, license and kinds of faults."""

import random
from dataclasses import dataclass, replace
from typing import Any

LINK_FAULTS = ("cut link", "one-way link", "flapping link", "lossy link", "outage past the lease")
SERVER_FAULTS = (
    "leader change",
    "pause",
    "pause before an answer",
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
LONGEST = Timing("longest", 400.0, 2000.0, 40.0, (3600, 5400, 7200), 45_000.0)
_TIMINGS = (DEFAULT, SHORT, MEDIUM, LONG, LONGEST, SHORT, MEDIUM, LONG, LONGEST, LONGEST)
_BRIEF = Timing("brief", 20.0, 100.0, 2.5, (120, 160, 200), 1000.0)


@dataclass(frozen=True)
class Plan:
    """One run. `servers` has the size of each pool, the parent's first.

    With `has_classes`, the license has several versions and options. If the pools `trust_clocks`,
    they believe a wall clock as soon as it jumps. Nobody then takes seats offline or books them,
    because docs/limits.rst rules that out. Otherwise they believe it only after the faults.
    """

    seed: int
    timing: Timing
    servers: tuple[int, ...]
    drift: float
    has_classes: bool
    trust_clocks: bool
    raft: bool
    clients: int
    """The number of clients at each pool that hold seats with heartbeats."""
    keepers: int
    """The number of laptops at each pool that take seats offline, and of jobs that book seats."""
    floors: tuple[int, ...]
    """The choices for a site's floor."""
    faults: tuple[str, ...]
    calm_s: float
    """The mean time between the starts of two faults."""


_FOCUSED = {
    "timing": _BRIEF,
    "drift": 0.05,
    "has_classes": False,
    "trust_clocks": False,
    "clients": 3,
    "keepers": 0,
    "floors": (0, 1),
}
SITE_SCENARIOS: dict[str, dict[str, Any]] = {
    "sites": {},
    "sites-short": {"timing": SHORT},
    "sites-mixed": {"timing": _BRIEF, "servers": (2, 3, 1), "faults": FAULTS, "calm_s": 15.0},
    "sites-changes": {**_FOCUSED, "servers": (1, 1, 1), "faults": CHANGES, "calm_s": 15.0},
    "sites-messages": {
        **_FOCUSED,
        "servers": (2, 1, 1),
        "faults": ("lossy link",),
        "calm_s": 20.0,
    },
    "sites-pauses": {
        **_FOCUSED,
        "servers": (1, 3),
        "faults": ("pause before an answer",),
        "calm_s": 10.0,
        "floors": (0,),
    },
    "sites-outages": {
        **_FOCUSED,
        "servers": (1, 2, 1),
        "faults": ("outage past the lease", "outage past the lease", "reboot of all servers"),
        "calm_s": 110.0,
        "floors": (2,),
    },
    "sites-offline": {
        **_FOCUSED,
        "servers": (1, 1, 1),
        "faults": ("outage past the lease",),
        "calm_s": 150.0,
        "clients": 0,
        "keepers": 2,
        "floors": (3,),
    },
    "sites-clocks": {
        **_FOCUSED,
        "servers": (1, 2, 3),
        "faults": (
            "outage past the lease",
            "reboot of all servers",
            "crash",
            *["wall clock jump"] * 4,
        ),
        "calm_s": 12.0,
        "clients": 1,
        "floors": (2,),
    },
    "sites-restores": {
        **_FOCUSED,
        "servers": (1, 1, 1),
        "faults": ("restore of the parent", "restore of the parent", "cut link"),
        "calm_s": 30.0,
    },
}
"""The changes to a seed's plan for each value of `--scenario`."""


def make_plan(seed: int, **changes: Any) -> Plan:
    """Return the plan for a seed. Half of the plans concentrate on a few kinds of faults."""
    rng = random.Random(f"sites {seed}")
    timing = changes.get("timing", _TIMINGS[seed % len(_TIMINGS)])
    trust_clocks = rng.random() < 0.3
    plan = Plan(
        seed,
        timing,
        servers=tuple(rng.choice((1, 1, 2, 3, 3)) for _ in range(rng.choice((3, 3, 4)))),
        drift=rng.choice((0.01, 0.01, 0.05)),
        has_classes=rng.random() < 0.5,
        trust_clocks=trust_clocks,
        raft=timing is DEFAULT and seed // len(_TIMINGS) % 4 == 1,
        clients=rng.randint(3, 5),
        keepers=0 if trust_clocks else 1,
        floors=rng.choice(((0,), (0, 0, 1, 2), (1, 2))),
        faults=FAULTS if rng.random() < 0.5 else tuple(rng.sample(FAULTS, 7)),
        calm_s=timing.duration_s / rng.choice((25, 50, 80)),
    )
    return replace(plan, **changes)
