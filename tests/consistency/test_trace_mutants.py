"""Mutants of the queue, of versions and of idle seats, each with a short trace that kills it."""

import pytest
from support.runner.mutants import Mutant, assert_killed

from consistency import vocabulary as v
from consistency.driver import Driver, make_pool
from consistency.generator import Configuration
from consistency.model import Model
from consistency.run import SETTLE_S, Run
from consistency.vocabulary import Code, Rule
from licraft.core.counting import idle_seats
from licraft.core.rules import checkout_moves
from licraft.core.seats.allocation_table import FeatureSeats
from licraft.core.seats.quota import QuotaState
from licraft.server.checkout.acquisition.remote_seats import RemoteSeatBroker
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator
from licraft.server.checkout.quotas.missing_claims import MissingClaimFinder
from licraft.server.seats.grants import GrantManager
from licraft.server.seats.quota_waiters import QuotaWaiterRegistry
from licraft.server.seats.reusable_seat_offers import OfferDirectory
from licraft.server.seats.wait_queue import WaitQueue
from licraft.testing import run_virtual

ANN = v.Client("ann", "ws1")
BOB = v.Client("bob", "ws2")
CY = v.Client("cy", "ws2")

_create_waiter = WaitQueue.create_waiter
_list_groups = WaitEvaluator._sharing_and_linger_groups
_plan_all = WaitEvaluator.plan_all
_start_recovery = GrantManager.start_recovery


def backdate_bookings(self, id, client, reason, waited_s=0.0, since=0):
    return _create_waiter(self, id, client, reason, waited_s, since and 1)


async def skip_commit(self, attempt, group):
    return None


def omit_sharing_groups(self, plans):
    shared = {plan.share_group for _, plan in plans}
    return tuple(each for each in _list_groups(self, plans) if each[0] not in shared)


def keep_first_plans(self, attempt):
    """A request that needed no quota claim when it arrived is not admitted again."""
    first = vars(attempt).setdefault("first_plans", _plan_all(self, attempt))
    is_plain = isinstance(first, list) and all(plan.demand is None for _, plan in first)
    return first if is_plain else _plan_all(self, attempt)


def forget_claims(self, policy, index):
    return QuotaState(policy, index)


def skip_recount(self, versions):
    self.versions = versions


def recover_without_claims(self, renewed_s, ceilings):
    _start_recovery(self, renewed_s, ceilings)
    self.unconfirmed_claims.clear()


def count_idle_seats_rounding_up(unused, server):
    return max(0, unused.get(server, 0) - (sum(unused.values()) + 1) // 2)


def sell(seats, **terms):
    return v.InstallLicense(0, (Code("a", "cad", seats, **terms),))


def set_rules(*rules):
    return v.InstallPolicy(0, rules)


def take(at, id, client, seats=1, **more):
    return v.Checkout(at, id, client, {"cad": seats}, **more)


def wait(at, id, client, seats=1, **more):
    return take(at, id, client, seats, waits=True, **more)


ONE_EACH = set_rules(Rule("limit", "cad", each=1))
CONTESTED_QUOTA = (
    sell(6),
    ONE_EACH,
    take(0, "r1", ANN),
    wait(2, "r2", ANN),
    wait(1, "r3", ANN),
    wait(0, "r4", ANN),
    v.Checkin(0, "r1"),
)
NEW = Code("new", "cad", 1, version=2)
ONE_VERSION = v.InstallLicense(0, (NEW,))
TWO_VERSIONS = v.InstallLicense(0, (Code("old", "cad", 3, version=1), NEW))

CASES = [
    (
        Mutant(
            "a quota goes to whoever commits first",
            {(QuotaWaiterRegistry, "seats_ahead"): lambda self, quota, order, fits=None: 0},
        ),
        *CONTESTED_QUOTA,
    ),
    (
        Mutant(
            "servers do not publish who waits for a quota",
            {(QuotaWaiterRegistry, "build_publish_command"): lambda self, keys: None},
        ),
        *CONTESTED_QUOTA,
    ),
    (
        Mutant(
            "a waiting request misses a shared seat",
            {(WaitEvaluator, "_sharing_and_linger_groups"): omit_sharing_groups},
        ),
        sell(1, share=("user",)),
        take(0, "r1", BOB),
        wait(1, "r2", ANN),
        wait(1, "r3", CY),
        wait(1, "r4", ANN),
        v.Checkin(0, "r1"),
    ),
    (
        Mutant(
            "sharing depends on the server",
            {(OfferDirectory, "peer_offers"): lambda self, group: []},
        ),
        sell(3, share=("user",)),
        take(0, "r1", ANN),
        take(1, "r2", ANN),
    ),
    (
        Mutant(
            "a shared seat is granted before its offer is committed",
            {(RemoteSeatBroker, "commit_offer"): skip_commit},
        ),
        sell(3, share=("user",)),
        take(0, "r1", ANN, proof=v.VENDOR),
        take(1, "r2", ANN, proof=v.VENDOR),
    ),
    (
        Mutant("a booking overtakes", {(WaitQueue, "create_waiter"): backdate_bookings}),
        sell(1),
        take(0, "r1", ANN),
        wait(1, "r2", BOB),
        v.BookInAdvance(0, "job", CY, {"cad": 1}, waits=True, hours=10),
        v.SetClockForward(0, 8),
        v.Checkin(0, "r1"),
    ),
    (
        Mutant(
            "a new policy is not applied to the queue",
            {(WaitQueue, "reevaluate_all"): lambda self: None},
        ),
        sell(1),
        take(0, "r1", ANN),
        wait(1, "r2", BOB),
        wait(1, "r3", CY),
        set_rules(Rule("priority", "cad", ("cy",), place=5)),
        v.Checkin(0, "r1"),
    ),
    (
        Mutant(
            "a new policy does not count booked seats",
            {(MissingClaimFinder, "_find_for_pool_held"): lambda self, id: None},
        ),
        sell(3),
        v.Book(0, "job", ANN, {"cad": 1}, hours=10),
        ONE_EACH,
        take(1, "r1", ANN),
    ),
    (
        Mutant(
            "a new policy forgets versions", {(QuotaState, "copy_for_new_policy"): forget_claims}
        ),
        TWO_VERSIONS,
        take(0, "r1", ANN, version=2),
        ONE_EACH,
        take(1, "r2", BOB, version=2),
    ),
    (
        Mutant(
            "a checkout moves without its claim",
            {(checkout_moves, "move_claim"): lambda state, seats, id, count, issuer, server: None},
        ),
        TWO_VERSIONS,
        take(2, "r1", ANN, version=2),
        v.Failover(2),
        take(1, "r2", BOB, version=2),
    ),
    (
        Mutant(
            "a claim ends with the first of two checkouts",
            {
                (QuotaState, "remove_server_from_claim"): lambda self, id, server: (
                    self.remove_claim(id)
                )
            },
        ),
        TWO_VERSIONS,
        take(2, "r1", ANN, version=2),
        v.Retry(1, "r1"),
        v.Drain(2),
        take(1, "r2", BOB, version=2),
    ),
    (
        Mutant(
            "holders are not counted when an older version is added",
            {(FeatureSeats, "set_licensed_versions"): skip_recount},
        ),
        ONE_VERSION,
        take(0, "r1", ANN, version=2),
        TWO_VERSIONS,
        take(1, "r2", BOB, version=2),
    ),
    (
        Mutant(
            "a waiting request gets the seat of an added older version",
            {(WaitEvaluator, "plan_all"): keep_first_plans},
        ),
        ONE_VERSION,
        take(0, "r1", ANN, version=2),
        wait(1, "r2", BOB, version=2),
        TWO_VERSIONS,
    ),
    (
        Mutant(
            "a server keeps half of the unused seats, rounded up",
            {(idle_seats, "count_idle_seats"): count_idle_seats_rounding_up},
            killed_by="too many idle seats",
        ),
        sell(5),
        take(0, "r1", ANN, 5),
        v.Checkin(0, "r1"),
        v.Sleep(0, v.QUIET_S),
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("case", CASES, ids=lambda case: case[0].name)
def test_a_trace_kills_its_mutant(case):
    mutant, *operations = case
    configuration = Configuration(0, 3, tuple(operations))
    assert_killed(mutant, lambda: Run(configuration).play())


async def request_while_a_ledger_is_lost():
    """A `Run` cannot play this, because its heartbeats would restore the ledger at once."""
    async with make_pool(3, seed=0) as pool:
        driver = Driver(pool)
        model = Model()

        async def perform(operation):
            start_s = pool.now()
            result = await driver.perform(operation)
            await pool.advance(SETTLE_S)
            model.step(operation, result, driver.events, start_s, pool.now())
            driver.events.clear()

        await perform(TWO_VERSIONS)
        await perform(take(2, "r1", ANN, version=2))
        pool.crash("gamma")
        (pool.data_dir("gamma") / "record.log").unlink()
        pool.start("gamma")
        await pool.advance(v.TTL_S / 2)
        await perform(take(1, "r2", BOB, version=2))


@pytest.mark.mutant
def test_claims_that_end_with_a_lost_ledger_are_caught():
    mutant = Mutant(
        "claims end with a lost ledger",
        {(GrantManager, "start_recovery"): recover_without_claims},
        killed_by="granted despite terms",
    )
    assert_killed(mutant, lambda: run_virtual(request_while_a_ledger_is_lost()))
