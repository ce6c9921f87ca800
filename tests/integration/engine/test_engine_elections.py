"""Elections among real servers on a network with failing links: avoided if possible, otherwise
fast.

A test sleeps only when the length of an outage matters; otherwise it waits for a condition. The
failover deadlines are tested in virtual time, in `tests/scenario/failover/test_deadlines.py`.
"""

import re
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from integration.helpers.relayed_pool import RelayedPool
from support.network.relays import Network
from support.real.processes import wait_for

from licraft.provisioning.pool_files import DEFAULT_SERVER_NAMES

pytestmark = pytest.mark.gate

LONG_S = 10.0
"""An outage of many election timeouts, of several leases, and longer than a ttl."""

FLAPS_S = 6.0


def running_pool(directory: Path) -> Iterator[RelayedPool]:
    """A pool that is ready and has committed something, until the generator is closed."""
    with Network(*DEFAULT_SERVER_NAMES[:3]) as network:
        made = RelayedPool(directory, network)
        try:
            made.start()
            made.wait_ready()
            made.commit_at(made.names[0])
            made.wait_alike()
            yield made
        finally:
            network.mend_all()
            # Shown beside a failure only.
            print(made.logs())
            made.close()


@pytest.fixture
def pool(tmp_path):
    yield from running_pool(tmp_path / "pool")


@pytest.fixture(scope="module")
def calm_pool(tmp_path_factory):
    """A pool shared by the tests that leave its state unchanged."""
    yield from running_pool(tmp_path_factory.mktemp("calm") / "pool")


def sustain_outage(pool: RelayedPool, length_s: float, *at: str):
    """Keep committing at the servers in `at` for the length of an outage."""
    over = time.monotonic() + length_s
    while time.monotonic() < over:
        for name in at:
            pool.commit_at(name)
        time.sleep(0.05)


def leader_seen_by(pool: RelayedPool, name: str) -> str | None:
    """Return the leader according to server `name`."""
    answer = pool.get(name, "/v1/pool")
    assert answer.status == 200
    return answer["leader"]


def server_state(pool: RelayedPool, name: str) -> str:
    """Return the state that a server reports for itself, which shows whether it may grant."""
    return str(pool.get(name, "/v1/pool")["state"])


def test_a_follower_that_was_cut_off_changes_neither_leader_nor_term(calm_pool):
    pool = calm_pool
    before = pool.wait_agreed()
    leader = pool.leader()
    lost, other = pool.followers()
    with pool.watched(leader, other) as watch:
        pool.network.isolate(lost)
        wait_for(lambda: server_state(pool, lost) == "no_quorum", 20, f"{lost} misses the leader")
        sustain_outage(pool, LONG_S, leader, other)
        alone = pool.view(lost)
        pool.network.mend_all()
        pool.wait_ready(lost)
        # A returning server's term spreads with its first responses to the leader.
        pool.commit_at(lost)
        assert pool.wait_agreed() == before
    assert alone is not None
    assert alone.term == before.term
    assert watch.all == {before}
    pool.wait_alike()


@pytest.mark.parametrize("direction", ["it hears nothing", "it is not heard"])
def test_follower_with_a_one_way_link_changes_neither_leader_nor_term(calm_pool, direction):
    pool = calm_pool
    before = pool.wait_agreed()
    leader = pool.leader()
    lost, other = pool.followers()
    with pool.watched(leader, other) as watch:
        if direction == "it hears nothing":
            pool.network.cut(leader, lost)
        else:
            pool.network.cut(lost, leader)
        wait_for(
            lambda: server_state(pool, lost) == "no_quorum", 20, f"{lost} cannot renew its lease"
        )
        # Several more election timeouts, and longer than the idle connection timeout.
        sustain_outage(pool, 3.0, leader, other)
        pool.network.mend_all()
        pool.wait_ready(lost)
        pool.commit_at(lost)
        assert pool.wait_agreed() == before
    assert watch.all == {before}
    pool.wait_alike()


@pytest.mark.parametrize("direction", ["both", "it is not heard", "it hears nothing"])
def test_a_leader_that_is_cut_off_steps_down_and_the_others_elect_one(pool, direction):
    before = pool.wait_agreed()
    leader, followers = pool.leader(), pool.followers()
    for follower in followers:
        if direction != "it hears nothing":
            pool.network.cut(leader, follower)
        if direction != "it is not heard":
            pool.network.cut(follower, leader)
    # It reports no leader, or the new leader if it has learned of the election.
    wait_for(lambda: leader_seen_by(pool, leader) != leader, 20, "it does not lead")
    after = pool.wait_agreed(*followers, after_term=before.term)
    assert after.leader in followers
    wait_for(lambda: server_state(pool, leader) == "no_quorum", 20, f"{leader} grants nothing")
    pool.commit_at(followers[1])

    with pool.watched(*followers) as watch:
        pool.network.mend_all()
        wait_for(lambda: pool.agreed() == after, 20, f"{leader} follows")
        pool.wait_ready(leader)
    assert watch.all == {after}
    pool.commit_at(leader)
    pool.wait_alike()


def test_resumed_leader_does_not_apply_its_uncommitted_entry(pool):
    before = pool.wait_agreed()
    leader, followers = pool.leader(), pool.followers()
    # An entry that no other server has, proposed before the leader detects its isolation.
    sequence = pool.get(leader, "/v1/license")["sequence"] + 1
    ghost = pool.license_text({"cad": 7777}, sequence=sequence)
    (code,) = re.findall(r"LIC1\.[\w.-]+", ghost)
    journal = pool.directory / "data" / leader / "journal"
    answers = []
    asked = threading.Thread(target=lambda: answers.append(pool.propose_license(leader, ghost)))
    pool.network.isolate(leader)
    asked.start()
    wait_for(lambda: code.encode() in journal.read_bytes(), 20, "it is in the leader's journal")
    pool.pause(leader)

    after = pool.wait_agreed(*followers, after_term=before.term)
    truth = pool.license_text({"cad": 55}, sequence=sequence)
    wait_for(
        lambda: pool.propose_license(followers[0], truth).status == 200, 20, "the others commit"
    )
    sustain_outage(pool, LONG_S)
    with pool.watched(*followers) as watch:
        # The messages that the old leader sent earlier now arrive too.
        pool.network.mend_all()
        pool.resume(leader)
        wait_for(lambda: pool.agreed() == after, 20, f"{leader} follows")
        pool.wait_ready(leader)
    asked.join(20)
    assert watch.all == {after}
    assert [answer.status for answer in answers] != [200]
    pool.wait_alike()
    assert {pool.get(name, "/v1/license")["text"] for name in pool.names} == {truth}
    assert pool.feature(leader)["entitled"] == 55


@pytest.mark.parametrize("how", ["killed", "stopped", "paused"])
def test_returning_follower_does_not_unseat_the_leader(calm_pool, how):
    pool = calm_pool
    before = pool.wait_agreed()
    leader = pool.leader()
    with pool.watched(leader) as watch:
        for lost in pool.followers()[: 1 if how == "paused" else 2]:
            if how == "paused":
                pool.pause(lost)
                # Longer than an election timeout and the idle connection timeout.
                sustain_outage(pool, 3.0, leader)
                pool.resume(lost)
            else:
                (pool.kill if how == "killed" else pool.stop)(lost)
                pool.commit_at(leader)
                pool.start(lost)
            pool.wait_ready(lost)
            pool.commit_at(lost)
            assert pool.wait_agreed() == before
    assert watch.all == {before}
    pool.wait_alike()


@pytest.mark.soak
@pytest.mark.parametrize("down_s", [0.2, 0.8])
def test_links_that_flap_do_not_raise_the_term(calm_pool, down_s):
    pool = calm_pool
    before = pool.wait_agreed()
    leader = pool.leader()
    lost, other = pool.followers()
    with pool.watched(leader, other) as watch:
        over = time.monotonic() + FLAPS_S
        while time.monotonic() < over:
            # Shorter and longer than an election timeout: the outage is the condition.
            pool.network.isolate(lost)
            sustain_outage(pool, down_s, leader)
            pool.network.mend_all()
            sustain_outage(pool, 0.3, other)
        pool.wait_ready(lost)
        pool.commit_at(lost)
        assert pool.wait_agreed() == before
    assert watch.all == {before}
    pool.wait_alike()
