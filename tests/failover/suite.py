"""Play the failover table, and list the cells that miss their limits, with their causes."""

import argparse
import gc
import logging
import os
import sys
import traceback
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from failover.causes import CAUSES, find_cause, list_problems
from failover.duplicates import LIMIT_S
from failover.table import list_runs, play


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.failover", description=__doc__)
    add = parser.add_argument
    add("--only", action="append", default=[], help="text that a run's name must contain")
    add("--seeds", type=int, default=1, metavar="N", help="play each run with N seeds")
    add("--first-seed", type=int, default=0, metavar="SEED", help="the first of those seeds")
    add("--jobs", type=int, default=os.cpu_count(), help="the number of processes")
    add("--all", action="store_true", help="also list the cells that meet their limits")
    arguments = parser.parse_args()
    runs = [run for run in list_runs() if all(text in str(run) for text in arguments.only)]
    if not runs or arguments.seeds < 1:
        parser.error("no run matches")
    return arguments, runs


def try_to_play(run, seed):
    """Return the run's result, or a description of the error that ended it."""
    try:
        return play(run, seed)
    except Exception as error:  # noqa: BLE001 - a run that cannot be played does not pass
        return f"cannot be played: {run}\n{''.join(traceback.format_exception(error, limit=-4))}"


def print_cells(result, *, shows_all):
    for cell in result.cells:
        if cell.verdict != "ok":
            print(f"{find_cause(cell) or '?':2} {cell}", flush=True)
        elif shows_all:
            print(f"ok {cell}", flush=True)


def summarize(results):
    """Return the numbers of cells by verdict and cause, and the number of duplicates."""
    cells = [cell for result in results for cell in result.cells]
    verdicts = Counter(cell.verdict for cell in cells)
    causes = Counter(find_cause(cell) or "?" for cell in cells if cell.verdict != "ok")
    duplicates = [each for result in results for each in result.duplicates]
    return (
        f"{len(cells)} cells: {verdicts['ok']} ok, {verdicts['slow']} slow, "
        f"{verdicts['failed']} failed; "
        f"causes: {', '.join(f'{name} {n}' for name, n in sorted(causes.items())) or 'none'}; "
        f"duplicates: {len(duplicates)}, "
        f"of which {sum(each.has_same_id for each in duplicates)} with the same ID, "
        f"and {sum(each.seconds > LIMIT_S for each in duplicates)} for more than {LIMIT_S:g} s"
    )


def main():
    arguments, runs = parse_arguments()
    logging.disable(logging.CRITICAL)
    gc.freeze()
    gc.set_threshold(100_000)
    summaries, problems = [], []
    with ProcessPoolExecutor(arguments.jobs) as workers:
        for seed in range(arguments.first_seed, arguments.first_seed + arguments.seeds):
            print(f"== seed {seed}", flush=True)
            by_variant = {}
            for result in workers.map(partial(try_to_play, seed=seed), runs):
                if isinstance(result, str):
                    problems.append(f"seed {seed}: {result}")
                    continue
                print_cells(result, shows_all=arguments.all)
                problems += [f"seed {seed}: {each}" for each in list_problems(result)]
                by_variant.setdefault(result.run.group, []).append(result)
            summaries += [f"seed {seed}, {v}: {summarize(own)}" for v, own in by_variant.items()]
    legend = [f"{letter}: {text}" for letter, text in CAUSES.items()]
    print("", *legend, "", *summaries, "", *problems, f"problems: {len(problems)}", sep="\n")
    sys.exit(bool(problems))
