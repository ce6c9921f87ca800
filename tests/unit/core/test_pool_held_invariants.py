"""The invariant check compares pool-held seats with each feature's total, in one pass."""

import pytest
from support.state.pools import CAD, licensed

from licraft.core.client_identity import ClientIdentity
from licraft.core.pool.invariants import check_invariants
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.pool_held_seats import HoldPurpose, PoolHeldSeats

ANN = ClientIdentity("c", "ann", "lap7", 1, "cad")


class Counted(dict):
    """A dictionary that counts how often it is iterated."""

    passes = 0

    def values(self):
        self.passes += 1
        return super().values()

    items = __iter__ = values


def kept_pool(features=1):
    """Return a pool in which three seats of each feature are pool-held, under two ids."""
    state = licensed(30).state
    names = [f"f{n}" for n in range(features)]
    for name in names:
        state.table.features[name] = FeatureSeats(name, 5, deployed=5, free=2, pool_held=3)
    state.pool_held = Counted(
        (f"{name}-{count}", PoolHeldSeats(HoldPurpose.OFFLINE, name, count, ANN, 1, 1))
        for name in names
        for count in (1, 2)
    )
    return state


@pytest.mark.parametrize("features", [1, 50])
def test_the_check_takes_one_pass_for_any_number_of_features(features):
    state = kept_pool(features)
    assert check_invariants(state) == []
    assert state.pool_held.passes == 1


def test_each_mismatch_is_reported():
    state = kept_pool(2)
    state.pool_held["f0-1"].count = 3
    state.table.features[CAD].free += 1
    state.table.features[CAD].pool_held -= 1
    del state.table.features["f1"]
    assert check_invariants(state) == [
        "cad: a negative part in [1, -1, 10, 10, 10]",
        "cad: -1 seats are kept, for 0",
        "f0: 3 seats are kept, for 5",
        "f1: 3 seats are kept, and there are none",
    ]


def test_written_off_seats_need_no_feature():
    state = kept_pool()
    for kept in state.pool_held.values():
        kept.written_off, kept.count = kept.count, 0
    del state.table.features["f0"]
    assert check_invariants(state) == []
