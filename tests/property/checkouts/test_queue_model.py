"""Random licenses, policies and requests on real servers, compared with `queue_model`.

After each step the pool settles. Then no grantable request may be waiting, the grants must follow
the documented order, and every server must list the same requests with correct reasons.
"""

import asyncio
import random
from dataclasses import replace
from unittest.mock import patch

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from queue_model import Model, Request, Rules, Seat, tally
from support.runner.mutants import Mutant, assert_killed_by_a_seed
from support.runner.profiles import examples

from licraft.policies.policy import read_policy
from licraft.schema.bookings import BookingRequest
from licraft.schema.checkouts import Authorization, CheckoutRequest, ClientInfo
from licraft.schema.policies import PolicyRequest
from licraft.schema.problems import Problem
from licraft.server.admin.queue import pool_queue
from licraft.server.checkout.acquisition.wait_evaluator import WaitEvaluator
from licraft.server.seats.wait_history import WaitHistory
from licraft.testing import InProcessPool, run_virtual
from licraft.util.clock import format_timestamp

USERS = ("ann", "bob", "eve", "joe")
STEPS = 25
REST_S = 2.5
UNLIMITED = 1000


def policy_text(number: int, rules: Rules) -> str:
    lines = [
        rules.each and f"- {{limit: cad, for: everyone, each: {rules.each}}}",
        rules.together and f"- {{limit: cad, for: group team, together: {rules.together}}}",
        rules.reserved
        and "- {{reserve: cad, for: {}, seats: {}, lend: {}}}".format(*rules.reserved, rules.lends),
        rules.preferred and f"- {{priority: cad, for: {rules.preferred}, place: 5}}",
        rules.closed_to and f"- {{deny: cad, for: {rules.closed_to}, hours: 11:00-14:00}}",
        rules.overtakes and "- {overtake: cad, for: everyone, seats: 1}",
        rules.lingers_for and f"- {{linger: cad, for: {rules.lingers_for}, time: 2h}}",
    ]
    text = "\n".join(line for line in lines if line) or "  []"
    return f"number: {number}\ngroups:\n  team: ann, bob\nrules:\n{text}\n"


class Run:
    """One pool and its model."""

    def __init__(self, seed: int):
        self.chance = chance = random.Random(seed)
        servers = chance.choice((1, 3, 3))
        self.pool = InProcessPool(servers, seed=seed, ttl_s=3600.0, tick_s=0.1)
        lingers_for = chance.choice(("", "", "ann"))
        per_seat = chance.choice((1, 1, 2, UNLIMITED))
        self.model = Model(chance.randint(2, 4), per_seat, self.some_rules(lingers_for))
        self.asked: dict[int, asyncio.Future] = {}
        self.held: dict[int, Authorization] = {}
        self.impatient: list[Request] = []
        self.numbers = iter(range(1, 10_000))
        self.history = [f"seed {seed}, {servers} servers: {self.model}"]

    def some_rules(self, lingers_for: str) -> Rules:
        pick = self.chance.choice
        rules = Rules(
            each=pick((None, None, 1, 2)),
            together=pick((None, None, 1, 2)),
            reserved=pick((None, (pick(USERS), 1))),
            lends=pick((False, False, True)),
            preferred=pick(("", pick(USERS))),
            closed_to=pick(("", "", "joe")),
            lingers_for=lingers_for,
        )
        # A request overtakes only for the seats of its own server.
        may_overtake = len(self.pool.names) == 1 and not (rules.each or rules.together)
        return replace(rules, overtakes=may_overtake and pick((False, True)))

    async def run(self):
        async with self.pool:
            try:
                await self.install_license()
                await self.install_policy()
                await self.pool.advance(REST_S)
                await self.play()
            finally:
                for asking in self.asked.values():
                    asking.cancel()

    async def play(self):
        for _ in range(STEPS):
            await self.perform(self.some_action()())

    def some_action(self):
        model, is_short = self.model, len(self.model.waiting) < 7
        actions = [self.new_policy, self.more_seats] if self.chance.random() < 0.3 else []
        actions += [self.wait] * 6 * is_short + [self.ask_at_once] * 2 + [self.book] * is_short
        actions += ([self.check_in] * 5 + [self.heartbeat]) * any(s.programs for s in model.seats)
        actions += [self.give_up, self.put_first] * bool(self.waiting_programs())
        return self.chance.choice(actions)

    async def perform(self, action):
        were_limited = self.model.limited()
        self.history.append(await action)
        await self.pool.advance(REST_S)
        self.compare_grants(were_limited)
        await self.compare_views()

    # -- actions ----------------------------------------------------------------------------

    def server(self) -> str:
        return self.chance.choice(self.pool.names)

    def waiting_programs(self) -> list[Request]:
        return [request for request in self.model.waiting if not request.is_booking]

    def some_request(self) -> Request:
        user = self.chance.choice(USERS)
        count = 1 if user == self.model.rules.lingers_for else self.chance.choice((1, 1, 1, 2))
        return Request(next(self.numbers), user, count)

    def send(self, request: Request, wait_s: float) -> str:
        client, at = (
            ClientInfo(f"c{request.number}", request.user, "ws1", request.number),
            self.server(),
        )
        asked = CheckoutRequest("cad", request.count, wait_s, client=client)
        self.asked[request.number] = asyncio.ensure_future(self.pool.checkout(at, asked))
        self.model.waiting.append(request)
        return f"{request} at {at}"

    async def wait(self, request: Request | None = None):
        return "waits: " + self.send(request or self.some_request(), 3000.0)

    async def ask_at_once(self):
        """Programs that may share a seat arrive together, and do not wait."""
        request = self.some_request()
        more = self.chance.randint(0, 3) if self.model.per_seat == UNLIMITED else 0
        self.impatient = [
            request,
            *(replace(request, number=next(self.numbers)) for _ in range(more)),
        ]
        return f"ask at once: {[self.send(each, 0.0) for each in self.impatient]}"

    async def book(self):
        request = replace(self.some_request(), is_booking=True)
        if request.user in (self.model.rules.lingers_for, "joe"):
            return "nothing"
        server, client = (
            self.pool.server(self.server()),
            ClientInfo("", request.user, "ws1", request.number),
        )
        begins = format_timestamp(server.state.time_s + 2)
        job = BookingRequest(
            f"j{request.number}", {"cad": request.count}, begins=begins, client=client
        )
        status, answer = await server.book(job)
        assert status == 201, answer
        self.model.waiting.append(request)
        await self.pool.advance(3.0)
        return f"books: {request}"

    async def check_in(self):
        number = self.chance.choice(sorted(n for seat in self.model.seats for n in seat.programs))
        at = self.server()
        if number in self.held:
            await self.pool.checkin(at, self.held.pop(number).token)
        else:
            assert await self.pool.server(at).clients.bookings.end(f"j{number}") is None
        self.model.check_in(number)
        return f"checks in: {number} at {at}"

    async def heartbeat(self):
        """A load balancer sends a heartbeat to any server."""
        if not self.held:
            return "nothing"
        number, at = self.chance.choice(sorted(self.held)), self.server()
        (result,) = await self.pool.heartbeat(at, self.held[number].token)
        assert result.ttl, (result, self.history)
        self.held[number].token = result.token or self.held[number].token
        return f"heartbeat: {number} at {at}"

    async def give_up(self):
        request = self.chance.choice(self.waiting_programs())
        self.asked.pop(request.number).cancel()
        self.model.waiting.remove(request)
        return f"gives up: {request.number}"

    async def put_first(self):
        request = self.chance.choice(self.waiting_programs())
        assert (
            await self.pool.server(self.server()).admin.queue.move_to_front(f"c{request.number}")
            is None
        )
        request.moved = 1 + max(each.moved for each in self.model.waiting)
        return f"is put first: {request.number}"

    async def more_seats(self):
        self.model.licensed += self.chance.randint(1, 2)
        await self.install_license()
        return f"licensed: {self.model.licensed}"

    async def new_policy(self, rules: Rules | None = None):
        self.model.rules = rules or self.some_rules(self.model.rules.lingers_for)
        await self.install_policy()
        return f"policy: {self.model.rules}"

    async def install_license(self):
        per_seat = self.model.per_seat
        options = {"share": "user", "share_limit": str(per_seat)} if per_seat > 1 else {}
        await self.pool.install({"cad": self.model.licensed}, options=options)

    async def install_policy(self):
        server = self.pool.server(self.pool.leader)
        text = policy_text(server.state.policy.number + 1, self.model.rules)
        answer = await server.admin.change_handlers.install_policy(PolicyRequest(text, anyway=True))
        assert not isinstance(answer, Problem), answer
        assert not read_policy(text).errors

    # -- checks -----------------------------------------------------------------------------

    def granted(self) -> list[Request]:
        """The requests that were granted in this step."""
        found, bookings = [], self.pool.server("alpha").state.bookings
        for request in self.model.waiting:
            if request.is_booking:
                found += [request] * bookings[f"j{request.number}"].is_held
            elif self.asked[request.number].done():
                _, answer = self.asked.pop(request.number).result()
                if isinstance(answer, Authorization):
                    self.held[request.number] = answer
                    found.append(request)
                else:
                    assert request in self.impatient, (request, answer, self.history)
        return found

    def compare_grants(self, were_limited: list[Request]):
        model, granted = self.model, self.granted()
        # Of one user's programs at several servers, any may be the first to reuse a seat.
        reuses = model.per_seat > 1 or model.rules.lingers_for
        view = tally if reuses and len(self.pool.names) > 1 else lambda rs: {r.number for r in rs}
        outcomes = list(model.outcomes(were_limited))
        after = next((each for each, grants in outcomes if view(grants) == view(granted)), None)
        story = "\n".join([*self.history, f"before: {model}"])
        assert after is not None, f"granted {granted}, expected {outcomes[0][1]}\n{story}"

        requests = {r.number: r for r in granted}
        known = {n: seat for seat in model.seats for n in seat.programs}
        by_id: dict[str, Seat] = {}
        for number in [*known, *requests]:
            of = known.get(number) or requests[number]
            id = self.held[number].id if number in self.held else f"j{number}"
            by_id.setdefault(id, Seat(of.user, of.count, set(), of.is_booking)).programs.add(number)
        model.seats = [*by_id.values(), *(seat for seat in after.seats if not seat.programs)]
        model.waiting = [r for r in model.waiting if r not in granted and r not in self.impatient]
        self.impatient = []
        assert all(len(seat.programs) <= model.per_seat for seat in model.seats), story
        servers = [self.pool.server(name) for name in self.pool.names]
        in_use = sum(server.grants.ledger.in_use.get("cad", 0) for server in servers)
        in_use += servers[0].state.table.features["cad"].pool_held
        assert in_use == model.used() == after.used(), f"seats in use differ\n{story}"

    async def compare_views(self):
        queue, story = self.model.queue(), "\n".join(self.history)
        servers = [self.pool.server(name) for name in self.pool.names]
        for server in servers:
            listed = (await server.admin.queue.list_waiting("cad")).waiting
            expected = [(place, request.number) for place, request in enumerate(queue, 1)]
            assert [(row.place, row.client.pid) for row in listed] == expected, f"views\n{story}"
            for row, request in zip(listed, queue, strict=True):
                assert row.reason in self.model.reasons(request), f"{row}\n{self.model}\n{story}"
            assert server.admin.views.get_feature("cad").pool_waiting == len(queue), story
        assert sum(server.admin.views.get_feature("cad").waiting for server in servers) == len(
            queue
        ), story


def run(seed: int):
    # The model's exact order has no memory of lost turns, which `test_starvation` covers.
    with patch.object(WaitHistory, "record", lambda *_, **__: None):
        run_virtual(Run(seed).run())


@pytest.mark.gate
@given(st.integers(0, 2**32))
@example(75)  # Sharers at two servers ask at once for a lingering seat.
@example(496)  # A new policy holds back a request at its own limit, so it does not fill another.
@example(1594)  # A waiting request leaves too little room in a limit for the next, which keeps it.
@example(6042)  # One checkin unblocks a user's requests at two servers, and one seat is reserved.
@example(16671)  # A new reservation keeps a user from her lingering seat.
@examples(0.25)
def test_the_pool_serves_and_lists_its_queue_as_the_model_does(seed):
    run(seed)


class StricterPolicy(Run):
    """Three seats linger for Ann when a new policy allows her fewer, and she asks for one."""

    def __init__(self, rules: Rules):
        super().__init__(seed=0)
        self.model = Model(3, 1, Rules(lingers_for="ann"))
        self.rules = replace(rules, lingers_for="ann")

    async def play(self):
        for number in range(3):
            await self.perform(self.wait(Request(number, "ann", 1)))
        for _ in range(3):
            await self.perform(self.check_in())
        await self.perform(self.new_policy(self.rules))
        await self.perform(self.wait(Request(3, "ann", 1)))


@pytest.mark.gate
@pytest.mark.parametrize(
    ("rules", "taken"),
    [(Rules(together=1), 1), (Rules(each=2), 2), (Rules(reserved=("bob", 1)), 2)],
)
def test_a_request_ends_only_the_lingering_seats_that_keep_it_from_fitting(rules, taken):
    run_virtual((played := StricterPolicy(rules)).run())
    assert (list(played.held), played.model.used()) == ([3], taken)


_own = pool_queue.visible_waiters
_untried = WaitEvaluator._untried_offers
_groups = WaitEvaluator._sharing_and_linger_groups


def _ready_only(queue):
    return [waiter for waiter in _own(queue) if waiter.condition.blocker is None]


def _only_published_offers(self, attempt, plan):
    return tuple(offer for offer in _untried(self, attempt, plan) if offer.log_index)


def _only_sharing_groups(self, plans):
    """Waiting requests are not reviewed when a lingering seat appears."""
    shared = {plan.share_group for _, plan in plans}
    return tuple(each for each in _groups(self, plans) if each[0] in shared)


MUTANTS = [
    Mutant("blocked requests are not listed", {(pool_queue, "visible_waiters"): _ready_only}),
    Mutant(
        "a waiting request misses a lingering seat",
        {(WaitEvaluator, "_sharing_and_linger_groups"): _only_sharing_groups},
        first_seed=20,
    ),
    Mutant(
        "a denial is not checked again",
        {(WaitEvaluator, "_untried_offers"): _only_published_offers},
        first_seed=66,
    ),
]
"""The queue's mutants that no trace in `tests/consistency/test_trace_mutants.py` kills."""


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_a_seed(mutant, run, range(150))
