"""Benchmark a checkout under a node-locked and under a trial license, in the Python client.

Each sample is a new process. Its first checkout reads the machine's identifiers and verifies the
signature, which later ones need not repeat. Imports and the creation of the client are not timed.

Usage: python -m benchmarks.local_check [--runs 30] [--json FILE]
"""

import os
import subprocess
import sys
from dataclasses import asdict
from pathlib import Path
from tempfile import TemporaryDirectory

from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from licraft.client import machine_id
from licraft.licensing.codes import make_code
from licraft.licensing.keys import generate, public_text
from licraft.offline.trial_clock import record_paths

PROGRAM = """
import sys, time
from licraft.client import Client
with Client(vendor_key=sys.argv[1]) as client:
    client.start()
    for _ in range(2):
        began = time.perf_counter()
        with client.checkout("cad"):
            print((time.perf_counter() - began) * 1e3)
"""


def measure(runs: int, directory: Path) -> dict[str, SampleStats]:
    """Return the milliseconds that a process's first and second checkout take under each model."""
    key = generate()
    codes = {
        "node-locked": make_code(key, feature="cad", machine=machine_id()),
        "trial": make_code(key, feature="cad", trial_days=14),
    }
    path = directory / "cad.lic"
    environ = os.environ | {"LICRAFT_LICENSE": str(path), "XDG_STATE_HOME": str(directory)}
    command = [sys.executable, "-c", PROGRAM, public_text(key.public)]
    took_ms: dict[str, list[float]] = {}
    for _ in range(runs):
        for model, code in codes.items():
            path.write_text(code)
            printed = subprocess.check_output(command, env=environ).split()
            for which, sample in zip(("first", "second"), printed, strict=True):
                took_ms.setdefault(f"{model}, {which} checkout", []).append(float(sample))
    for record in directory.glob("licraft/trials/*"):
        Path(record_paths(record.name)[-1]).unlink()
    return {name: SampleStats.from_values(samples) for name, samples in took_ms.items()}


def main() -> None:
    """Run the benchmark, print the table, and write the JSON results."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=30)
    options = parser.parse_args()
    with TemporaryDirectory() as directory:
        found = measure(options.runs, Path(directory))
    rows = [[name, f"{took.median:.1f}", f"{took.worst:.1f}"] for name, took in found.items()]
    what = f"Milliseconds for a local checkout, {options.runs} interleaved runs:"
    results = {name: asdict(took) for name, took in found.items()}
    report_results(options, what, ["license", "median", "worst"], rows, results)


if __name__ == "__main__":
    main()
