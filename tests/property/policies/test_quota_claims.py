"""Under any checkouts, checkins and moves, no limit is exceeded and no reservation is violated."""

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from licraft.core.apply import apply
from licraft.core.counting.admission import find_shortage
from licraft.core.counting.proposed_claim import ProposedClaim
from licraft.core.log.commands import ClaimQuota, EndClaims, LogEntry, RecountClaims
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.rules.quota import move_claim, release_server_quota_claims
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import QuotaState
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient

SEATS = 10
TODAY = datetime(2026, 12, 23, tzinfo=UTC)
SERVERS = "alpha", "beta"
USERS = "ann", "bob", "carl", "dora"
POLICY = read_policy("""
number: 1
rules:
- limit: cad
  for: everyone
  each: 4
- limit: cad
  for: carl, dora
  together: 5
- reserve: cad
  for: ann
  seats: 2
- reserve: cad
  for: bob, carl
  seats: 3
""")
STEPS = st.lists(
    st.tuples(
        st.sampled_from(["take", "take", "take", "end", "move", "lose"]),
        st.sampled_from(SERVERS),
        st.sampled_from(USERS),
        st.integers(1, 3),
        st.integers(0, 30),
    ),
    max_size=60,
)


def pool() -> PoolState:
    state = PoolState(version=2, quotas=QuotaState(1))
    state.servers = {name: ServerState(name, "", "", 1, ServerStatus.UP) for name in SERVERS}
    state.table.features["cad"] = FeatureSeats("cad", SEATS, deployed=SEATS, free=SEATS)
    for serial, name in enumerate(SERVERS, start=1):
        note = RecountClaims(name, 0, (), complete=True)
        apply(state, serial, LogEntry(name, 1, 1, (note,)))
    return state


@given(STEPS)
def test_no_limit_is_exceeded_and_no_reservation_is_violated(steps):
    state, held = pool(), {}
    for index, (what, server, user, count, which) in enumerate(steps, start=10):
        id = list(held)[which % len(held)] if held else ""
        if what == "take":
            demand = POLICY.quota_demand("cad", PolicyClient(user), TODAY)
            parts = demand.keys, demand.limits, demand.reserved
            command = ClaimQuota(server, str(index), "cad", count, 1, *parts)
            (outcome,) = apply(state, index, LogEntry(server, 1, index, (command,))).outcomes
            if outcome.effect == "done":
                held[str(index)] = (user, count)
        elif what == "end" and id:
            (owner,) = state.quotas.claims[id].servers
            apply(state, index, LogEntry(owner, 1, index, (EndClaims(owner, (id,)),)))
            del held[id]
        elif what == "move" and id:
            (owner,) = state.quotas.claims[id].servers
            if owner != server:
                move_claim(state, state.table.features["cad"], id, held[id][1], owner, server)
        elif what == "lose":
            at = {id: right.servers for id, right in state.quotas.claims.items()}
            held = {id: each for id, each in held.items() if at[id] != (server,)}
            release_server_quota_claims(state, server, [])
        check(state, held)


def check(state: PoolState, held: dict[str, tuple[str, int]]):
    has = {user: sum(n for who, n in held.values() if who == user) for user in USERS}
    assert state.quotas.claims.keys() == held.keys()
    assert max(has.values()) <= 4
    assert has["carl"] + has["dora"] <= 5
    assert sum(has.values()) <= SEATS
    kept = {"ann": 2 - has["ann"], "bob": 3 - has["bob"] - has["carl"]}
    for user, seats in kept.items():
        if seats > 0 and has[user] + seats <= 4:
            demand = POLICY.quota_demand("cad", PolicyClient(user), TODAY)
            claim = ProposedClaim(
                "cad", seats, keys=demand.keys, limits=demand.limits, reserved=demand.reserved
            )
            assert find_shortage(state, claim) is None, (user, has)
