"""Messages that depend on a state change are sent only after that change is synced to disk."""

from functools import partial

import pytest
from support.virtual.membership_harness import SteppedCluster

from licraft.errors import DataError
from licraft.replication.driver import RaftDriver


@pytest.fixture
def taken(tmp_path):
    """Return a server's event-loop iterations, the disk work that they started, and the calls made
    to its connections.
    """
    server = SteppedCluster(tmp_path, names="b")["b"]
    works, orders = [], []
    turns = RaftDriver(
        server.node,
        server.journal,
        server.store,
        10**9,
        tick=partial(server.node.doTick, 0.0),
        start_sync=works.append,
        seal=partial(orders.append, "seal"),
        release=partial(orders.append, "release"),
        wake=lambda: None,
    )
    while turns.run_iteration() or turns.syncing:
        works.pop()()
        turns.end_sync(None)
    orders.clear()
    server.hear("a", {"type": "request_vote", "term": 7, "last_log_index": 9, "last_log_term": 6})
    assert [to for to, _ in server.wire.sent] == ["a"]  # The vote, which must not be forgotten.
    return turns, works, orders


def test_messages_are_sent_once_their_changes_are_synced(taken):
    turns, works, orders = taken
    assert turns.run_iteration()
    assert (turns.syncing, orders) == (True, ["seal"])
    assert not turns.run_iteration()  # The next iteration waits for the disk.
    assert orders == ["seal"]
    works.pop()()
    turns.end_sync(None)
    assert (turns.syncing, orders) == (False, ["seal", "release"])


def test_messages_are_sent_at_once_if_nothing_changed(taken):
    turns, works, orders = taken
    turns.run_iteration()
    works.pop()()
    turns.end_sync(None)
    orders.clear()
    turns.run_iteration()
    assert (turns.syncing, orders) == (False, ["seal", "release"])


def test_no_message_is_sent_after_a_failed_sync(taken):
    turns, _, orders = taken
    turns.run_iteration()
    with pytest.raises(DataError, match="journal"):
        turns.end_sync(OSError(5, "Input/output error"))
    with pytest.raises(DataError, match="journal"):
        turns.run_iteration()
    assert orders == ["seal"]
