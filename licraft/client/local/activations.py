"""This machine's activations. The vendor's service has the truth, and a ticket is a cache of it.

* A checkout that a ticket covers never waits. The ticket is refreshed daily in the background, and
  closing the client waits briefly for that.
* Before a ticket makes a checkout fail, the service is asked. One program asks for all of them.
* A refusal makes the ticket expire. Its file stays, so that a revived key needs no typing.

`clients/c/src/activation_renewals.c` follows the same rules, and shares the seat files.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import AsyncIterator, Collection, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from licraft.client.callbacks import log
from licraft.client.local.activation_service import (
    UNAVAILABLE,
    build_unavailable_error,
    post_to_service,
)
from licraft.client.proofs.license_terms import TOLERANCE, RequiredTerms
from licraft.client.proofs.proof import NOT_PROVED
from licraft.client.tasks import end, run_in_thread
from licraft.core.product_version import covers_version
from licraft.errors import Denied, InvalidRequest, LicraftError, NotProved, TextError
from licraft.offline.base32_groups import MAX_CHARS
from licraft.offline.machine_id import read_machine_id
from licraft.offline.saved_seats import (
    GIVEN_BACK,
    RETURNED,
    ActivationState,
    SavedSeat,
    SavedSeats,
    SeatFileStatus,
    SeatLocks,
)
from licraft.offline.ticket import Ticket, parse_ticket
from licraft.offline.trusted_time import TrustedTime
from licraft.schema.offline import ActivationRenewal, ActivationRequest, OfflineReturn, OfflineSeat
from licraft.util.clock import format_timestamp

if TYPE_CHECKING:
    from licraft.client.proofs.proof import LicenseProofVerifier

DAY_S = 86_400.0
RENEWAL_TIMEOUT_S = 5.0
CLOSING_WAIT_S = 2.0
"""How long all programs together wait in a day for a ticket's refresh when they close."""
_RETRY_S = 300.0
_WARN_AT = 0.75
"""Failing renewals are reported when less than this fraction of a ticket's duration remains."""
_REFUSALS = ("removed", "not_licensed")

# Failing checkouts share a leaky bucket: five requests at once, and then one every 15 s. After a
# request that got no response for 2 s, they send none for a minute.
_REQUEST_COST_S = 15.0
_BURST_S = 60.0
_SLOW_S = 2.0
_SLOW_COST_S = 120.0
_MAX_DEBT_S = 180.0
"""A larger debt is from another clock, and does not count."""
_IGNORES_RATE_LIMIT = ContextVar("ignores_rate_limit", default=False)

_TURN_S = RENEWAL_TIMEOUT_S + 1
"""A program that holds a renewal lock for longer is stopped or hung."""
_MAX_TURNS = 2
_LOCK_POLL_S = 0.05


@contextmanager
def ignore_rate_limit(is_ignored: bool) -> Iterator[None]:
    """Let the current task's failing checkouts ask a service even if it has just hung."""
    token = _IGNORES_RATE_LIMIT.set(is_ignored)
    try:
        yield
    finally:
        _IGNORES_RATE_LIMIT.reset(token)


class ActivationManager:
    """One client's requests to the services that have activated this machine."""

    def __init__(self, files: SavedSeats, verifier: LicenseProofVerifier | None, host: str) -> None:
        self._files = files
        self._verifier = verifier
        self._host = host
        self._refreshes: dict[str, asyncio.Task[None]] = {}
        self._next_refresh_at: dict[str, float] = {}
        self._reported: set[str] = set()

    def find(self, features: Collection[str]) -> list[SeatFileStatus]:
        """List the features' activations, the preferred one first.

        That includes another machine's, which the service may recognize as this one.
        """
        return [
            seat
            for seat in self._files.all()
            if (saved := seat.saved) and saved.ticket.is_activation and saved.ticket.id == seat.id
            if saved.ticket.feature in features and seat.fault != GIVEN_BACK
        ]

    def _find_own(self, feature: str) -> list[SavedSeat]:
        return [seat.saved for seat in self.find([feature]) if seat.ours and seat.saved]

    async def activate(self, feature: str, key: str, url: str) -> SavedSeat:
        """Get this machine's ticket for a key, and save it as the preferred one."""
        self._files.create_directory()
        if isinstance(key, str):
            if len(key) > MAX_CHARS:
                raise InvalidRequest("this text is too long: paste only the key", "invalid_request")
            key = key.encode(errors="replace").decode()  # A terminal can yield lone surrogates.
        fields = {"key": key, "feature": feature, "machine": self._files.machine}
        fields.update(host=self._host, machine_id=read_machine_id())
        try:
            request = msgspec.convert(fields, ActivationRequest)
        except msgspec.ValidationError as error:
            raise InvalidRequest(f"activation: {error}", "invalid_request") from None
        moment = TrustedTime.from_wall_clock(self._files.clock)
        response = await post_to_service(url, "/v1/activations", request, OfflineSeat)
        saved = self._verify(response, feature, moment)
        others = [each.activation.entered_s + 1 for each in self._find_own(feature)]
        saved.activation = ActivationState(entered_s=max([moment.seen_s, *others]))
        self._files.remove(saved.ticket.id, RETURNED)  # A restored service issues the ID again.
        self._files.save_grant(saved, None)
        return saved

    async def deactivate(self, feature: str) -> None:
        """Release this machine at the vendor's services that have activated a feature on it."""
        activations = [
            saved
            for saved in self._find_own(feature)
            if not self._verifier or self._verifier.find_signer(saved.ticket.code)
        ]
        if not activations:
            raise InvalidRequest(f"{feature} is not activated on this machine")
        for saved in activations:
            ticket = saved.ticket
            path = f"/v1/offline/{ticket.id}/return"
            try:
                await post_to_service(ticket.pool, path, OfflineReturn(ticket.key), type(None))
            except Denied as error:
                if error.code != "not_found":  # A new service has no place to free for it.
                    raise
            self._files.give_up(saved)

    # -- renewal ----------------------------------------------------------------------------

    async def renew(self, id: str, timeout_s: float = RENEWAL_TIMEOUT_S) -> SavedSeat:
        """Replace a ticket with the service's current one. Raises LicraftError, and saves it."""
        ticket = self._files.read(id).ticket
        moment = TrustedTime.from_wall_clock(self._files.clock)
        try:
            response = await self._request_renewal(ticket, timeout_s)
            renewed = self._verify(response, ticket.feature, moment)
            before = self._files.read(id)
            shift_s = moment.seen_s - before.moment.advance(self._files.clock).seen_s
            state = before.activation
            renewed.activation = ActivationState(
                state.entered_s,
                budget_s=state.budget_s + shift_s,
                waited_s=state.waited_s,
                waited_since_s=state.waited_since_s + shift_s,
            )
            if not self._files.save_grant(renewed, ticket):
                raise Denied(f"{ticket.feature}: {GIVEN_BACK}", "removed")
        except LicraftError as error:
            log.info("activation %s is not renewed: %s", id, error)
            self._record_failure(ticket, error)
            raise
        return renewed

    async def _request_renewal(self, ticket: Ticket, timeout_s: float) -> OfflineSeat:
        path = f"/v1/offline/{ticket.id}/renewal"
        fingerprint = self._files.fingerprint_for(ticket)
        request = ActivationRenewal(
            ticket.key, fingerprint, host=self._host, machine_id=read_machine_id()
        )
        try:
            posting = post_to_service(ticket.pool, path, request, OfflineSeat)
            return await asyncio.wait_for(posting, timeout_s)
        except TimeoutError:
            raise build_unavailable_error(ticket.pool, "no response") from None

    def _verify(self, response: OfflineSeat, feature: str, moment: TrustedTime) -> SavedSeat:
        """Return the content of the seat file for a response. Raises NotProved or TextError."""
        ticket = parse_ticket(response.ticket)[0]
        if not (ticket.is_activation and ticket.feature == feature and ticket.id.isalnum()):
            raise NotProved(f"the service did not send an activation of {feature}", NOT_PROVED)
        saved = SavedSeat(ticket, moment.seen_s, moment, response.ticket)
        if not (self._verifier and (fault := self._verifier.verify_offline_seat(saved))):
            return saved
        if abs(moment.seen_s - ticket.taken) > TOLERANCE.total_seconds():
            raise NotProved(
                f"this machine's clock shows {format_timestamp(moment.seen_s)}, but the activation "
                f"service's shows {format_timestamp(ticket.taken)}: correct the clock",
                NOT_PROVED,
            )
        raise NotProved(f"the offline seat of {feature} {fault}", NOT_PROVED)

    def _record_failure(self, ticket: Ticket, error: LicraftError) -> None:
        code = getattr(error, "code", "")
        seat = self._files.look(ticket.id)
        if not (seat.ours and seat.saved):
            return  # In a shared home directory, another machine still uses it.
        try:
            with self._files.edit(ticket.id) as saved:
                if saved.ticket != ticket:
                    return  # Another process has renewed it since.
                if code in _REFUSALS:
                    saved.moment = saved.moment.advance(self._files.clock)
                    saved.asked_s = saved.moment.seen_s - saved.length_s
                    saved.activation = replace(saved.activation, problem=str(error), refusal=code)
                elif not saved.activation.refusal:
                    saved.activation = replace(saved.activation, problem=str(error))
        except (TextError, InvalidRequest):
            if code in _REFUSALS:
                with suppress(InvalidRequest):
                    self._files.give_up(seat.saved)  # That works on a full disk.

    # -- failing checkouts ------------------------------------------------------------------

    async def renew_expired(self, features: Collection[str]) -> dict[str, str]:
        """Renew each feature's preferred ticket if it has expired, before a pool is used instead.

        With several keys, only the first failure delays a checkout. Return the same as `ask`.
        """
        by_feature: dict[str, list[SeatFileStatus]] = {}
        for seat in await run_in_thread(self.find, features):
            if seat.ours and seat.saved:
                by_feature.setdefault(seat.saved.ticket.feature, []).append(seat)
        return await self.ask(
            seat
            for seat, *others in by_feature.values()
            if seat.fault and seat.saved and not seat.saved.activation.refusal
            if not (others and seat.saved.activation.problem)
        )

    async def ask(self, seats: Iterable[SeatFileStatus]) -> dict[str, str]:
        """Renew tickets, and return why that failed for each ID, or "".

        For a ticket that the rate limit skips, that is its last problem, if it has one.
        """
        saved = {seat.id: seat.saved for seat in seats if seat.saved}
        problems = zip(saved, await asyncio.gather(*map(self._ask, saved.values())), strict=False)
        return {id: problem for id, problem in problems if problem is not None}

    async def _ask(self, saved: SavedSeat) -> str | None:
        if _is_rate_limited(saved):
            return saved.activation.problem or None
        began_s = self._files.clock.now()
        async with self._take_turn(saved) as outcome:
            if outcome is not None:
                return outcome
            # A retry gets the rest of the time. Taking over from a dead program starts again.
            waited_s = self._files.clock.now() - began_s
            spent_s = waited_s if waited_s < _SLOW_S else 0.0
            return await self._renew_and_charge(saved, RENEWAL_TIMEOUT_S - spent_s)

    @asynccontextmanager
    async def _take_turn(self, saved: SavedSeat) -> AsyncIterator[str | None]:
        """Wait for other programs' requests, and yield their outcome, or None to send one.

        The lock is freed if its holder dies. If that hangs, the others compete for a second one.
        """
        began_s = self._files.clock.now()
        while True:
            waited_s = self._files.clock.now() - began_s
            lock = self._lock_renewal(saved, 1 + int(waited_s // _TURN_S))
            try:
                # It is too late to send a retry, or to wait any longer for another program's.
                is_late = waited_s >= (_SLOW_S if lock else RENEWAL_TIMEOUT_S)
                outcome = self._read_outcome(saved, is_late=is_late)
                if lock or outcome is not None:
                    yield outcome
                    return
            finally:
                if lock:
                    lock.free()
            await asyncio.sleep(_LOCK_POLL_S)

    def _lock_renewal(self, saved: SavedSeat, turn: int) -> SeatLocks | None:
        """Lock one of the first `turn` files `ID.renewal.N.lock`, or return None if all are held.

        The result is empty where waiting is useless, as nobody could save an outcome.
        """
        if 0 < turn <= _MAX_TURNS and os.access(self._files.folder, os.W_OK):
            slots = replace(saved.ticket, id=f"{saved.ticket.id}.renewal", count=turn, options={})
            with suppress(InvalidRequest):
                return self._files.places(replace(saved, ticket=slots), 1)
        return SeatLocks([])

    def _read_outcome(self, before: SavedSeat, *, is_late: bool) -> str | None:
        """Return what another program has learned since `before`, unless a request is needed."""
        try:
            saved = self._files.read(before.ticket.id)
        except TextError:
            return None
        saved.moment = saved.moment.advance(self._files.clock)
        state = saved.activation
        if saved.ticket != before.ticket:
            return state.problem
        # Each request changes the budget. One lost request must not deny all programs, though.
        was_asked = abs(state.budget_s - before.activation.budget_s) > 1
        is_final = is_late or state.refusal or _IGNORES_RATE_LIMIT.get() or _is_rate_limited(saved)
        return state.problem if was_asked and is_final else None

    async def _renew_and_charge(self, saved: SavedSeat, timeout_s: float) -> str:
        began_s = self._files.clock.now()
        problem = ""
        try:
            await self.renew(saved.ticket.id, timeout_s)
        except LicraftError as error:
            # A ticket that could not be saved is used from memory.
            current = self._files.look(saved.ticket.id).saved
            problem = "" if current and current.ticket != saved.ticket else str(error)
        is_slow = UNAVAILABLE in problem and self._files.clock.now() - began_s >= _SLOW_S
        is_slow &= not _IGNORES_RATE_LIMIT.get()  # A network that is starting is no hung service.
        # The cost is added afterward, so that programs that start meanwhile wait for the outcome.
        with suppress(TextError, InvalidRequest), self._files.edit(saved.ticket.id) as saved:
            now_s = saved.moment.advance(self._files.clock).seen_s
            debt_s = min(_find_debt_s(saved.activation, now_s), _BURST_S) + _REQUEST_COST_S
            budget_s = now_s + (_SLOW_COST_S if is_slow else debt_s)
            saved.activation = replace(saved.activation, budget_s=budget_s)
        return problem

    def explain(
        self, features: Collection[str], required: RequiredTerms, problems: dict[str, str]
    ) -> list[str]:
        """Return why the features' activations are of no use, given the results of `ask`."""
        texts = []
        for seat in self.find(features):
            assert seat.saved
            fault = self._describe_fault(seat, seat.saved, required)
            problem = problems.get(seat.id, "")
            texts.append(fault)
            if fault and problem not in ("", fault):
                texts.append(f"the activation cannot be renewed: {problem}")
        return list(dict.fromkeys(filter(None, texts)))

    def _describe_fault(
        self, seat: SeatFileStatus, saved: SavedSeat, required: RequiredTerms
    ) -> str:
        ticket = saved.ticket
        wall_s = self._files.clock.wall()
        if not seat.ours:
            return f"{ticket.feature} is activated for another machine, {ticket.host or seat.id}"
        if saved.activation.refusal or saved.moment.unsure:
            return seat.fault
        if saved.left_s <= 0 or wall_s > ticket.until + TOLERANCE.total_seconds():
            return (
                f"this machine's activation expired on {format_timestamp(ticket.until)} (the clock "
                f"shows {format_timestamp(wall_s)[:10]})"
            )
        if not covers_version(ticket.version or None, required.version):
            return f"this activation key is for version {ticket.version}, not {required.version}"
        missing = required.missing_options(ticket.options)
        return missing and f"this activation key does not have {missing}"

    def is_awaiting_service(self, features: Collection[str]) -> bool:
        """Return whether an activation's last renewal did not reach its service."""
        return any(
            seat.saved and UNAVAILABLE in seat.saved.activation.problem
            for seat in self.find(features)
        )

    # -- the daily refresh ------------------------------------------------------------------

    def start_refresh(self, seats: Iterable[SeatFileStatus]) -> None:
        """Start to renew those of these activations that are due, in the background."""
        now = self._files.clock.now()
        for seat in seats:
            saved = seat.saved
            if not (seat.ours and saved and saved.ticket.is_activation and self._is_due(saved)):
                continue
            if now >= self._next_refresh_at.get(seat.id, -math.inf):
                self._next_refresh_at[seat.id] = now + min(_RETRY_S, saved.length_s / 40)
                if seat.id not in self._list_refreshes():
                    self._refreshes[seat.id] = asyncio.create_task(self._refresh(seat.id))

    def _is_due(self, saved: SavedSeat) -> bool:
        if saved.activation.refusal:
            return -saved.left_s >= DAY_S
        is_old = saved.length_s - saved.left_s >= min(DAY_S, saved.length_s / 4)
        return is_old or not self._files.is_held(saved)

    async def _refresh(self, id: str) -> None:
        with suppress(LicraftError):
            await self.renew(id)

    def _list_refreshes(self) -> dict[str, asyncio.Task[None]]:
        """Return the refreshes in progress. Those of an earlier event loop never end."""
        loop = asyncio.get_running_loop()
        tasks = self._refreshes.items()
        return {id: task for id, task in tasks if not task.done() and task.get_loop() is loop}

    async def refresh(self, feature: str) -> list[SeatFileStatus]:
        """Renew a feature's activations that are due, and list them afterward."""
        find = partial(self.find, [feature])
        self.start_refresh(await run_in_thread(find))
        if refreshes := self._list_refreshes():
            await asyncio.wait(refreshes.values())
        return await run_in_thread(find)

    def report_problem(self, saved: SavedSeat) -> str | None:
        """Return why a ticket's renewals have been failing for a while, and log that once."""
        problem = saved.activation.problem
        if not (problem and 0 < saved.left_s < _WARN_AT * saved.length_s):
            return None
        if problem not in self._reported:
            self._reported.add(problem)
            text = "%s stops working on %s unless its activation is renewed: %s"
            log.warning(text, saved.ticket.feature, saved.until, problem)
        return problem

    async def close(self, timeout_s: float) -> None:
        """Let the refreshes finish, or else a program that exits at once would never renew."""
        refreshes = self._list_refreshes()
        try:
            await asyncio.gather(*(self._wait(*each, timeout_s) for each in refreshes.items()))
        finally:
            await end(refreshes.values())

    async def _wait(self, id: str, refresh: asyncio.Task[None], timeout_s: float) -> None:
        # The wait is saved first, so that a read-only directory cannot make every run wait.
        with suppress(TextError, InvalidRequest):
            with self._files.edit(id) as saved:
                state = saved.activation
                now_s = saved.moment.advance(self._files.clock).seen_s
                if not 0 <= now_s - state.waited_since_s < DAY_S:
                    state = replace(state, waited_s=0.0, waited_since_s=now_s)
                allowed_s = min(timeout_s, CLOSING_WAIT_S - state.waited_s)
                if allowed_s <= 0:
                    return
                saved.activation = replace(state, waited_s=state.waited_s + allowed_s)
            began_s = self._files.clock.now()
            await asyncio.wait([refresh], timeout=allowed_s)
            unused_s = max(0.0, allowed_s - (self._files.clock.now() - began_s))
            if not refresh.done():
                error = build_unavailable_error(saved.ticket.pool, "no response")
                self._record_failure(saved.ticket, error)
            with self._files.edit(id) as saved:
                waited_s = max(0.0, saved.activation.waited_s - unused_s)
                saved.activation = replace(saved.activation, waited_s=waited_s)
            self.report_problem(replace(saved, moment=saved.moment.advance(self._files.clock)))


def _is_rate_limited(saved: SavedSeat) -> bool:
    debt_s = _find_debt_s(saved.activation, saved.moment.seen_s)
    return debt_s > _BURST_S and not _IGNORES_RATE_LIMIT.get()


def _find_debt_s(state: ActivationState, now_s: float) -> float:
    debt_s = state.budget_s - now_s
    return debt_s if 0 < debt_s <= _MAX_DEBT_S else 0.0
