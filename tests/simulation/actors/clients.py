"""Simulated clients that exploit everything the protocol allows, and sometimes misbehave.

A client relies on a seat for exactly as long as rule 10 of docs/internals/protocol.rst permits.
"""

import asyncio
from typing import Any

from msgspec.structs import replace

from licraft.client.checkouts.validity import SeatValidity
from licraft.schema.checkouts import (
    Authorization,
    CheckinRequest,
    CheckoutRequest,
    CheckoutsAnswer,
    CheckoutsRequest,
    HeartbeatAnswer,
    HeartbeatRequest,
    HeartbeatResult,
)
from licraft.schema.problems import Problem
from simulation.actors.seat_user import SeatUser
from simulation.holders import Hold, SafetyBroken
from simulation.injection.network import NoAnswer
from simulation.randomness import waiting_s

_CONFIRMATIONS = 3


class Client(SeatUser):
    """Checks out seats, renews them for a while, and then checks them in or disappears."""

    def __init__(self, name: str, *more: Any):
        super().__init__(name, *more)
        self._home = self._random.choice(self._network.pool.names)
        self._who = self.habits.identify(name)

    async def _run(self, features: list[str]):
        rng = self._random
        if self.habits.batches and rng.random() < self.habits.batches:
            if together := await self._checkout_all(self._choose_some(features)):
                await self._hold_seats(together)
            return
        holds = dict[str, Hold]()  # A repeated request yields the same checkout.
        for _ in range(rng.randint(1, self.habits.seats)):
            hold = await self._checkout(rng.choice(features))
            if hold is None:
                break
            holds[hold.id] = hold
        if holds:
            await self._hold_seats(list(holds.values()))

    def _now(self) -> float:
        return self.habits.clock.now()

    def _servers(self, home: str) -> list[str]:
        """Return the servers to try: the seat's home server, then the others."""
        if self.habits.loyal:
            return [self._home]
        others = [name for name in self._network.pool.names if name != home]
        self._random.shuffle(others)
        return [home, *others]

    def _choose_wait_s(self) -> float:
        return self._random.choice((0.0, 0.0, self._random.uniform(0.5, self._network.pool.ttl_s)))

    async def _checkout(self, feature: str) -> Hold | None:
        rng = self._random
        self._number += 1
        request = CheckoutRequest(
            feature,
            count=rng.choice((1, self.habits.greed)),
            wait=self._choose_wait_s(),
            id=f"{self.name}.{self._number}",
            client=self._who,
        )
        if self.habits.prices and rng.random() < 0.2:
            other = rng.choice(self.habits.prices).feature
            request = request if other == feature else replace(request, alternatives=[other])
        if self.habits.reuses and rng.random() < self.habits.reuses:
            # No client may do so: another request, under the id of an earlier one.
            request = replace(request, id=f"{self.name}.{rng.randint(1, self._number)}")
        if self.habits.balanced:
            return await self._checkout_anywhere(request)
        for server in self._servers(self._home):
            if self.habits.renames:
                request = replace(request, id=f"{self.name}.{self._number}.{server}")
            for _ in range(rng.randint(1, 2)):
                sent_s = self._now()
                try:
                    answer = await self._network.call(
                        server, "checkout", request, request.wait + 2.0
                    )
                except NoAnswer:
                    continue
                if isinstance(answer, Authorization):
                    return self._granted(answer, server, sent_s)
                assert isinstance(answer, Problem)
                self._denied(request, answer)
                break
        return None

    def _denied(self, request: CheckoutRequest, answer: Problem):
        self.habits.tallies[answer.code] += 1

    async def _checkout_anywhere(self, request: CheckoutRequest) -> Hold | None:
        """Send a request through a load balancer, which times out early and loses responses."""
        rng = self._random
        for _ in range(4):
            server, sent_s = rng.choice(self._network.pool.names), self._now()
            timeout_s = rng.choice((0.05, 1.0, request.wait + 2.0))
            try:
                answer = await self._network.call(server, "checkout", request, timeout_s)
            except NoAnswer:
                answer = None
            if isinstance(answer, Authorization) and rng.random() < 0.6:
                self.habits.tallies["granted by an earlier attempt"] += answer.server != server
                return self._granted(answer, answer.server, sent_s)
            request = replace(request, retry=rng.random() < 0.8)
        return None

    async def _checkout_all(self, features: list[str]) -> list[Hold]:
        """Check out seats of all features atomically in one request."""
        self._number += 1
        request = CheckoutsRequest(
            {feature: self._random.choice((1, self.habits.greed)) for feature in features},
            wait=self._random.choice((0.0, self._random.uniform(0.5, self._network.pool.ttl_s))),
            id=f"{self.name}.{self._number}",
            client=self._who,
        )
        answer, server, sent_s = await self._request_with_retry("checkout_all", request, self._home)
        if not isinstance(answer, CheckoutsAnswer):
            return []
        self.habits.tallies["several features"] += 1
        return [self._granted(each, server, sent_s) for each in answer.authorizations]

    async def _replace_checkout(self, old: Hold) -> Hold | None:
        """Check out a seat for the next job in place of one that is no longer used."""
        self._number += 1
        request = CheckoutRequest(
            self._random.choice((old.use.code.feature, old.use.code.feature, "cad")),
            id=f"{self.name}.{self._number}",
            client=self._who,
            instead_of=old.token,
        )
        answer, server, sent_s = await self._request_with_retry("checkout", request, old.server)
        if not isinstance(answer, Authorization):
            await self._check_in(old.server, [old])
            return None
        self.habits.tallies["next job"] += 1
        return self._granted(answer, server, sent_s)

    async def _request_with_retry(
        self, call: str, request: Any, server: str
    ) -> tuple[Any, str, float]:
        """Send a request, with one retry. Return the response, the server and the send time."""
        for _ in range(2):
            sent_s = self._now()
            try:
                answer = await self._network.call(server, call, request, request.wait + 2.0)
            except NoAnswer:
                continue
            return answer, server, sent_s
        return None, server, 0.0

    async def _replace_expired(self, over: list[Hold]) -> list[Hold]:
        """Check out new seats in place of expired ones."""
        taken = [
            await self._checkout(hold.use.code.feature)
            for hold in over
            if hold.tenure.reason != "removed"
        ]
        self.habits.tallies["new seats"] += len(taken) - taken.count(None)
        return [hold for hold in taken if hold is not None]

    def _granted(self, answer: Authorization, server: str, sent_s: float) -> Hold:
        hold = Hold(
            answer.id,
            self.habits.describe_use(self.name, answer.feature, answer.count, answer.paid),
            self.habits.clock,
            SeatValidity(sent_s, answer.ttl).as_of(self._now()),
            answer.token,
            server,
            server,
        )
        self._home = server
        self._holders.add(hold)
        self.habits.tallies["granted"] += 1
        self.habits.tell(
            self.name, f"has {answer.count} of {answer.feature} by {server}: {answer.id}"
        )
        self._gained()
        return hold

    async def _hold_seats(self, holds: list[Hold]):
        """Renew the seats for a while, then check them in or silently abandon them."""
        rng, habits, ttl_s = self._random, self.habits, self._network.pool.ttl_s
        leave_s = self._now() + waiting_s(rng, habits.stay_s)
        pause_s = ttl_s * habits.heartbeat_part
        while self._now() < leave_s and not self.stopping:
            over = [hold for hold in holds if not self._is_renewable(hold)]
            holds = [hold for hold in holds if hold not in over]
            if habits.sleeps:
                holds += await self._replace_expired(over)
            if not holds:
                return
            if rng.random() < habits.naps:
                habits.tallies["slept"] += 1
                pause_s = rng.uniform(ttl_s, 2 * ttl_s)
            due_s = self._now() + max(0.01, min(leave_s - self._now(), pause_s))
            for hold in holds:
                hold.due_s = due_s
            await asyncio.sleep(due_s - self._now())
            for hold in holds:
                hold.due_s = float("inf")
            asking = [hold for hold in holds if hold.relied_on or habits.revives]
            pause_s = ttl_s * habits.heartbeat_part
            if asking:
                pause_s = min(pause_s, await self._renew(asking) or pause_s)
        for hold in holds:
            hold.wanted = False
        returned = [hold for hold in holds if not hold.tenure.has_ended and rng.random() < 0.8]
        for hold in returned:
            hold.tenure = hold.tenure.after_checkin(self._now())
        if returned and habits.batches and rng.random() < habits.batches:
            next_job = await self._replace_checkout(returned.pop())
            if next_job is not None:
                await self._hold_seats([next_job])
        if returned:
            await self._check_in(rng.choice(self._servers(self._home)[:2]), returned)

    def _is_renewable(self, hold: Hold) -> bool:
        """Return whether to keep trying to renew. With `revives`, a client tries after expiry
        too.
        """
        grace_s = self._network.pool.ttl_s if self.habits.revives else 0.0
        return not hold.tenure.has_ended and self._now() < hold.tenure.valid_until + grace_s

    async def _check_in(self, server: str, holds: list[Hold]):
        request = CheckinRequest([hold.token for hold in holds])
        try:
            answer = await self._network.call(server, "checkin", request, 2.0)
        except NoAnswer:
            return
        if self.habits.replays and self._random.random() < self.habits.replays:
            await self._replay(server, [h.token for h in holds if h.id in answer.released])

    async def _replay(self, server: str, tokens: list[str]):
        """Try to renew checkouts on the server that has just confirmed their checkin."""
        request = HeartbeatRequest(tokens, client=self.name, confirm={})
        try:
            answer = await self._network.call(server, "heartbeat", request, self.habits.timeout_s)
        except NoAnswer:
            return
        for result in answer.results if isinstance(answer, HeartbeatAnswer) else ():
            self.habits.tallies["replayed"] += 1
            if result.status in ("renewed", "adopted", "converted"):
                raise SafetyBroken(f"{server} has {result.status} {result.id}, which had ended")

    async def _renew(self, holds: list[Hold]) -> float:
        """Renew the seats with one request per server. Return the retry delay, or 0 for the
        usual.
        """
        homes = sorted({hold.home for hold in holds})
        groups = [[hold for hold in holds if hold.home == home] for home in homes]
        self.habits.tallies["several at once"] += len(holds) > len(groups)
        after_s = await asyncio.gather(
            *(self._renew_group(*g) for g in zip(homes, groups, strict=True))
        )
        return min((s for s in after_s if s), default=0.0)

    async def _renew_group(self, home: str, holds: list[Hold]) -> float:
        """Send a heartbeat to a server, else to the others, or to several."""
        rng, habits = self._random, self.habits
        servers = self._servers(home)
        if len(servers) > 1 and rng.random() < habits.wanders:
            servers = [*servers[1:], servers[0]]
        if len(servers) > 1 and rng.random() < habits.hedges:
            habits.tallies["asked several"] += 1
            several = [self._renew_at(holds, name) for name in servers[: rng.randint(2, 3)]]
            answers = await asyncio.gather(*several)
            answer = max((answer for answer in answers if answer is not None), default=None)
        else:
            answer = None
            for server in servers:
                answer = await self._renew_at(holds, server)
                if answer is not None:
                    break
        if answer is not None:
            return answer
        return 0.0 if habits.patient else rng.uniform(0.5, 1.0)

    async def _renew_at(self, holds: list[Hold], server: str) -> float | None:
        """Send a heartbeat to one server, confirming where requested. Return None if it fails.

        A checkout is confirmed only if it is still valid when the server's request arrives (rule
        17).
        """
        habits, after_s = self.habits, 0.0
        if habits.forges and self._random.random() < habits.forges:
            await self._forge(holds[0], server)
        for hold in holds:
            hold.asked_home |= server == hold.home and hold.relied_on
        asking, confirm = holds, dict[str, int]()
        for _ in range(_CONFIRMATIONS):
            sent_s = self._now()
            tokens = [hold.token for hold in asking]
            request = HeartbeatRequest(tokens, client=self.name, confirm=confirm)
            if "idle" in habits.ends:
                request.idle = [self._random.choice((0.0, 0.0, 0.0, 600.0)) for _ in tokens]
            try:
                answer = await self._network.call(server, "heartbeat", request, habits.timeout_s)
            except NoAnswer:
                return None
            if not isinstance(answer, HeartbeatAnswer):
                habits.tallies[answer.code] += 1
                return None
            old = sum((hold.server, hold.id) in self._holders.forgotten for hold in asking)
            habits.tallies["asked by a token from before a forgotten move"] += old
            confirm, late = {}, []
            for hold, result in zip(asking, answer.results, strict=True):
                if result.down_index is not None and self._confirms(hold):
                    habits.tallies["confirm"] += 1
                    habits.tallies["confirm a recovery"] += result.down_index < 0
                    confirm[hold.id] = result.down_index
                elif self._handle_result(hold, result, server, sent_s):
                    late.append(hold)
                after_s = max(after_s, result.retry_after or 0.0)
            habits.tallies["renewed too late"] += len(late)
            # Like those of release 1.2, some clients do not confirm that a checkout has ended.
            ended = [hold for hold in asking if hold.tenure.reason in habits.ends]
            if ended and self._random.random() < 0.5:
                late += ended
            if late:
                await self._check_in(server, late)
            asking = [hold for hold in asking if hold.id in confirm]
            if not asking:
                break
        return after_s

    async def _forge(self, hold: Hold, server: str):
        """Send a heartbeat with one character of the token changed, which must be rejected."""
        at = self._random.randrange(len(hold.token))
        other = self._random.choice("abcdefgh".replace(hold.token[at], ""))
        token = hold.token[:at] + other + hold.token[at + 1 :]
        request = HeartbeatRequest([token], client=self.name, confirm={})
        try:
            answer = await self._network.call(server, "heartbeat", request, self.habits.timeout_s)
        except NoAnswer:
            return
        if isinstance(answer, HeartbeatAnswer):
            self.habits.tallies["forged"] += 1
            status = answer.results[0].status
            if status not in ("lost", "pending"):
                raise SafetyBroken(f"{server} answers {status} to a forged token")

    def _confirms(self, hold: Hold) -> bool:
        """Return whether the holder may confirm that its checkout is still valid (rule 17).

        It may not if the checkout has expired, even if it would revive the checkout.
        """
        return hold.relied_on

    def _handle_result(
        self, hold: Hold, result: HeartbeatResult, server: str, sent_s: float
    ) -> bool:
        """Apply a heartbeat result. Return whether it was a renewal that arrived too late."""
        self.habits.tallies[result.status] += 1
        if result.code in self.habits.ends:
            self.habits.tallies[f"lost: {result.code}"] += 1
        self.habits.tallies["forwarded"] += result.status == "renewed" and bool(result.server)
        now = self._now()
        if result.status != "renewed":
            self.habits.tell(self.name, f"hears {result.status} of {hold.id} from {server}")
        if result.status == "lost":
            hold.tenure = hold.tenure.after_loss(now, result.code or "")
        elif result.status in ("renewed", "adopted", "converted"):
            assert result.ttl is not None
            if self.habits.revives and sent_s >= hold.tenure.sent_at:
                hold.tenure = SeatValidity(sent_s, result.ttl)
            else:
                hold.tenure = hold.tenure.after_renewal(now, sent_s, result.ttl)
            hold.token = result.token or hold.token
            hold.server = hold.home = self._home = server
            hold.asked_home = False
            self._holders.add(hold)
            self._gained()
            return hold.tenure.has_ended
        elif result.status == "pending" and result.server in self._network.pool.names:
            hold.home = result.server
        return False
