"""Recovery of the seats left by crashes and unconfirmed checkins. See `checkout_records`."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

from msgspec.structs import replace

from licraft.client.checkouts.checkout import CheckoutRequester
from licraft.client.checkouts.checkout_requests import Wish, acceptable_seat_counts
from licraft.client.checkouts.held_seats import CheckoutManager
from licraft.client.checkouts.seats import HeldCheckout
from licraft.client.network.servers import ServerSelector
from licraft.errors import Denied, InvalidRequest, LicraftError, PoolUnavailable
from licraft.offline.checkout_records import AbandonedRecord, RecordedSeat, find_abandoned_records
from licraft.schema.checkouts import CheckoutRequest

_OLD_CHECKIN_S = 1.5
"""The timeout for repeating an unconfirmed checkin. It counts toward the checkout's time."""


class CrashRecovery:
    """Checks out seats, first using or freeing those that this user's processes have left."""

    def __init__(
        self, requester: CheckoutRequester, manager: CheckoutManager, selector: ServerSelector
    ) -> None:
        self._requester = requester
        self._manager = manager
        self._selector = selector
        self._requested_ids: list[str | None] = []

    async def check_out(
        self, request: Wish, unreached: list[LicraftError] | None = None
    ) -> list[HeldCheckout]:
        """Check out the requested seats. See `CheckoutRequester.check_out_all`."""
        recorder = self._manager.recorder
        self._requested_ids.append(request.id)
        try:
            recorder.leave_unconfirmed(self._requested_ids)
            records = find_abandoned_records(self._selector.configured_urls)
            granted = await self._recover(records, request, unreached)
        finally:
            self._requested_ids.remove(request.id)
        if request.id is not None:
            # The pool may have returned a checkout that is on record as unused.
            recorder.forget_returned(request.id)
            for checkout in granted:
                checkout.application_id = request.id
                _remove(r for r in records if any(s.token == checkout.token for s in r.seats))
        return granted

    async def _recover(
        self, records: list[AbandonedRecord], request: Wish, unreached: list[LicraftError] | None
    ) -> list[HeldCheckout]:
        """Exchange an abandoned checkout for the requested one, or else check all of them in.

        An exchange comes first because a checkin would give the seats to a waiting request.
        """
        for record in records:
            if (seat := _find_replaceable(record, request)) is None:
                continue
            with record as is_locked:
                if is_locked and (granted := await self._exchange(seat, request, unreached)):
                    # No `await` may follow the grant, or a cancellation would leak it.
                    for other in record.seats:
                        if other is not seat:
                            self._manager.check_in_in_background([other.token], self._url_of(other))
                    record.remove()
                    return granted
            if is_locked:
                break
        now = asyncio.get_running_loop().time
        began_s = now()
        checked_in = await self._check_in(records)
        spent_s = min(now() - began_s, _OLD_CHECKIN_S) if records else 0.0
        granted = await self._requester.check_out_all(request, unreached, spent_s)
        # After a denial these records stay, because a down server may have missed the checkin.
        _remove(checked_in)
        return granted

    async def _exchange(
        self, seat: RecordedSeat, request: Wish, unreached: list[LicraftError] | None
    ) -> list[HeldCheckout]:
        """Return the checkout that replaces `seat`, or none if the pool denies that."""
        self._selector.prefer_server(self._url_of(seat))
        request = replace(request, instead_of=seat.token)
        now = asyncio.get_running_loop().time
        began_s = now()
        try:
            return await self._requester.check_out_all(replace(request, wait=0.0), unreached)
        except (Denied, InvalidRequest):
            return []
        except PoolUnavailable:
            if not request.wait:
                raise
        return await self._requester.check_out_all(request, unreached, now() - began_s)

    async def _check_in(self, records: Sequence[AbandonedRecord]) -> list[AbandonedRecord]:
        """Check in the seats of `records`, and return those that the pool has responded to."""
        done: list[AbandonedRecord] = []
        for record in records:
            with record as is_locked:
                if not is_locked:
                    continue
                if not (record.was_just_checked_in() or await self._check_in_record(record)):
                    break
                done.append(record)
        return done

    async def _check_in_record(self, record: AbandonedRecord) -> bool:
        """Check in a locked record's seats, and return whether the pool has responded."""
        is_confirmed = True
        for seat in record.seats:
            checkin = self._manager.send_checkin([seat.token], self._url_of(seat))
            response = None
            with suppress(TimeoutError):
                timeout_s = _OLD_CHECKIN_S if record.is_returned else None
                response = await asyncio.wait_for(checkin, timeout_s)
            if response is None:
                return False
            is_confirmed = is_confirmed and not response.unknown
        if is_confirmed:
            record.remove()
        else:
            record.mark_checked_in()
        return True

    def _url_of(self, seat: RecordedSeat) -> str:
        """Return where to send a seat's token. A file never adds a server to the client's list."""
        known = (*self._selector.configured_urls, *self._selector.listed_urls)
        return seat.url if seat.url in known else known[0]


def _remove(records: Iterable[AbandonedRecord]) -> None:
    for record in records:
        with record:
            record.remove()


def _find_replaceable(record: AbandonedRecord, request: Wish) -> RecordedSeat | None:
    if not isinstance(request, CheckoutRequest) or request.instead_of or not record.may_exchange:
        return None
    wanted = acceptable_seat_counts(request)
    return next((s for s in record.seats if s.feature in wanted and s.count >= request.count), None)
