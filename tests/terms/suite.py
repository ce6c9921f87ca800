"""Play the table of holdings and license changes, and list the cells that fail."""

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

from terms.table import list_cells, play


def sample_names(every):
    """Return a fixed sample of the cells. A new row does not change the choice among the others."""
    return [name for name in list_cells() if crc32(name.encode()) % every == 0]


def find_failure(name, *, is_traced):
    """Return the kind of a cell's failure and its trace, or None if it passes."""
    try:
        play(list_cells()[name], is_traced=is_traced)
    except Exception as error:  # noqa: BLE001 - a cell that cannot be played does not pass
        is_verdict = isinstance(error, AssertionError)
        kind = str(error).partition(":")[0] if is_verdict else type(error).__name__
        return kind, "".join(traceback.format_exception(error, limit=0 if is_verdict else -4))
    return None


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.terms", description=__doc__)
    add = parser.add_argument
    add("--only", action="append", default=[], help="text that a cell's name must contain")
    add("--every", type=int, default=1, metavar="N", help="play about one in N cells")
    add("--jobs", type=int, default=os.cpu_count(), help="the number of processes")
    add("--trace", action="store_true", help="also print the traces of cells that pass")
    arguments = parser.parse_args()
    names = [n for n in sample_names(arguments.every) if all(t in n for t in arguments.only)]
    if not names:
        parser.error("no cell matches")
    logging.disable(logging.WARNING)
    gc.freeze()
    gc.set_threshold(100_000)
    failed = defaultdict(list)
    with ProcessPoolExecutor(arguments.jobs) as workers:
        results = workers.map(partial(find_failure, is_traced=arguments.trace), names, chunksize=10)
        for name, failure in zip(names, results, strict=True):
            if failure:
                cell, (kind, trace) = list_cells()[name], failure
                alike = failed[kind, cell.place, cell.holding]
                alike.append(name)
                print(f"== {name}", *[trace] * (len(alike) == 1), sep="\n", flush=True)
    for group, alike in sorted(failed.items()):
        print(f"{len(alike):5}  {', '.join(group)}")
    print(f"{sum(map(len, failed.values()))} of {len(names)} cells fail")
    sys.exit(bool(failed))
