"""Compare pools with the reference model on many seeds, and print a short trace of each failure."""

import argparse
import gc
import sys
import time
import traceback
from collections import Counter, defaultdict
from itertools import chain, combinations, takewhile

from support.runner.known_failures import SeedFailure, find_known, judge

from consistency.exercised import find_exercised
from consistency.generator import TRAITS
from consistency.run import Run, find_failure, is_minor, shrink
from consistency.seeds import generate, generate_with_sites
from consistency.site_run import SiteRun
from consistency.vocabulary import Disagreement

SUMMARY = (
    "{agreed} of {played} configurations agree ({cut_short} cut short, {cpu_s} s of CPU); "
    "the model left the outcome open for {open_requests} of {requests} requests; "
    "{served} were served after waiting"
)


def parse_seeds(text):
    if ":" in text:
        return range(*map(int, text.split(":")))
    return [int(seed) for seed in text.split(",")]


def parse_arguments():
    parser = argparse.ArgumentParser(prog="python -m tests.consistency", description=__doc__)
    add = parser.add_argument
    add("--seeds", type=parse_seeds, required=True, help="7, or 7,9, or 0:500 (without 500)")
    add("--soak", action="store_true", help="also replay the known failures, and fail only on news")
    add("--minutes", type=float, default=float("inf"), help="start no seed after this time")
    add("--examples", type=int, default=1, help="the failures to shrink and print for each kind")
    add("--sites", action="store_true", help="run a parent pool with two sites instead of one pool")
    add("--all-views", action="store_true", help="read every view after each step, not a sample")
    add("--trace", action="store_true", help="also print each whole run")
    add("--cover", action="store_true", help="choose a few seeds that exercise all pairs of traits")
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    gc.freeze()
    gc.set_threshold(100_000)
    deadline_s = time.monotonic() + 60 * arguments.minutes
    failed_seeds, exercised, totals = defaultdict(list), {}, Counter()
    suite, results = "consistency" + " --sites" * arguments.sites, {}
    known = find_known(suite) if arguments.soak else {}
    new_seeds = (seed for seed in arguments.seeds if seed not in known)
    for seed in chain(known, takewhile(lambda _: time.monotonic() < deadline_s, new_seeds)):
        if arguments.sites:
            run = SiteRun(generate_with_sites(seed))
        else:
            run = Run(generate(seed), arguments.all_views)
        failure = find_failure(run)
        if arguments.trace:
            print(run.describe())
        results[seed] = failure and SeedFailure(failure.kind, arguments.soak and is_minor(failure))
        if failure and not (seed in known and known[seed].error in failure.kind):
            failed_seeds[failure.kind].append(seed)
            if len(failed_seeds[failure.kind]) <= arguments.examples:
                print_failure(shrink(failure))
        elif arguments.cover:
            exercised[seed] = find_exercised(run)
        totals.update(played=1, agreed=int(not failure), cut_short=int(run.is_ambiguous))
        totals.update(requests=run.requests, open_requests=run.open_requests)
        totals.update(served=run.count_served_waiters())
    if arguments.cover:
        print_cover(exercised)
    for kind, seeds in failed_seeds.items():
        print(f"{len(seeds):5}  {kind}: --seeds {','.join(map(str, seeds[:12]))}")
    totals["cpu_s"] = round(time.process_time())
    print(SUMMARY.format_map(totals))
    if arguments.soak:
        verdict = judge(suite, results)
        print(verdict.summary)
        sys.exit(not verdict.passed)
    sys.exit(bool(failed_seeds))


def print_cover(exercised):
    missing, chosen = set(combinations(sorted(TRAITS), 2)), []
    pairs = {seed: set(combinations(sorted(traits), 2)) for seed, traits in exercised.items()}
    while any(missing & each for each in pairs.values()):
        chosen.append(max(pairs, key=lambda seed: len(missing & pairs[seed])))
        missing -= pairs[chosen[-1]]
    print(f"the seeds {sorted(chosen)} exercise all pairs except {sorted(missing)}")


def print_failure(failure):
    if isinstance(failure.error, Disagreement):
        print(f"== {failure.error}", *failure.error.__notes__, "", sep="\n", flush=True)
    else:
        print("==", *traceback.format_exception(failure.error, limit=-4), flush=True)
