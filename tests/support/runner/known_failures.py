"""Decides whether the failed seeds of a soak are news, by `tests/known_failures.yaml`."""

from dataclasses import dataclass
from functools import cache
from math import ceil
from pathlib import Path

import yaml

LIST = Path(__file__).resolve().parents[2] / "known_failures.yaml"
MAX_MINOR_RATE = 0.01
"""The share of seeds, rounded up, in which a request may be served late or out of order."""


@dataclass(frozen=True)
class KnownFailure:
    suite: str
    seed: int
    fault_class: str
    description: str
    error: str = ""


@dataclass(frozen=True)
class SeedFailure:
    error: str
    is_minor: bool = False
    """Whether the only fault of the whole run is that a request was served late or out of order."""


@dataclass(frozen=True)
class Verdict:
    passed: bool
    summary: str


@cache
def read_list():
    return [
        KnownFailure(suite, entry["seed"], entry["class"], entry["fault"], entry.get("error", ""))
        for suite, entries in yaml.safe_load(LIST.read_text("utf-8")).items()
        for entry in entries
    ]


def find_known(suite):
    return {each.seed: each for each in read_list() if each.suite == suite}


def judge(suite, results):
    """Judge a run. `results` has a `SeedFailure` or None for each seed."""
    known = find_known(suite)
    listed, minor, new, fixed = [], [], [], []
    for seed, failure in results.items():
        if failure and seed in known and known[seed].error in failure.error:
            listed.append(seed)
        elif failure:
            (minor if failure.is_minor else new).append(seed)
        elif seed in known:
            fixed.append(seed)
    allowed = ceil(MAX_MINOR_RATE * len(results))
    lines = [
        f"{len(seeds)} of {len(results)} seeds {text}: {','.join(map(str, seeds))}"
        for seeds, text in (
            (listed, "fail as listed"),
            (minor, f"are only late or out of order (at most {allowed} may be)"),
            (new, "FAIL in a new way"),
            (fixed, f"pass now, and must be removed from {LIST.name}"),
        )
        if seeds
    ]
    return Verdict(not (new or fixed or len(minor) > allowed), "\n".join(lines))


def excuse_property_test(report, config):
    """Report a listed failure of a property test as expected, if it ran with the listed seed."""
    seed = config.getoption("hypothesis_seed", None)
    if report.failed and report.when == "call" and seed and seed.isdigit():
        known = find_known(report.nodeid).get(int(seed))
        if known and known.error in report.longreprtext:
            # The fault is in the list, so the soak reports it without hiding new failures.
            report.outcome = "skipped"
            report.wasxfail = known.description
    return report
