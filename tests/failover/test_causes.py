"""A cause excuses only what its rules name."""

from fnmatch import fnmatch

import pytest

from failover.causes import CAUSES, RULES, find_cause
from failover.stories import Sample
from failover.table import LIMITS_S, Cell, Run, list_runs

pytestmark = pytest.mark.gate


def make_cell(fault, row, path, seconds, outcome="ok", count=1, story="steady"):
    samples = (Sample(row, path, outcome, seconds),) * count
    return Cell(Run("plain", fault, story), row, path, samples)


@pytest.mark.parametrize(
    ("cell", "cause"),
    [
        (make_cell("freeze-leader", "waiter-early", "direct", 64), "H"),
        (make_cell("freeze-leader", "waiter-early", "direct", 71), None),
        (make_cell("freeze-leader", "waiter-early", "direct", 64, "never"), None),
        (make_cell("freeze-leader", "waiter", "direct", 11), None),
        (make_cell("kill-leader", "waiter-early", "direct", 11), None),
        (make_cell("power-all", "paused", "direct", 60, story="long"), "F"),
        (make_cell("power-all", "paused", "direct", 60, story="after"), None),
        (make_cell("freeze-leader", "newcomer", "service", 8, "refused"), "J"),
        (make_cell("freeze-leader", "newcomer", "service", 8, "refused", count=3), None),
        (make_cell("freeze-leader", "newcomer", "direct", 8, "refused"), None),
    ],
    ids=str,
)
def test_a_cause_needs_its_row_fault_path_outcome_and_bound(cell, cause):
    assert cell.verdict != "ok"
    assert find_cause(cell) == cause


def test_no_cause_excuses_a_holder():
    assert {row for rule in RULES for row in rule.rows} <= LIMITS_S.keys() - {"holder"}


def test_each_rule_names_a_cause_and_runs_of_the_table():
    assert {rule.cause for rule in RULES} == CAUSES.keys()
    for rule in RULES:
        faults = [run.fault for run in list_runs() if run.story == rule.story]
        for pattern in rule.faults:
            assert any(fnmatch(fault, pattern) for fault in faults), rule
