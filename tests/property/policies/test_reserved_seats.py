"""A reserved free seat goes only to the users for whom it is reserved, however many seats others
hold.

A reference model tracks how many seats each user has, while policies and seat counts change.
"""

from datetime import UTC, datetime

import pytest
from hypothesis import given
from hypothesis import strategies as st

from licraft.core.apply import apply
from licraft.core.log.commands import ClaimQuota, EndClaims, LogEntry, RecountClaims
from licraft.core.pool.state import PoolState, ServerState, ServerStatus
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.policies.policy import read_policy
from licraft.policies.subjects import PolicyClient

TODAY = datetime(2026, 12, 23, tzinfo=UTC)
GROUPS = "ann", "bob"
USERS = (*GROUPS, "carl", "dora")
OLDER = 2
"""The seats of an older version, which are no good for programs of a newer one."""
STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("take"), st.sampled_from(USERS), st.integers(1, 3)),
        st.tuples(st.just("end"), st.sampled_from(USERS), st.just(0)),
        st.tuples(st.just("license"), st.just(""), st.integers(0, 12)),
        st.tuples(st.just("policy"), st.integers(0, 8), st.integers(0, 8)),
    ),
    min_size=5,
    max_size=40,
)


class Pool:
    """A server with seats of one feature, perhaps for programs of a newer version."""

    def __init__(self, version, rules=3):
        """`rules` is the version of state that all servers of the pool know."""
        self.version = version
        self.state = PoolState(version=rules)
        self.state.servers = {"alpha": ServerState("alpha", "", "", 1, ServerStatus.UP)}
        self.state.table.features["cad"] = FeatureSeats("cad")
        self.held: list[tuple[str, str, int]] = []
        """An id, its user and his seats."""
        self.seats = 10
        self.reserved = dict.fromkeys(GROUPS, 0)
        self.install(0, 0)
        self.license(10)

    def commit(self, command):
        self.state.index += 1
        entry = LogEntry("alpha", 1, self.state.index, (command,))
        (outcome,) = apply(self.state, self.state.index, entry).outcomes
        return outcome.effect == "done"

    def license(self, seats):
        """Idle seats retire at once, the others when they come back."""
        self.seats = max(seats, self.used())
        older = OLDER if self.version else 0
        cad = self.state.table.features["cad"]
        cad.entitled = cad.deployed = cad.free = self.seats + older
        cad.versions = (("2024", older), ("2026", self.seats)) if self.version else ()

    def install(self, *seats):
        """A policy with these reservations; whoever has seats keeps them, and is counted."""
        self.reserved = dict(zip(GROUPS, seats, strict=True))
        version = f"  version: {self.version}\n" if self.version else ""
        rules = [
            f"- reserve: cad\n  for: {who}\n  seats: {count}\n{version}"
            for who, count in self.reserved.items()
        ]
        number = self.state.policy.number + 1
        self.policy = read_policy(f"number: {number}\nrules:\n{''.join(rules)}")
        assert not self.policy.errors
        self.state.quotas = self.state.quotas.copy_for_new_policy(number, 0)
        held = tuple((id, "cad", n, self.demand(who).keys) for id, who, n in self.held)
        assert self.commit(RecountClaims("alpha", 0, held, complete=True))

    def demand(self, user):
        return self.policy.quota_demand("cad", PolicyClient(user), TODAY)

    def used(self, user=""):
        return sum(count for _, who, count in self.held if user in ("", who))

    def take(self, user, count):
        """Check out with a quota claim. The claim is released if no seat is free."""
        id, demand = f"{user}-{self.state.index}", self.demand(user)
        newer = ()
        if self.version:
            found = self.policy.list_version_reservations("cad", TODAY)
            newer = tuple((key, seats) for _, key, seats in found)
        parts = demand.keys, demand.limits, demand.reserved, self.version, newer
        command = ClaimQuota("alpha", id, "cad", count, self.state.quotas.policy, *parts)
        granted = self.commit(command) and count <= self.seats - self.used()
        if granted:
            self.held.append((id, user, count))
        else:
            self.commit(EndClaims("alpha", (id,)))
        return granted

    def may_have(self, user, count):
        """The oracle: a user may have their own reserved seats, or seats that no reservation
        needs.
        """
        free, left, own = self.seats - self.used(), self.seats, {}
        for group, seats in self.reserved.items():
            own[group] = min(seats, left)
            left -= own[group]
        if count > free:
            return False
        if self.used(user) + count <= own.get(user, 0):
            return True
        idle = sum(max(0, own[group] - self.used(group)) for group in GROUPS if group != user)
        return free - count >= idle


@pytest.mark.parametrize("version", [None, "2026"])
@given(steps=STEPS)
def test_free_seats_go_to_those_who_have_a_reservation_and_others_get_the_rest(version, steps):
    pool = Pool(version)
    for what, one, other in steps:
        if what == "take":
            expected = pool.may_have(one, other)
            assert pool.take(one, other) is expected, (one, other, pool.held, pool.reserved)
        elif what == "end" and pool.used(one):
            ended = next(each for each in pool.held if each[1] == one)
            pool.held.remove(ended)
            pool.commit(EndClaims("alpha", (ended[0],)))
        elif what == "license":
            pool.license(other)
        elif what == "policy":
            pool.install(one, other)
        assert pool.used() <= pool.seats


@pytest.mark.parametrize(("rules", "granted"), [(2, False), (3, True)])
def test_while_a_server_of_the_second_release_runs_all_decide_as_it_does(rules, granted):
    pool = Pool(None, rules)
    assert pool.take("carl", 6)
    pool.install(6, 0)
    assert pool.take("ann", 1) is granted
