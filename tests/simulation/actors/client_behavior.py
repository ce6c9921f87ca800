"""How one simulated client behaves."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from support.tokens.token_model import Code, Use, find_code

from licraft.schema.checkouts import ClientInfo
from licraft.testing.clock import ManualClock
from simulation.liveness import Liveness
from simulation.randomness import waiting_s

_USERS = 4


def user_of(name: str) -> str:
    """Return the user for a client name or a request id. All clients belong to a few users."""
    number = name.partition(".")[0].lstrip("c")
    return f"u{int(number) % _USERS}" if number.isdecimal() else name


def host_of(name: str) -> str:
    """Return the host for a client name. Each user works on two hosts."""
    return f"ws{int(name.lstrip('c')) // _USERS % 2}"


@dataclass(slots=True)
class ClientBehavior:
    """The behavior parameters of one simulated client.

    It holds up to `seats` checkouts at once. A `patient` client does not retry early after a failed
    heartbeat. A client that `renames` uses a different request id for each server. `Plan` explains
    the other fields. `ends` are the codes with which the policy may end its checkouts.
    """

    clock: ManualClock
    heartbeat_part: float
    stay_s: float
    pause_s: float
    greed: int
    revives: bool
    loyal: bool
    wanders: float = 0.0
    hedges: float = 0.0
    naps: float = 0.0
    sleeps: float = 0.0
    timeout_s: float = 1.0
    seats: int = 1
    patient: bool = True
    renames: bool = False
    tallies: Counter[str] = field(default_factory=Counter)
    tell: Callable[[str, str], None] = lambda who, what: None
    liveness: Liveness | None = None
    forges: float = 0.0
    reuses: float = 0.0
    replays: float = 0.0
    batches: float = 0.0
    balanced: bool = False
    burst_s: float = 0.0
    begin_s: float = 0.0
    prices: tuple[Code, ...] = ()
    ends: frozenset[str] = frozenset()
    _begun: bool = False

    def identify(self, name: str) -> ClientInfo:
        """Return the identity of the client with this name. Only leveling needs a host."""
        return ClientInfo(id=name, user=user_of(name), host=host_of(name) if self.prices else "")

    def describe_use(self, name: str, feature: str, count: int, paid: Any) -> Use:
        """Describe for the token model what a client was granted. `paid` is from the response."""
        code = find_code(self.prices, feature, paid.feature if paid else None)
        return Use(code, count, user_of(name), host_of(name))

    def behave(self):
        """Act like the real client from now on: never sleep, renew early, and retry quickly."""
        self.heartbeat_part = min(self.heartbeat_part, 1 / 3)
        self.naps = self.sleeps = 0.0
        self.patient = False

    def until_next_s(self, rng: random.Random) -> float:
        """Return the delay until the next checkout, which is random or part of a burst."""
        first, self._begun = not self._begun, True
        if first:
            return rng.uniform(0.0, self.begin_s or self.pause_s)
        if self.burst_s:
            return self.burst_s - self.clock.true_s() % self.burst_s + rng.uniform(0.0, 1.0)
        return waiting_s(rng, self.pause_s)
