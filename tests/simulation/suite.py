"""Runs seeds of the pool simulation on all processors and reports the results: `make simulate`.

The exit status is 0 if no invariant was violated, 1 if one was, and 2 for a usage error.
"""

import gc
import json
import logging
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import Any

import click
from support.runner.known_failures import SeedFailure, find_known, judge

from simulation.combinations import run as combinations
from simulation.mutants import all_mutants
from simulation.outages import newcomers
from simulation.outages import plan as outages
from simulation.outages.run import run_plan as run_outage_plan
from simulation.run import Outcome, try_plan, try_run
from simulation.scenarios import SCENARIOS, chosen
from simulation.shrink import shrink_plan
from simulation.sites.plan import SITE_SCENARIOS, make_plan
from simulation.sites.run import run_plan as run_site_plan

_REPORTED_FAILURES = 5


@dataclass(frozen=True, slots=True)
class Run:
    """The result of one seed, as returned by a worker process."""

    seed: int
    scenario: str
    tally: Counter[str]
    virtual_s: float
    cpu_s: float
    digest: str
    fault: str = ""
    story: tuple[str, ...] = ()


def run(seed: int, scenario: str, whole: bool = False, **changes: object) -> Run:
    """Run one seed in this process, with `changes` to its plan."""
    if scenario in SITE_SCENARIOS:
        plan = make_plan(seed, **SITE_SCENARIOS[scenario] | changes)
        name, attempt = scenario, partial(try_run, partial(run_site_plan, plan))
    elif scenario == combinations.SCENARIO:
        plan = combinations.make_plan(seed, **changes)
        name, attempt = scenario, partial(try_run, partial(combinations.run_plan, plan))
    elif scenario in outages.SCENARIOS:
        plan = outages.SCENARIOS[scenario](seed, **changes)
        name, attempt = scenario, partial(try_run, partial(run_outage_plan, plan))
    elif scenario == newcomers.SCENARIO:
        plan = newcomers.make_plan(seed, **changes)
        name, attempt = scenario, partial(try_run, partial(newcomers.run_plan, plan))
    else:
        name, plan = chosen(seed, scenario, **changes)
        attempt = partial(try_plan, plan)
    begun_s = time.process_time()
    with _undisturbed():
        outcome: Outcome = attempt(whole=whole)
    cpu_s = time.process_time() - begun_s
    return Run(
        seed,
        name,
        outcome.tally,
        outcome.virtual_s,
        cpu_s,
        outcome.digest,
        outcome.fault,
        tuple(outcome.story) if whole or outcome.fault else (),
    )


@contextmanager
def _undisturbed() -> Iterator[None]:
    """Disable logging, since errors are expected, and defer garbage collection to the end."""
    level, collects = logging.root.manager.disable, gc.isenabled()
    logging.disable(logging.CRITICAL)
    gc.disable()
    try:
        yield
    finally:
        logging.disable(level)
        if collects:
            gc.enable()
        gc.collect()


class Seeds(click.ParamType):
    """A:B, or one number."""

    name = "A:B"

    def convert(self, value, param, ctx) -> range:
        """The seeds."""
        first, _, end = value.partition(":")
        try:
            found = range(int(first), int(end) if end else int(first) + 1)
        except ValueError:
            self.fail(f"{value!r}: expected A:B or a number")
        return found or self.fail(f"{value!r} has no seed in it")


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option("--seeds", type=Seeds(), default="1:20", help="From A to B - 1, or one number.")
@click.option("--minutes", type=float, help="Begin no further seed after so long.")
@click.option(
    "--scenario",
    type=click.Choice(
        sorted(
            [
                *SCENARIOS,
                *SITE_SCENARIOS,
                *outages.SCENARIOS,
                combinations.SCENARIO,
                newcomers.SCENARIO,
            ]
        )
    ),
    help="For all seeds.",
)
@click.option("--jobs", type=int, default=os.cpu_count() or 1, show_default="all processors")
@click.option("--json", "as_json", is_flag=True, help="A line for each seed, then the sum.")
@click.option("--trace", is_flag=True, help="Print the full trace of each seed.")
@click.option("--keep", type=click.Path(path_type=Path), help="Directory for traces of failures.")
@click.option("--shrink", is_flag=True, help="Look for a smaller plan that fails as well.")
@click.option("--soak", is_flag=True, help="Also replay the known failures, and fail only on news.")
@click.option("--planted", "faults", is_flag=True, help="List the mutants and exit.")
def main(
    seeds: range,
    minutes: float | None,
    scenario: str | None,
    jobs: int,
    as_json: bool,
    trace: bool,
    keep: Path | None,
    shrink: bool,
    soak: bool,
    faults: bool,
):
    """Simulate whole pools of license servers under faults, one for each seed."""
    if faults:
        click.echo(all_mutants.table())
        return
    if shrink and scenario and scenario not in SCENARIOS:
        raise click.UsageError(f"--shrink does not work on the scenario {scenario}")
    begun_s = time.monotonic()
    until_s = begun_s + 60 * minutes if minutes is not None else float("inf")
    runs: list[Run] = []
    suite = f"simulation --scenario {scenario}" if scenario else "simulation"
    known = find_known(suite) if soak else {}
    # After Ctrl-C, still print the results so far.
    with suppress(KeyboardInterrupt):
        replayed = (run(seed, scenario or "", trace) for seed in known)
        for done in chain(replayed, _all(seeds, scenario or "", jobs, trace, until_s)):
            runs.append(done)
            if as_json:
                click.echo(json.dumps(_line(done)))
            if trace:
                click.echo("\n".join(done.story))
                click.echo(f"digest {done.digest}")
            if done.fault:
                click.echo(failure(done, scenario), err=True)
                if keep is not None:
                    keep.mkdir(parents=True, exist_ok=True)
                    (keep / f"{done.scenario}-{done.seed}.txt").write_text(failure(done, scenario))
    summed = _sum(runs, time.monotonic() - begun_s)
    click.echo(json.dumps(summed) if as_json else _table(summed))
    failed = [done for done in runs if done.fault]
    if failed and shrink:
        _, plan = chosen(failed[0].seed, scenario or "")
        small = shrink_plan(plan, tell=click.echo)
        click.echo(f"the smallest that fails: {small}")
    if soak:
        verdict = judge(suite, {r.seed: SeedFailure(r.fault) if r.fault else None for r in runs})
        click.echo(verdict.summary, err=True)
        sys.exit(0 if verdict.passed else 1)
    sys.exit(1 if failed else 0)


def _all(seeds: range, scenario: str, jobs: int, whole: bool, until_s: float) -> Iterator[Run]:
    """Run seeds as long as there is time, in the order in which they end."""
    if jobs == 1 or len(seeds) == 1:
        for seed in seeds:
            if time.monotonic() < until_s:
                yield run(seed, scenario, whole)
        return
    left = iter(seeds)
    with ProcessPoolExecutor(jobs) as workers:
        running: set[Future[Run]] = set()
        while True:
            while len(running) < jobs and time.monotonic() < until_s:
                try:
                    running.add(workers.submit(run, next(left), scenario, whole))
                except StopIteration:
                    break
            if not running:
                return
            done, running = wait(running, return_when=FIRST_COMPLETED)
            yield from (future.result() for future in done)


def _line(done: Run) -> dict[str, Any]:
    return {
        "seed": done.seed,
        "scenario": done.scenario,
        "virtual_s": round(done.virtual_s),
        "cpu_s": round(done.cpu_s, 2),
        "digest": done.digest,
        "fault": done.fault,
    }


def failure(done: Run, scenario: str | None) -> str:
    """Return the trace of a failed seed, and the command to replay it.

    `scenario` is the one given on the command line, if any.
    """
    named = f" --scenario {scenario}" if scenario else ""
    story = "\n".join(done.story)
    return (
        f"seed {done.seed}, scenario {done.scenario}, commit {_commit()}: {done.fault}\n"
        f"{story}\n"
        f"replay: python -m tests.simulation --seeds {done.seed}{named} --trace\n"
    )


def _commit() -> str:
    try:
        found = subprocess.run(
            ["git", "describe", "--always", "--dirty"],
            capture_output=True,
            text=True,
            check=True,
            cwd=Path(__file__).parent,
        )
    except OSError, subprocess.CalledProcessError:
        return "unknown"
    return found.stdout.strip()


def _sum(runs: list[Run], wall_s: float) -> dict[str, Any]:
    tally: Counter[str] = Counter()
    for done in runs:
        tally.update(done.tally)
    virtual_s, cpu_s = sum(r.virtual_s for r in runs), sum(r.cpu_s for r in runs)
    return {
        "commit": _commit(),
        "seeds": len(runs),
        "failed": [r.seed for r in runs if r.fault],
        "virtual_hours": round(virtual_s / 3600, 2),
        "cpu_hours": round(cpu_s / 3600, 4),
        "virtual_hours_per_cpu_hour": round(virtual_s / cpu_s, 1) if cpu_s else 0.0,
        "wall_s": round(wall_s, 1),
        "scenarios": dict(sorted(Counter(r.scenario for r in runs).items())),
        "happened": dict(sorted(tally.items())),
    }


def _table(summed: dict[str, Any]) -> str:
    happened = summed.pop("happened")
    head = [f"{name:<28} {value}" for name, value in summed.items()]
    return "\n".join([*head, "", *(f"{times:>12} {name}" for name, times in happened.items())])
