"""What a simulation does, decided by its seed before it begins."""

import math
import random
from dataclasses import dataclass, field
from typing import Any

from support.tokens.token_model import Code

from licraft.testing.pool import NAMES

DURATION_S = 120.0
_CUTS = ("isolate", "isolate", "split", "pause", "cut off", "unreachable")
_CRASHES = ("crash", "crash", "crash again", "crash all", "restart", "reboot", "outage")
_MOVES = ("absent", "absent", "orphan", "return", "overthrow")
_DRAINS = ("stop", "drain")
_LOG = ("elect", "lag", "compact", "bad log", "bad network")
FAULTS = (*_CUTS, *_CRASHES, *_MOVES, *_DRAINS, *_LOG, "license")
MACHINES = ("full disk", "bad disk", "wall clock", "lone license", "offline", "suspend")
"""Faults that need the real Raft engine, whose disks are part of the simulation."""
HALF_ALIVE = (
    *("slow disk", "slow disk", "hanging disk", "stalls", "one-way link", "slow link"),
    *("no clients", "flapping link", "crash loop"),
)
"""Gray failures of a minority; these need Raft, too."""

STORMS: tuple[tuple[str, ...], ...] = (
    FAULTS,
    (*_CRASHES, *_MOVES, "compact", "elect", "bad network"),
    (*_CUTS, *_MOVES, "compact", "bad log", "lag"),
    (*_DRAINS, *_MOVES, "crash", "restart", "isolate", "bad log", "elect"),
    ("license", *_DRAINS, "absent", "crash", "outage", "bad log", "elect", "bad network"),
)
"""The fault sets for storms: all faults, or a related group."""

RECORDS = ("kept", "kept", "torn", "old backup", "removed")

# More clients than seats, who stay, and go to another server when they like.
FULL: dict[str, Any] = {
    "features": {"cad": 9},
    "clients": 20,
    "loyal": 0.1,
    "wanders": 0.2,
    "hedges": 0.2,
    "heartbeats": (0.2, 1 / 3, 0.6, 0.97),
    "stays": (1.0, 5.0, 10.0),
    "pauses_s": (0.5, 5.0),
}

# The same, where nothing happens but that servers go and come back, and seats move.
MOVING: dict[str, Any] = {
    **FULL,
    "faults": (*_MOVES, "absent", "outage", "compact", "elect", "bad network"),
    "calm_s": 5.0,
    "records": ("kept", "kept", "kept", "torn"),
}

# The same, where servers are emptied and stopped.
EMPTYING: dict[str, Any] = {
    **FULL,
    "faults": (*_DRAINS, *_DRAINS, "absent", "compact", "elect", "bad network"),
    "calm_s": 5.0,
    "records": ("kept", "kept", "kept", "torn"),
}

# Every kind of price, and too few units for all clients.
TOKENS: dict[str, Any] = {
    "features": {"units": 36, "suite": 3, "cad": 2},
    "prices": (
        Code("draw", None, "units", 2),
        Code("solve", 5, "units", "1:0,2:4,4:7"),
        Code("view", None, "units", 1, "user,host"),
        Code("mesh", 6, "units", "3:5", "user,host"),
        Code("batch", None, "units", "1:3,2:5,4:6,6:8", "user,host", add_up=True),
        Code("cad", 4, "suite", 1, "user"),
        Code("cad", None, "units", 3, "user", order=2),
    ),
    "batches": 0.15,
    "revives": False,
}


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of a run, derived from its seed.

    Client timing: `heartbeats` are heartbeat intervals and `stays` are mean session lengths, both
    as fractions of `ttl_s`. `pauses_s` is the range of pauses between checkouts. All clients start
    within `begin_s` (0: within one pause), and return together every `burst_s` (0: independently).
    Each holds up to `seats` checkouts at once.

    Client behavior: with `revives`, a late response makes expired seats valid again. `loyal` is the
    fraction of clients that know only one server. Of all heartbeats, `wanders` is the fraction sent
    to another server for no reason, `hedges` the fraction sent to several servers, and `naps` the
    fraction before which the client sleeps past its expiry, as a laptop does. With `sleeps`,
    clients check out new seats on waking, and real clients sleep after that fraction of their
    polls. `batches` is the fraction of sessions that pass a seat on to the next job in one request,
    and of checkouts that request all features at once.

    Misbehavior: `forges` is the fraction of heartbeats with a forged token, `reuses` that of
    checkouts with an old id, and `replays` that of checkins followed by a renewal attempt.

    Client types: `programs` clients use the real client library, `travellers` check out seats for
    offline use, and `jobs` book seats. Each user may have `limit` seats of a feature (0:
    unlimited).

    Ends: the policy ends checkouts after `max_time_s`, and idle ones after `idle_s` (0: never).
    The fraction `lost_ends` of the responses that say so are lost.

    Tokens: `prices` are price codes that are paid with `features`. Each user may have the number in
    `token_limits` of a product or a counted feature.

    Faults: `calm_s` is the mean time between faults, and `faults` lists their names (empty: all).
    `records` lists what can happen to a ledger file. An administrator makes a change every
    `orders_s` on average (0: never). With `expires`, the license expires in the middle of the run.
    With `upgrades`, the pool starts on this release and is upgraded to a simulated next one.

    Servers: with `raft`, the log is PySyncObj's. Servers tick every `tick_s`. Each clock read by a
    server or a real client takes `look_s`, so that time passes while they work. Unless a server
    `forwards` heartbeats, it takes over every checkout whose heartbeat reaches it, which tests the
    rules for moves much more often. With `balanced`, checkouts go to any server, and are repeated
    with the same ID as marked retries. With `shares`, servers keep shares of limits as if busy.
    """

    seed: int
    servers: int
    lease_s: float
    ttl_s: float
    drift: float
    features: dict[str, int]
    clients: int
    thresholds: dict[str, float]
    rates: dict[str, float]
    revives: bool
    calm_s: float
    loyal: float = 0.3
    wanders: float = 0.05
    hedges: float = 0.05
    naps: float = 0.02
    sleeps: float = 0.0
    seats: int = 3
    forges: float = 0.0
    reuses: float = 0.0
    replays: float = 0.0
    batches: float = 0.0
    heartbeats: tuple[float, ...] = (1 / 3, 1 / 3, 0.6, 0.97)
    stays: tuple[float, ...] = (0.1, 1.0, 3.0)
    pauses_s: tuple[float, float] = (2.0, 20.0)
    faults: tuple[str, ...] = ()
    records: tuple[str, ...] = RECORDS
    duration_s: float = DURATION_S
    raft: bool = False
    tick_s: float = 0.1
    orders_s: float = 0.0
    expires: bool = False
    upgrades: bool = False
    programs: int = 0
    burst_s: float = 0.0
    begin_s: float = 0.0
    look_s: float = 0.0
    travellers: int = 0
    jobs: int = 0
    forwards: bool = False
    balanced: bool = False
    limit: int = 0
    shares: bool = False
    max_time_s: int = 0
    idle_s: int = 0
    lost_ends: float = 0.0
    prices: tuple[Code, ...] = ()
    token_limits: dict[str, int] = field(default_factory=dict)

    @property
    def end_rules(self) -> dict[str, str]:
        """The policy's rules that end checkouts, by the code of the loss."""
        rules = {"time_limit": ("max_time", self.max_time_s), "idle": ("idle", self.idle_s)}
        return {
            code: f"- {verb}: '*'\n  for: everyone\n  time: {time_s}s\n"
            for code, (verb, time_s) in rules.items()
            if time_s
        }

    @property
    def requested_features(self) -> list[str]:
        """The features that clients ask for."""
        return sorted({*self.features, *(code.feature for code in self.prices)})


def plan(seed: int, **changes: Any) -> Plan:
    """Return the plan for a seed: a small pool, short timeouts, and clock drift up to the limit.

    In three of four plans all seats are in use, so seats must move or be denied. `changes`
    overrides fields of the plan.
    """
    rng = random.Random(f"plan {seed}")
    lease_s = rng.choice((2.0, 3.0))
    chosen: dict[str, Any] = {
        "servers": rng.choice((1, 2, 3, 3, 3, 4, 5, 5)),
        "lease_s": lease_s,
        "ttl_s": lease_s * rng.choice((4, 4, 5)),
        "drift": rng.choice((0.01, 0.05, 0.1)),
        "features": {name: rng.randint(2, 20) for name in ("cad", "cam")[: rng.randint(1, 2)]},
        "clients": rng.randint(5, 40),
        "revives": rng.random() < 0.5,
        "calm_s": rng.choice((2.0, 5.0, 10.0)),
        **((FULL, {}, MOVING, EMPTYING)[seed % 4]),
        **changes,
    }
    names = NAMES[: chosen["servers"]]
    return Plan(
        seed=seed,
        thresholds={name: rng.choice((0.5, 0.8, 1.0)) for name in names},
        rates={name: clock_rate(rng, chosen["drift"]) for name in names},
        **chosen,
    )


def storm(seed: int) -> dict[str, Any]:
    """Return plan overrides that make faults follow each other closely."""
    rng = random.Random(f"storm {seed}")
    faults = rng.choice(STORMS)
    return {
        "servers": rng.choice((2, 3, 3, 3, 5)),
        "calm_s": rng.choice((0.5, 1.0, 2.0)),
        "faults": faults,
        "records": rng.choice((("kept",), RECORDS)),
    }


def clock_rate(rng: random.Random, drift: float) -> float:
    """A clock's rate such that no two differ by more than `drift`."""
    widest = math.sqrt(1.0 + drift)
    return rng.choice((1.0 / widest, widest, rng.uniform(1.0 / widest, widest)))
