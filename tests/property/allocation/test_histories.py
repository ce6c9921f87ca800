"""`apply` on histories that correct servers would never write, compared with a reference model.

`table_machine` simulates servers that decide from their ledgers. Here servers lend seats that
they do not have and adopt checkouts that never existed, and any entry may be repeated at any
position.
"""

import pytest
from hypothesis import given
from seat_model import FREE, SeatModel
from support.runner.profiles import examples
from support.state.pools import ALPHA, BETA, CAD, FEATURES, GAMMA, licensed
from support.state.strategies import histories

from licraft.core.apply import apply
from licraft.core.client_identity import ClientIdentity
from licraft.core.codec import encode_state
from licraft.core.log.commands import Adopt, Audited, HandOver
from licraft.core.pool.audit import AuditTail
from licraft.core.pool.invariants import check_invariants
from licraft.core.pool.state import PoolState


def seats_of(state: PoolState, feature: str) -> dict[str, int]:
    pool = state.table.features[feature]
    parts = {FREE: pool.free, **pool.allocations}
    return {holder: count for holder, count in parts.items() if count}


def state_bytes(state: PoolState, *, audit: bool = True) -> bytes:
    """The state without the index, which every entry changes."""
    kept = state.index, state.audit
    state.index = 0
    if not audit:
        state.audit = AuditTail()
    data = encode_state(state)
    state.index, state.audit = kept
    return data


@pytest.mark.parametrize("has_returned", [False, True])
def test_the_model_agrees_on_an_adoption_after_a_handover(has_returned):
    pool = licensed(30)
    checkout = ("A", CAD, 3, ClientIdentity("c", "ann", "ws1", 7, "cad"))
    pool.ask(GAMMA, HandOver(*checkout, GAMMA, BETA, 1))
    if has_returned:
        pool.ask(BETA, HandOver(*checkout, BETA, GAMMA, 1))
    pool.up(GAMMA)
    pool.down(GAMMA)
    pool.ask(ALPHA, Adopt(*checkout, GAMMA, pool.state.index, ALPHA))
    compare_with_model(pool.log)


@given(histories())
def test_the_seats_are_where_the_model_has_them(log):
    compare_with_model(log)


def compare_with_model(log):
    state, model = PoolState(), SeatModel()
    for index, entry in enumerate(log, 1):
        apply(state, index, entry)
        model.apply(index, entry)
        assert check_invariants(state) == []
        assert set(state.table.features) == set(model.seats)
        for feature in model.seats:
            pool = state.table.features[feature]
            assert seats_of(state, feature) == model.placed(feature)
            assert pool.desired_seats_in_service == model.goal[feature]
            assert {b.server: (b.id, b.wanted_seats, b.need) for b in pool.pending.values()} == {
                name: (w.id, w.want, w.need) for name, w in model.wishes[feature].items()
            }


@given(histories())
def test_seats_are_conserved(log):
    """`deployed` grows only to the goal, falls only while there are too many, else stays."""
    state = PoolState()
    for index, entry in enumerate(log, 1):
        before = {f: state.table.features[f].deployed for f in state.table.features}
        apply(state, index, entry)
        for feature in FEATURES:
            had = before.get(feature, 0)
            pool = state.table.features.get(feature)
            has, goal = (pool.deployed, pool.desired_seats_in_service) if pool else (0, 0)
            assert has in (had, goal) or goal < has < had
            assert pool is None or sum(seats_of(state, feature).values()) == has


@pytest.mark.gate
@given(histories(administered=True))
def test_whatever_administrators_decide_the_state_is_sound(log):
    """Every administrative command is reported exactly once, whether or not it took effect, and
    nothing else is reported.
    """
    state = PoolState()
    for index, entry in enumerate(log, 1):
        told = state.audit.count
        server = state.servers.get(entry.server)
        before = server.requests if server else 0
        apply(state, index, entry)
        assert check_invariants(state) == []
        assert all(
            pool.deployed >= pool.desired_seats_in_service for pool in state.table.features.values()
        )
        counts = not entry.serial or (server is not None and server.requests > before)
        decided = sum(isinstance(command, Audited) for command in entry.commands)
        assert state.audit.count == told + (decided if counts else 0)


@pytest.mark.gate
@given(histories())
def test_no_free_seat_lies_idle_while_a_request_waits_for_it(log):
    state = PoolState()
    for index, entry in enumerate(log, 1):
        apply(state, index, entry)
        for pool in state.table.features.values():
            open_seats = pool.free + sum(
                pool.allocations.get(s, 0) for s in state.reclaimable_servers()
            )
            waiting = [b for b in pool.pending.values() if b.reason == "request" or b.leader_gave]
            assert not (open_seats and waiting)


@examples(0.5)
@given(histories(max_steps=40, administered=True))
def test_a_repeated_sequenced_entry_takes_effect_once(log):
    state = PoolState()
    for index, entry in enumerate(log, 1):
        apply(state, index, entry)
        before = state_bytes(state)
        for earlier in log[:index]:
            if earlier.serial:
                assert apply(state, index, earlier).events == ()
                assert state_bytes(state) == before


@examples(0.5)
@given(histories(max_steps=40, administered=True))
def test_an_unsequenced_entry_twice_at_once_is_the_same_as_once(log):
    """The audit log is the exception: it records both commits."""
    state = PoolState()
    for index, entry in enumerate(log, 1):
        apply(state, index, entry)
        before = state_bytes(state, audit=False)
        apply(state, index, entry)
        assert state_bytes(state, audit=False) == before
