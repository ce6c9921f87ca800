"""A state machine for one client's seats: the real `CheckoutManager` and `CheckoutRequester`,
compared with a reference model.

Servers respond, refuse connections, are slow, lose responses after executing the request, go down,
redirect the client, or send malformed responses. The client's machine is suspended, and time is
virtual. The machine checks the effect of each response on each seat, the callbacks, the tokens in
heartbeats and checkins, and that no holder relies on a seat that the pool might grant to somebody
else.
"""

import asyncio
import random
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from seat_oracle import Account, ModelPool
from support.runner.mutants import Mutant, assert_killed, assert_killed_by_machine
from support.runner.profiles import examples
from support.state.pools import NAMES
from support.state.strategies import servers

from licraft.client.checkouts import heartbeats
from licraft.client.checkouts.checkout import CheckoutRequester
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.orphaned_grants import MAX_ORPHAN_RETRY_S, OrphanedGrants
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.checkouts.validity import SeatState, SeatValidity
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import NoResponse, ReceivedResponse, SingleServerLatch
from licraft.errors import LicraftError
from licraft.schema.checkouts import (
    CheckinAnswer,
    CheckinRequest,
    CheckoutRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from licraft.schema.servers import ServerEntry, ServerList
from licraft.testing.loop import VirtualLoop

TTL_S = 20.0
SEATS = 4
HOP_S = 0.002
UNDER_WAY_S = 5 * HOP_S
"""The maximum age of a request when a server receives it. Other servers may have refused it
first.
"""
URLS = {f"http://{name}:7700": name for name in NAMES}

moods = st.sampled_from(["up", "up", "slow", "refuses", "mute", "no_quorum", "overloaded"])
oddities = st.sampled_from(
    ["breaks", "breaks", "lost", "pending", "strange id", "short ttl", "one less", "no json"]
)
pauses_s = st.sampled_from([0.1, 0.5, 1.5, 3.0, 7.0, 7.0, 12.0, 30.0])
SLOW_S = 3.0
GRACES_S = (0.0, 4.0)
LOSS_CALLBACK_S = 1.5
"""The time within which the application is notified of a lost seat."""
FAILOVER_S = 8.0
"""The time within which the client gives up on an unresponsive server and tries another one."""


@dataclass(eq=False)
class Holding:
    """A seat that the client holds, and its expected state."""

    hold: HeldCheckout
    account: Account
    told: int = 0


class SeatMachine(RuleBasedStateMachine):
    """One client and three servers."""

    has_proxy = False

    def __init__(self):
        super().__init__()
        self.loop = VirtualLoop()
        self.suspended_s, self.suspended_at_s = 0.0, float("-inf")
        self.pool = ModelPool(NAMES, SEATS, TTL_S)
        self.moods = dict.fromkeys(NAMES, "up")
        self.odd: dict[str, str] = {}
        self.held: list[Holding] = []
        self.asking: list[asyncio.Task[None]] = []
        self.owed: set[str] = set()
        self.revoked: set[str] = set()
        self.in_flight = 0
        self.tries: list[heartbeats._RenewalAttempt] = []
        self.asked_to_confirm: set[tuple[str, str]] = set()
        self.loop.run_until_complete(self.begin())

    async def begin(self):
        routes, wire = ServerSelector(list(URLS)), self
        chance = random.Random(0).random
        self.keeper = CheckoutManager(
            wire, routes, self.now, client_id="c", read_timeout_s=5.0, chance=chance
        )
        self.granter = CheckoutRequester(wire, routes, self.keeper, self.now, read_timeout_s=5.0)
        renewer = self.keeper._heartbeat_sender
        heard = renewer._apply_response

        def hear(
            this: heartbeats._RenewalAttempt,
            question: heartbeats._OutgoingHeartbeat,
            outcome: ReceivedResponse | NoResponse,
        ) -> Any:
            self.heard(this, question, outcome)
            return heard(this, question, outcome)

        self.patch = pytest.MonkeyPatch()
        self.patch.setattr(renewer, "_apply_response", hear)

    def teardown(self):
        async def end():
            for task in self.asking:
                task.cancel()
            await asyncio.gather(*self.asking, return_exceptions=True)
            await self.keeper.stop_heartbeats()
            await self.keeper.wait_for_background_tasks(0.0)

        self.loop.run_until_complete(end())
        self.loop.close()

    def now(self) -> float:
        """Return the time on the single simulated clock."""
        return self.loop.time() + self.suspended_s

    def run(self, seconds: float):
        self.loop.run_until_complete(asyncio.sleep(seconds))
        if self.loop.faults:
            raise self.loop.faults[0]
        for task in self.asking:
            if task.done():
                task.result()
        self.asking = [task for task in self.asking if not task.done()]

    # -- a stand-in for `Transport`

    connect_timeout_s = 1.0

    def drop_idle_connections(self, url: str) -> None:
        """Do nothing: connections are not simulated."""

    def is_host_unresponsive(self, url: str) -> bool:
        return False

    async def request(
        self,
        method: str,
        url: str,
        path: str,
        content: bytes = b"",
        *,
        read_timeout_s: float,
        gate: SingleServerLatch | None = None,
        **_: Any,
    ) -> ReceivedResponse | NoResponse:
        """Simulate one request. The server may execute it and lose the response."""
        name, sent_s = URLS[url], self.now()
        if path == "/v1/checkins":
            self.owed -= set(msgspec.json.decode(content, type=CheckinRequest).tokens)
        await asyncio.sleep(HOP_S)
        mood = self.moods[name]
        if mood == "refuses" or (gate is not None and not gate.try_claim(url)):
            return NoResponse(url, sent_s, "refused", may_have_arrived=False)
        if mood in ("no_quorum", "overloaded"):
            status = 503 if mood == "no_quorum" else 429
            return ReceivedResponse(
                url, sent_s, status, _json(Problem(status, mood, "", retry_after=1.0))
            )
        odd = self.odd.pop(name, "") if path == "/v1/heartbeats" else ""
        if self.odd.get(name) == "breaks":
            odd = self.odd.pop(name)
        status, body = self.served(name, path, content, odd)
        if odd == "breaks":
            return NoResponse(url, sent_s, "broke", may_have_arrived=True, broken=True)
        takes_s = {"slow": SLOW_S, "mute": float("inf")}.get(mood, HOP_S)
        self.in_flight += 1
        try:
            await asyncio.sleep(min(takes_s, read_timeout_s))
        finally:
            self.in_flight -= 1
        if takes_s >= read_timeout_s:
            return NoResponse(url, sent_s, "late", may_have_arrived=True, late=True)
        return ReceivedResponse(url, sent_s, status, b"nonsense" if odd == "no json" else body)

    def served(self, name: str, path: str, content: bytes, odd: str) -> tuple[int, bytes]:
        """Execute a request on a server."""
        match path:
            case "/v1/heartbeats":
                request = msgspec.json.decode(content, type=HeartbeatRequest)
                if not request.tokens:  # The client asks whether the URL is a load balancer.
                    listed = [ServerEntry(n, url, "follower", "up") for url, n in URLS.items()]
                    return 200, _json(HeartbeatAnswer([], ServerList(1, listed)))
                self.look_at(name, request)
                answer = self.pool.heartbeat(self.now(), name, request)
                return 200, _json(self.changed(answer, request.tokens, odd))
            case "/v1/authorizations":
                wish = msgspec.json.decode(content, type=CheckoutRequest)
                granted = self.pool.checkout(self.now(), name, wish)
                problem = Problem(409, "no_seats", "none is free")
                return (409, _json(problem)) if granted is None else (201, _json(granted))
            case "/v1/checkins":
                tokens = msgspec.json.decode(content, type=CheckinRequest).tokens
                self.look_at_returned(tokens)
                return 200, _json(CheckinAnswer([t for t in tokens if self.pool.checkin(t)], []))
        return 200, b"{}"

    def changed(self, answer: HeartbeatAnswer, tokens: list[str], odd: str) -> HeartbeatAnswer:
        """Return the response with an anomaly injected."""
        results = list(answer.results)
        first = results[0]
        match odd:
            case "lost":
                self.pool.checkin(tokens[0])
                self.revoked.add(tokens[0].split("|")[0])
                results[0] = HeartbeatResult(first.id, "lost", code="removed")
            case "pending":
                id = tokens[0].split("|")[0]
                results[0] = HeartbeatResult(id, "pending", retry_after=2.0, server=NAMES[2])
            case "strange id":
                results[0] = HeartbeatResult("another", "renewed", TTL_S)
            case "short ttl" if first.ttl:
                results[0] = msgspec.structs.replace(first, ttl=first.ttl / 2)
            case "one less":
                del results[0]
        return HeartbeatAnswer(results)

    def look_at(self, name: str, request: HeartbeatRequest):
        """Check that a heartbeat renews only valid seats, under their current tokens.

        A seat may be confirmed only if the server requested that while the seat was valid.
        """
        accounts = {held.account.token: held.account for held in self.held}
        for token in request.tokens:
            if token in accounts:
                accounts[token].look(self.now())
                on_its_way = self.loop.time() <= self.suspended_at_s + UNDER_WAY_S
                assert on_its_way or self.now() <= accounts[token].ended_s + UNDER_WAY_S
        assert len(set(request.tokens)) == len(request.tokens)
        for id in request.confirm:
            assert (name, id) in self.asked_to_confirm
            self.asked_to_confirm.discard((name, id))

    def look_at_returned(self, tokens: list[str]):
        """Check that no seat is checked in while its holder relies on it."""
        for held in self.held:
            held.account.look(self.now())
            assert held.account.token not in tokens or held.account.ended

    # -- updating the model

    def heard(
        self,
        this: heartbeats._RenewalAttempt,
        question: heartbeats._OutgoingHeartbeat,
        outcome: ReceivedResponse | NoResponse,
    ):
        """Update the model with a response that the client is about to process."""
        if isinstance(outcome, NoResponse) or outcome.status != 200:
            return
        try:
            results = msgspec.json.decode(outcome.body, type=HeartbeatAnswer).results
        except msgspec.DecodeError:
            return
        if len(results) != len(question.tokens):
            return
        if not any(this is known for known in self.tries):
            self.tries.append(this)
        attempt = next(number for number, known in enumerate(self.tries) if known is this)
        accounts = {held.account.token: held.account for held in self.held}
        for token, result in zip(question.tokens, results, strict=True):
            account = accounts.get(token)
            if account is None:
                continue  # It has another token by now.
            if result.status == "confirm" and result.id in question.confirm:
                account.settled.add(attempt)
            elif result.status == "confirm":
                self.asked_to_confirm.add((URLS[outcome.url], result.id))
            back = account.hear(self.now(), attempt, outcome.url, outcome.sent_at, result)
            if back is not None:
                self.owed.add(back)

    async def get(self, wish: CheckoutRequest):
        """Check a seat out, and have it kept alive from then on."""
        try:
            hold = await self.granter.check_out(wish)
        except LicraftError:
            return
        now = hold.current_validity()
        account = Account(hold.id, hold.token, hold.url, hold.server, now.sent_at, now.ttl_s)
        held = Holding(hold, account)

        def tell(event: str, *about: object):
            held.told += event == "on_lost"

        def replaced(new: HeldCheckout) -> bool:
            """The client takes new seats for those whose time has run out, and for no others."""
            held.account.look(self.now())
            assert held.account.ended == "expired"
            assert not held.told
            done = HeldCheckout.replace_with(hold, new)
            if done:
                now = new.current_validity()
                held.account = Account(
                    new.id, new.token, new.url, new.server, now.sent_at, now.ttl_s
                )
            return done

        hold.fire_callbacks = tell
        hold.grace_s = GRACES_S[len(self.held) % len(GRACES_S)]
        hold.reacquire = lambda _: self.granter.check_out(CheckoutRequest("cad", wait=hold.grace_s))
        hold.replace_with = replaced
        self.held.append(held)
        self.keeper.start_renewing(hold)

    def valid(self) -> list[Holding]:
        for held in self.held:
            held.account.look(self.now())
        return [held for held in self.held if not held.account.ended]

    # -- rules

    @precondition(lambda self: len(self.held) + len(self.asking) < 8)
    @rule(wait_s=st.sampled_from([0.0, 0.0, 4.0]), id=st.sampled_from([None, None, "my-own"]))
    def check_out(self, wait_s, id):
        if id and any(task.get_name() == id for task in self.asking):
            return

        async def ask():
            wish = CheckoutRequest("cad", wait=wait_s, id=f"{id}{len(self.held)}" if id else None)
            self.asking.append(asyncio.create_task(self.get(wish), name=id or "unnamed"))

        self.loop.run_until_complete(ask())
        self.run(0.1)

    @rule()
    def check_out_unheard(self):
        """A grant whose response is lost is requested again or checked in, and is never leaked."""
        before = {held.account.id for held in self.valid()}
        again = any(held.hold.current_validity().may_be_reacquired for held in self.held)
        if again or self.asking or {s.id for s in self.pool.alive(self.now())} != before:
            return
        for server in NAMES:
            self.change(server, "mute")
        self.check_out(0.0, None)
        for server in NAMES:
            self.change(server, "up")
        self.odd.clear()
        self.run(max(GRACES_S) + FAILOVER_S)  # A seat that expires meanwhile is reacquired.
        owned = {held.account.id for held in self.valid()}
        # The pool keeps a seat for a little longer than its holder relies on it.
        assert owned <= {seat.id for seat in self.pool.alive(self.now())} <= owned | before

    @precondition(lambda self: self.valid())
    @rule(data=st.data())
    def give_back(self, data):
        held = data.draw(st.sampled_from(self.valid()))
        assert held.hold.mark_checked_in()
        held.account.end(self.now(), "returned")

        async def drop():
            self.keeper.stop_renewing(held.hold)
            self.keeper.check_in_in_background([held.hold.token], held.hold.url)

        self.loop.run_until_complete(drop())
        self.run(0.1)

    @rule(seconds=pauses_s)
    def wait(self, seconds):
        self.run(seconds)

    @rule(seconds=st.sampled_from([1.0, 5.0, 15.0, 60.0]))
    def suspend(self, seconds):
        """The machine is suspended: its clock goes on, its timers do not."""
        self.suspended_s += seconds
        self.suspended_at_s = self.loop.time()

    @precondition(lambda self: self.valid())
    @rule(seconds=st.sampled_from([12.0, 15.0]))
    def suspend_in_flight(self, seconds):
        """A heartbeat response arrives after the seat has expired, but within the renewed TTL."""
        for server in NAMES:
            self.change(server, "slow")
        self.odd.clear()
        for _ in range(20):
            if not self.in_flight:
                self.run(0.5)
        self.suspend(seconds)
        self.run(SLOW_S)

    @rule(server=servers, mood=moods)
    def change(self, server, mood):
        self.moods[server] = mood
        self.pool.silent = {name for name in NAMES if self.moods[name] in ("refuses", "mute")}
        self.pool.down &= self.pool.silent

    @rule(server=servers)
    def go_down(self, server):
        """A server dies, and is known to be down."""
        self.change(server, "refuses")
        self.pool.down.add(server)

    @rule(server=servers, odd=oddities, seconds=st.sampled_from([0.0, 7.0]))
    def be_odd(self, server, odd, seconds):
        self.odd[server] = odd
        self.run(seconds)

    @precondition(lambda self: self.valid())
    @rule(
        server=st.none() | servers,
        mood=moods | st.just("slow"),
        odd=oddities,
        left_s=st.sampled_from([0.3, 1.0, 2.0, 3.5]),
    )
    def nearly_lose(self, server, mood, odd, left_s):
        """No server responds until the seat has almost expired, and then one does, often the seat's
        own.
        """
        server = server or URLS[self.valid()[0].account.url]
        for name in NAMES:
            self.change(name, "refuses")
        first = min(held.account.sent_s + held.account.ttl_s for held in self.valid())
        self.run(max(0.0, first - self.now() - left_s))
        self.change(server, mood)
        if left_s == 1.0:
            self.odd[server] = odd
        self.pool.down = {name for name in NAMES if name != server and left_s > 1.0}
        self.run(left_s + SLOW_S)

    @rule(but=st.none() | servers)
    def calm(self, but):
        """All servers work, or all but one, and every seat with enough time left survives.

        The pool must hold no seat that the client does not know about.
        """
        for server in NAMES:
            self.change(server, "up")
        if but is not None:
            self.go_down(but)
        self.odd.clear()
        self.run(SLOW_S)  # An odd answer may be under way.
        safe = [h for h in self.valid() if h.account.sent_s + h.account.ttl_s > self.now() + 12.0]
        self.run(2 * TTL_S)
        for held in safe:
            assert not held.account.ended
            assert held.hold.current_validity().state is SeatState.HELD
        valid = self.valid()
        lost = [h for h in self.held if h not in valid and h.account.ended != "returned"]
        self.run(LOSS_CALLBACK_S)
        assert all(held.told == 1 for held in lost)
        owned = {held.account.id for held in self.valid()}
        assert {seat.id for seat in self.pool.alive(self.now())} <= owned
        assert not self.owed

    # -- invariants

    @invariant()
    def each_is_what_its_account_says(self):
        for held in self.held:
            tenure, account = held.hold.current_validity(), held.account
            account.look(self.now())
            if not account.ended and tenure.reason in account.perhaps:
                account.end(self.now(), tenure.reason)
            if not account.ended:
                assert tenure.state in (SeatState.HELD, SeatState.SUSPENDED)
                known = (held.hold.id, held.hold.token, held.hold.url, held.hold.server)
                assert known == (account.id, account.token, account.url, account.server)
                assert tenure.valid_until == pytest.approx(account.sent_s + account.ttl_s)
            elif account.ended == "returned":
                assert tenure.state is SeatState.RETURNED
            else:
                assert (tenure.state, tenure.reason) == (SeatState.LOST, account.ended)
            assert held.told <= (account.ended not in ("", "returned"))

    @invariant()
    def nobody_relies_on_what_another_may_have(self):
        alive = {seat.id for seat in self.pool.alive(self.now())}
        for held in self.held:
            if not held.hold.current_validity().has_ended:
                # A holder whose seat was revoked finds out with the next heartbeat.
                assert held.hold.id in alive | self.revoked


def _json(body: object) -> bytes:
    return msgspec.json.encode(body)


TestSeats = SeatMachine.TestCase
TestSeats.settings = examples(1)


class SlowCheckins(SeatMachine):
    """Checkins reach their server only after the client has got a seat."""

    def __init__(self):
        self.has_seat = asyncio.Event()
        super().__init__()

    async def get(self, wish):
        await super().get(wish)
        self.has_seat.set()

    async def request(self, method, url, path, *args, **options):
        if path == "/v1/checkins":
            await self.has_seat.wait()
        return await super().request(method, url, path, *args, **options)


def test_the_checkin_of_an_unconfirmed_grant_does_not_end_the_seat_of_its_retry():
    machine = SlowCheckins()
    server, *others = NAMES
    try:
        machine.change(server, "slow")
        for other in others:
            machine.change(other, "refuses")
        machine.check_out(30.0, None)
        machine.suspend(10.0)  # The grant is now so late that the client renews it first.
        machine.wait(2.0)
        machine.be_odd(server, "one less", 0.0)
        for _ in range(40):
            machine.wait(0.5)
            machine.nobody_relies_on_what_another_may_have()
        assert machine.valid()
    finally:
        machine.teardown()


def test_a_grant_whose_responses_are_lost_for_a_minute_stays_until_it_expires():
    """A known fault: each attempt to check the grant in renews it, and then the client gives up."""
    machine = SeatMachine()
    server, *others = NAMES
    try:
        machine.change(server, "mute")
        for other in others:
            machine.change(other, "refuses")
        machine.check_out(0.0, None)
        machine.run(80.0)
        machine.change(server, "up")
        machine.run(2 * MAX_ORPHAN_RETRY_S)
        assert not machine.asking
        assert not machine.held
        assert machine.pool.alive(machine.now()), "the fault is fixed, so invert this check"
        machine.run(TTL_S)
        assert not machine.pool.alive(machine.now())
    finally:
        machine.teardown()


# Mutants that the machine must kill.


def _renews_from_receipt(
    self: SeatValidity, now: float, sent_at: float, ttl_s: float
) -> SeatValidity:
    """The TTL starts when the response arrives instead of when the request was sent."""
    return self.as_of(now) if self.has_ended else SeatValidity(now, ttl_s)


def _revives_lost_seat(
    self: SeatValidity, now: float, sent_at: float, ttl_s: float
) -> SeatValidity:
    """A seat that was lost is held again."""
    return SeatValidity(sent_at, ttl_s).as_of(now)


def _moves_without_new_token(self: HeldCheckout, url: str, id: str, token: str, server: str | None):
    """A seat that moves keeps its old token."""
    self.url, self.id, self.server = url, id, server or self.server


def _replaces_without_new_token(self: HeldCheckout, new: HeldCheckout) -> bool:
    """Reacquired seats keep the token of the lost seats."""
    self._validity = new.current_validity()
    return True


async def _does_not_disown(self: CheckoutRequester, url: str, sent_request: object):
    """A grant whose response was lost is never checked in."""


async def _does_not_give_back(self: CheckoutManager, tokens: list[str], owner_url: str) -> object:
    """A checkin is reported as done, but never sent."""
    return True


def _does_not_report(
    self: CheckoutManager, checkout: HeldCheckout, refusal: LicraftError | None = None
):
    """The application is not notified of a lost seat."""


MUTANTS = [
    Mutant(
        "it counts from when the answer came",
        {(SeatValidity, "after_renewal"): _renews_from_receipt},
    ),
    Mutant("a late answer brings it back", {(SeatValidity, "after_renewal"): _revives_lost_seat}),
    Mutant(
        "who is not valid any more is renewed and confirms",
        {(heartbeats._RenewalAttempt, "drop_ended_checkouts"): lambda self: list(self.waiting)},
    ),
    Mutant(
        "a new token is not taken",
        {(HeldCheckout, "update_owning_server"): _moves_without_new_token},
    ),
    Mutant(
        "the token of new seats is not taken",
        {(HeldCheckout, "replace_with"): _replaces_without_new_token},
    ),
    Mutant("what came too late is kept", {(CheckoutManager, "send_checkin"): _does_not_give_back}),
    Mutant("nobody is told of a loss", {(CheckoutManager, "_report_loss"): _does_not_report}),
    Mutant(
        "what one server denies is not asked of another",
        {(HeldCheckout, "mark_suspended"): lambda self: self.mark_lost("unanswered")},
    ),
]


@pytest.mark.mutant
@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
@pytest.mark.soak
def test_a_mutant_is_killed(mutant):
    assert_killed_by_machine(mutant, SeatMachine)


def test_a_grant_that_the_retry_cannot_find_is_checked_in():
    """The first server stays silent during the retry, so the next one grants a second seat."""

    def lose_the_first_grant():
        machine = SeatMachine()
        try:
            machine.change(NAMES[0], "mute")
            machine.check_out(0.0, None)
            machine.run(6.0)  # The read timeout has passed.
            machine.change(NAMES[0], "up")
            machine.run(3.0)  # The first grant has not expired yet.
            (held,) = machine.valid()
            assert [seat.id for seat in machine.pool.alive(machine.now())] == [held.account.id]
        finally:
            machine.teardown()

    mutant = Mutant("an orphaned grant is kept", {(OrphanedGrants, "check_in"): _does_not_disown})
    assert_killed(mutant, lose_the_first_grant)
