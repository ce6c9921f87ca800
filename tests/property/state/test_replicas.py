"""All servers that applied the same log have the same state, also from a snapshot."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.runner.profiles import examples
from support.state.strategies import histories

from licraft.core.apply import apply
from licraft.core.codec import decode_entry, decode_state, encode_entry, encode_state, state_digest
from licraft.core.log.events import AppliedEntry
from licraft.core.pool.state import PoolState
from licraft.core.pool.state_copy import copy_state
from licraft.core.state_version import LATEST_STATE_VERSION


@examples(0.5)
@given(histories(administered=True, sites=True))
def test_two_replicas_agree_at_every_index(log):
    """One applies the proposer's own objects, the other what came over the network.

    The objects are values: applying does not change them.
    """
    encoded = [encode_entry(entry, LATEST_STATE_VERSION) for entry in log]
    near, far = PoolState(), PoolState()
    for index, entry in enumerate(log, 1):
        seen = apply(near, index, entry)
        assert apply(far, index, decode_entry(encoded[index - 1])) == seen
        assert state_digest(near) == state_digest(far)
    assert [encode_entry(entry, LATEST_STATE_VERSION) for entry in log] == encoded


@pytest.mark.gate
@given(histories(administered=True, sites=True), st.data())
def test_a_snapshot_and_the_tail_are_the_whole_log(log, data):
    def follow(state: PoolState, start: int, end: int) -> list[AppliedEntry]:
        return [apply(state, i, log[i - 1]) for i in range(start + 1, end + 1)]

    cut = data.draw(st.integers(0, len(log)))
    whole, first = PoolState(), PoolState()
    seen = follow(whole, 0, len(log))
    follow(first, 0, cut)
    restored = decode_state(encode_state(first))
    assert follow(restored, cut, len(log)) == seen[cut:]
    assert state_digest(restored) == state_digest(whole)
    assert restored == whole


@examples(0.1)
@given(histories(administered=True, sites=True), st.data())
def test_entries_tried_on_a_copy_change_nothing(log, data):
    cut = data.draw(st.integers(0, len(log)))
    state, whole = PoolState(), PoolState()
    for index, entry in enumerate(log, 1):
        apply(whole, index, entry)
        if index <= cut:
            apply(state, index, entry)
    before, copied = encode_state(state), copy_state(state)
    for index, entry in enumerate(log[cut:], cut + 1):
        apply(copied, index, entry)
    assert encode_state(state) == before
    assert state_digest(copied) == state_digest(whole)
