"""Compare pools with the reference model on many seeds, and print a short trace of each failure."""

import argparse
import gc
import sys
import time
import traceback
from collections import defaultdict
from itertools import combinations

from consistency.exercised import find_exercised
from consistency.generator import TRAITS, generate
from consistency.run import Run, find_failure, shrink
from consistency.vocabulary import Disagreement


def parse_seeds(text):
    if ":" in text:
        return range(*map(int, text.split(":")))
    return [int(seed) for seed in text.split(",")]


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.consistency", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=parse_seeds, required=True, help="7, or 7,9, or 0:500 (without 500)")
    add("--minutes", type=float, default=float("inf"), help="start no seed after this time")
    add("--examples", type=int, default=1, help="the failures to shrink and print for each kind")
    add("--trace", action="store_true", help="also print each whole run")
    add("--cover", action="store_true", help="choose a few seeds that exercise all pairs of traits")
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    gc.freeze()
    gc.set_threshold(100_000)
    deadline_s = time.monotonic() + 60 * arguments.minutes
    failures, exercised, played = defaultdict(list), {}, 0
    for seed in arguments.seeds:
        if time.monotonic() > deadline_s:
            break
        played += 1
        run = Run(generate(seed))
        if failure := find_failure(run):
            failures[failure.kind].append(failure)
        elif arguments.cover:
            exercised[seed] = find_exercised(run)
        if arguments.trace:
            print(run.describe())
    if arguments.cover:
        print_cover(exercised)
    cpu_s = time.process_time()
    for found in failures.values():
        for failure in sorted(found, key=lambda each: len(each.run.steps))[: arguments.examples]:
            print_failure(shrink(failure))
    for kind, found in failures.items():
        seeds = ",".join(str(each.run.configuration.seed) for each in found[:12])
        print(f"{len(found):5}  {kind}: --seeds {seeds}")
    failed = sum(map(len, failures.values()))
    print(
        f"{played - failed} of {played} configurations agree with the model ({cpu_s:.0f} s of CPU)"
    )
    sys.exit(bool(failed))


def print_cover(exercised):
    missing, chosen = set(combinations(sorted(TRAITS), 2)), []
    pairs = {seed: set(combinations(sorted(traits), 2)) for seed, traits in exercised.items()}
    while any(missing & each for each in pairs.values()):
        chosen.append(max(pairs, key=lambda seed: len(missing & pairs[seed])))
        missing -= pairs[chosen[-1]]
    print(f"the seeds {sorted(chosen)} exercise all pairs except {sorted(missing)}")


def print_failure(failure):
    if isinstance(failure.error, Disagreement):
        print(f"== {failure.error}\n{failure.run.describe()}\n", flush=True)
    else:
        print("==", *traceback.format_exception(failure.error, limit=-4), flush=True)
