"""Benchmarks that compare: their controls, reports, medians and CPU accounting."""

import os
import subprocess
import sys
import time
from dataclasses import replace
from functools import partial

import pytest

from benchmarks.checkout_kinds import format_rows, plan_build_comparison, plan_trials
from benchmarks.support.comparison_report import format_summary, render_report, result_rows
from benchmarks.support.comparison_setups import COMPARISONS
from benchmarks.support.controls import Ratio, compare, run_interleaved
from benchmarks.support.load_generator import LoadResult, cpu_time_s, median_load

pytestmark = pytest.mark.gate


def _load(done: int, errors: int = 0) -> LoadResult:
    return LoadResult(done, 0, errors, 2.0, 0.5, 1.5, 50.0, 0.4)


def _table(name: str, *rates: float) -> dict[str, object]:
    comparison = COMPARISONS[name]
    setup = comparison.setups[0]
    measured = {"p50_ms": 0.5, "p99_ms": 1.5, "server_us": 70.0, "client_busy": 0.4}
    runs = [
        {"name": setup.name, "run": n, "connections": 64, "per_s": rate, "refused": 0, "errors": 1}
        | measured
        for n, rate in enumerate(rates, 1)
    ]
    heading = {"name": name, "title": comparison.title, "about": comparison.description}
    return {**heading, "setups": [setup.report_fields()], "runs": runs}


def _document() -> dict[str, object]:
    return {
        "date": "2026-12-23 12:00 UTC",
        "machine_line": "a <fast> machine",
        "versions": {"licraft": "0.1.0"},
        "left_out": ["zookeeper"],
        "seconds": 3.0,
        "tables": [_table(name, 10000.0) for name in COMPARISONS],
    }


def test_the_table_has_the_median_and_the_range_of_all_runs():
    heads, line = result_rows(_table("plain", 9000.0, 21000.0, 10000.0))
    told = dict(zip(heads, line, strict=True))
    assert (told["cycles/s"], told["lowest"], told["highest"]) == ("10,000", "9,000", "21,000")
    assert (told["errors"], told["clients busy"]) == ("3", "40%")


def test_the_printed_table_has_the_median_the_range_and_the_failures():
    text = format_summary(_table("production", 9000.0, 21000.0, 10000.0))
    assert "licraft        3  10,000 (9,000 to 21,000)      70" in text
    assert "Denied: 0. Errors: 3. The clients used at most 40% of a core." in text


def test_html_report_lists_missing_systems_and_escapes_text():
    text = render_report(_document())
    assert "Not installed here: zookeeper" in text
    assert "a &lt;fast&gt; machine" in text
    assert all(each.setups[0].hindered in text for each in COMPARISONS.values())


def test_the_production_case_comes_first():
    text = render_report(_document())
    assert text.index("Production checkouts") < text.index("Plain checkouts")


@pytest.mark.parametrize(
    ("control", "text"),
    [
        (109, "0.50 (control 1.09)"),
        (91, "0.50 (control 0.91)"),
        (111, "withheld (control 1.11)"),
        (89, "withheld (control 0.89)"),
    ],
)
def test_a_ratio_is_withheld_if_its_control_is_off_by_more_than_a_tenth(control, text):
    assert str(compare({"a": [100], "a, control": [control], "b": [50]}, "b", "a")) == text


def test_a_ratio_needs_a_control():
    with pytest.raises(KeyError, match="a, control"):
        compare({"a": [100], "b": [50]}, "b", "a")


def test_a_ratio_is_taken_within_each_round():
    samples = {"a": [100, 200, 400], "a, control": [100, 200, 400], "b": [50, 400, 200]}
    assert compare(samples, "b", "a") == Ratio(0.5, 1.0)


def test_each_round_runs_every_trial_and_the_order_changes():
    order = []
    run_interleaved({name: partial(order.append, name) for name in "abcd"}, 3)
    rounds = [tuple(order[first : first + 4]) for first in (0, 4, 8)]
    assert [sorted(each) for each in rounds] == [list("abcd")] * 3
    assert len(set(rounds)) > 1


def test_another_system_is_compared_with_licraft_and_its_control():
    table = _table("production", 1000.0)
    (run,), redis = table["runs"], COMPARISONS["production"].setups[1]
    table["setups"].append(redis.report_fields())
    table["runs"].append(run | {"name": redis.name, "per_s": 3000.0, "server_us": 35.0})
    table["runs"].append(run | {"name": "licraft, control", "per_s": 1200.0})
    assert "withheld (control 1.20)  2.00 (control 1.00)" in format_summary(table)


def test_each_baseline_has_a_control_and_that_of_a_pool_is_a_second_pool():
    trials = plan_trials(["limit-nginx", "limit-cold"]) | plan_build_comparison("limit-cold")
    baselines = ("plain", "plain-nginx", "limit-cold, other build")
    assert {name: kind for name, kind in trials.items() if kind.is_control} == {
        f"{name}, control": replace(trials[name], is_control=True) for name in baselines
    }
    assert all(kind.is_other_build == ("other build" in name) for name, kind in trials.items())


@pytest.mark.parametrize(
    ("done", "server_us", "control", "verdict"),
    [
        (600, 90.0, 1000, "met"),
        (400, 90.0, 1000, "missed"),
        (600, 110.0, 1000, "missed"),
        (600, 90.0, 800, "unknown"),
    ],
)
def test_a_goal_is_met_only_if_both_ratios_reach_it(done, server_us, control, verdict):
    proof = replace(_load(done), server_us=server_us)
    results = {"plain": [_load(1000)], "plain, control": [_load(control)], "proof": [proof]}
    assert format_rows(results)[1][5] == f"0.5: {verdict}"


def test_a_failed_control_leaves_a_goal_unknown():
    results = {"plain": [_load(9)], "plain, control": [_load(0, errors=1)], "proof": [_load(9)]}
    assert format_rows(results)[1][3:6] == ["", "", "0.5: unknown"]


def test_a_limit_is_compared_with_the_same_limit_in_the_other_build():
    results = {name: [_load(1000)] for name in plan_trials(["limit-cold"])}
    results |= {name: [_load(80)] for name in plan_build_comparison("limit-cold")}
    results |= {"limit-cold": [_load(300)], "limit-cold, this build": [_load(120)]}
    assert [row[3][:4] for row in format_rows(results)] == ["", "0.30", "1.50"]


def test_a_median_keeps_the_errors_of_all_runs():
    middle = median_load([_load(10), _load(30, errors=2), _load(20, errors=1)])
    assert (middle.done, middle.errors, middle.per_s) == (20, 3, 10.0)


@pytest.mark.parametrize("ended", [False, True])
def test_processor_time_is_that_of_children_too(ended):
    began_s, before_s = time.monotonic(), cpu_time_s([os.getpid()])
    busy = "import time\nwhile time.process_time() < 0.2: pass\nprint(flush=True); input()"
    command = [sys.executable, "-c", busy]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        if ended:
            child.communicate(b"\n")
        used_s = cpu_time_s([os.getpid()]) - before_s
        # More than all cores can deliver would mean a wrong unit; 0.1 s allows for rounding.
        assert 0.15 < used_s < (time.monotonic() - began_s) * os.cpu_count() + 0.1
