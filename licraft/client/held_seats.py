"""Keep the seats of a client: send heartbeats when they are due, report losses, check seats in.

When the time of a seat has run out, new seats are asked for before the loss is reported: if this
program itself could not renew it, and as long as its grace says.

Each batch of heartbeats is a task of its own (`heartbeats`), so that a slow server delays no seat
of another one.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from functools import cached_property, partial
from typing import Any, Protocol, TypeVar

import msgspec

from licraft.client.absence import Attendance, span
from licraft.client.clock import Clock
from licraft.client.heartbeat_timing import FIRST_HEARTBEAT_EARLY, heartbeat_delay
from licraft.client.heartbeats import Renewal, Renewer, batches
from licraft.client.hedging import HANG_S, Contact
from licraft.client.proof import Verifier
from licraft.client.seats import FORKED, Hold
from licraft.client.servers import Routes
from licraft.client.tasks import any_within, end
from licraft.client.teller import apart, guarded, log, warn
from licraft.client.transport import Answer, Gate, NoAnswer, Transport
from licraft.client.validity import SeatState, Tenure
from licraft.errors import Denied, LicraftError, NotAuthorized, NotProved
from licraft.wire import CheckinAnswer, CheckinRequest

T = TypeVar("T")

WATCH_S = 1.0
"""The clock is read at least this often: timers stand still while a machine is suspended."""
CHECKIN_WAIT_S = 2.0
"""How long a server may take to answer a checkin."""
SUSPENDED_S = 1.0
"""How long a heartbeat is overdue before the holder is told: a lost server costs less."""
IDLE_WARNING_S = 60.0
"""How long before an idle seat is taken back its holder is told, or two heartbeats."""
OLD_SEAT_S = 0.5
"""How long new seats wait until the old ones are checked in."""
ASK_AT_ONCE, TURN_S = 10, 1.0
"""For how many checkouts new seats are asked at the same time, and how long a turn lasts at most.

A request that still waits in a server's queue then lets the next one ask.
"""
ENDING_DAYS = 30
"""How many days before the end of a license the client warns of it."""
HERE = "offline"
"""In place of a server's URL: this machine has the seats itself."""


class SeatsHere(Protocol):
    """The stand-in for a server, for seats that this machine has taken along."""

    async def renew(self, home: str, batch: list[Renewal]) -> None:
        """Look after a batch of checkouts, and set when each is due again."""

    def free(self, tokens: Sequence[str]) -> None:
        """Take checkouts back."""


class Keeper:
    """Renews checkouts until they end, and tells their holders once if they are lost."""

    def __init__(
        self,
        transport: Transport,
        routes: Routes,
        clock: Clock,
        *,
        client_id: str,
        read_timeout_s: float,
        chance: Callable[[], float] = random.random,
        proofs: Verifier | None = None,
    ) -> None:
        """With `proofs`, a renewal counts only if its server proves that its pool is licensed."""
        self._transport = transport
        self._routes = routes
        self._contact = Contact(transport, routes, clock)
        self._renewer = Renewer(
            transport,
            routes,
            clock,
            client_id=client_id,
            chance=chance,
            give_back=self.give_back_soon,
            proofs=proofs,
        )
        self.here: SeatsHere | None = None
        self._clock = clock
        self._chance = chance
        self._read_timeout_s = read_timeout_s
        self._renewals: dict[Hold, Renewal] = {}
        self._asking_again: dict[Hold, asyncio.Task[None]] = {}
        self._attendance = Attendance(clock)
        self._next_look: asyncio.Handle | None = None
        # When the first checkout is due or ends; until `_quiet_until` there is nothing to do.
        self._first_due, self._quiet_until = math.inf, -math.inf
        self._stopped = False
        self._told_ends: set[tuple[str, str | None]] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._errands: set[asyncio.Task[object]] = set()

    @cached_property
    def _context(self) -> Context:
        """The context of all that concerns no single checkout."""
        return apart()

    @cached_property
    def _turns(self) -> asyncio.Semaphore:
        """Limits how many seats are asked for again at once; Python 3.9 wants it made in a loop."""
        return asyncio.Semaphore(ASK_AT_ONCE)

    @cached_property
    def _closing(self) -> asyncio.Event:
        """Ends the pauses of errands."""
        return asyncio.Event()

    def __len__(self) -> int:
        return len(self._renewals) + len(self._asking_again)

    def add(self, hold: Hold) -> None:
        """Renew `hold` from now on."""
        early = heartbeat_delay(hold.heartbeat_s, self._chance(), FIRST_HEARTBEAT_EARLY)
        due_at = hold.tenure().sent_at + early
        self._renewals[hold] = Renewal(hold, due_at)
        if self._next_look is None or due_at < self._clock() + WATCH_S:
            self._look_soon()
        else:
            self._first_due = min(self._first_due, due_at)
            self._quiet_until = min(self._quiet_until, due_at)
        if hold.expires_in_days is not None and hold.expires_in_days <= ENDING_DAYS:
            self._tell_end(hold)

    def _tell_end(self, hold: Hold) -> None:
        """Warn that the license of a feature ends soon, once for each last day."""
        if (end := (hold.feature, hold.expires)) not in self._told_ends:
            self._told_ends.add(end)
            log.warning("the license of %s expires on %s, at the end of the day (UTC)", *end)

    def drop(self, hold: Hold) -> None:
        """Stop renewing `hold`, and asking for new seats in its place."""
        self._renewals.pop(hold, None)
        if (asking := self._asking_again.pop(hold, None)) is not None:
            asking.cancel()

    def find(self, token: str) -> Hold | None:
        """The valid checkout with this token, or None."""
        same = (hold for hold in self._renewals if hold.token == token)
        return next((hold for hold in same if not hold.tenure().ended), None)

    def holds(self) -> list[Hold]:
        """All checkouts that are renewed, or that new seats are asked for."""
        return [*self._renewals, *self._asking_again]

    async def stop(self) -> None:
        """Send no more heartbeats; the checkouts stay as they are."""
        self._stopped = True
        self._closing.set()
        if self._next_look is not None:
            self._next_look.cancel()
        await end([*self._tasks, *self._asking_again.values()])

    def begin_anew(self, client_id: str) -> None:
        """Go on, on another event loop; all that ran on the one before has ended with it."""
        self._renewer._client_id = client_id
        self._next_look = None
        for bound in ("_turns", "_closing"):
            self.__dict__.pop(bound, None)
        self._tasks, self._errands = set(), set()
        held, self._renewals, self._asking_again = self.holds(), {}, {}
        for hold in held:
            if hold.tenure().reason != FORKED:
                self.add(hold)

    def errand(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Run `work` in the background; `settled` waits for it."""
        task = asyncio.get_running_loop().create_task(work)
        self._errands.add(task)
        task.add_done_callback(self._errands.discard)
        return task

    def is_errand(self) -> bool:
        """Whether an errand runs: it may ask servers also while the client is being closed."""
        return asyncio.current_task() in self._errands

    async def pause(self, pause_s: float) -> bool:
        """Wait before an errand is tried again; return False at once if the client is closed."""
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._closing.wait(), pause_s)
        return not self._stopped

    async def unless_closed(self, work: Coroutine[Any, Any, T]) -> T | None:
        """Do `work`, and end it if the client is closed meanwhile."""
        loop = asyncio.get_running_loop()
        doing, closing = loop.create_task(work), loop.create_task(self._closing.wait())
        try:
            await any_within([doing, closing], None)
            return doing.result() if doing.done() else None
        finally:
            await end([doing, closing])

    def give_back_soon(self, tokens: Sequence[str], home: str) -> None:
        """Check tokens in without waiting for it, except the tokens of seats that are still valid.

        A request that repeats the `id` of a held checkout is answered with its token.
        """
        kept = {hold.token for hold in self._renewals if not hold.tenure().ended}
        if unused := [token for token in tokens if token not in kept]:
            self.errand(self.give_back(unused, home))

    async def settled(self, timeout_s: float) -> bool:
        """Wait for the errands, and cancel the late ones; return whether all ended in time."""
        until_s = asyncio.get_running_loop().time() + timeout_s
        while self._errands:  # One may begin another.
            left_s = max(0.0, until_s - asyncio.get_running_loop().time())
            _, late = await asyncio.wait(self._errands, timeout=left_s)
            if late:
                await end(late)
                return False
        return True

    def _look_soon(self) -> None:
        """Look at all checkouts in the next turn of the event loop: something has changed."""
        if self._next_look is not None:
            self._next_look.cancel()
        self._quiet_until = -math.inf
        if not self._stopped:
            loop = asyncio.get_running_loop()
            self._next_look = loop.call_soon(self._look, context=self._context)

    def _look(self) -> None:
        """Report losses, send the heartbeats that are due, and set the timer for the next.

        There may be thousands of checkouts: they are looked at when there is something to do.
        """
        self._next_look = None
        try:
            self._attendance.here()
            if self._clock() >= self._quiet_until:
                first_end, quiet = self._bury()
                self._start_due()
                moments = (r.due_at for r in self._renewals.values() if not r.in_flight)
                self._first_due = min(first_end, min(moments, default=math.inf))
                # A heartbeat that is under way may go unanswered at any time.
                self._quiet_until = self._first_due if quiet and not self._tasks else -math.inf
        finally:
            # Also when there was no memory, or a fault here.
            if self._renewals and self._next_look is None:
                pause_s = min(max(self._first_due - self._clock(), 0.005), WATCH_S)
                loop = asyncio.get_running_loop()
                self._next_look = loop.call_later(pause_s, self._look, context=self._context)
                self._attendance.back_in(pause_s)

    def _bury(self) -> tuple[float, bool]:
        """Drop the checkouts that have ended, and ask for new seats or report the loss.

        Returns when the next one ends, and whether all are renewed as they should be.
        """
        first_end, quiet, now = math.inf, True, self._clock()
        for hold in list(self._renewals):
            if hold.is_quiet(now):
                first_end = min(first_end, hold.valid_until)
                continue
            quiet = False
            tenure = hold.tenure()
            if not tenure.ended:
                first_end = min(first_end, tenure.valid_until)
                self._tell_suspension(hold, tenure)
                self._tell_idle(hold)
                continue
            self.drop(hold)
            asks = hold.grace_s or hold.until or self._was_away(hold)
            if tenure.undecided and hold.ask_again and asks:
                asking = asyncio.get_running_loop().create_task(self._ask_again(hold))
                self._asking_again[hold] = asking
                asking.add_done_callback(partial(self._has_asked, hold))
            elif tenure.state is SeatState.LOST:
                self._report(hold)
        return first_end, quiet

    def _tell_suspension(self, hold: Hold, tenure: Tenure) -> None:
        """Tell the holder that no server renews its seat, and that one does again."""
        if tenure.state is SeatState.HELD and hold.told_suspended:
            hold.told_suspended = False
            hold.tell("on_resumed")
        elif tenure.state is not SeatState.HELD and not hold.told_suspended:
            left_s = max(0.0, tenure.valid_until - self._clock())
            if hold.until or left_s <= tenure.ttl_s - hold.heartbeat_s - SUSPENDED_S:
                hold.told_suspended = True
                hold.tell("on_suspended", left_s)

    def _tell_idle(self, hold: Hold) -> None:
        """Tell the holder of a seat that it will soon be taken back, since it is not used."""
        if hold.idle_since is None:
            hold.told_idle = False
        elif hold.idle_after is not None and not hold.told_idle:
            left_s = hold.idle_after - hold.idle_s()
            if left_s <= max(IDLE_WARNING_S, 2 * hold.heartbeat_s):
                hold.told_idle = True
                hold.tell("on_suspended", max(0.0, left_s))

    def _was_away(self, hold: Hold) -> bool:
        """Whether this program did not run when `hold` was to be renewed."""
        away = self._attendance.last
        tenure = hold.tenure()
        return away is not None and away.until > tenure.sent_at and away.length_s > hold.heartbeat_s

    async def _ask_again(self, hold: Hold) -> None:
        """Get new seats in place of those whose time has run out, or report the loss."""
        assert hold.ask_again is not None
        hold.last_gap = self._cause(hold)
        self._tell_suspension(hold, hold.tenure())
        asking: list[asyncio.Task[Hold]] = []
        new: Hold | None = None
        try:
            async with self._turns:
                if hold.until:
                    await self._end_old(hold)
                asking.append(asyncio.create_task(hold.ask_again("" if hold.until else hold.token)))
                await any_within(asking, TURN_S)
            granted = await asking[0]
            if not hold.until:
                await self._end_old(hold)  # Older servers do not do it by themselves.
            new = granted
        except LicraftError as error:
            self._asking_again.pop(hold, None)
            self._report(hold, error)
            return
        finally:
            await end(asking)
            for task in asking:
                if new is None and not task.cancelled() and task.exception() is None:
                    # The seat was given back just when there was a new one.
                    self.give_back_soon([task.result().token], task.result().url)
            if new is None:
                self.give_back_soon([hold.token], hold.url)
        self._asking_again.pop(hold, None)
        why, old = self._cause(hold), hold.id
        if hold.replaced(new):
            text = "seat %s of %s replaced by %s: %s"
            log.warning(text, old, hold.feature, new.id, why, context=hold.context())
            self.add(hold)
            self._look_soon()
        else:
            self.give_back_soon([new.token], new.url)

    async def _end_old(self, hold: Hold) -> None:
        """Check in the old seats, for which new ones are asked."""
        old_seats = self.errand(self.give_back([hold.token], hold.url))
        await any_within([old_seats], OLD_SEAT_S)

    def _has_asked(self, hold: Hold, asking: asyncio.Task[None]) -> None:
        """Ask once more after a fault, or if there was no memory."""
        if asking.cancelled() or self._asking_again.get(hold) is not asking:
            return
        del self._asking_again[hold]
        self._renewals[hold] = Renewal(hold, math.inf)
        loop = asyncio.get_running_loop()
        loop.call_later(WATCH_S, self._look_soon)
        text = "new seats could not be asked for"
        loop.call_exception_handler({"message": text, "exception": asking.exception()})

    def _report(self, hold: Hold, refusal: LicraftError | None = None) -> None:
        """Tell the holder that its seat is lost; `refusal` says why there is no new one."""
        tenure = hold.given_up(self._cause(hold, refusal))
        context = hold.context()
        hold.tell("on_lost")
        log.warning("seat %s of %s lost: %s", hold.id, hold.feature, tenure.detail, context=context)

    def _cause(self, hold: Hold, refusal: LicraftError | None = None) -> str:
        """Why the time of a seat has run out, and why there is no new one, in words."""
        if hold.token_refused or isinstance(refusal, NotAuthorized):
            return "the access token is refused (401)"
        if isinstance(refusal, (Denied, NotProved)):
            return f"{self._cause(hold)}, and there is no new one: {refusal}"
        if hold.until:
            return f"the offline seat ended on {hold.until}"
        if self._was_away(hold):
            then = ", and no license server answers" if refusal else ""
            return f"{self._attendance.last}{then}"
        return f"no license server answered for {span(self._clock() - hold.tenure().sent_at)}"

    def _start_due(self) -> None:
        now = self._clock()
        idle = [renewal for renewal in self._renewals.values() if not renewal.in_flight]
        homes = {renewal.hold.url for renewal in idle if renewal.due_at <= now}
        for url in homes:
            # The same request renews the checkouts that are nearly due at this server.
            going = [
                renewal
                for renewal in idle
                if renewal.hold.url == url
                and renewal.due_at
                <= now + (0 if renewal.failures else renewal.hold.heartbeat_s / 2)
            ]
            for renewal in going:
                if renewal.hold.is_forgotten():
                    self._miss(renewal.hold)
            for part in batches([renewal.hold.token for renewal in going]):
                for renewal in going[part]:
                    renewal.in_flight = True
                    renewal.due_at = now + renewal.hold.heartbeat_s
                task = asyncio.get_running_loop().create_task(self._renew(url, going[part]))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    def _miss(self, hold: Hold) -> None:
        """Warn that nothing refers to a seat that stays in use, at the line that has taken it.

        If the program has more seats of the feature, it hardly means to: this is shown always. A
        seat is given back if it was used within a `with`, whose end was interrupted then.
        """
        if hold.entered:
            hold.returned()
            self.drop(hold)
            self.give_back_soon([hold.token], hold.url)
        elif not hold.told_forgotten:
            hold.told_forgotten = True
            more = sum(each.feature == hold.feature for each in self._renewals) > 1
            text = f"nothing refers to a seat of {hold.feature} any more, and it stays in use"
            category = RuntimeWarning if more else ResourceWarning
            guarded(warn, f"{text}: use `with` or `shared=True`", category, hold.place or ("?", 0))

    async def _renew(self, home: str, batch: list[Renewal]) -> None:
        renewer = self.here if self.here and home == HERE else self._renewer
        try:
            await renewer.renew(home, batch)
        finally:
            for renewal in batch:
                renewal.in_flight = False
            self._look_soon()

    async def give_back(self, tokens: Sequence[str], home: str) -> bool:
        """Check tokens in at `home` or, if it does not answer, at another server.

        Returns whether a server confirmed it.
        """
        if self.here and home == HERE:
            self.here.free(tokens)
            return True
        done = True
        for part in batches(tokens):
            done = await self._give_back(list(tokens[part]), home) and done
        return done

    async def _give_back(self, tokens: list[str], home: str) -> bool:
        """Ask one server after another, and keep listening to the slow ones meanwhile."""
        body = msgspec.json.encode(CheckinRequest(tokens=tokens))
        walk = self._routes.walk(self._clock, home, trust_home=True)
        wait_s = min(self._read_timeout_s, CHECKIN_WAIT_S)

        def send(url: str, gate: Gate) -> Coroutine[Any, Any, Answer | NoAnswer]:
            return self._transport.ask(
                "POST", url, "/v1/checkins", body, read_timeout_s=wait_s, repeat=True, gate=gate
            )

        def heard(outcome: Answer | NoAnswer) -> CheckinAnswer | None:
            answer = self._contact.heed(outcome, CheckinAnswer)
            if isinstance(answer, CheckinAnswer):
                # Another pool's server does not know the ids in the tokens.
                knows = any((*answer.released, *answer.unknown))
                return answer if knows or self._routes.are_one_pool(outcome.url, home) else None
            log.info("checkin not taken by %s: %s", outcome.url, answer)
            return None

        return await self._contact.ask_each(walk, send, heard, [], HANG_S) is not None


def by_home(holds: Iterable[Hold]) -> dict[str, list[str]]:
    """The tokens of checkouts, by the URL of the server that has them."""
    tokens: dict[str, list[str]] = {}
    for hold in holds:
        tokens.setdefault(hold.url, []).append(hold.token)
    return tokens
