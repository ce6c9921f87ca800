"""The Raft engine survives all injected faults, and fails without its guards.

A failure includes the command that replays it with a trace.
"""

import os
import re
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest
from click.testing import CliRunner
from support.runner.mutants import Mutant, MutantSurvived, try_to_kill

from simulation.engine.faults import WEIGHTS
from simulation.engine.operators import Change, Kind
from simulation.engine.plan import SWITCHES, command_of, plan
from simulation.engine.run import main, run_plan

pytestmark = pytest.mark.gate

CATCH_WITHIN = 200
COUNTED_WRONGLY = re.compile("lead term|leads term .* where .* count since|two majorities")
SWEEP = range(1, 25)


@pytest.mark.parametrize("seed", range(1, 5))
@pytest.mark.parametrize("servers", [3, 5])
def test_raft_safety_holds_and_the_pool_recovers(servers, seed):
    run_plan(plan(seed, servers, membership="all" if seed % 2 else "none"))


@pytest.mark.soak
@pytest.mark.parametrize("servers", [3, 5])
def test_sweep_covers_every_fault_without_a_violation(servers):
    """A simulation in which nothing happens would find nothing."""
    happened = Counter()
    for seed in SWEEP:
        happened.update(run_plan(plan(seed, servers)).tally)
    things = ("elections", "commits", "successes", "not executed", "outcomes unknown")
    for what in (*WEIGHTS, *things, "kills", "power losses", "snapshots installed"):
        assert happened[what], what


def test_membership_changes_are_safe_under_faults():
    happened = Counter()
    for seed in SWEEP:
        happened.update(run_plan(plan(seed, membership="all")).tally)
    assert happened["changes of members"] > len(SWEEP)
    for kind in set(Kind) - {Kind.ADD_AGAIN}:
        assert happened[kind.value], kind


@pytest.mark.mutant
@pytest.mark.parametrize(
    ("without", "first"),
    [
        ("S1", 1),
        ("journal", 1),
        ("S4 S5 S6 S7 S8", 1),
        # Of the network's guards, only these cause a failure when disabled alone or in pairs, and
        # only with later seeds.
        ("S5", 40),
        ("S4 S7", 4),
    ],
)
def test_simulation_detects_a_disabled_guard(without, first):
    assert "what happened before:" in first_failure(without, first, "some")


# Disable each rule of `licraft.replication.membership_guards` separately. Without M4, two removed
# servers have to elect each other, which is rare.
@pytest.mark.mutant
@pytest.mark.parametrize(("without", "first"), [("M1", 140), ("M2", 90), ("M3", 99), ("M4", 155)])
def test_disabled_membership_guard_allows_disjoint_quorums(without, first):
    assert "--membership all" in first_failure(without, first, "all", COUNTED_WRONGLY)


def first_failure(without, first, membership, pattern=""):
    """Return the report of the first seed that fails like `pattern` without some guards."""
    mutant, left_out = Mutant(f"without {without}", {}), frozenset(without.split())
    for seed in range(first, CATCH_WITHIN + 1):
        chosen = plan(seed, without=left_out, membership=membership)
        failure = try_to_kill(mutant, partial(run_plan, chosen))
        if failure is not None and re.search(pattern, str(failure)):
            print(f"with seed {seed}")
            run_plan(replace(chosen, without=frozenset()))
            report = "\n".join((str(failure), *failure.__notes__))
            assert f"--seeds {seed} " in report
            return report
    raise MutantSurvived(f"{mutant}, up to seed {CATCH_WITHIN}")


def test_only_seeds_of_the_membership_kind_change_members():
    plans = [plan(seed) for seed in range(1, 301)]
    assert 70 < sum(bool(chosen.changes) for chosen in plans) < 130
    assert not any(plan(seed, membership="none").changes for seed in range(1, 50))
    assert all(1 <= len(plan(seed, membership="all").changes) <= 3 for seed in range(1, 50))


def test_without_faults_there_is_one_election_and_every_proposal_succeeds():
    calm = run_plan(
        replace(plan(1, seconds=20.0, membership="none"), pause_s=1e9, latency_s=0.0003)
    )
    assert calm.tally["elections"] == 1
    assert calm.tally["successes"] == calm.tally["commits"] > 0
    assert calm.tally["not executed"] == calm.tally["outcomes unknown"] == 0


def test_without_faults_members_change_as_asked():
    wanted = (Change(2.0, Kind.ADD), Change(6.0, Kind.ADD), Change(10.0, Kind.REMOVE_LEADER))
    chosen = plan(1, seconds=20.0, membership="none")
    calm = run_plan(replace(chosen, pause_s=1e9, latency_s=0.0003, trouble=0.0, changes=wanted))
    # Two join and count; one leaves and is dropped.
    assert calm.tally["changes of members"] == 6


def test_a_seed_is_the_same_run_in_every_process():
    chosen = plan(3, 5, 20.0, membership="all")
    here = run_plan(chosen)
    elsewhere = subprocess.run(
        [sys.executable, *command_of(chosen).split()[1:]],
        env={**os.environ, "PYTHONHASHSEED": "4711"},
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert here.fingerprint in elsewhere.stdout
    assert here.tally["changes of members"]
    assert run_plan(chosen) == here
    assert run_plan(plan(4, 5, 20.0, membership="all")).fingerprint != here.fingerprint


def test_cli_prints_a_summary_and_fails_on_a_violation():
    sizes = ["--servers", "3", "--servers", "5"]
    ran = CliRunner().invoke(main, ["--seeds", "1:3", *sizes, "--seconds", "5", "--jobs", "1"])
    assert ran.exit_code == 0
    assert "2 seeds, " in ran.output
    assert ", 0 failures" in ran.output
    broken = ["--seeds", "1:201", "--stop", "--without", "journal", "--jobs", "1"]
    ran = CliRunner().invoke(main, broken)
    assert ran.exit_code == 1
    assert "run it again: python -m tests.simulation.engine --seeds" in ran.output
    assert ", 1 failures" in ran.output


def test_unknown_switch_is_rejected():
    with pytest.raises(ValueError, match="S11"):
        plan(1, without=frozenset({"S11"}))
    assert {"S1", "S4", "S5", "S6", "S7", "S8", "S9", "journal"} <= set(SWITCHES)
