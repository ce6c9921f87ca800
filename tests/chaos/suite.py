"""Runs the fault scenarios on real servers and prints the results: `python -m tests.chaos`.

With `--minutes` it does one long run instead (see `continuous`). The exit status is 0 if all
guarantees held, 1 if one was violated or the run was interrupted, and 2 for a usage error.
"""

import argparse
import random
import shlex
import shutil
import signal
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

from support.external.proxies import PROXIES
from support.real.processes import wait_for

from chaos import continuous
from chaos.fault_plan import FAULT_DESCRIPTIONS
from chaos.network import Network, UnsupportedMachine, enter_private_namespaces, private
from chaos.pool import ChaosPool, Machine, own_clocks
from chaos.reports import FAR, NEAR
from chaos.scenario_runner import Workload, run_scenario
from chaos.scenarios import Scenario, Scene, all_scenarios, default_scenarios, victim_of
from chaos.verdict import Verdict
from licraft.provisioning.pool_files import DEFAULT_SERVER_NAMES

LEASE_S, TTL_S = 1.5, 12.0
LONG_TTL_S = 10 * LEASE_S
"""The shortest for which docs/start/limits.rst promises failover from a flapping server."""
HOLDERS, LONG_HOLDERS = 1000, 300
HUNGRY = 20
START_S = 4.0
SETTLED_S = 30.0

_TITLE = (
    f"{'scenario':<26} {'victim':<6} {'holders':>7} {'lost':>5} {'ran out':>7} {'served':>6}"
    f" {'p50':>6} {'p99':>6} {'worst':>6} {'over-issued':>11} {'healed after':>12}"
)


def main() -> int:
    """Run the suite as the command line specifies."""
    options = _options()
    # Handle these like Ctrl-C: stop all processes and report the results so far.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.report:
        return 1 if continuous.show(options.report).violations else 0
    scenarios = _chosen(options)
    if not scenarios:
        names = "\n  ".join(s.name for s in all_scenarios(TTL_S))
        print(f"no such scenario; there are\n  {names}", file=sys.stderr)
        return 2
    machine = _machine(options.servers)
    try:
        if options.minutes is not None:
            return continuous.run(_long_run(options), machine)
        return _run_scenarios(scenarios, machine, options)
    except KeyboardInterrupt:
        print("interrupted: servers, clients, namespaces and disks are gone", file=sys.stderr)
        return 130


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.chaos",
        description="A thousand holders on three servers, which are killed, stopped, cut off,"
        " given wrong clocks and full disks. With --minutes: one pool for a long time, with"
        " faults of all kinds drawn from the seed, and a report as an HTML file.",
        epilog="served: the holders of the victim, and the seconds from their next heartbeat to"
        " its success; ran out: holders cut off with the victim, whose seats ended by ttl",
    )
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 16))
    parser.add_argument("--holders", type=int, help="default: 1000, and 300 with --minutes")
    parser.add_argument("--all", action="store_true", help="each kind at each server, twice")
    parser.add_argument(
        "--scenario", action="append", metavar="NAME", help="only those that begin so; repeatable"
    )
    parser.add_argument(
        "--untimed",
        action="store_true",
        help="on a busy machine: print the times of the scenarios, but do not judge them",
    )
    parser.add_argument("--minutes", type=float, help="play one long run of so many minutes")
    parser.add_argument("--servers", type=int, choices=(3, 5), default=3, help="with --minutes")
    parser.add_argument(
        "--fault",
        action="append",
        choices=FAULT_DESCRIPTIONS,
        help="with --minutes: only these; repeatable",
    )
    parser.add_argument(
        "--proxy", choices=PROXIES, help="with --minutes: clients know only this load balancer"
    )
    parser.add_argument("--out", type=Path, help="where a long run's history and report go")
    parser.add_argument(
        "--report", type=Path, metavar="DIR", help="judge the history in DIR again, play nothing"
    )
    options = parser.parse_args()
    if options.proxy and options.minutes is None:
        parser.error("--proxy needs --minutes")
    if options.proxy and not shutil.which(options.proxy):
        parser.error(f"{options.proxy} not found (Debian: apt-get install {options.proxy})")
    if options.out is not None and (options.out / continuous.HISTORY_NAME).exists():
        parser.error(f"{options.out} has the history of another run: name a new directory")
    return options


def _chosen(options: argparse.Namespace) -> list[Scenario]:
    if not options.scenario:
        return all_scenarios(TTL_S) if options.all else default_scenarios(TTL_S)
    return [
        s for s in all_scenarios(TTL_S) if any(s.name.startswith(name) for name in options.scenario)
    ]


def _machine(servers: int) -> Machine:
    """Detect which faults this machine supports, and print which are skipped and why."""
    network, clocks = None, True
    try:
        enter_private_namespaces()
        network = Network([*DEFAULT_SERVER_NAMES[:servers], NEAR, FAR])
    except UnsupportedMachine as reason:
        print(f"skipped, since {reason}: all cuts and full disks", flush=True)
    try:
        with tempfile.TemporaryDirectory(prefix="licraft-clock-", dir=private()) as folder:
            own_clocks(Path(folder))
    except UnsupportedMachine as reason:
        print(f"skipped, since {reason}: all that moves wall clocks", flush=True)
        clocks = False
    return Machine(network, clocks, own_disks=network is not None)


def _long_run(options: argparse.Namespace) -> continuous.Run:
    holders = options.holders or LONG_HOLDERS
    arguments = f"--minutes {options.minutes:g} --seed {options.seed} --holders {holders}"
    arguments += f" --servers {options.servers}" if options.servers != 3 else ""
    arguments += "".join(f" --fault {kind}" for kind in options.fault or ())
    name = f"{datetime.now(UTC):%Y%m%d-%H%M%S}-seed-{options.seed}"
    if options.proxy:
        arguments += f" --proxy {options.proxy}"
        name += f"-{options.proxy}"
    return continuous.Run(
        options.seed,
        options.minutes * 60,
        options.servers,
        holders,
        LEASE_S,
        LONG_TTL_S,
        (options.out or Path("build") / "chaos" / name).absolute(),
        f"make chaos ARGS={shlex.quote(arguments)}",
        tuple(options.fault or FAULT_DESCRIPTIONS),
        options.proxy or "",
    )


def _run_scenarios(scenarios: list[Scenario], machine: Machine, options: argparse.Namespace) -> int:
    """Run each scenario on a new pool, and print a row for each."""
    can = {"network": machine.network is not None, "disk": machine.own_disks}
    can["clock"] = machine.own_clocks
    skipped = [s.name for s in scenarios if not all(can[need] for need in s.needs)]
    if skipped:
        print(f"skipped: {', '.join(skipped)}", flush=True)
    scenarios = [s for s in scenarios if s.name not in skipped]
    cast = Workload(options.holders or HOLDERS, HUNGRY, options.seed, START_S)
    print(f"seed {cast.seed}, {cast.holders} holders, lease {LEASE_S:g} s, ttl {TTL_S:g} s")
    print(_TITLE, flush=True)
    broken = 0
    for scenario in scenarios:
        victim, verdict = _on_a_new_pool(scenario, machine, cast, is_timed=not options.untimed)
        print(_row(scenario, victim, verdict), flush=True)
        for violation in verdict.violations:
            print(f"  VIOLATED: {violation}", flush=True)
        broken += bool(verdict.violations)
    print(f"{len(scenarios)} scenarios, {broken} with violations")
    return 1 if broken else 0


def _on_a_new_pool(
    scenario: Scenario, machine: Machine, cast: Workload, *, is_timed: bool
) -> tuple[str, Verdict]:
    """Run one scenario on a new pool. Return the victim and the verdict."""
    network = machine.network
    with tempfile.TemporaryDirectory(prefix="licraft-chaos-", dir=private()) as folder:
        given = Machine(network, "clock" in scenario.needs, "disk" in scenario.needs)
        pool = ChaosPool(Path(folder) / "pool", given, lease_s=LEASE_S, ttl_s=TTL_S)
        try:
            pool.start()
            pool.wait_ready()
            # Leadership moves to the highest-priority server. That must not happen mid-test.
            wait_for(lambda: pool.leader() == pool.names[0], SETTLED_S, "the first leads")
            pool.install(cast.seats(scenario.full))
            scene = Scene(pool, network, victim_of(scenario, pool))
            log = Path(folder) / "holders.log"
            return scene.victim, run_scenario(scenario, scene, cast, log, is_timed=is_timed)
        except BaseException:
            print(pool.logs(), file=sys.stderr)
            raise
        finally:
            if network is not None:
                network.mend()
            pool.close()


def _row(scenario: Scenario, victim: str, v: Verdict) -> str:
    healed = "never" if v.healed_after_s == float("inf") else f"{v.healed_after_s:.1f} s"
    return (
        f"{scenario.name:<26} {victim:<6} {v.holders:>7} {v.lost:>5} {v.ran_out:>7} {v.served:>6}"
        f" {v.p50_s:>6.2f} {v.p99_s:>6.2f} {v.worst_s:>6.2f} {v.over_issued:>11} {healed:>12}"
    )
