"""The soak fails for news, and not for the failures that are listed."""

import re
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.runner import known_failures
from support.runner.known_failures import KnownFailure, SeedFailure, judge

ROOT = Path(__file__).resolve().parents[2]
LISTED = SeedFailure("granted despite cap: r12")
NEW = SeedFailure("lost its seat")
LATE = SeedFailure("left waiting", is_minor=True)


@pytest.fixture
def seed_7_is_listed(monkeypatch):
    entry = KnownFailure("suite", 7, "excess", "A cap is exceeded.", "despite cap")
    monkeypatch.setattr(known_failures, "read_list", lambda: [entry])


@pytest.mark.usefixtures("seed_7_is_listed")
@pytest.mark.parametrize(
    ("failures", "passed", "summary"),
    [
        ({7: LISTED}, True, "1 of 200 seeds fail as listed: 7"),
        ({7: LISTED, 8: LISTED}, False, "FAIL in a new way: 8"),
        ({7: NEW}, False, "FAIL in a new way: 7"),
        ({}, False, "must be removed from known_failures.yaml: 7"),
        ({7: LISTED, 1: LATE, 2: LATE}, True, "(at most 2 may be): 1,2"),
        ({7: LISTED, 1: LATE, 2: LATE, 3: LATE}, False, "(at most 2 may be): 1,2,3"),
    ],
)
def test_only_listed_and_rare_minor_failures_pass(failures, passed, summary):
    verdict = judge("suite", dict.fromkeys(range(200)) | failures)
    assert verdict.passed == passed
    assert summary in verdict.summary


@pytest.mark.usefixtures("seed_7_is_listed")
@pytest.mark.parametrize(
    ("test", "seed", "failure", "outcome"),
    [
        ("suite", "7", LISTED, "skipped"),
        ("suite", "7", NEW, "failed"),
        ("suite", "8", LISTED, "failed"),
        ("suite", None, LISTED, "failed"),
        ("other", "7", LISTED, "failed"),
    ],
)
def test_a_property_test_is_excused_only_as_listed(test, seed, failure, outcome):
    report = SimpleNamespace(nodeid=test, when="call", failed=True, outcome="failed")
    report.longreprtext = failure.error
    config = SimpleNamespace(getoption=lambda *_: seed)
    assert known_failures.excuse_property_test(report, config).outcome == outcome


def test_each_entry_has_a_documented_class_and_a_suite_that_the_soak_runs():
    classes = re.findall(r"(?m)^#   (\w+)  ", known_failures.LIST.read_text())
    soak = (ROOT / ".ci/soak").read_text()
    for entry in known_failures.read_list():
        assert entry.fault_class in classes
        if entry.suite.startswith("tests/"):
            path, name, *_ = entry.suite.split("::")
            assert name in (ROOT / path).read_text()
        else:
            package, _, options = entry.suite.partition(" ")
            assert entry.error
            assert re.search(rf"(?m)tests\.{package} --soak .*{options}$", soak)
