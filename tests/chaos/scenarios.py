"""The fault scenarios: one server is killed, paused or partitioned, or gets a bad disk or clock.

A scenario injects a fault, keeps it for a while and heals it. It checks nothing.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from support.patches.slow_disk import HANGS

from chaos.fault_plan import DAY_S, HOUR_S, dropped_links
from chaos.network import Network
from chaos.pool import ChaosPool
from chaos.reports import FAR, NEAR

AWAY_S = 8.0
"""How long a killed server is away, and a cut lasts: longer than a lease, shorter than a ttl."""


@dataclass(frozen=True, slots=True)
class Scene:
    """The pool and the victim of a scenario. Without a network, partitions are not possible."""

    pool: ChaosPool
    network: Network | None
    victim: str

    @property
    def others(self) -> list[str]:
        """All servers except the victim."""
        return [name for name in self.pool.names if name != self.victim]

    def cut(self, *sides: str):
        """Cut the victim off from these servers and sides of clients."""
        assert self.network is not None
        self.network.cut([self.victim], sides)


@dataclass(frozen=True, slots=True)
class Scenario:
    """One kind of fault. `role` selects the victim: `leader`, `follower`, or the `last` follower.

    `far` is how many holders per thousand are on the victim's side of a partition. `lasts_s` is the
    time from `break_` to `mend`. With `full`, every seat is in use. `needs` lists the resources
    that each server must have for itself: `network`, `disk`, `clock`. A `half_alive` victim takes
    longer to be marked down than a dead one.
    """

    kind: str
    role: str
    break_: Callable[[Scene], None]
    mend: Callable[[Scene], None]
    lasts_s: float
    needs: tuple[str, ...] = ()
    far: int = 0
    full: bool = True
    half_alive: bool = False

    @property
    def name(self) -> str:
        """The name, such as `kill/leader/full`."""
        return f"{self.kind}/{self.role}/{'full' if self.full else 'roomy'}"


ROLES = ("leader", "follower", "last")


def _kill(scene: Scene):
    scene.pool.kill(scene.victim)


def _restart(scene: Scene):
    scene.pool.start(scene.victim)


def _stop(scene: Scene):
    scene.pool.pause(scene.victim)


def _resume(scene: Scene):
    scene.pool.resume(scene.victim)


def _heal_network(scene: Scene):
    assert scene.network is not None
    scene.network.mend()


def _cut_from_peers(scene: Scene):
    scene.cut(*scene.others)


def _cut_from_clients(scene: Scene):
    scene.cut(NEAR)


def _cut_from_both(scene: Scene):
    scene.cut(*scene.others, NEAR)


def _drain_others(scene: Scene, *, on: bool):
    for name in scene.others:
        answer = scene.pool.ask(name, "POST", f"/v1/servers/{name}/{'drain' if on else 'undrain'}")
        assert answer.status == 200, answer


def _leave_no_other(scene: Scene):
    """The others are drained, and the only server that grants is cut from the clients."""
    _drain_others(scene, on=True)
    _cut_from_clients(scene)


def _leave_others(scene: Scene):
    _heal_network(scene)
    _drain_others(scene, on=False)


def _fill_disk(scene: Scene):
    assert scene.pool.disks is not None
    scene.pool.disks.fill(scene.pool.data(scene.victim))


def _empty_disk(scene: Scene):
    assert scene.pool.disks is not None
    scene.pool.disks.empty(scene.pool.data(scene.victim))
    if not scene.pool.running(scene.victim):
        scene.pool.start(scene.victim)


def _slow_disk(scene: Scene, leases: float):
    scene.pool.slow_down_disk(scene.victim, leases * scene.pool.lease_s)


def _set_clocks(scene: Scene, by_s: int, others: int = 0):
    """Move the wall clocks of the victim and of so many others."""
    assert scene.pool.clocks is not None
    for name in (scene.victim, *scene.others[:others]):
        scene.pool.clocks.move(name, by_s)


def _partition_shift_and_stop(scene: Scene):
    """Several faults at once: cut off and given another wall clock, then stopped."""
    _cut_from_peers(scene)
    _set_clocks(scene, 20 * HOUR_S)
    _stop(scene)


def _undo_all(scene: Scene):
    _heal_network(scene)
    _set_clocks(scene, 0)
    _resume(scene)


def _cut_with_clients(scene: Scene):
    """The victim and the far clients are one side, everybody else is the other."""
    assert scene.network is not None
    scene.network.cut([scene.victim, FAR], [*scene.others, NEAR])


_NETWORK = ("network",)
_ONE_WAY = ("cut-peers-out", "cut-peers-in", "cut-clients-out", "cut-clients-in")


def _kinds(ttl_s: float) -> dict[str, Callable[[str], Scenario]]:
    kinds: dict[str, Callable[[str], Scenario]] = {
        "kill": lambda role: Scenario("kill", role, _kill, _restart, AWAY_S),
        "kill-brief": lambda role: Scenario("kill-brief", role, _kill, _restart, 0.2),
        "minority": lambda role: Scenario(
            "minority", role, _cut_with_clients, _heal_network, ttl_s + 5.0, _NETWORK, far=200
        ),
        "no-other": lambda role: Scenario(
            "no-other", role, _leave_no_other, _leave_others, ttl_s + 5.0, _NETWORK
        ),
        "disk-full": lambda role: Scenario(
            "disk-full", role, _fill_disk, _empty_disk, AWAY_S, ("network", "disk")
        ),
        "several": lambda role: Scenario(
            "several", role, _partition_shift_and_stop, _undo_all, AWAY_S, ("network", "clock")
        ),
    }
    for kind, leases in (("sluggish-disk", 0.3), ("slow-disk", 4 / 3), ("hanging-disk", HANGS)):
        kinds[kind] = partial(_half_alive, kind, leases, ttl_s + 5.0)
    for kind in _ONE_WAY:
        kinds[kind] = partial(_cut_off, kind, partial(_cut_one_way, kind))
    for kind, by_s, others in (
        ("clock-back", -22 * HOUR_S, 0),
        ("clock-forward", 30 * DAY_S, 0),
        ("clocks-back", -20 * HOUR_S, 1),
        ("clocks-forward", 3 * DAY_S, 1),
    ):
        kinds[kind] = partial(_clock_jump, kind, by_s, others)
    for stopped_s in (2, 6, 30, 90):
        kind = f"stop-{stopped_s}"
        kinds[kind] = partial(_stopped, kind, float(stopped_s))
    for kind, cut in (
        ("cut-peers", _cut_from_peers),
        ("cut-clients", _cut_from_clients),
        ("cut-both", _cut_from_both),
    ):
        kinds[kind] = partial(_cut_off, kind, cut)
    return kinds


def _half_alive(kind: str, leases: float, lasts_s: float, role: str) -> Scenario:
    """Each sync of the victim takes so many leases."""
    slow, quick = partial(_slow_disk, leases=leases), partial(_slow_disk, leases=0.0)
    return Scenario(kind, role, slow, quick, lasts_s, half_alive=True)


def _stopped(kind: str, stopped_s: float, role: str) -> Scenario:
    return Scenario(kind, role, _stop, _resume, stopped_s)


def _cut_off(kind: str, cut: Callable[[Scene], None], role: str) -> Scenario:
    return Scenario(kind, role, cut, _heal_network, AWAY_S, _NETWORK)


def _cut_one_way(kind: str, scene: Scene):
    assert scene.network is not None
    scene.network.drop(dropped_links(kind, [scene.victim], scene.pool.names))


def _clock_jump(kind: str, by_s: int, others: int, role: str) -> Scenario:
    """Return a scenario that shifts the wall clocks of the victim and `others` more servers."""

    def move(scene: Scene):
        _set_clocks(scene, by_s, others)

    def move_back(scene: Scene):
        _set_clocks(scene, 0, others)

    return Scenario(kind, role, move, move_back, AWAY_S, ("clock",))


_SOME = (
    ("kill", "leader"),
    ("kill", "follower"),
    ("kill", "last"),
    ("kill-brief", "leader"),
    ("stop-2", "leader"),
    ("stop-6", "follower"),
    ("stop-30", "leader"),
    ("cut-peers", "leader"),
    ("cut-peers", "follower"),
    ("cut-clients", "leader"),
    ("cut-clients", "follower"),
    ("no-other", "follower"),
    ("cut-both", "leader"),
    ("cut-both", "last"),
    ("minority", "leader"),
    ("minority", "follower"),
    ("cut-peers-out", "leader"),
    ("cut-peers-in", "leader"),
    ("cut-clients-out", "follower"),
    ("cut-clients-in", "leader"),
    ("disk-full", "leader"),
    ("disk-full", "follower"),
    ("sluggish-disk", "leader"),
    ("slow-disk", "follower"),
    ("hanging-disk", "leader"),
    ("clock-back", "leader"),
    ("clock-forward", "follower"),
    ("clocks-back", "leader"),
    ("clocks-forward", "leader"),
    ("several", "leader"),
)


def default_scenarios(ttl_s: float) -> list[Scenario]:
    """Return the default set: each kind of fault, with every seat in use."""
    kinds = _kinds(ttl_s)
    return [kinds[kind](role) for kind, role in _SOME]


def all_scenarios(ttl_s: float) -> list[Scenario]:
    """Return each kind of fault on each server, both with and without spare seats."""
    return [
        _with_room(made) if roomy else made
        for roomy in (False, True)
        for make in _kinds(ttl_s).values()
        for made in map(make, ROLES)
    ]


def _with_room(scenario: Scenario) -> Scenario:
    return replace(scenario, full=False)


def victim_of(scenario: Scenario, pool: ChaosPool) -> str:
    """Return the server that has the scenario's role."""
    leader, (follower, last) = pool.leader(), pool.followers()
    return {"leader": leader, "follower": follower, "last": last}[scenario.role]
