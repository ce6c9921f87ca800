"""Runs one scenario: start the holders, inject the fault, heal it, and check the reports.

All random choices come from the seed, but real timing is not reproducible.
"""

import random
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from support.real.over_issue import now
from support.real.processes import ServerPool

from chaos.client_processes import ClientProcesses
from chaos.reports import FAR, NEAR, ClientConfig, SeatDemand
from chaos.scenarios import Scenario, Scene
from chaos.verdict import HEALED_LEASES, SLACK_S, Bounds, FaultTimeline, Verdict, judge

ROOM = 1.5
"""The ratio of licensed to requested seats in scenarios that have spare seats."""

GATHERED_S = 90.0
PATIENCE_S = 30.0
"""Extra time to wait for the seat counts to converge, so that a late recovery can be measured."""

_LOOK_S = 0.2


@dataclass(frozen=True, slots=True)
class Workload:
    """The clients of a scenario: steady holders, and `hungry` ones that compete for their seats.

    They arrive over `start_s` seconds.
    """

    holders: int
    hungry: int
    seed: int
    start_s: float

    def seats(self, full: bool) -> dict[str, int]:
        """The license: one in five holders wants three seats of sim, the others one of cad."""
        threes = self.holders // 5
        room = 1.0 if full else ROOM
        return {
            "cad": round((self.holders - threes) * room),
            "sim": round(3 * threes * room),
        }

    def wishes(self, names: tuple[str, ...]) -> list[SeatDemand]:
        """Return each holder's demand, with home servers spread evenly."""
        homes = [names[i % len(names)] for i in range(self.holders)]
        random.Random(self.seed).shuffle(homes)
        return [
            SeatDemand("sim", 3, home) if i < self.holders // 5 else SeatDemand("cad", 1, home)
            for i, home in enumerate(homes)
        ]

    def competing_demands(self, names: tuple[str, ...]) -> list[SeatDemand]:
        """Return the demands of the clients that compete for seats in use."""
        return [
            SeatDemand("cad", 1, names[i % len(names)], hungry=True) for i in range(self.hungry)
        ]


def run_scenario(
    scenario: Scenario, scene: Scene, cast: Workload, log: Path, *, is_timed: bool
) -> Verdict:
    """Run a scenario on a started pool that has the workload's license, and return the verdict."""
    with ClientProcesses(log) as crowd:
        _start_holders(crowd, scenario, scene, cast)
        time.sleep(cast.start_s)  # so that everybody's heartbeats are spread over time
        broken_s = now()
        scenario.break_(scene)
        time.sleep(scenario.lasts_s)
        mended_s = now()
        scenario.mend(scene)
        lease_s, seats = scene.pool.lease_s, cast.seats(scenario.full)
        slack_s = SLACK_S + (2 * lease_s if scenario.half_alive else 0.0)
        bounds = Bounds(lease_s, scene.pool.ttl_s, seats, slack_s, is_timed)
        promised_s = bounds.ttl_s + HEALED_LEASES * bounds.lease_s
        # Also where some have lost theirs: then others have taken them.
        wanted = cast.seats(full=True)
        healed_s = _wait_until_healed(scene.pool, crowd, wanted, mended_s + promised_s + PATIENCE_S)
        # Everybody has sent another heartbeat by then, and the victim's holders were served.
        time.sleep(max(0.0, broken_s + bounds.ttl_s * 2 / 3 - now()))
        reports = crowd.end()
    trouble = FaultTimeline(broken_s, mended_s, healed_s, scene.victim, bool(scenario.far))
    return judge(reports, trouble, bounds)


def _start_holders(crowd: ClientProcesses, scenario: Scenario, scene: Scene, cast: Workload):
    """Wait until all holders have their seats, then start the competing clients."""
    pool = scene.pool
    wishes = cast.wishes(pool.names)
    at_victim = [wish for wish in wishes if wish.home == scene.victim]
    far = at_victim[: scenario.far * cast.holders // 1000]
    near = list(wishes)
    for wish in far:
        near.remove(wish)

    def come(side: str, part: list[SeatDemand], seed: int):
        orders = ClientConfig(side, pool.urls, pool.client, seed, part, cast.start_s)
        enter = scene.network.enter(side) if scene.network is not None else []
        crowd.gather(orders, enter, pool.environ)

    come(NEAR, near, cast.seed)
    come(FAR, far, cast.seed)
    ends_s = now() + GATHERED_S
    while lacking := cast.holders - crowd.tally().holding:
        if now() > ends_s:
            raise AssertionError(f"{lacking} hold nothing after {GATHERED_S:g} s")
        time.sleep(_LOOK_S)
    if scenario.full:
        come(NEAR, cast.competing_demands(pool.names), cast.seed + 1)


def _wait_until_healed(
    pool: ServerPool, crowd: ClientProcesses, wanted: Mapping[str, int], until_s: float
) -> float | None:
    """Return when all servers were up and agreed with the holders' counts, or None on timeout."""
    while now() < until_s:
        if crowd.tally().seats == wanted and _adds_up(pool, wanted):
            return now()
        time.sleep(_LOOK_S)
    return None


def _adds_up(pool: ServerPool, held: Mapping[str, int]) -> bool:
    whole = all(_is_healthy(pool, name) and _in_use(pool, name) == held for name in pool.names)
    return whole and not pool.unbalanced()


def _is_healthy(pool: ServerPool, by: str) -> bool:
    """Return whether a server may grant and sees all servers as up."""
    view: Any = pool.get(by, "/v1/pool")
    return (
        pool.ready(by)
        and view.status == 200
        and all(server["state"] == "up" for server in view["servers"])
    )


def _in_use(pool: ServerPool, by: str) -> dict[str, int] | None:
    """Return the seats in use by feature as a server reports them, or None if it does not
    respond.
    """
    answer = pool.get(by, "/v1/features")
    if answer.status != 200:
        return None
    return {feature["feature"]: int(feature["in_use"]) for feature in answer["features"]}
