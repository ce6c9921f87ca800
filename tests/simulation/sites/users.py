"""The kinds of clients at each pool."""

import asyncio
from contextlib import suppress
from typing import Any

from licraft.schema.checkouts import Authorization, CheckoutRequest, HeartbeatResult
from licraft.schema.problems import Problem
from simulation.actors.clients import Client
from simulation.actors.jobs import Job
from simulation.actors.offline_clients import OfflineClient
from simulation.actors.seat_user import SeatUser
from simulation.holders import Hold
from simulation.injection.network import NoAnswer
from simulation.randomness import waiting_s
from simulation.sites.licenses import QUEUED, URGENT_USER


class _TimedSessions(SeatUser):
    """Tells the checker when each session begins."""

    async def _run(self, features: list[str]):
        self._holders.asked_s = asyncio.get_running_loop().time()
        await super()._run(features)


class _CheckedClient(_TimedSessions, Client):
    """Shows the checker the terms and the proof in each grant, and the denials."""

    def _denied(self, request: CheckoutRequest, answer: Problem):
        if answer.code == "not_licensed" and not request.alternatives:
            self._holders.checker.judge_unlicensed(request.feature, self._holders, answer.detail)

    def _granted(self, answer: Authorization, server: str, sent_s: float) -> Hold:
        self._holders.answer = answer
        return super()._granted(answer, server, sent_s)


class UnrulyClient(_CheckedClient):
    """Renews at the last moment, and abandons seats."""


class Laptop(_TimedSessions, OfflineClient):
    """Takes seats offline."""


class BookingJob(_TimedSessions, Job):
    """Books seats."""

    def _choose_some(self, features: list[str]) -> list[str]:
        return self._random.sample(features, self._random.choice((1, 1, 2)))

    async def _step(self, job: str, number: int, feature: str):
        await super()._step(job, number, feature)
        await asyncio.sleep(self._random.uniform(0.0, self.lasts_s / 2))

    async def _request_any_server(self, call: str, *arguments: Any) -> tuple[float, Any]:
        """Count a booking's time from the first attempt, which may be the one that made it."""
        sent_s = self.habits.clock.now()
        return sent_s, (await super()._request_any_server(call, *arguments))[1]


class Program(_CheckedClient):
    """Holds one checkout and renews it in time, so it must not lose it without a reason."""

    def _choose_wait_s(self) -> float:
        """Leave time for a heartbeat, because a `ttl` counts from the request."""
        return super()._choose_wait_s() / 2

    async def _hold_seats(self, holds: list[Hold]):
        (hold,) = holds
        leave_s = self._now() + waiting_s(self._random, self.habits.stay_s)
        self._was_warned = self._was_renewed = False
        while hold.relied_on and self._now() < leave_s and not self.stopping:
            pause_s = max(0.2, (hold.tenure.valid_until - self._now()) / 3)
            await asyncio.sleep(max(0.01, min(pause_s, leave_s - self._now())))
            if hold.relied_on and self._now() < leave_s:
                await self._renew(holds)
        # A seat that was granted in the last moments of a lease has no heartbeat to warn in.
        if not hold.relied_on and (
            self._was_renewed or hold.tenure.ttl_s >= self._network.pool.ttl_s
        ):
            self._holders.checker.judge_loss(
                hold, self._holders.office, was_warned=self._was_warned
            )
        hold.tenure = hold.tenure.after_checkin(self._now())
        await self._check_in(hold.home, holds)

    def _handle_result(self, hold: Hold, result: HeartbeatResult, *more: Any) -> bool:
        if result.ttl is not None:
            self._was_renewed = True
            self._was_warned |= result.ask is not None
            self._holders.checker.judge_renewal(hold, has_proof=result.license_code is not None)
        return super()._handle_result(hold, result, *more)


class Script(Program):
    """Runs for a moment, again and again. Scripts get most of a run's grants."""

    def _choose_wait_s(self) -> float:
        return self._random.choice((0.0, 10 * self.habits.stay_s))


class Waiter(Program):
    """Waits for the feature whose queue is checked."""

    async def _checkout(self, feature: str) -> Hold | None:
        self._number += 1
        id, wait_s = f"{self.name}.{self._number}", 0.8 * self._network.pool.ttl_s
        request = CheckoutRequest(QUEUED, wait=wait_s, id=id, client=self._who)
        fairness, answer, sent_s = self._holders.checker.fairness, None, self._now()
        waiting = fairness.add(id, self._holders.office, is_urgent=self._who.user == URGENT_USER)
        try:
            with suppress(NoAnswer):
                answer = await self._network.call(self._home, "checkout", request, 1.1 * wait_s)
        finally:
            fairness.remove(waiting, is_granted=isinstance(answer, Authorization))
        is_granted = isinstance(answer, Authorization)
        return self._granted(answer, self._home, sent_s) if is_granted else None
