"""Named simulation scenarios, each with its own pool size, client behavior and faults.

Select one with `python -m tests.simulation --scenario NAME`. By default, each seed picks one at
random.
"""

import random
from collections.abc import Callable, Mapping
from typing import Any

from simulation.plan import (
    EMPTYING,
    FAULTS,
    FULL,
    HALF_ALIVE,
    MACHINES,
    MOVING,
    TOKENS,
    Plan,
    plan,
    storm,
)

Changes = Mapping[str, Any]

DAY_S = 900.0
"""How long faults go on in a run, in virtual seconds."""

SHORT_S, PART_S, HOUR_S = 120.0, 400.0, 3600.0

LOOK_S = 1e-4
"""The duration of each clock read in half of all runs. In the others it is zero."""

QUICK: Changes = {"lease_s": 3.0, "ttl_s": 12.0}
TIMES_S = ((3.0, 12.0), (3.0, 30.0), (3.0, 60.0), (10.0, 40.0), (10.0, 60.0))
"""Leases and `ttl`s, the default among them."""


def office(rng: random.Random) -> Changes:
    """Everyone comes within ten minutes and stays."""
    clients = rng.randint(30, 120)
    return {
        "clients": clients,
        "features": {"cad": clients * 2 // 3, "cam": clients // 3},
        "seats": 2,
        "begin_s": 600.0,
        "stays": (10.0, 60.0),
        "pauses_s": (60.0, 600.0),
        "loyal": 0.1,
    }


def bursts(rng: random.Random) -> Changes:
    """Batch jobs: hundreds at once, and gone."""
    clients = rng.choice((100, 200, 500))
    return {
        "clients": clients,
        "features": {"solver": clients * rng.choice((1, 2)) // 2},
        "seats": 1,
        "burst_s": rng.choice((120.0, 300.0)),
        "stays": (0.3, 1.0),
        "loyal": 0.0,
        "duration_s": PART_S,
    }


def trickle(rng: random.Random) -> Changes:
    """A few at a time, all day."""
    return {
        "clients": rng.randint(5, 50),
        "features": {"cad": rng.randint(5, 40), "cam": rng.randint(2, 20)},
        "seats": 2,
        "stays": (0.5, 2.0, 10.0),
        "pauses_s": (30.0, 300.0),
    }


def night(rng: random.Random) -> Changes:
    """Hours of low activity, during which no work may be left undone."""
    clients = rng.randint(10, 50)
    return {
        "lease_s": 10.0,
        "ttl_s": 60.0,
        "clients": clients,
        "features": {"cad": clients, "cam": clients},
        "seats": 1,
        "stays": (10.0, 60.0),
        "pauses_s": (300.0, 1800.0),
        "calm_s": 300.0,
        "tick_s": 0.25,
        "duration_s": 2 * HOUR_S,
    }


def full(rng: random.Random) -> Changes:
    """More users than seats: every seat is in use, and many wait."""
    return {
        "clients": rng.randint(20, 60),
        "features": {"cad": rng.randint(5, 15)},
        "stays": (0.5, 2.0, 10.0),
        "pauses_s": (5.0, 60.0),
        "loyal": 0.1,
        "duration_s": PART_S,
    }


def unruly(rng: random.Random) -> Changes:
    """Clients that are late, retry on all servers, sleep, forge tokens and request too much."""
    return {
        **FULL,
        "clients": rng.randint(10, 40),
        "features": {"cad": rng.randint(5, 15)},
        "naps": 0.1,
        "hedges": 0.3,
        "wanders": 0.3,
        "revives": True,
        "forges": 0.1,
        "reuses": 0.1,
        "programs": 0,
        "duration_s": SHORT_S,
    }


def moving(rng: random.Random) -> Changes:
    """Servers come and go, and clients move with their seats."""
    return {**MOVING, "replays": 0.3, "forwards": False, "duration_s": SHORT_S, **QUICK}


def limited(rng: random.Random) -> Changes:
    """Users press against their limits with short checkouts, which servers grant from shares."""
    return {
        **MOVING,
        **QUICK,
        "faults": (*MOVING["faults"], *EMPTYING["faults"]),
        "features": {"cad": 40},
        "clients": rng.randint(6, 12),
        "limit": rng.choice((2, 3, 4)),
        "shares": True,
        "seats": 1,
        "stays": (0.02, 0.05, 2.0),
        "pauses_s": (0.2, 3.0),
        "forwards": rng.random() < 0.5,
        "revives": False,
        "programs": 0,
        "orders_s": 0.0,
        "duration_s": SHORT_S / 2,
    }


def balanced(rng: random.Random) -> Changes:
    """A load balancer sends each request to any server, while servers come and go."""
    return {
        **MOVING,
        **QUICK,
        "faults": (*MOVING["faults"], *EMPTYING["faults"], *HALF_ALIVE),
        "servers": rng.choice((3, 3, 5)),
        "balanced": True,
        "loyal": 0.0,
        "wanders": 0.67,
        "replays": 0.3,
        "limit": rng.choice((0, 3)),
        "programs": 0,
        "duration_s": SHORT_S,
    }


def emptying(rng: random.Random) -> Changes:
    """Servers are drained and stopped."""
    return {**EMPTYING, "duration_s": SHORT_S, **QUICK}


def stormy(rng: random.Random) -> Changes:
    """One fault follows upon another."""
    return {**storm(rng.getrandbits(32)), **QUICK, "duration_s": SHORT_S}


def governed(rng: random.Random) -> Changes:
    """An administrator changes distribution, allocations and bounds all the time."""
    return {**trickle(rng), "orders_s": rng.choice((1.0, 5.0, 20.0)), "duration_s": PART_S}


def replacing(rng: random.Random) -> Changes:
    """Servers are replaced by new ones, again and again."""
    faults = (*FAULTS, *MACHINES, *("replace",) * 6)
    return {**trickle(rng), "servers": rng.choice((2, 3, 3, 4)), "faults": faults, **QUICK}


def upgrading(rng: random.Random) -> Changes:
    """Server after server is upgraded to the next release."""
    faults = (*FAULTS, *MACHINES, *("upgrade",) * 4)
    return {**trickle(rng), "upgrades": True, "faults": faults, "duration_s": PART_S}


def expiring(rng: random.Random) -> Changes:
    """The license ends in the middle, and no new one comes."""
    faults = tuple(f for f in (*FAULTS, *MACHINES) if "license" not in f and f != "wall clock")
    return {**trickle(rng), "expires": True, "faults": faults, "duration_s": PART_S}


def sleeping(rng: random.Random) -> Changes:
    """Laptops that sleep until their seats expire, and check out new seats when they wake."""
    clients = rng.randint(10, 30)
    return {
        **FULL,
        "clients": clients,
        "features": {"cad": clients},
        "naps": 0.1,
        "sleeps": 0.2,
        "duration_s": SHORT_S,
    }


def batches(rng: random.Random) -> Changes:
    """Batches that go from job to job with their seat, and ask for all features at once."""
    return {
        **FULL,
        "features": {"cad": 9, "cam": 7, "sim": 5},
        "batches": 0.5,
        "wanders": 0.0,
        "revives": False,
        "programs": 0,
        "calm_s": 5.0,
        "duration_s": SHORT_S,
        **QUICK,
    }


def ruled(rng: random.Random) -> Changes:
    """A policy sets per-user quotas, some clients check out offline, and jobs book seats."""
    return {
        **FULL,
        "features": {"cad": 9, "cam": 6},
        "limit": 3,
        "travellers": 5,
        "jobs": 3,
        "batches": 0.2,
        "revives": False,
        "programs": 0,
        "calm_s": rng.choice((5.0, 15.0)),
        "duration_s": SHORT_S,
        **QUICK,
    }


def ending(rng: random.Random) -> Changes:
    """Time limits and idle timeouts end checkouts in a full pool, and the responses get lost."""
    return {
        **FULL,
        **QUICK,
        "servers": rng.choice((1, 3, 3, 3, 5)),
        "clients": 14,
        "features": {"cad": 7},
        "stays": (1.0, 5.0),
        "max_time_s": rng.choice((8, 20)),
        "idle_s": rng.choice((0, 3, 3)),
        "lost_ends": 0.5,
        "limit": rng.choice((0, 0, 3)),
        "forwards": rng.random() < 0.5,
        "faults": rng.choice(((*FAULTS, *MACHINES, *HALF_ALIVE), MOVING["faults"])),
        "revives": False,
        "calm_s": rng.choice((5.0, 15.0)),
        "tick_s": 0.25,
        "duration_s": SHORT_S / 2,
    }


def tokens(rng: random.Random) -> Changes:
    """Products are paid with units, by all kinds of clients, and prices and licenses change."""
    return {
        **FULL,
        **QUICK,
        **TOKENS,
        "ttl_s": rng.choice((12.0, 12.0, 30.0)),
        "servers": rng.choice((2, 3, 3, 3, 5)),
        "faults": (*FAULTS, *MACHINES, *HALF_ALIVE, *MOVING["faults"], "license"),
        "token_limits": rng.choice(({}, {"draw": 3, "batch": 4, "units": 14})),
        "stays": (0.2, 1.0, 5.0),
        "programs": 6,
        "travellers": 2,
        "jobs": 1,
        "sleeps": rng.choice((0.0, 0.1)),
        "forwards": rng.random() < 0.5,
        "balanced": rng.random() < 0.3,
        "calm_s": rng.choice((5.0, 15.0)),
        "duration_s": SHORT_S,
    }


def limping(rng: random.Random) -> Changes:
    """A minority has gray failures while no seat is free. No real client may lose a seat."""
    clients = rng.randint(10, 25)
    return {
        "servers": rng.choice((3, 3, 3, 5)),
        "lease_s": 3.0,
        "ttl_s": rng.choice((30.0, 60.0)),
        "clients": clients,
        "programs": clients,
        "features": {"cad": clients},
        "stays": (2.0, 10.0),
        "pauses_s": (2.0, 20.0),
        "faults": HALF_ALIVE,
        "calm_s": 10.0,
        "orders_s": 0.0,
        "duration_s": PART_S,
    }


def scripted(rng: random.Random) -> Changes:
    """A scripted log, which also commits commands whose preconditions no longer hold."""
    return {"raft": False, "duration_s": 45.0}


def usual(rng: random.Random) -> Changes:
    """Three servers and fifty clients: what the figures of speed are measured with."""
    return {
        **trickle(rng),
        "lease_s": 3.0,
        "ttl_s": 60.0,
        "servers": 3,
        "clients": 50,
        "programs": 25,
        "features": {"cad": 40, "cam": 20},
        "calm_s": 30.0,
        "tick_s": 0.25,
    }


_MADE = (usual, office, night, bursts, trickle, full, unruly, moving, emptying, limping)
_MADE_TOO = (stormy, governed, replacing, upgrading, expiring, sleeping, batches, ruled, scripted)
SCENARIOS: Mapping[str, Callable[[random.Random], Changes]] = {
    made.__name__: made for made in (*_MADE, *_MADE_TOO, balanced, limited, ending, tokens)
}
_OFTEN = ("usual", "usual", "night", "night", "night", "office", "trickle", "full", "limping")
_SELDOM = ("bursts", "unruly", "moving", "emptying", "stormy")
_TOO = ("governed", "replacing", "upgrading", "expiring")
_CHANCES = (*_OFTEN, *_SELDOM, *_TOO)


def chosen(seed: int, scenario: str = "", **changes: Any) -> tuple[str, Plan]:
    """The scenario of a seed, by name, and its plan; all but `scripted` run on Raft itself."""
    rng = random.Random(f"scenario {seed}")
    name = scenario or rng.choice(_CHANCES)
    if name == scripted.__name__:
        stormy = storm(seed) if seed % 3 == 1 else {}
        return name, plan(seed, **{**scripted(rng), **stormy, **changes})
    lease_s, ttl_s = rng.choice(TIMES_S)
    given: dict[str, Any] = {
        "servers": rng.choice((1, 2, 3, 3, 3, 3, 3, 4, 5, 7)),
        "lease_s": lease_s,
        "ttl_s": ttl_s,
        "drift": rng.choice((0.01, 0.01, 0.05)),
        "calm_s": rng.choice((10.0, 30.0, 60.0)),
        "duration_s": DAY_S,
        "raft": True,
        "forwards": True,
        "faults": (*FAULTS, *MACHINES, *HALF_ALIVE),
        "orders_s": rng.choice((0.0, 60.0)),
        "tick_s": rng.choice((0.1, 0.25, 0.25)),
    }
    given.update(SCENARIOS[name](rng))
    # All machines share one time, and the checkers read every holder's clock after each grant.
    # With hundreds of clients, those reads would stall the servers until their leases lapse.
    given["look_s"] = rng.choice((0.0, LOOK_S)) / max(1.0, given.get("clients", 0) / 200) ** 3
    given.setdefault("programs", given["clients"] // 2 if "clients" in given else 5)
    return name, plan(seed, **{**given, **changes})
