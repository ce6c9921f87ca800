"""Shared benchmark output: summary statistics, tables, JSON, and a description of the machine.

Results from different machines or Python builds are not comparable, so every table and JSON file
identifies both.
"""

import argparse
import json
import math
import os
import platform
import statistics
import sysconfig
from collections.abc import Sequence
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

_OPTIMIZATIONS = "--enable-optimizations"


@dataclass(frozen=True, slots=True)
class SampleStats:
    """Summary statistics of a sample: its size, median, 99th percentile and maximum."""

    count: int
    median: float
    p99: float
    worst: float

    @classmethod
    def from_values(cls, values: Sequence[float]) -> SampleStats:
        """Summarize a non-empty sample. The percentile uses the nearest-rank method."""
        ordered = sorted(values)
        nearest = ordered[math.ceil(0.99 * len(ordered)) - 1]
        return cls(len(ordered), statistics.median(ordered), nearest, ordered[-1])


def describe_machine() -> dict[str, str | int | bool]:
    """Describe the test environment: OS, CPU, usable cores, and the Python and licraft builds."""
    return {
        "system": platform.platform(),
        "processor": _cpu_model(),
        "cores": os.process_cpu_count(),
        "python": f"{platform.python_implementation()} {platform.python_version()}",
        "optimized_python": is_optimized(sysconfig.get_config_var("CONFIG_ARGS")),
        "compiled_licraft": is_compiled(),
    }


def format_machine_line() -> str:
    """Describe the test environment in one line, to print above a table."""
    found = describe_machine()
    with_or_without = "with" if found["optimized_python"] else "WITHOUT"
    return (
        f"{found['system']}; {found['processor']}, {found['cores']} cores; {found['python']} "
        f"configured {with_or_without} {_OPTIMIZATIONS}; licraft "
        f"{'compiled' if found['compiled_licraft'] else 'as plain Python'}"
    )


def format_table(heads: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Format a table as reStructuredText, so that it can be pasted into the documentation.

    The first column is left-aligned, and the others are right-aligned.
    """
    widths = [max(len(row[i]) for row in [heads, *rows]) for i in range(len(heads))]
    border = ["=" * width for width in widths]
    lines = []
    for row in [border, heads, border, *rows, border]:
        cells = [row[0].ljust(widths[0])]
        cells += [cell.rjust(width) for cell, width in zip(row[1:], widths[1:], strict=True)]
        lines.append("  ".join(cells).rstrip())
    return "\n".join(lines)


def make_argument_parser(description: str | None) -> argparse.ArgumentParser:
    """Create a benchmark's argument parser, described by the first line of `description`."""
    parser = argparse.ArgumentParser(description=(description or "").split("\n")[0])
    parser.add_argument("--json", type=Path, help="write the results to this file")
    return parser


def report_results(
    options: argparse.Namespace,
    what: str,
    heads: Sequence[str],
    rows: Sequence[Sequence[str]],
    results: object,
) -> None:
    """Print the machine, a caption and a table, and write the results to the `--json` file."""
    print(f"{format_machine_line()}\n{what}\n\n{format_table(heads, rows)}")
    write_json_results(options, results)


def write_json_results(options: argparse.Namespace, results: object) -> None:
    """Write the machine, options and results as JSON, if `--json` was given."""
    if options.json:
        asked = {name: value for name, value in vars(options).items() if name != "json"}
        document = {"machine": describe_machine(), **asked, "results": results}
        options.json.write_text(json.dumps(document, indent=2, default=str) + "\n")


def is_compiled() -> bool:
    """Return whether licraft's hot-path modules are compiled, as they are in its packages."""
    spec = find_spec("licraft.core.seats.ledger")
    return spec is not None and not str(spec.origin).endswith(".py")


def is_optimized(configure_arguments: str | None) -> bool:
    """Return whether Python's configure arguments include `--enable-optimizations`.

    An unoptimized Python is about 20% slower. Some distributions optimize in other ways, which this
    check cannot detect.
    """
    return _OPTIMIZATIONS in (configure_arguments or "")


def _cpu_model() -> str:
    try:
        text = Path("/proc/cpuinfo").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return platform.machine()
    for line in text.splitlines():
        name, _, value = line.partition(":")
        if name.strip() == "model name":
            return value.strip()
    return platform.machine()
