"""Following a leader: when entries are truncated, committed and applied (S1, S4, S9, L2, L11)."""

import math

import pytest
from pysyncobj import FAIL_REASON
from stock_bench import CASES, bench_for, submit
from sync_bench import Bench, without

from licraft.errors import InvariantBroken
from licraft.replication.pysyncobj_adapter import ALL_GUARDS, Workaround

Outcome = tuple[object, int]


def test_commands_are_applied_as_bytes_with_their_log_index(tmp_path):
    bench = Bench(tmp_path)
    bench.append((1, 0), 9, 9, commit=3)
    bench.turn()
    assert bench.machine.applied == [(2, b"2/9"), (3, b"3/9")]


@CASES
def test_s1_snapshot_message_does_not_commit_unmatched_entries(tmp_path, case):
    """A leader that was cut off appends a command; the next leader sends it a snapshot."""
    bench = bench_for(case, tmp_path, Workaround.COMMIT_INDEX)
    bench.lead()
    outcomes = []
    submit(bench, b"nowhere else", lambda result, reason: outcomes.append((result, reason)))
    bench.turn()
    assert outcomes == []
    bench.piece(None, commit=700)
    bench.turn()
    if case == "guarded":
        assert bench.machine.applied == []
        assert outcomes == []
    else:
        assert bench.machine.applied == [(3, b"nowhere else")]
        assert outcomes == [(3, FAIL_REASON.SUCCESS)]


@CASES
def test_s4_only_a_conflict_truncates(tmp_path, case):
    """An older append_entries arrives after a newer one with more entries."""
    bench = bench_for(case, tmp_path, Workaround.CONFLICT_ONLY)
    (answer,) = bench.append((1, 0), 9, 9, 9)
    assert (answer[1]["success"], answer[1]["next_node_idx"]) == (True, 5)
    bench.append((1, 0), 9)
    assert bench.terms == ([0, 9, 9, 9] if case == "guarded" else [0, 9])


def test_s4_a_conflict_does_truncate(tmp_path):
    bench = Bench(tmp_path)
    bench.append((1, 0), 5, 5, 5, term=5)
    (answer,) = bench.append((1, 0), 5, 6, term=6)
    assert bench.terms == [0, 5, 6]
    assert (answer[1]["next_node_idx"], answer[1]["success"]) == (4, True)


@pytest.mark.parametrize("previous", [(2, 5), (3, 6)])
@pytest.mark.parametrize("case", ["stock", "guarded"])
def test_s4_committed_entries_are_never_truncated(tmp_path, case, previous):
    bench = bench_for(case, tmp_path)
    bench.append((1, 0), 5, 5, commit=3, term=5)
    bench.turn()
    if case == "guarded":
        with pytest.raises(InvariantBroken, match="committed entry 3"):
            bench.append(previous, 6, term=6)
        return
    bench.append(previous, 6, term=6)
    bench.append((1, 0), 6, 6, term=6)
    assert bench.machine.applied[1] == (3, b"3/5")
    assert bench.terms == [0, 6, 6]


def test_commit_index_stops_at_the_last_matching_entry(tmp_path):
    bench = Bench(tmp_path)
    bench.append((1, 0), 5, 5, 5, term=5)
    bench.append((2, 5), commit=4, term=9)
    assert bench.node.raftCommitIndex == 2


def test_entries_that_are_applied_already_are_skipped(tmp_path):
    bench = Bench(tmp_path)
    bench.append((1, 0), 9, 9, 9, commit=4)
    bench.turn()
    (answer,) = bench.append((1, 0), 9, 9, 9, 9, commit=5)
    assert answer[1]["next_node_idx"] == 6
    assert bench.terms == [0, 9, 9, 9, 9]
    (answer,) = bench.append((1, 0), 9)
    assert (answer[1]["next_node_idx"], answer[1]["success"]) == (5, True)


@CASES
def test_l2_conflicting_log_is_resolved_in_one_step(tmp_path, case):
    """A follower has 50 entries from a failed leader. The next leader searches for the last
    match.
    """
    bench = bench_for(case, tmp_path, Workaround.RESET_TO_COMMIT)
    bench.append((1, 0), *[5] * 50, commit=3, term=5)
    rounds, next_index = 0, 52
    while True:
        rounds += 1
        previous = next_index - 1
        (answer,) = bench.append((previous, 5 if previous <= 3 else 6), term=6)
        if not answer[1]["reset"]:
            break
        next_index = answer[1]["next_node_idx"]
    assert rounds == (2 if case == "guarded" else 49)


@pytest.mark.parametrize("case", ["without", "guarded"])
def test_l11_many_entries_are_applied_over_several_ticks(tmp_path, case):
    """Time passes between two entries: 2 ms, of the 5 ms that a tick may take."""
    bench = Bench(tmp_path, apply_s=math.inf if case == "without" else 0.005)
    bench.append((1, 0), *[9] * 10, commit=8)
    bench.journal.sync()
    bench.pace_s = 0.002
    ticks = []
    while bench.node.has_entries_to_apply:
        bench.node.doTick(0.0)
        ticks.append(len(bench.machine.applied))
        assert bench.node.raftCommitIndex == 8
    assert ticks == ([7] if case == "without" else [3, 6, 7])
    assert [index for index, _ in bench.machine.applied] == list(range(2, 9))
    assert not bench.node.has_work()


@pytest.mark.parametrize("case", ["without", "guarded"])
def test_s9_the_log_is_durable_before_it_is_applied(tmp_path, case):
    early = case == "without"
    bench = Bench(tmp_path, without(Workaround.SYNC_BEFORE_APPLY) if early else ALL_GUARDS)
    bench.append((1, 0), 9, commit=2)
    bench.node.doTick(0.0)
    assert bench.machine.applied == ([(2, b"2/9")] if early else [])
    bench.journal.sync()
    bench.node.doTick(0.0)
    assert bench.machine.applied == [(2, b"2/9")]
