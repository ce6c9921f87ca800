"""Benchmark statistics, machine descriptions and the event-loop stall probe."""

import asyncio
import gc
import time

import pytest

from benchmarks.support.loop_lag import LagProbe, LoopPause
from benchmarks.support.reporting import (
    SampleStats,
    describe_machine,
    format_machine_line,
    format_table,
    is_optimized,
)

pytestmark = pytest.mark.gate


def test_the_percentile_is_a_value_that_was_measured():
    assert SampleStats.from_values([float(n) for n in range(1, 101)]) == SampleStats(
        100, 50.5, 99.0, 100.0
    )
    assert SampleStats.from_values([3.0]) == SampleStats(1, 3.0, 3.0, 3.0)
    assert SampleStats.from_values([2.0, 9.0, 1.0]) == SampleStats(3, 2.0, 9.0, 9.0)


@pytest.mark.parametrize(
    ("arguments", "optimized"),
    [
        ("'--enable-optimizations' '--with-lto'", True),
        ("'--enable-shared' '--prefix=/usr'", False),
        ("", False),
        (None, False),
    ],
)
def test_a_python_says_how_it_was_configured(arguments, optimized):
    assert is_optimized(arguments) is optimized


def test_the_machine_is_named_with_its_python_and_how_that_was_built():
    line = format_machine_line()
    assert str(describe_machine()["python"]) in line
    assert ("WITHOUT --enable-optimizations" in line) is not describe_machine()["optimized_python"]


def test_a_table_has_aligned_columns():
    assert format_table(["a", "bb"], [["xxx", "1"]]).splitlines() == [
        "===  ==",
        "a    bb",
        "===  ==",
        "xxx   1",
        "===  ==",
    ]


async def _probed(seconds: float, part: str) -> list[LoopPause]:
    probe = LagProbe()
    try:
        await asyncio.sleep(0.005)
        probe.clear()
        with probe.label_activity(part):
            time.sleep(seconds)  # noqa: ASYNC251  # What blocks the loop is what is looked for.
        gc.collect()
        await asyncio.sleep(0.005)
        return probe.pauses
    finally:
        probe.close()


def test_event_loop_stall_is_detected_with_its_cause():
    pauses = asyncio.run(_probed(0.05, "sleeping"))
    longest = max(pauses, key=lambda pause: pause.wall_ms)
    assert longest.wall_ms >= 49
    assert longest.parts_ms["sleeping"] >= 49
    assert longest.parts_ms["garbage"] > 0
    assert longest.cpu_ms < longest.wall_ms - 40  # Sleeping costs no processor time.


def test_closed_probe_records_no_garbage_collection():
    before = len(gc.callbacks)
    asyncio.run(_probed(0.0, "nothing"))
    assert len(gc.callbacks) == before
