"""`licraft demo --simulate`: simulated users queue for seats and survive the loss of the leader."""

import re
import signal
import subprocess
import sys
from collections import Counter
from datetime import timedelta
from itertools import islice

import pytest
from support.real.demo import run_demo
from support.real.processes import wait_for
from support.runner.dates import today

from licraft.cli.demo.users import (
    DEFAULT_SEED,
    choose_oversubscribed_feature,
    create_simulated_users,
)
from licraft.client import Client

TIMEOUT_S = 60.0


@pytest.fixture
def demo(tmp_path):
    with run_demo(tmp_path) as running:
        yield running


def long_running_users():
    """The names of the users who hold their first seats for longer than this test runs."""
    users = create_simulated_users({"cad": 100, "sim": 50, "render": 20})
    return [user.name for user in users if next(user.schedule(DEFAULT_SEED)).hold_s > 40]


@pytest.mark.soak
def test_a_report_of_exactly_one_simulated_week_has_a_recommendation(demo):
    _, urls, _ = demo
    days = [str(today() - timedelta(ago)) for ago in (7, 1)]
    words = ["report", "usage", "--server", urls[0], "--from", days[0], "--to", days[1]]
    report = subprocess.run(
        [sys.executable, "-m", "licraft", *words], capture_output=True, check=True
    )
    assert re.search(rb"render: .*(: buy |requests are too few)", report.stdout), report.stdout


@pytest.mark.soak
def test_users_queue_take_turns_and_keep_their_seats_when_the_leader_is_killed(demo):
    process, urls, read_output = demo
    with Client(urls) as client:

        def holders(feature=None):
            return {
                view.client.user: view for view in client.authorizations(feature).authorizations
            }

        def printed_leader_is_current():
            printed = re.findall(r"(\w+) is the leader; kill .*\n  (kill -9 \d+)\n", read_output())
            return bool(printed) and printed[-1][0] == client.pool().leader and printed[-1]

        wait_for(lambda: len(holders("render")) == 10, TIMEOUT_S, "render is full")
        wait_for(lambda: client.queue("render").waiting, TIMEOUT_S, "render has a queue")
        first_holders = set(holders("render"))
        assert client.checkout("cad").checkin()
        wait_for(lambda: set(holders("render")) - first_holders, TIMEOUT_S, "a new holder")

        leader, command = wait_for(printed_leader_is_current, TIMEOUT_S, "the kill command")
        before = holders()
        assert len({view.client.host for view in before.values()}) == len(before)
        # The other users may check in at any moment, which would look like a lost seat here.
        at_leader = {user for user in long_running_users() if before[user].server == leader}
        assert at_leader
        subprocess.run(command, shell=True, check=True)

        def have_failed_over():
            reported = re.findall(rf"(\w+)@ws\d+ failed over from {leader} to", read_output())
            moved = {user: view for user, view in holders().items() if view.server != leader}
            return at_leader <= set(reported) & set(moved) and moved

        after = wait_for(have_failed_over, TIMEOUT_S, "the leader's clients have failed over")
        for user in at_leader:
            assert after[user].granted_at == before[user].granted_at
            assert after[user].count == before[user].count
        wait_for(lambda: "needs all remaining" in read_output(), TIMEOUT_S, "a new leader")

    export = re.search(r"  export LICRAFT_SERVERS=.*", read_output())[0]
    suggested = re.findall(r"^  (\S*licraft .*)", read_output().replace("sleep 30", ""), re.M)
    assert len(suggested) == 3
    script = "\n".join([export, *suggested])
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "(with simulated usage)" in done.stdout

    process.send_signal(signal.SIGINT)
    assert process.wait(TIMEOUT_S) == 0
    assert not re.search(r"@ws\d+ (lost|could not)|Traceback|Warning", read_output())
    assert read_output().endswith("stopping the servers\n")


@pytest.mark.parametrize(
    "seats",
    [
        {"cad": 100, "sim": 50, "render": 20},
        {"cad": 1},
        {"cad": 3},
        {"cad": 2, "sim": 1},
        {"a": 10**6, "b": 999, "c": 19, "d": 40, "e": 70},
    ],
)
def test_only_one_feature_is_oversubscribed_and_never_the_first(seats):
    demand = Counter()
    for user in create_simulated_users(seats):
        demand[user.workload.feature] += user.workload.seats_per_user
    full = [feature for feature in seats if demand[feature] >= seats[feature]]
    assert full == ([choose_oversubscribed_feature(seats)] if len(seats) > 1 else [])
    assert next(iter(seats)) not in full


def test_the_seed_determines_the_schedule():
    ann, bob = create_simulated_users({"cad": 4})

    def sessions(user, seed):
        return list(islice(user.schedule(seed), 5))

    assert sessions(ann, 1) == sessions(ann, 1)
    assert sessions(ann, 1) not in (sessions(ann, 2), sessions(bob, 1))
