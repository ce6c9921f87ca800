"""A fixed part of the table passes, reaches every known cause, and fails without any one fix.

`make soak` plays the whole table and the mutants.
"""

import asyncio
from functools import partial

import pytest
from support.runner.mutants import Mutant, assert_killed

from failover import mutants
from failover.causes import CAUSES, find_cause, list_problems
from failover.duplicates import LIMIT_S
from failover.sockets import Link
from failover.stories import Story
from failover.table import Run, play
from failover.variants import VARIANTS
from failover.world import App, World

pytestmark = pytest.mark.gate

DIRECT, SERVICE = ("direct",), ("service",)

FIXES = [
    (mutants.NO_WATCH, Run("plain", "freeze-follower", paths=DIRECT, rows=("waiter",))),
    (mutants.NEW_ID, Run("plain", "cut_clients-follower", paths=DIRECT, rows=("waiter",))),
    (mutants.ONE_CONNECTION, Run("plain", "kill-follower", paths=SERVICE, rows=("newcomer",))),
    (mutants.SKIPS_DRAINED, Run("plain", "freeze-last_ready", paths=DIRECT)),
    (mutants.NEVER_READY, Run("plain", "freeze-last_ready", paths=SERVICE)),
    (mutants.ONE_CHECKIN, Run("plain", "single-address", paths=DIRECT, rows=("waiter",))),
    (mutants.NO_REPORT, Run("own_id", "short_stall", rows=("newcomer", "woken"))),
]
RUNS_BY_CAUSE = {
    "F": (Run("plain", "power-all", "long", DIRECT), 0),
    "G": (Run("plain", "license_in_recovery", paths=DIRECT, rows=("newcomer-wait",)), 0),
    "H": (Run("plain", "freeze-leader"), 0),
    "I": (Run("plain", "freeze-two_of_five", "after"), 2),
    "J": (Run("plain", "power-all", paths=SERVICE, rows=("newcomer",)), 0),
}
"""A run and a seed that show each cause. If timing changes, I and J may need another seed."""


def check(run, seed=0):
    result = play(run, seed)
    problems = list_problems(result)
    assert result.cells
    assert not problems, "\n".join(problems)
    return result


@pytest.mark.mutant
@pytest.mark.parametrize(("mutant", "run"), FIXES, ids=[mutant.name for mutant, _ in FIXES])
def test_a_cell_fails_without_each_fix(mutant, run):
    assert_killed(mutant, partial(check, run))


@pytest.mark.parametrize("cause", CAUSES)
def test_each_known_cause_still_occurs_within_its_bound(cause):
    cells = check(*RUNS_BY_CAUSE[cause]).cells
    assert cause in {find_cause(cell) for cell in cells if cell.verdict != "ok"}


@pytest.mark.sweep(5)  # Each variant and each fault.
@pytest.mark.parametrize("fault", ["freeze-follower", "kill-follower", "address"])
@pytest.mark.parametrize("variant", [name for name in VARIANTS if name != "plain"])
def test_each_variant_fails_over_in_time(variant, fault):
    rows = ("holder", "newcomer", "waiter")
    cells = check(Run(variant, fault, paths=DIRECT, rows=rows)).cells
    assert {cell.row: cell.verdict for cell in cells} == dict.fromkeys(rows, "ok")


@pytest.mark.parametrize(
    ("run", "seed"),
    [
        (Run("plain", "kill-leader"), 0),
        (Run("plain", "unplug-follower"), 0),
        (Run("plain", "rolling_restart"), 0),
        (Run("plain", "address"), 0),
        # A load balancer loses a server that the pool still sees. Waiters and checkins must retry.
        (Run("plain", "cut_clients-leader"), 0),
        (Run("plain", "sleep"), 0),
        # Two handshakes in a row reach the frozen pod.
        (Run("https", "freeze-leader"), 1),
        # A paused application must pass both frozen servers.
        (Run("plain", "freeze-two_of_five", "after"), 6),
    ],
    ids=str,
)
def test_every_path_fails_over_in_time(run, seed):
    check(run, seed)


@pytest.mark.parametrize("variant", ["site", "own_id"])
def test_the_duplicates_of_a_stalled_server_end_in_time(variant):
    assert any(cell.duplicates for cell in check(Run(variant, "short_stall")).cells)


def test_a_duplicate_that_is_kept_alive_fails_the_run():
    checkout = App.checkout

    async def check_out_twice(self, feature, wait=0.0, grace=0.0):
        if feature == "free":
            self.surplus = await self.clients[0].checkout(feature)
        await checkout(self, feature, wait, grace)

    mutant = Mutant("two seats", {(App, "checkout"): check_out_twice}, killed_by="duplicate")
    assert_killed(mutant, partial(check, Run("plain", "none", paths=DIRECT, rows=("woken",))))


@pytest.mark.parametrize("mover", [0, 1])
@pytest.mark.parametrize("has_surplus", [False, True])
def test_a_shared_seat_that_one_client_has_moved_counts_once(mover, has_surplus, monkeypatch):
    """Its new server keeps it after both checkins, since it may have clients yet to return."""

    async def fail_over_and_check_in(story):
        world = story.world
        await world.install({"cad": 9, "sim": 9}, ())
        app = world.start_app("direct", 1, is_pinned=True)
        await app.checkout("cad", wait=30)
        await app.clients[1 - mover]._checkout_manager.stop_heartbeats()
        await world.kill(home := app.server)
        await world.pool.until(lambda: app.seats[mover].server != home)
        assert app.seats[1 - mover].server == home
        await app.close()
        if has_surplus:
            app.add_client(world.list_urls("direct", 0, is_pinned=False))
            app.surplus = await app.clients[-1].checkout("sim", wait=30)
        await asyncio.sleep(2 * LIMIT_S)
        assert world.pool.server(app.seats[mover].server).grants.ledger.get(app.seats[0].id)
        return []

    monkeypatch.setattr(Story, "play", fail_over_and_check_in)
    result = play(Run("shared", "kill-follower", paths=DIRECT), 0)
    assert len(list_problems(result)) == has_surplus


def test_a_waiter_leaves_a_server_that_its_proxy_cannot_reach(monkeypatch):
    """The proxy accepts every connection and acknowledges every packet."""

    async def connect_to_proxy(self, name, client, within_s):
        return Link(self, client, self.processes[name])

    def add_proxied_client(self, urls):
        add_client(self, urls)
        self.clients[-1]._transport.has_proxy = True

    add_client = App.add_client
    monkeypatch.setattr(World, "connect_to_server", connect_to_proxy)
    monkeypatch.setattr(Link, "is_unacked", property(lambda _: False, lambda *_: None), False)
    run = Run("plain", "cut_clients-follower", paths=DIRECT, rows=("waiter",))
    assert [cell.verdict for cell in play(run, 0).cells] == ["slow"]
    monkeypatch.setattr(App, "add_client", add_proxied_client)
    check(run)


def test_a_seed_repeats_its_run():
    run = Run("plain", "freeze-leader", paths=SERVICE, rows=("newcomer", "waiter"))
    assert play(run, 1) == play(run, 1) != play(run, 2)
