"""Management of a client's checkouts: heartbeat scheduling, loss reporting and checkin.

When a checkout expires, the client tries to reacquire the seats before it reports a loss. It does
so if the process itself was paused, and for as long as the checkout's grace period allows. After a
sleep, unreachable servers are retried for a minute in any case (see `absence`).

Each batch of heartbeats runs in its own task (see `heartbeats`), so that a slow server does not
delay the checkouts on other servers.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from functools import cached_property, partial
from itertools import chain
from typing import Any, Protocol, TypeVar

import msgspec

from licraft.client.callbacks import (
    call_and_report_errors,
    log,
    make_clean_context,
    warn_at_call_site,
)
from licraft.client.checkouts.absence import IS_RECONNECTING, PauseDetector, format_rough_duration
from licraft.client.checkouts.checkout_recorder import CheckoutRecorder
from licraft.client.checkouts.heartbeat_timing import FIRST_HEARTBEAT_EARLY, heartbeat_delay
from licraft.client.checkouts.heartbeats import (
    HeartbeatSchedule,
    HeartbeatSender,
    split_into_batches,
)
from licraft.client.checkouts.proof_renewal import ProofRenewer
from licraft.client.checkouts.seats import FORKED, HeldCheckout
from licraft.client.checkouts.validity import SeatState, SeatValidity
from licraft.client.clock import Clock
from licraft.client.network.hedging import HANG_S, HedgedSender
from licraft.client.network.servers import ServerSelector
from licraft.client.network.transport import (
    NoResponse,
    ReceivedResponse,
    SingleServerLatch,
    Transport,
)
from licraft.client.proofs.proof import LicenseProofVerifier
from licraft.client.tasks import end, wait_for_any_task
from licraft.errors import Denied, LicraftError, NotAuthorized, NotProved
from licraft.schema.checkouts import CheckinAnswer, CheckinRequest

T = TypeVar("T")

WATCH_S = 1.0
"""The maximum interval between clock readings. Timers stop while the machine is suspended."""
CHECKIN_WAIT_S = 2.0
"""The response timeout for a checkin."""
_CHECKIN_REPEATS = 3
SUSPENDED_S = 1.0
"""How overdue a heartbeat must be before `on_suspended` is called. A failover takes less time."""
IDLE_WARNING_S = 60.0
"""How long before an idle timeout the holder is warned, unless two heartbeat intervals are
longer.
"""
OLD_SEAT_S = 0.5
"""How long a request for new seats waits for the checkin of expired or lost ones."""
ASK_AT_ONCE = 10
"""The number of slots for concurrent requests to reacquire expired checkouts."""

TURN_S = 1.0
"""How long a request to reacquire may occupy a slot. It then keeps waiting without one."""
EXPIRY_WARNING_DAYS = 30
"""How many days before a license expires the client starts to warn about it."""
HERE = "offline"
"""The placeholder for the server URL of an offline checkout, whose seats are on this machine."""
LOCAL = "local"
"""The placeholder for the server URL of a checkout under a node-locked or trial license."""


class OfflineSeatSource(Protocol):
    """A manager that renews and checks in seats without a server: offline seats or local ones."""

    async def renew(self, owner_url: str, batch: list[HeartbeatSchedule]) -> None:
        """Renew a batch of offline checkouts, and schedule the next renewal of each."""

    def release_locks(self, tokens: Sequence[str]) -> None:
        """Unlock the offline seats with these checkout tokens for other local processes."""


class CheckoutManager:
    """Renews a client's checkouts until they end, and reports each lost seat exactly once."""

    def __init__(
        self,
        transport: Transport,
        server_selector: ServerSelector,
        clock: Clock,
        *,
        client_id: str,
        read_timeout_s: float,
        chance: Callable[[], float] = random.random,
        verifier: LicenseProofVerifier | None = None,
    ) -> None:
        """Create the manager that renews one client's checkouts.

        If a `verifier` is given, a renewal counts only if the server proves that the
        vendor licensed its pool.
        """
        self._transport = transport
        self._server_selector = server_selector
        self._sender = HedgedSender(transport, server_selector, clock)
        self._heartbeat_sender = HeartbeatSender(
            transport,
            server_selector,
            clock,
            client_id=client_id,
            chance=chance,
            give_back=self.check_in_in_background,
            verifier=verifier,
            confirm_loss=self._confirm_loss,
        )
        self._proof_renewer = verifier and ProofRenewer(
            transport, server_selector, clock, verifier, self.check_in_in_background, read_timeout_s
        )
        self.sources: dict[str, OfflineSeatSource] = {}
        """The managers of the checkouts whose server URL is `HERE` or `LOCAL`."""
        self.recorder = CheckoutRecorder()
        self.token_source = ""
        """The connection file that has the access token, for messages."""
        self._clock = clock
        self._chance = chance
        self._read_timeout_s = read_timeout_s
        self._renewals: dict[HeldCheckout, HeartbeatSchedule] = {}
        self._reacquire_tasks: dict[HeldCheckout, asyncio.Task[None]] = {}
        self._pause_detector = PauseDetector(clock)
        self._next_tick: asyncio.Handle | None = None
        # The earliest heartbeat or expiry, and the time before which a tick has nothing to do.
        self._first_due = math.inf
        self._idle_until = -math.inf
        self._stopped = False
        self._warned_expiries: set[tuple[str, str | None]] = set()
        self._heartbeat_tasks: set[asyncio.Task[None]] = set()
        self._background_tasks: set[asyncio.Task[object]] = set()
        self._confirmations: set[asyncio.Task[object]] = set()

    @cached_property
    def _background_context(self) -> Context:
        """The `contextvars` context for work that does not belong to a single checkout."""
        return make_clean_context()

    @cached_property
    def _reacquire_semaphore(self) -> asyncio.Semaphore:
        """The semaphore that limits how many expired checkouts are reacquired at once."""
        return asyncio.Semaphore(ASK_AT_ONCE)

    @cached_property
    def _closing_event(self) -> asyncio.Event:
        """The event that wakes sleeping background tasks when the client closes."""
        return asyncio.Event()

    def __len__(self) -> int:
        return len(self._renewals) + len(self._reacquire_tasks)

    def start_renewing(self, checkout: HeldCheckout) -> None:
        """Start renewing `checkout`."""
        early = heartbeat_delay(checkout.heartbeat_s, self._chance(), FIRST_HEARTBEAT_EARLY)
        due_at = checkout.current_validity().sent_at + early
        self._renewals[checkout] = HeartbeatSchedule(checkout, due_at)
        self._update_record([checkout])
        if self._next_tick is None or due_at < self._clock() + WATCH_S:
            self._schedule_checkout_scan()
        else:
            self._first_due = min(self._first_due, due_at)
            self._idle_until = min(self._idle_until, due_at)
        if checkout.expires_in_days is not None and checkout.expires_in_days <= EXPIRY_WARNING_DAYS:
            self._warn_license_expiry(checkout)

    def _update_record(self, changed: Iterable[HeldCheckout]) -> None:
        """Record the current tokens, after these checkouts have begun, been renewed or ended."""
        self.recorder.update(changed, self._renewals)

    def _warn_license_expiry(self, checkout: HeldCheckout) -> None:
        """Warn that a feature's license expires soon, once for each feature and expiry date."""
        if (end := (checkout.feature, checkout.expires)) not in self._warned_expiries:
            self._warned_expiries.add(end)
            if checkout.local_model == "trial":
                log.warning("the trial of %s ends on %s", *end)
            else:
                log.warning("the license of %s expires on %s, at the end of the day (UTC)", *end)

    def stop_renewing(self, checkout: HeldCheckout) -> None:
        """Stop renewing `checkout`, and cancel any attempt to reacquire it."""
        self._renewals.pop(checkout, None)
        self._update_record([checkout])
        if (asking := self._reacquire_tasks.pop(checkout, None)) is not None:
            asking.cancel()

    def find_by_token(self, token: str) -> HeldCheckout | None:
        """Return this client's valid checkout that has the given checkout token, or None."""
        same = (checkout for checkout in self._renewals if checkout.token == token)
        return next(
            (checkout for checkout in same if not checkout.current_validity().has_ended), None
        )

    def list_checkouts(self) -> list[HeldCheckout]:
        """Return all checkouts that are being renewed or reacquired."""
        return [*self._renewals, *self._reacquire_tasks]

    async def stop_heartbeats(self) -> None:
        """Stop sending heartbeats, without checking anything in."""
        self._stopped = True
        self._closing_event.set()
        if self._next_tick is not None:
            self._next_tick.cancel()
        await end([*self._heartbeat_tasks, *self._reacquire_tasks.values()])

    def restart_on_new_loop(self, client_id: str) -> None:
        """Resume renewals on a new event loop. The tasks of the old loop ended with that loop."""
        self._heartbeat_sender._client_id = client_id
        self._next_tick = None
        for bound in ("_reacquire_semaphore", "_closing_event"):
            self.__dict__.pop(bound, None)
        self._heartbeat_tasks = set()
        self._background_tasks = set()
        self._confirmations = set()
        held = self.list_checkouts()
        self._renewals = {}
        self._reacquire_tasks = {}
        self.recorder.forget_all()
        for checkout in held:
            if checkout.current_validity().reason != FORKED:
                self.start_renewing(checkout)

    def run_in_background(self, coroutine: Coroutine[Any, Any, object]) -> asyncio.Task[object]:
        """Run `coroutine` as a background task, which `wait_for_background_tasks` waits for."""
        task = asyncio.get_running_loop().create_task(coroutine)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)
        return task

    def is_in_background_task(self) -> bool:
        """Return whether the caller runs in one of the client's background tasks.

        Only those tasks may still send requests while the client is closing.
        """
        return asyncio.current_task() in self._background_tasks

    async def sleep_unless_closed(self, pause_s: float) -> bool:
        """Sleep for `pause_s` and return True, or return False as soon as the client is closed."""
        with suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._closing_event.wait(), pause_s)
        return not self._stopped

    async def run_unless_closed(self, coroutine: Coroutine[Any, Any, T]) -> T | None:
        """Await `coroutine` and return its result, unless the client is closed first.

        In that case, cancel `coroutine` and return None.
        """
        loop = asyncio.get_running_loop()
        doing = loop.create_task(coroutine)
        closing = loop.create_task(self._closing_event.wait())
        try:
            await wait_for_any_task([doing, closing], None)
            return doing.result() if doing.done() else None
        finally:
            await end([doing, closing])

    def check_in_in_background(
        self, tokens: Sequence[str], owner_url: str
    ) -> asyncio.Task[Any] | None:
        """Check in unwanted checkouts, given by their tokens, without waiting for the result.

        A token is skipped if the application still holds its checkout. That can happen because a
        repeated request with the same `id` returns the same checkout token.
        """
        kept = {
            checkout.token
            for checkout in self._renewals
            if not checkout.current_validity().has_ended
        }
        unused = [token for token in tokens if token not in kept]
        return self.run_in_background(self.check_in(unused, owner_url)) if unused else None

    def _confirm_loss(self, checkout: HeldCheckout, url: str) -> None:
        """Check in a checkout that the server at `url` has ended, so that it frees the seats."""
        checkout.url = url
        if checkout.runs_until_checkin:
            checkout.is_loss_unconfirmed = True
            return
        task = self.run_in_background(self.check_in([checkout.token], url))
        self._confirmations.add(task)
        task.add_done_callback(self._confirmations.discard)

    async def wait_for_confirmations(self, *, may_reuse_id: bool) -> None:
        """Wait briefly for the pool to free lost seats, which a new checkout may need.

        With `may_reuse_id`, wait to the end: a late checkin would end a checkout with the same ID.
        """
        if self._confirmations:
            await asyncio.wait(self._confirmations, timeout=None if may_reuse_id else OLD_SEAT_S)

    async def wait_for_background_tasks(self, timeout_s: float) -> bool:
        """Wait for the background tasks, and return whether all of them finished in time.

        Tasks that are still running at the timeout are canceled.
        """
        until_s = asyncio.get_running_loop().time() + timeout_s
        while self._background_tasks:  # A task may start another task.
            left_s = max(0.0, until_s - asyncio.get_running_loop().time())
            _, late = await asyncio.wait(self._background_tasks, timeout=left_s)
            if late:
                await end(late)
                return False
        return True

    def _schedule_checkout_scan(self) -> None:
        """Run `_scan_checkouts` in the next event-loop iteration, because a checkout changed."""
        if self._next_tick is not None:
            self._next_tick.cancel()
        self._idle_until = -math.inf
        if not self._stopped:
            loop = asyncio.get_running_loop()
            self._next_tick = loop.call_soon(self._scan_checkouts, context=self._background_context)

    def _scan_checkouts(self) -> None:
        """Report lost seats, send the heartbeats that are due, and schedule the next scan.

        A client may hold thousands of checkouts, so they are scanned only when there is work to do.
        """
        self._next_tick = None
        try:
            self._pause_detector.record_wakeup()
            if self._clock() >= self._idle_until:
                first_end, quiet = self._handle_ended_checkouts()
                self._start_due_heartbeats()
                moments = (r.due_at for r in self._renewals.values() if not r.in_flight)
                self._first_due = min(first_end, min(moments, default=math.inf))
                # A heartbeat that is in flight can time out at any moment.
                self._idle_until = (
                    self._first_due if quiet and not self._heartbeat_tasks else -math.inf
                )
        finally:
            # Set the timer even after a MemoryError or a bug in the code above.
            if len(self) and self._next_tick is None:
                pause_s = min(max(self._first_due - self._clock(), 0.005), WATCH_S)
                loop = asyncio.get_running_loop()
                self._next_tick = loop.call_later(
                    pause_s, self._scan_checkouts, context=self._background_context
                )
                self._pause_detector.expect_wakeup(pause_s)

    def _handle_ended_checkouts(self) -> tuple[float, bool]:
        """Drop the checkouts that have ended, and either reacquire them or report their loss.

        Return the time of the next expiry, and whether every checkout is being renewed normally.
        """
        first_end = math.inf
        quiet = True
        now = self._clock()
        for checkout in list(self._renewals):
            if checkout.is_valid_and_active(now):
                first_end = min(first_end, checkout.valid_until)
                continue
            quiet = False
            validity = checkout.current_validity()
            if not validity.has_ended:
                first_end = min(first_end, validity.valid_until)
                self._notify_suspended_or_resumed(checkout, validity)
                self._warn_idle_timeout(checkout)
                continue
            self.stop_renewing(checkout)
            was_away = self._was_process_paused(checkout) or self.is_reconnecting(checkout)
            asks = checkout.grace_s or checkout.needs_no_server or was_away
            if validity.may_be_reacquired and checkout.reacquire and asks:
                asking = asyncio.get_running_loop().create_task(self._reacquire(checkout))
                self._reacquire_tasks[checkout] = asking
                asking.add_done_callback(partial(self._on_reacquire_done, checkout))
            elif validity.state is SeatState.LOST:
                self._report_loss(checkout)
        return first_end, quiet

    def _notify_suspended_or_resumed(self, checkout: HeldCheckout, validity: SeatValidity) -> None:
        """Call `on_suspended` when renewals start to fail, and `on_resumed` when they recover."""
        if validity.state is SeatState.HELD and checkout.suspension_reported:
            checkout.suspension_reported = False
            checkout.fire_callbacks("on_resumed")
        elif validity.state is not SeatState.HELD and not checkout.suspension_reported:
            left_s = max(0.0, validity.valid_until - self._clock())
            if checkout.until or left_s <= validity.ttl_s - checkout.heartbeat_s - SUSPENDED_S:
                checkout.suspension_reported = True
                checkout.fire_callbacks("on_suspended", left_s)

    def _warn_idle_timeout(self, checkout: HeldCheckout) -> None:
        """Warn the holder of an idle seat that the pool will soon reclaim it, until it is used."""
        idle_since = checkout.idle_since  # Another thread may change it.
        if checkout.warned_idle_since == idle_since:
            return
        if checkout.warned_idle_since is not None:
            checkout.warned_idle_since = None
            if not checkout.suspension_reported:
                checkout.fire_callbacks("on_resumed")
        if idle_since is not None and checkout.idle_after is not None:
            left_s = checkout.idle_after - checkout.idle_s()
            if left_s <= max(IDLE_WARNING_S, 2 * checkout.heartbeat_s):
                checkout.warned_idle_since = idle_since
                checkout.fire_callbacks("on_suspended", max(0.0, left_s))

    def _was_process_paused(self, checkout: HeldCheckout) -> bool:
        """Return whether this process was paused when `checkout` was due for renewal."""
        away = self._pause_detector.last_pause
        validity = checkout.current_validity()
        return (
            away is not None
            and away.until > validity.sent_at
            and away.length_s > checkout.heartbeat_s
        )

    def is_reconnecting(self, checkout: HeldCheckout) -> bool:
        """Return whether an expired checkout still waits for the network after a sleep."""
        return self._pause_detector.is_reconnecting(checkout.current_validity().sent_at)

    async def _reacquire(self, checkout: HeldCheckout) -> None:
        """Check out new seats to replace an expired checkout, or report the loss if that fails."""
        assert checkout.reacquire is not None
        checkout.last_gap = self._describe_loss(checkout)
        self._notify_suspended_or_resumed(checkout, checkout.current_validity())
        if not (checkout.local_model or checkout.is_activation):  # No pool may delay those.
            IS_RECONNECTING.set(partial(self.is_reconnecting, checkout))
        tasks: list[asyncio.Task[HeldCheckout]] = []
        new: HeldCheckout | None = None
        try:
            async with self._reacquire_semaphore:
                if checkout.needs_no_server:
                    await self._check_in_expired_checkout(checkout)
                token = "" if checkout.needs_no_server else checkout.token
                tasks.append(asyncio.create_task(checkout.reacquire(token)))
                await wait_for_any_task(tasks, TURN_S)
            granted = await tasks[0]
            if not checkout.needs_no_server:
                # The new seats may be from another pool, which cannot end the old checkout.
                await self._check_in_expired_checkout(checkout)
            new = granted
        except LicraftError as error:
            self._reacquire_tasks.pop(checkout, None)
            self._report_loss(checkout, error)
            return
        finally:
            await end(tasks)
            for task in tasks:
                if new is None and not task.cancelled() and task.exception() is None:
                    # The application checked the seat in just as its replacement was granted.
                    late = task.result()
                    (late.manager or self).check_in_in_background([late.token], late.url)
            if new is None:
                self.check_in_in_background([checkout.token], checkout.url)
        self._reacquire_tasks.pop(checkout, None)
        reason = self._describe_loss(checkout)
        old = checkout.id
        manager = new.manager or self  # Any pool may replace an offline or local seat.
        if checkout.replace_with(new):
            text = "seat %s of %s replaced by %s: %s"
            log.warning(
                text, old, checkout.feature, new.id, reason, context=checkout.caller_context()
            )
            manager.start_renewing(checkout)
            manager._schedule_checkout_scan()
        else:
            manager.check_in_in_background([new.token], new.url)

    async def _check_in_expired_checkout(self, checkout: HeldCheckout) -> None:
        """Check in an expired checkout before reacquiring its seats, waiting only briefly."""
        old_seats = self.run_in_background(self.check_in([checkout.token], checkout.url))
        await wait_for_any_task([old_seats], OLD_SEAT_S)

    def _on_reacquire_done(self, checkout: HeldCheckout, task: asyncio.Task[None]) -> None:
        """Try again to reacquire a checkout if the task that was doing so crashed.

        The task can crash with a MemoryError, for example.
        """
        if task.cancelled() or self._reacquire_tasks.get(checkout) is not task:
            return
        del self._reacquire_tasks[checkout]
        self._renewals[checkout] = HeartbeatSchedule(checkout, math.inf)
        loop = asyncio.get_running_loop()
        loop.call_later(WATCH_S, self._schedule_checkout_scan)
        text = "failed to reacquire expired seats"
        loop.call_exception_handler({"message": text, "exception": task.exception()})

    def _report_loss(self, checkout: HeldCheckout, refusal: LicraftError | None = None) -> None:
        """Notify the application that its seat is lost.

        `refusal` is the error from the attempt to reacquire the seat.
        """
        validity = checkout.finalize_loss(self._describe_loss(checkout, refusal))
        context = checkout.caller_context()
        checkout.fire_callbacks("on_lost")
        log.warning(
            "seat %s of %s lost: %s",
            checkout.id,
            checkout.feature,
            validity.detail,
            context=context,
        )

    def _describe_loss(self, checkout: HeldCheckout, refusal: LicraftError | None = None) -> str:
        """Explain why a checkout expired and, given a `refusal`, why it could not be reacquired."""
        if checkout.token_refused or isinstance(refusal, NotAuthorized):
            source = self.token_source and f" in {self.token_source}"
            return f"the access token{source} is refused (401)"
        if isinstance(refusal, (Denied, NotProved)):
            return (
                f"{self._describe_loss(checkout)}, and the seat could not be reacquired: {refusal}"
            )
        if checkout.local_model == "trial":
            return "the trial has ended"
        if checkout.local_model and checkout.expires:
            return f"the license expired on {checkout.expires}"
        if checkout.until:
            return f"the offline seat expired on {checkout.until}"
        if self._was_process_paused(checkout):
            then = ", and no license server answers" if refusal else ""
            return f"{self._pause_detector.last_pause}{then}"
        return (
            "no license server answered for "
            f"{format_rough_duration(self._clock() - checkout.current_validity().sent_at)}"
        )

    def _start_due_heartbeats(self) -> None:
        now = self._clock()
        idle = [renewal for renewal in self._renewals.values() if not renewal.in_flight]
        homes = {renewal.hold.url for renewal in idle if renewal.due_at <= now}
        for url in homes:
            # Also include this server's checkouts that are almost due.
            going = [
                renewal
                for renewal in idle
                if renewal.hold.url == url
                and renewal.due_at
                <= now + (0 if renewal.failures else renewal.hold.heartbeat_s / 2)
            ]
            for renewal in going:
                if renewal.hold.is_leaked():
                    self._handle_leaked_seat(renewal.hold)
            for part in split_into_batches([renewal.hold.token for renewal in going]):
                for renewal in going[part]:
                    renewal.in_flight = True
                    renewal.due_at = now + renewal.hold.heartbeat_s
                task = asyncio.get_running_loop().create_task(self._renew_batch(url, going[part]))
                self._heartbeat_tasks.add(task)
                task.add_done_callback(self._heartbeat_tasks.discard)

    def _handle_leaked_seat(self, checkout: HeldCheckout) -> None:
        """Handle a checkout whose `Seat` object the application dropped without checking in.

        Normally this issues a ResourceWarning that points to the line that checked the seat out. If
        the application holds more seats of the same feature, the leak is almost certainly a bug, so
        the warning is a RuntimeWarning, which Python shows by default.

        A seat that was used in a `with` block is checked in instead. It can have leaked only
        because the block's exit was interrupted.
        """
        if checkout.in_with_block:
            checkout.mark_checked_in()
            self.stop_renewing(checkout)
            self.check_in_in_background([checkout.token], checkout.url)
        elif not checkout.leak_reported:
            checkout.leak_reported = True
            more = sum(each.feature == checkout.feature for each in self._renewals) > 1
            text = f"a seat of {checkout.feature} is no longer referenced but is still checked out"
            category = RuntimeWarning if more else ResourceWarning
            call_and_report_errors(
                warn_at_call_site,
                f"{text}: use `with` or `shared=True`",
                category,
                checkout.call_site or ("?", 0),
            )

    async def _renew_batch(self, owner_url: str, batch: list[HeartbeatSchedule]) -> None:
        renewer = self.sources.get(owner_url) or self._heartbeat_sender
        try:
            await renewer.renew(owner_url, batch)
            if self._proof_renewer:
                await self._proof_renewer.enforce_expiry([renewal.hold for renewal in batch])
        finally:
            for renewal in batch:
                renewal.in_flight = False
            self._update_record(renewal.hold for renewal in batch)
            self._schedule_checkout_scan()

    async def check_in(self, tokens: Sequence[str], owner_url: str) -> bool:
        """Check in the checkouts with these tokens, and return whether a server confirmed it.

        The request goes to `owner_url`, the server that owns the checkouts, or to another server if
        `owner_url` does not respond.
        """
        if owner_url in self.sources:
            self.sources[owner_url].release_locks(tokens)
            return True
        done = True
        for part in split_into_batches(tokens):
            done = await self.send_checkin(list(tokens[part]), owner_url) is not None and done
        return done

    async def send_checkin(self, tokens: list[str], owner_url: str) -> CheckinAnswer | None:
        """Check in a batch of checkouts in one request, trying other servers if necessary.

        A request to a slow server stays open while the next server is tried.
        """
        body = msgspec.json.encode(CheckinRequest(tokens=tokens))
        selector = self._server_selector
        servers = selector.iter_servers(self._clock, owner_url, trust_home=True)
        # The first request may meet a dead connection, or a dead server behind a TCP balancer.
        balancers = filter(selector.is_indirect, selector.failover_order(self._clock(), owner_url))
        walk = chain(servers, [owner_url], [*balancers] * _CHECKIN_REPEATS)
        wait_s = min(self._read_timeout_s, CHECKIN_WAIT_S)

        def send(
            url: str, gate: SingleServerLatch
        ) -> Coroutine[Any, Any, ReceivedResponse | NoResponse]:
            return self._transport.request(
                "POST", url, "/v1/checkins", body, read_timeout_s=wait_s, repeat=True, gate=gate
            )

        def heard(outcome: ReceivedResponse | NoResponse) -> CheckinAnswer | None:
            response = self._sender.process_response(outcome, CheckinAnswer)
            if isinstance(response, CheckinAnswer):
                # A server of another pool does not recognize the IDs in the tokens.
                knows = any((*response.released, *response.unknown))
                return (
                    response
                    if knows or self._server_selector.is_same_pool(outcome.url, owner_url)
                    else None
                )
            log.info("checkin not accepted by %s: %s", outcome.url, response)
            return None

        response = None
        try:
            response = await self._sender.send_with_failover(
                walk, send, heard, [], HANG_S, backoff=1.0
            )
        finally:
            self.recorder.finish_checkin(tokens, response)
        return response
