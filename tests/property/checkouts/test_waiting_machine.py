"""Clients with different queue priorities and seat counts wait at servers that occasionally crash.

Real servers run in virtual time. When a request is granted, no request ahead of it may still be
waiting. When all seats have been checked in, no request may be left.
"""

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule
from support.runner.mutants import Mutant, assert_killed_by_machine
from support.runner.profiles import examples
from support.state.pools import NAMES
from support.virtual.waiting_clients import WaitingClient, WaitingClients

from licraft.core.rules import pool_clock
from licraft.schema.checkouts import Authorization, CheckoutRequest
from licraft.schema.policies import PolicyRequest
from licraft.server.seats import wait_queue
from licraft.server.seats.lender import Lender
from licraft.testing import InProcessPool
from licraft.testing.loop import VirtualLoop

SEATS = 6
PLACES = {"boss": 5, "ann": 100, "student": 900}
RULES = [f"- priority: cad\n  for: {user}\n  place: {place}\n" for user, place in PLACES.items()]
POLICY = "number: 1\nrules:\n" + "".join(RULES)
SETTLED_S = 2.0
"""A request that arrived at a server more recently than this may not be known to all servers."""
SAME_S = 3.5
"""A request that arrives within this time may overtake a request that has changed servers."""

servers = st.sampled_from(NAMES[:3])


class OrderMachine(RuleBasedStateMachine):
    """Three servers, all of whose seats are in use, and a crowd that waits for them."""

    def __init__(self):
        super().__init__()
        self.loop = VirtualLoop()
        self.pool = InProcessPool(3, threshold=1.0, ttl_s=1e6, tick_s=0.1)
        self.crowd = WaitingClients(self.pool)
        self.taken: list[Authorization] = []
        self.judged = 0
        self.loop.run_until_complete(self.begin())

    async def begin(self):
        await self.pool.__aenter__()
        await self.pool.install({"cad": SEATS})
        await self.pool.server("alpha").admin.change_handlers.install_policy(PolicyRequest(POLICY))
        await self.pool.advance(1.0)
        for number in range(SEATS):
            _, seat = await self.pool.checkout(NAMES[number % 3], CheckoutRequest("cad"))
            assert isinstance(seat, Authorization)
            self.taken.append(seat)

    def teardown(self):
        async def end():
            try:
                await self.everybody_is_served()
            finally:
                await self.crowd.stop()
                await self.pool.__aexit__(None, None, None)

        try:
            self.loop.run_until_complete(end())
        finally:
            self.loop.close()
            # An exception in a callback is the cause of whatever else has failed.
            if self.loop.faults:
                raise self.loop.faults[0]

    def turn(self, waiter: WaitingClient) -> tuple[int, float]:
        return PLACES[waiter.user], waiter.began_s

    async def pass_time(self, seconds: float):
        """Let time pass, and look at each grant when it has just been made."""
        end_s = self.pool.now() + seconds
        while self.pool.now() < end_s:
            await self.pool.advance(0.05)
            for name in self.crowd.served[self.judged :]:
                served = self.crowd.waiters[name]
                self.judged += 1
                assert served.seat is not None
                self.taken.append(served.seat)
                for other in self.crowd.waiters.values():
                    if other.seat is None and self.waits_steadily(other):
                        place, began_s = self.turn(other)
                        assert (place, began_s + SAME_S) > self.turn(served), (other, served)

    def waits_steadily(self, waiter: WaitingClient) -> bool:
        there = any(
            request.client[0] == f"c-{waiter.name}"
            for name in self.pool.running
            for request in self.pool.server(name).grants.queue("cad").waiters
        )
        return there and self.pool.now() - waiter.there_s > SETTLED_S

    async def everybody_is_served(self):
        for _ in range(len(self.crowd.waiters) + len(self.taken) + 1):
            await self.return_seats(len(self.taken))
            await self.pass_time(8.0)
        assert [w for w in self.crowd.waiters.values() if w.seat is None] == []

    async def return_seats(self, count: int):
        """Give seats back to the servers that have them, if these run."""
        for seat in self.taken[:count]:
            if seat.server in self.pool.running:
                await self.pool.checkin(seat.server, seat.token)
                self.taken.remove(seat)

    @precondition(lambda self: len(self.crowd.waiters) < 12)
    @rule(at=servers, next=servers, count=st.integers(1, 4), user=st.sampled_from(list(PLACES)))
    def comes(self, at, next, count, user):
        name = f"{len(self.crowd.waiters)}"

        async def join():
            await self.crowd.join(name, at, next, count=count, user=user, after_s=0.0)
            await self.pass_time(2.0)

        self.loop.run_until_complete(join())

    @precondition(lambda self: self.taken)
    @rule(which=st.integers(0, 9), pause_s=st.sampled_from([0.0, 0.3, 3.0]))
    def gives_back(self, which, pause_s):
        async def give():
            self.taken.append(self.taken.pop(which % len(self.taken)))
            self.taken.reverse()
            await self.return_seats(1)
            await self.pass_time(pause_s)

        self.loop.run_until_complete(give())

    @rule(seconds=st.sampled_from([1.0, 15.0, 39.0]))
    def time_passes(self, seconds):
        self.loop.run_until_complete(self.pass_time(seconds))

    @rule(name=servers, away_s=st.sampled_from([0.2, 2.0, 8.0]))
    def is_lost(self, name, away_s):
        """A server is killed, and comes back."""

        async def lose():
            self.pool.crash(name)
            await self.pass_time(away_s)
            self.pool.start(name)
            await self.pass_time(6.0)

        self.loop.run_until_complete(lose())


TestOrder = pytest.mark.gate(OrderMachine.TestCase)
TestOrder.settings = examples(0.2, steps=25)


@pytest.mark.gate
def test_seats_that_a_crashed_server_had_collected_go_to_no_later_request():
    machine = OrderMachine()
    try:
        machine.comes("alpha", "alpha", 2, "boss")
        machine.comes("alpha", "gamma", 1, "ann")
        machine.comes("gamma", "beta", 2, "boss")
        machine.gives_back(0, 3.0)
        machine.is_lost("alpha", 8.0)
        assert machine.crowd.served == []
    finally:
        machine.teardown()


MUTANTS = [
    Mutant(
        "places do not count",
        {(wait_queue, "make_queue_key"): lambda priority, index: index},
        first_seed=4,
    ),
    Mutant(
        "a server does not know the past after a restart",
        {(pool_clock, "record_log_index_timestamp"): lambda state: None},
        first_seed=4,
    ),
    Mutant(
        "a server keeps for its own queue what is due elsewhere",
        {(Lender, "release_owed_seats"): lambda lender, queue: False},
        first_seed=4,
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, OrderMachine)
