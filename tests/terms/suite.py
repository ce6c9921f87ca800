"""Play the table of terms, random histories or ordinary sales, and list the cells that fail."""

import argparse
import gc
import logging
import os
import sys
import traceback
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from zlib import crc32

from terms import hostile, ordinary, rotations, table

SUITES = {"table": table, "hostile": hostile, "ordinary": ordinary, "rotations": rotations}


def sample_names(every, cells=None):
    """Return a fixed sample of the cells. A new row does not change the choice among the others."""
    return [name for name in cells or table.list_cells() if crc32(name.encode()) % every == 0]


def find_failure(cell, *, suite, is_traced):
    """Return the kind of a cell's failure and its trace, or None if it passes."""
    try:
        SUITES[suite].play(cell, is_traced=is_traced)
    except Exception as error:  # noqa: BLE001 - a cell that cannot be played does not pass
        is_verdict = isinstance(error, AssertionError)
        kind = str(error).partition(":")[0] if is_verdict else type(error).__name__
        return kind, "".join(traceback.format_exception(error, limit=0 if is_verdict else -4))
    return None


def parse_seeds(text):
    first, _, end = text.partition(":")
    return range(int(first), int(end or int(first) + 1))


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.terms", description=__doc__)
    add = parser.add_argument
    add("suite", nargs="?", choices=SUITES, default="table")
    add("--only", action="append", default=[], help="text that a cell's name must contain")
    add("--every", type=int, default=1, metavar="N", help="play about one in N cells")
    add(
        "--seeds", type=parse_seeds, default=hostile.SEEDS, metavar="FIRST:END", help="of histories"
    )
    add("--jobs", type=int, default=os.cpu_count(), help="the number of processes")
    add("--trace", action="store_true", help="also print the traces of cells that pass")
    arguments = parser.parse_args()
    suite = SUITES[arguments.suite]
    cells = suite.list_cells(*[arguments.seeds] * (suite in (hostile, rotations)))
    names = [n for n in sample_names(arguments.every, cells) if all(t in n for t in arguments.only)]
    if not names:
        parser.error("no cell matches")
    logging.disable(logging.WARNING)
    gc.freeze()
    gc.set_threshold(100_000)
    known = ordinary.read_known_denials() if suite is ordinary else ()
    failed, surprises = defaultdict(list), 0
    with ProcessPoolExecutor(arguments.jobs) as workers:
        play = partial(find_failure, suite=arguments.suite, is_traced=arguments.trace)
        results = workers.map(play, map(cells.get, names), chunksize=10)
        for name, failure in zip(names, results, strict=True):
            kind, trace = failure or ("", "")
            alike = failed[kind, *cells[name].group] if failure else []
            alike.append(name)
            if name in known and not failure:
                print(
                    f"== {name}", "passes: remove it from the known denials", sep="\n", flush=True
                )
                surprises += 1
            elif failure and not (name in known and kind in ordinary.DENIALS):
                print(f"== {name}", *[trace] * (len(alike) == 1), sep="\n", flush=True)
                surprises += 1
    for group, alike in sorted(failed.items()):
        print(f"{len(alike):5}  {', '.join(group)}")
    print(
        f"{sum(map(len, failed.values()))} of {len(names)} cells fail, with {surprises} surprises"
    )
    sys.exit(bool(surprises))
