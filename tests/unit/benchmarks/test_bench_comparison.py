"""The benchmark against other systems: its report, its medians and its CPU accounting."""

import os
import subprocess
import sys
import time
from dataclasses import replace

import pytest

from benchmarks.checkout_kinds import format_rows
from benchmarks.comparison_report import format_summary, render_report, result_rows
from benchmarks.comparison_setups import COMPARISONS
from benchmarks.load_generator import LoadResult, cpu_time_s, median_load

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
    assert "licraft, pool of 3        3  10,000 (9,000 to 21,000)      70" in text
    assert "Denied: 0. Errors: 3. The clients used at most 40% of a core." in text


def test_html_report_lists_missing_systems_and_escapes_text():
    text = render_report(_document())
    assert "Not installed here: zookeeper" in text
    assert "a &lt;fast&gt; machine" in text
    assert all(each.setups[0].hindered in text for each in COMPARISONS.values())


def test_the_production_case_comes_first():
    text = render_report(_document())
    assert text.index("Production checkouts") < text.index("Plain checkouts")


def test_each_kind_of_checkout_is_compared_with_the_plain_one_of_the_same_build():
    proof = replace(_load(100), server_us=200.0)
    rows = format_rows(
        {
            "old": {"plain": _load(1000), "proof": proof},
            "new": {"plain": _load(200), "proof": proof.add_failures(_load(1, errors=2))},
        }
    )
    assert rows[1] == ["old: proof", "50", "0.10", "200", "0.25", "40%", "0", "0"]
    assert rows[3] == ["new: proof", "50", "0.50", "200", "0.25", "40%", "0", "2"]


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
