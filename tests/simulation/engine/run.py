"""Deterministic simulation of the Raft engine alone, in virtual time with seeded faults.

Several guarded engines with their journals and snapshots replicate a history while connections,
processes, machines and disks fail; `licraft.testing.raft.safety_checker` sees all that happens, and
in the end, when all faults are healed, every server must commit again within 15 virtual seconds and
all must agree. The same seed is the same run. Guards can be left out by the names of their faults,
to see that they are needed:

    python -m tests.simulation.engine --seeds 1:4001 --servers 3 --servers 5
    python -m tests.simulation.engine --seeds 1:201 --without S1
    python -m tests.simulation.engine --seeds 17 --trace
"""

import contextlib
import gc
import logging
import multiprocessing
import os
import random
import sys
import time
from collections import Counter, deque
from collections.abc import Generator, Iterable, Iterator
from dataclasses import dataclass
from functools import partial

import click

from licraft.replication import snapshot
from licraft.replication.pysyncobj_adapter import ALL_GUARDS, Workaround
from licraft.replication.pysyncobj_guards import APPLY_BUDGET_S
from licraft.testing.memory_disk import MemoryDisk
from licraft.testing.raft.environment import SimulationContext
from licraft.testing.raft.network import SimulatedNetwork
from licraft.testing.raft.safety_checker import RaftSafetyChecker, SafetyViolation
from simulation.engine.faults import EngineFaultInjector
from simulation.engine.member import HeapClock, HeapSchedule, LyingDisk, Machine, Member, Rules
from simulation.engine.operators import Operators
from simulation.engine.plan import (
    GUARDS,
    MEMBERSHIP,
    NAMES,
    NEW_NAMES,
    SECONDS,
    SWITCHES,
    Plan,
    command_of,
    plan,
)
from simulation.engine.roster import NOBODY
from simulation.suite import Seeds

__all__ = ["Plan", "Result", "SafetyViolation", "Simulation", "main", "plan", "run_plan"]

CALM_S = 2.0
RECOVERY_S = 15.0
NEW_FILE_S = 3.0
HISTORY = 200
PIECE_BYTES = 64
# Pieces are so much smaller than real ones, and so must be the bounds for what waits.
SCALE = 256 * 1024 // PIECE_BYTES
PROGRESS_S = 60.0
REPORTED = (
    "elections",
    "changes of members",
    "kills",
    "power losses",
    "snapshots taken",
    "snapshots installed",
    "commits",
    "outcomes unknown",
    "messages",
)


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a run: event counts, and a fingerprint that distinguishes runs."""

    tally: Counter[str]
    virtual_s: float
    recovery_s: float
    fingerprint: str


class Simulation:
    """One run, with its servers, proposals, faults and checks."""

    def __init__(self, chosen: Plan, history: int | None = HISTORY):
        """`history` is how many lines of what happened are kept; None for all."""
        self.plan = chosen
        self.history: deque[str] = deque(maxlen=history)
        self.tally: Counter[str] = Counter()
        self._rng = random.Random(f"run {chosen.seed} {chosen.servers}")
        self._schedule = HeapSchedule()
        self._proposed = 0
        self._proposing = True
        self._healed = False
        self._awaited: dict[str, int] = {}
        names = NAMES[: chosen.founders]
        left_out = {GUARDS[name] for name in chosen.without if name in GUARDS}
        if "journal" in chosen.without:
            left_out.add(Workaround.SYNC_BEFORE_APPLY)
        self.world = SimulationContext(
            conditions=Rules(
                guards=ALL_GUARDS - left_out,
                careful_snapshots="S8" not in chosen.without,
                members_of_the_log="M3" not in chosen.without,
                batch_bytes=chosen.batch_bytes,
                compaction_entries=chosen.compaction_entries,
                compaction_bytes=chosen.compaction_bytes,
                state_bytes=chosen.state_bytes,
                scale=SCALE,
                # Tests name seeds that notice a missing guard: these apply all entries in a turn.
                apply_s=0.0 if chosen.seed % 2 and not chosen.without else APPLY_BUDGET_S,
            ),
            schedule=self._schedule,
            clock=HeapClock(self._schedule),
            network=SimulatedNetwork(
                self._schedule, self._rng, chosen.latency_s, stale="S7" in chosen.without
            ),
            checker=RaftSafetyChecker(),
            rng=self._rng,
            ended=self._ended,
            tally=self.tally,
        )
        self.world.checker.member_lists = [NOBODY]
        disk = LyingDisk if "journal" in chosen.without else MemoryDisk
        self.hosts = {
            name: Machine(name, disk(random.Random(self._rng.getrandbits(64))), rate, file=names)
            for name, rate in zip(names, chosen.clock_rates, strict=False)
        }
        self._faults = EngineFaultInjector(self, self._note, chosen.faults, chosen.pause_s)
        self._operators = Operators(
            self,
            self._note,
            random.Random(f"operators {chosen.seed} {chosen.servers}"),
            list(NEW_NAMES),
            chosen.retry_s,
            chosen.trouble,
            names_once="M4" not in chosen.without,
        )
        self._rolls = 1

    def run(self) -> Result:
        """Run the whole simulation. Raise SafetyViolation on a failure."""
        for host in self.hosts.values():
            self.boot(host)
        self._propose()
        if self.plan.changes:
            self._operators.form()
            self._operators.begin(self.plan.changes)
        self._faults.start(CALM_S)
        self._schedule.run(CALM_S + self.plan.seconds)
        recovery_s = self._recover()
        self._settle()
        checker = self.world.checker
        self.tally.update(
            {
                "elections": len(checker.leaders),
                "commits": len(checker.index_of),
                # The first roll is nobody's, the second the founders'.
                "changes of members": max(0, len(checker.member_lists) - 2),
                "successes": len(checker.succeeded),
                "not executed": len(checker.never_executed),
                "outcomes unknown": checker.unknown,
                "messages": self.world.network.frames,
            }
        )
        self.tally.update(self._faults.seen)
        return Result(self.tally, self._schedule.now, recovery_s, self._fingerprint())

    def _recover(self) -> float:
        """Heal all faults, and wait until every server commits a new command. Return the delay."""
        self._note("all is mended")
        healed_at = self._schedule.now
        self._healed = self._operators.over = True
        self._faults.heal()
        self._awaited = dict.fromkeys(self._members(), self._proposed)
        for host in self.hosts.values():
            self.boot(host)
        self._schedule.after(NEW_FILE_S, self._give_new_files)
        if not self._schedule.run(healed_at + RECOVERY_S, lambda: not self._awaited):
            raise SafetyViolation(
                f"{', '.join(self._awaited)} committed nothing within {RECOVERY_S:g} s of healing"
            )
        return self._schedule.now - healed_at

    def _members(self) -> tuple[str, ...]:
        """Return the servers that must work now: the voters, and running servers that join or
        leave.

        Every member that has ever run is restarted, even if it is leaving. Its removal may be known
        to only one server, which may have forgotten it (the commit index is not durable) and needs
        its vote to learn of it again.
        """
        roll = self.world.checker.members
        if not roll.index:
            return tuple(name for name, host in self.hosts.items() if not host.retired)
        for host in (self.hosts[name] for name in roll.names):
            host.retired = host.retired and not host.starts
        return tuple(name for name in roll.names if not self.hosts[name].retired)

    def _give_new_files(self):
        """Restart with a new configuration file any server that knows only departed peers."""
        voters = self.world.checker.members.voters
        for name in list(self._awaited):
            member = self.hosts[name].process
            if member is not None and not member.reaches(voters):
                self._end(member, "it knows only servers that are gone", power=False)
        if self._awaited:
            self._schedule.after(NEW_FILE_S, self._give_new_files)

    def _settle(self):
        """Stop proposing, and check that all servers converge on a state with all acknowledged
        commands.
        """
        self._proposing = False
        self._schedule.run(self._schedule.now + RECOVERY_S, self._agreed)
        self.world.checker.check_final_state(self._states())

    def _agreed(self) -> bool:
        """Whether all have applied what any has, and nobody waits for an outcome any more."""
        end = len(self.world.checker.history) - 1
        return all(
            (member := self.hosts[name].process) is not None
            and member.machine.index == end
            and not member.proposals
            for name in self._members()
        )

    def _states(self) -> dict[str, tuple[int, bytes]]:
        """The state of each server; one that does not run has none."""
        return {
            name: (member.machine.index, member.machine.digest)
            if (member := self.hosts[name].process) is not None
            else (0, b"")
            for name in self._members()
        }

    def _fingerprint(self) -> str:
        """What differs between two runs that are not the same."""
        return f"{self.world.network.traffic_digest()}{self._rng.getrandbits(64):016x}"

    # Proposals.

    def _propose(self):
        """Propose some commands to a server, and later more."""
        if not self._proposing:
            return
        rng = self._rng
        for _ in range(rng.choice(self.plan.bursts)):
            member = self.hosts[rng.choice(list(self.hosts))].process
            command = b"%d %b" % (self.number(), b"." * rng.choice([1, 40]))
            if member is not None and not member.paused:
                timeout_s = rng.choice([0.3, 1.0, 3.0])
                member.run_action(partial(self._ask, member, command, timeout_s))
        self._schedule.after(rng.uniform(0.02, 0.3), self._propose)

    def _ask(self, member: Member, command: bytes, timeout_s: float):
        member.propose(command, timeout_s)

    def number(self) -> int:
        """A number that no command has yet."""
        self._proposed += 1
        return self._proposed

    def succeeded(self, server: str, command: bytes):
        """Record a committed proposal, which may show that its server has recovered."""
        since = self._awaited.get(server)
        if since is not None and int(command.split(b" ")[0]) > since:
            del self._awaited[server]

    # Servers.

    def boot(self, host: Machine):
        """Start a server's process, unless it runs or is retired."""
        # An empty disk may have come in the place of the one that was to be started.
        if host.process is None and not host.retired and self.hosts[host.name] is host:
            if self.plan.changes:
                self._operators.configure(host)
            member = Member(self, host)
            member.run_action(member.start)

    def strike_leader(self):
        """Let some fault hit the leader now."""
        self._faults.strike_leader()

    def end(self, host: Machine, why: str, *, power: bool = False):
        """End the process of a server that runs, or its machine; it starts again by itself."""
        if host.process is not None:
            self._end(host.process, why, power=power)

    def _ended(self, member: Member, why: str):
        """A process has come to its end within its work."""
        self._end(member, why, power=member.host.loses_power)

    def _end(self, member: Member, why: str, *, power: bool):
        host, rng = member.host, self._rng
        member.end(power=power)
        member.interrupt_disk_work()
        self.tally["power losses" if power else "kills"] += 1
        self._note(f"{host.name} {'lost power' if power else 'ended'}: {why}")
        if power:
            host.disk.lose_power()
        else:
            host.disk.crash()
        host.process = None
        host.disk.on_step = None
        host.fails = host.loses_power = False
        if self._healed:
            self._schedule.after(rng.uniform(0.05, 0.5), self.boot, host)
            return
        if rng.random() < 0.15:
            self._note(f"next {self._faults.arm(host, power=rng.random() < 0.5)}")
        self._schedule.after(rng.uniform(0.05, self.plan.down_s), self.boot, host)

    def elected(self, member: Member):
        """A server leads."""
        self._note(f"{member.name} leads term {member.leadership.term}")
        if self.plan.changes:
            self._compare_majorities()

    def _compare_majorities(self):
        """Let the checker see all leaders there are, and who could follow them."""
        running = [host.process for host in self.hosts.values() if host.process is not None]
        leaders = [found for member in running if (found := member.leadership) is not None]
        if len(leaders) > 1:
            terms = {name: host.newest_term for name, host in self.hosts.items()}
            self.world.checker.check_single_quorum(leaders, terms)

    def adopted(self, member: Member):
        """Handle a server's switch to new members, and stop waiting for removed servers."""
        self._compare_majorities()
        rolls = self.world.checker.member_lists
        for roll in rolls[self._rolls :]:
            self._rolls += 1
            self._note(f"{member.name}: {roll}")
            self._operators.changed(roll)
        if self._healed:
            members = self._members()
            for name in [name for name in self._awaited if name not in members]:
                del self._awaited[name]
            for name in members:
                self._schedule.after(0.0, self.boot, self.hosts[name])

    def _note(self, line: str):
        """Add a line to the history that is shown on a failure."""
        self.history.append(f"{self._schedule.now:10.4f}  {line}")


def run_plan(chosen: Plan) -> Result:
    """Run a plan. A SafetyViolation includes the recent history and the command to replay it."""
    simulation = Simulation(chosen)
    with _surroundings():
        try:
            return simulation.run()
        except SafetyViolation as fault:
            fault.add_note("\n".join(("what happened before:", *simulation.history)))
            fault.add_note(f"{chosen}\nrun it again: {command_of(chosen)}")
            raise


@contextlib.contextmanager
def _surroundings() -> Iterator[None]:
    """Small pieces of snapshots, no log lines, and garbage collected between runs only."""
    pieces, level, collects = snapshot.CHUNK_BYTES, logging.root.manager.disable, gc.isenabled()
    snapshot.CHUNK_BYTES = PIECE_BYTES
    logging.disable(logging.CRITICAL)
    gc.disable()
    try:
        yield
    finally:
        snapshot.CHUNK_BYTES = pieces
        logging.disable(level)
        if collects:
            gc.enable()
        gc.collect()


# The command line.


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result or the failure of one seed."""

    chosen: Plan
    result: Result | None
    failure: str


def try_plan(chosen: Plan) -> Outcome:
    """Run a plan; a violation is part of the outcome."""
    try:
        return Outcome(chosen, run_plan(chosen), "")
    except SafetyViolation as fault:
        return Outcome(chosen, None, "\n".join((str(fault), *fault.__notes__)))


def outcomes(plans: Iterable[Plan], jobs: int) -> Generator[Outcome]:
    """Run plans in `jobs` processes; the outcomes come in the order of the plans."""
    if jobs == 1:
        yield from map(try_plan, plans)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(try_plan, plans, chunksize=4)


class Report:
    """The outcomes so far, in figures."""

    def __init__(self):
        self.seeds = 0
        self.failures = 0
        self.tally: Counter[str] = Counter()
        self._virtual_s = 0.0
        self._recovery_s = 0.0
        self._started_at = self._told_at = time.monotonic()

    def add(self, outcome: Outcome):
        """Count an outcome, and print a failure immediately."""
        self.seeds += 1
        result = outcome.result
        if result is None:
            self.failures += 1
            click.echo(f"seed {outcome.chosen.seed} failed: {outcome.failure}\n")
        else:
            self.tally.update(result.tally)
            self._virtual_s += result.virtual_s
            self._recovery_s = max(self._recovery_s, result.recovery_s)
        if time.monotonic() - self._told_at > PROGRESS_S:
            self._told_at = time.monotonic()
            click.echo(self.line(), err=True)

    def line(self) -> str:
        """Return a one-line summary."""
        counts = ", ".join(f"{self.tally[name]} {name}" for name in REPORTED)
        return (
            f"{self.seeds} seeds, {self._virtual_s / 3600:.1f} virtual hours, {counts}, "
            f"slowest recovery {self._recovery_s:.1f} virtual s, {self.failures} failures "
            f"({time.monotonic() - self._started_at:.0f} s)"
        )


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--seeds", type=Seeds(), default="1:101", help="From A to B - 1, or one number.")
@click.option(
    "--servers",
    type=click.IntRange(1, len(NAMES)),
    multiple=True,
    default=(3,),
    help="Servers of a pool; of several numbers the seeds take turns.",
)
@click.option("--seconds", type=float, default=SECONDS, help="Virtual time with faults.")
@click.option(
    "--membership",
    type=click.Choice(MEMBERSHIP),
    default=MEMBERSHIP[0],
    help="Which seeds change the pool's members.",
)
@click.option("--jobs", type=int, default=os.cpu_count() or 1, show_default="all processors")
@click.option("--stop", is_flag=True, help="End with the first failure.")
@click.option("--trace", is_flag=True, help="Print the whole story of each seed.")
@click.option("--without", type=click.Choice(SWITCHES), multiple=True, help="A guard to leave out.")
def main(
    seeds: range,
    servers: tuple[int, ...],
    seconds: float,
    membership: str,
    jobs: int,
    stop: bool,
    trace: bool,
    without: tuple[str, ...],
):
    """Simulate the Raft engine under injected faults, once for each seed."""
    plans = (
        plan(seed, servers[seed % len(servers)], seconds, frozenset(without), membership)
        for seed in seeds
    )
    if trace:
        sys.exit(max(map(_print_trace, plans)))
    report = Report()
    with contextlib.closing(outcomes(plans, min(jobs, len(seeds)))) as running:
        for outcome in running:
            report.add(outcome)
            if report.failures and stop:
                break
    click.echo(report.line())
    sys.exit(1 if report.failures else 0)


def _print_trace(chosen: Plan) -> int:
    """Run one seed and print its whole history. Return 1 if it failed."""
    simulation = Simulation(chosen, history=None)
    failed, came = 0, ""
    with _surroundings():
        try:
            came = str(simulation.run())
        except SafetyViolation as fault:
            failed, came = 1, f"BROKEN: {fault}"
    click.echo("\n".join((*simulation.history, str(chosen), came)))
    return failed
