"""A snapshot is written by a faster JSON encoder than the one that every release reads it with."""

import pytest
from property.any_commands.walk import Walk

from licraft.core.codec import decode_state, encode_state
from licraft.core.pool.state import PoolState
from licraft.server.consensus.replicated_state import ReplicatedState


def through_a_snapshot(state: PoolState) -> PoolState:
    replicated = ReplicatedState()
    replicated.state = state
    return decode_state(replicated.snapshot())


@pytest.mark.parametrize("seed", range(4))
def test_a_snapshot_of_a_random_pool_loses_nothing(seed):
    walk = Walk(seed)
    for _ in range(6):
        walk.go(50)
        assert encode_state(through_a_snapshot(walk.state)) == encode_state(walk.state)


def test_values_that_json_encoders_treat_differently_survive_a_snapshot():
    text = "".join(map(chr, range(256))) + "\u2028\uffff\U0001f600"
    state = PoolState(text, lease_s=1e22, ttl_s=0.1 + 0.2, drift=1e-7, clock_s=10**299)
    assert through_a_snapshot(state) == state
