"""Benchmark the CPU time to parse large inputs and to reject malformed ones.

The inputs are license files, policies, options files and pasted text. Each task has a limit well
above its usual time; the exit status is 1 if a median exceeds its limit.

Usage: python -m benchmarks.parsing [--runs 3] [--json FILE]
"""

import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from pathlib import Path

from benchmarks.support.reporting import SampleStats, make_argument_parser, report_results
from licraft.errors import LicenseError
from licraft.licensing.codes import make_code, read_code
from licraft.licensing.keys import generate
from licraft.licensing.license_file import (
    MAX_CODES,
    decode_license_file,
    read_license_file,
    write_license_file,
)
from licraft.licensing.pasted_text import split_codes
from licraft.policies.options_file import FLEXNET, read_options_file
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient, parse_subjects
from licraft.util.text_input import extract_pem, repair_pasted_text

_OPTION_LINES = ("INCLUDE f{} USER u\n", "MAX 1 f{} USER u\n", "MAX 1 cad USER u{}\n")
_PIECES = ("LIC1.", "LIC1.a.", "LIC1.eyJ ", "-----BEGIN ", "-----", "> \n", "=\n", " ", "\u2014")


@dataclass(frozen=True, slots=True)
class Timing:
    """The processor time of one task, and its limit."""

    task: str
    seconds: float
    limit_s: float


def _measure_cpu_s(work: Callable[[], object]) -> float:
    began_s = time.process_time()
    work()
    return time.process_time() - began_s


def _slowest_s(read: Callable[[str], object], texts: Iterable[str]) -> float:
    return max(_measure_cpu_s(partial(read, text)) for text in texts)


def _time_large_license() -> Iterator[Timing]:
    key = generate()  # A new key for each run, so that no verification is cached yet.
    codes = [
        read_code(make_code(key, feature=f"feature{n % 1000}", count=100, pool="acme"), ())
        for n in range(MAX_CODES)
    ]
    write = partial(write_license_file, "acme", 7, codes)
    read = partial(read_license_file, write(), [key.public], "acme")
    yield Timing(f"write a license file of {MAX_CODES:,} codes", _measure_cpu_s(write), 0.8)
    yield Timing("read and verify that file", _measure_cpu_s(read), 5.0)
    yield Timing("read that file again", _measure_cpu_s(read), 2.5)


def _time_bad_licenses() -> Iterator[Timing]:
    """Time the malformed codes and files of the test suite."""
    codes = import_module("support.bad_codes")
    files = import_module("support.bad_licenses")
    vendor = codes.Vendor(generate(), generate())
    keys = [vendor.key.public]

    def reject_code(data: bytes) -> None:
        with suppress(LicenseError):
            read_code(data.decode("utf-8", "surrogatepass"), keys)

    def reject_file(data: bytes) -> None:
        with suppress(LicenseError):
            read_license_file(decode_license_file(data), keys, codes.POOL)

    for what, reject, cases in (
        ("code", reject_code, codes.bad_codes(vendor)),
        ("file", reject_file, files.bad_files(vendor)),
    ):
        slowest_s = max(_measure_cpu_s(partial(reject, case.data)) for case in cases)
        yield Timing(f"reject a bad license {what}, slowest", slowest_s, 5.0)


def _time_policies() -> Iterator[Timing]:
    groups = "".join(
        f"  g{group}: {', '.join(f'u{group}x{n}' for n in range(1000))}\n" for group in range(200)
    )
    rules = "".join(f"- deny: cad\n  for: group g{n % 200}\n" for n in range(2000))
    began_s = time.process_time()
    policy = read_policy(f"number: 1\ngroups:\n{groups}rules:\n{rules}")
    yield Timing("read 2,000 rules for 200,000 users", time.process_time() - began_s, 5.0)
    decide = partial(policy.find_access_rule, "cad", PolicyClient("nobody"), datetime.now(UTC))
    yield Timing("first decision under these rules", _measure_cpu_s(decide), 0.3)

    match = partial(
        parse_subjects(f"host {'*-' * 40}x", {}).matches, PolicyClient(host="-" * 127 + "y")
    )
    yield Timing("match a pattern with 40 wildcards", _measure_cpu_s(match), 0.1)

    files = ("".join(map(line.format, range(12_000))) for line in _OPTION_LINES)
    slowest_s = _slowest_s(lambda text: read_options_file(text, FLEXNET), files)
    yield Timing("read an options file of 12,000 lines, slowest", slowest_s, 2.0)


def _time_pasted_texts() -> Iterator[Timing]:
    texts = (piece * (400_000 // len(piece)) for piece in _PIECES)
    slowest_s = _slowest_s(
        lambda text: (repair_pasted_text(text), extract_pem(text), split_codes(text)), texts
    )
    yield Timing("search 400,000 repetitive characters, slowest", slowest_s, 5.0)


def main() -> None:
    """Run the benchmark, report the results, and check the limits."""
    parser = make_argument_parser(__doc__)
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    sys.path.append(str(Path(__file__).parents[1] / "tests"))  # For the package `support`.
    runs = [
        [*_time_large_license(), *_time_bad_licenses(), *_time_policies(), *_time_pasted_texts()]
        for _ in range(options.runs)
    ]
    medians = [
        Timing(
            same[0].task,
            SampleStats.from_values([one.seconds for one in same]).median,
            same[0].limit_s,
        )
        for same in zip(*runs, strict=True)
    ]
    rows = [[one.task, f"{one.seconds:.3f}", f"{one.limit_s:g}"] for one in medians]
    what = f"Seconds of processor time, medians of {options.runs} runs:"
    report_results(
        options, what, ["task", "seconds", "limit"], rows, [asdict(one) for one in medians]
    )
    if slow := [one.task for one in medians if one.seconds > one.limit_s]:
        sys.exit(f"over the limit: {'; '.join(slow)}")


if __name__ == "__main__":
    main()
