"""Simulations of whole pools under injected faults, one for each seed.

A failure includes the command that replays it. Add any seed that finds a bug to `FOUND`.
"""

import os
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from licraft.testing import ManualClock
from simulation.plan import FAULTS
from simulation.run import plan, run_plan, try_plan
from simulation.run_digests import digests
from simulation.scenarios import SCENARIOS, chosen
from simulation.suite import failure, run

SHORT_S = 120.0
SWEEP = range(50)

FOUND = (
    (801308, ""),
    (4010327, "unruly"),
    (4010585, "unruly"),
    (45, "emptying"),
    (720094, ""),
    (3090, ""),
    (3108, ""),
)
"""Regression seeds that once found a bug, with their scenarios."""

ANSWERS = (
    *("granted", "renewed", "converted", "pending", "lost", "confirm a recovery"),
    *("recovering", "no_quorum", "draining", "no_seats"),
)
HAPPENS = (
    *("down", "reclaimed", "over", "borrow pending", "orphaned", "slept", "reboot"),
    *("record kept", "record torn", "record old backup", "record removed", "record rebooted"),
    *("asked several", "several at once"),
    *("came back with its record", "came back and recovers"),
    *("adopted, three seats at once", "handed over, three seats at once"),
    "adopted under another leader than it was begun",
    "handed over under another leader than it was begun",
    *("issuer down during a claim", "issuer back during a claim", "claimed in vain"),
    "asked to adopt when its issuer was back",
    *("emptied while draining", "handed over while draining", "handed over while stopping"),
    *("moves forgotten", "moves forgotten of what is held"),
    "asked by a token from before a forgotten move",
)
"""The coverage counters for the situations that the protocol's rules address."""


@pytest.mark.sweep(4)
@pytest.mark.gate
@pytest.mark.parametrize("scenario", sorted(SCENARIOS))
def test_scenario_violates_no_invariant(scenario):
    _, plan = chosen(1, scenario)
    outcome = try_plan(replace(plan, duration_s=min(SHORT_S, plan.duration_s)))
    assert not outcome.fault, "\n".join((outcome.fault, *outcome.story))
    assert outcome.tally["granted"]


@pytest.mark.soak
def test_sweep_covers_every_situation_without_a_violation():
    """A simulation in which nothing happens would find nothing."""
    happened = Counter()
    for seed in SWEEP:
        done = run(seed, "scripted")
        assert not done.fault, failure(done, "scripted")
        happened.update(done.tally)
    for what in (*FAULTS, *ANSWERS, *HAPPENS):
        assert happened[what], what
    # Nor would one in which seats hardly move, or could be had elsewhere.
    for what in ("adopted", "confirm", "adopted in the log", "handed over in the log"):
        assert happened[what] > len(SWEEP) / 2, what
    assert happened["every seat relied on"] > happened["log index"] / 10
    assert happened["judged to hold again"] > 2 * len(SWEEP)


@pytest.mark.sweep(1)
@pytest.mark.gate
@pytest.mark.parametrize(("seed", "scenario"), FOUND)
def test_regression_seed_passes(seed, scenario):
    done = run(seed, scenario, forwards=False)  # They found bugs in moves of checkouts.
    assert not done.fault, failure(done, scenario)


@pytest.mark.soak
def test_a_seat_can_fail_over_to_a_server_that_once_restored_it():
    """That server was cut off when the seat left it, and took the checkout for ended."""
    done = run(20270131, "")
    assert not done.fault, failure(done, "")


@pytest.mark.gate
def test_requests_are_forwarded_and_deduplicated_behind_a_load_balancer():
    missing = {"forwarded", "granted by an earlier attempt", "adopted"}
    for seed in range(2, 6):
        done = run(seed, "balanced")
        assert not done.fault, failure(done, "balanced")
        missing = {what for what in missing if not done.tally[what]}
        if not missing:
            break
    assert not missing


@pytest.mark.gate
def test_a_holder_that_misses_the_end_of_its_checkout_is_alone_on_its_seat():
    done = run(0, "ending", idle_s=3, duration_s=30.0)
    assert not done.fault, failure(done, "ending")
    assert all(done.tally[what] for what in ("lost: idle", "lost: time_limit", "lost ends"))


@pytest.mark.sweep(2)
@pytest.mark.gate
@pytest.mark.parametrize("seed", range(20))
def test_clocks_that_tick_every_16_ms_violate_no_invariant(seed, monkeypatch):
    """That is the period of Windows' timers and of its coarse clocks."""
    precise = ManualClock.now
    monkeypatch.setattr(ManualClock, "now", lambda clock: precise(clock) // (1 / 64) / 64)
    outcome = try_plan(plan(seed, duration_s=SHORT_S))
    assert not outcome.fault, "\n".join((outcome.fault, *outcome.story))
    assert outcome.tally["granted"]


def test_without_faults_no_seat_is_lost_and_no_server_fails():
    calm = plan(1, servers=3, clients=12, calm_s=1e9, naps=0.0, hedges=0.0, duration_s=60.0)
    happened = run_plan(calm)
    assert happened["granted"] > 20
    for what in ("lost", "pending", "converted", "recovering", "no_quorum", "down"):
        assert not happened[what], what


@pytest.mark.gate
@pytest.mark.parametrize("longer", [(), pytest.param((1, 6, 24), marks=pytest.mark.soak)])
def test_a_seed_is_the_same_run_in_another_process(longer):
    """The other process has a different hash seed, so its sets iterate in a different order."""
    program = (
        "import sys; sys.path.insert(0, 'tests')\n"
        "from simulation.run_digests import digests\n"
        f"print(*digests({longer}))"
    )
    elsewhere = subprocess.run(
        [sys.executable, "-c", program],
        cwd=Path(__file__).parents[2],
        env={**os.environ, "PYTHONHASHSEED": "1"},
        capture_output=True,
        text=True,
        check=True,
    )
    assert elsewhere.stdout.split() == digests(longer)
