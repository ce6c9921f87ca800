"""Benchmark the time of short commands and of a short Python program.

It times `licraft exec cad -- true`, which checks out a seat from a real server, runs the command,
and checks the seat in; a Python program that does the same with the client library; `status`;
`free`; and tab completion. The HTTPS rows use a connection file, as after `licraft setup`, and a
pool of three servers. Runs are interleaved and use cached bytecode, as an installed package would.
Ratios are of CPU time, to a Python program that makes one HTTPS request over a bare socket.

--other names the Python of another installation of licraft, whose commands are then timed too.
The last column is then the ratio of this installation's CPU time to the other's.

Usage: python -m benchmarks.exec_time [--runs 30] [--other PYTHON] [--json FILE]
"""

import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks.support.controls import compare, control_name, run_interleaved
from benchmarks.support.process_times import (
    BASELINE,
    ProcessTime,
    build_baseline_command,
    time_process,
)
from benchmarks.support.reporting import make_argument_parser, report_results
from benchmarks.support.systems import FEATURE, SEATS, PoolSetup, run_licraft_pool
from licraft.offline.connection_file import format_connection
from licraft.provisioning.directory_connection import read_directory_connection

PROGRAM = f"""
from licraft.client import Client
with Client() as client, client.checkout({FEATURE!r}):
    pass
"""
_TAB = {"_LICRAFT_COMPLETE": "bash_complete", "COMP_WORDS": "licraft ", "COMP_CWORD": "1"}

type Trial = Callable[[], ProcessTime]


def measure(runs: int, other: Path | None) -> dict[str, list[ProcessTime]]:
    """Return the wall time and CPU time of each run of each command, in milliseconds."""
    with (
        run_licraft_pool(1, {FEATURE: SEATS}) as pool,
        run_licraft_pool(3, {FEATURE: SEATS}, setup=PoolSetup(https=True)) as secure,
    ):
        http = {"LICRAFT_SERVERS": ",".join(pool.urls.values()), "LICRAFT_TOKEN": pool.client_token}
        file = secure.folder / "pool.licraft"
        connection = read_directory_connection(secure.folder, admin=False)
        file.write_text(format_connection(connection))
        https = {"LICRAFT_CONNECTION": str(file)}
        trials = _create_trials(Path(sys.executable), http, https)
        if other:
            # `make bench` selects this build by PYTHONPATH, which would hide the other one.
            for name, trial in _create_trials(other, http, https, PYTHONPATH="").items():
                trials |= dict.fromkeys((f"{name}, other", control_name(f"{name}, other")), trial)
        python = [sys.executable, "-I", "-c"]
        for name in (BASELINE, control_name(BASELINE)):
            trials[name] = partial(time_process, build_baseline_command(secure), {})
        for code in ("import licraft.client", "import asyncio, h11, msgspec", "pass"):
            trials[f"python -c {code!r}"] = partial(time_process, [*python, code], {})
        return {name: each[1:] for name, each in run_interleaved(trials, 1 + runs).items()}


def _create_trials(
    python: Path, http: dict[str, str], https: dict[str, str], **variables: str
) -> dict[str, Trial]:
    """Return the trials of the installation that `python` belongs to."""
    licraft = str(python.with_name("licraft"))
    lines = [f"exec {FEATURE} -- true", f"exec {FEATURE} --wait 60 -- true"]
    lines += ["status", f"free {FEATURE}"]
    commands = {f"licraft {line}": [licraft, *line.split()] for line in lines}
    commands["a program with a seat"] = [str(python), "-I", "-c", PROGRAM]
    trials: dict[str, Trial] = {"licraft <Tab>": partial(time_process, [licraft], _TAB | variables)}
    for name, command in commands.items():
        trials[f"{name}, HTTP"] = partial(time_process, command, http | variables)
        trials[f"{name}, HTTPS"] = partial(time_process, command, https | variables)
    return trials


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=30)
    parser.add_argument("--other", type=Path, metavar="PYTHON")
    options = parser.parse_args()
    found = measure(options.runs, options.other)
    used_ms = {name: [used for _, used in runs] for name, runs in found.items()}
    rows = [
        [
            name,
            f"{median(took for took, _ in runs):.0f}",
            f"{median(used_ms[name]):.0f}",
            str(compare(used_ms, name, BASELINE)),
            str(compare(used_ms, name, other)) if (other := f"{name}, other") in found else "",
        ]
        for name, runs in found.items()
        if not name.endswith(control_name("other"))
    ]
    what = f"Milliseconds from start to exit, medians of {options.runs} interleaved runs:"
    heads = ["command", "wall time", "CPU time", "ratio", "to the other"]
    report_results(options, what, heads, rows, found)


if __name__ == "__main__":
    main()
