"""The replicated state that determines the order of waiting requests."""

from itertools import pairwise

import pytest
from support.state.pools import ALPHA, licensed

from licraft.core.apply import apply
from licraft.core.log.commands import LogEntry, ServeFirst
from licraft.core.pool.state import PoolState
from licraft.core.rules.wait_queue import record_log_index_timestamp


def state_at(version: int = 2) -> PoolState:
    return PoolState(version=version)


def live(state: PoolState, seconds: int, index_each_s: int = 3):
    """Let time pass, with a renewal and some log entries each second."""
    for _ in range(seconds):
        state.clock_s += 1
        state.index += index_each_s
        record_log_index_timestamp(state)


@pytest.mark.gate
def test_log_index_samples_are_dense_recently_and_reach_back_to_the_beginning():
    state = state_at()
    live(state, 20_000)
    moments = state.waiting.moments
    times = [at_s for at_s, _ in moments]
    assert len(moments) == 500
    assert times[0] == 1
    assert times == sorted(times)
    assert all(index == 3 * at_s for at_s, index in moments)
    for before, after in pairwise(times):
        assert after - before <= max(1, 0.05 * (times[-1] - before))


def test_a_pool_with_a_server_of_version_1_records_no_samples():
    state = state_at(version=1)
    live(state, 100)
    assert state.waiting.moments == ()


def test_only_the_latest_hundred_prioritized_requests_are_stored():
    pool = licensed(3)
    for number in range(120):
        command = ServeFirst(f"c-{number}", "1 of cad, ann@ws1")
        apply(pool.state, pool.state.index + 1, LogEntry(ALPHA, 0, 0, (command,)))
    apply(pool.state, 500, LogEntry(ALPHA, 0, 0, (ServeFirst("c-20", ""),)))  # For another request.
    first = pool.state.waiting.first
    assert list(first) == [*(f"c-{number}" for number in range(21, 120)), "c-20"]
    assert first["c-20"] == 500
